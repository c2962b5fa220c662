//! Clusters in which one broker cannot use the bucket, or is lost while a command runs.

use super::mock::{Mock, error};
use super::{FAST, Tiered, block_on};
use crate::commands::parse;
use crate::node::ask;
use crate::process::Site;
use klamm_protocol::id::{BrokerId, PartitionIndex};
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A broker for each store, with the access key `broker-ID`. Node 1 is the only controller.
fn start<const N: usize>(name: &str, stores: [&Mock; N]) -> [Tiered; N] {
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .port();
    let nodes: [Tiered; N] = std::array::from_fn(|at| {
        let (id, controller) = (at + 1, format!("127.0.0.1:{port}"));
        let (role, listener) = if id == 1 {
            (",controller", format!(",CONTROLLER://{controller}"))
        } else {
            ("", String::new())
        };
        let properties = format!(
            "{FAST}node.id={id}\nprocess.roles=broker{role}\nlog.dirs=data\nlisteners=PLAINTEXT://\
             127.0.0.1:0{listener}
             controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@{controller}
             broker.heartbeat.interval.ms=200\nbroker.session.timeout.ms=4000\n{}",
            stores[at].settings(&format!("broker-{id}"))
        );
        let site = Site::new(&format!("{name}-{id}"), properties);
        site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"]))
            .expect("valid properties");
        let mut node = site.serve();
        Tiered {
            address: node.address(),
            node,
            site,
            terminal: Site::new(&format!("{name}-{id}-terminal"), ""),
        }
    });
    nodes[0].await_brokers(N);
    nodes
}

impl Tiered {
    fn await_brokers(&self, count: usize) {
        let online = |cluster: Value| {
            cluster["brokers"]
                .as_array()
                .expect("a list")
                .iter()
                .filter(|it| it["state"] == "online")
                .count()
        };
        self.until(&format!("{count} broker(s) are online"), || {
            online(parse(self.run("cluster describe --json"))) == count
        });
    }

    fn describe(&self, field: &str) -> Value {
        self.run("topic describe t --json")
            .map_or(Value::Null, |text| parse(Ok(text))[0]["partitions"][0][field].clone())
    }

    /// Starts to move `t-0` to one broker.
    fn reassign(&self, to: i32) {
        let partitions = vec![ReassignablePartition {
            partition_index: PartitionIndex(0),
            replicas: Some(vec![BrokerId(to)]),
        }];
        let topics = vec![ReassignableTopic { name: "t".to_owned(), partitions }];
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: 30_000,
            allow_replication_factor_change: true,
            topics,
        };
        block_on(ask(&self.address, 1, request.into()));
        self.until("the replica is added", || {
            self.describe("replicas").as_array().is_some_and(|ids| ids.contains(&json!(to)))
        });
    }

    /// Creates `t` on one broker, and tiers it.
    fn create_on(&self, broker: i32) {
        self.run("topic create t -P 1 -R 1").expect("it is new");
        self.reassign(broker);
        self.until("it has moved", || self.describe("replicas") == json!([broker]));
        self.run(
            "topic configure t --set remote.storage.enable=true --set local.retention.bytes=0",
        )
        .expect("it can be tiered");
    }

    fn kill(&mut self) {
        self.node.signal(Signal::KILL);
        self.node.wait();
    }
}

#[test]
fn a_broker_with_another_endpoint_uploads_nothing_and_keeps_its_records() {
    let (right, wrong) = (Mock::start(), Mock::start());
    let [first, mut second] = start("tiered-endpoint", [&right, &wrong]);
    first.create_on(2);
    first.produce(0..40);
    let is_reported =
        || first.run("cluster health").is_err_and(|report| report.contains("check its endpoint"));
    second.until("the mistake shows", || wrong.objects("/segments/") > 0 || is_reported());
    assert_eq!(wrong.keys(""), ["klamm-bucket"]);
    first.assert_reads("--from 0", 0..40);

    let settings = std::fs::read_to_string(second.site.path("server.properties")).unwrap();
    second.while_stopped(Signal::TERM, |site| {
        site.write("server.properties", settings.replace(&wrong.endpoint, &right.endpoint))
    });
    second.await_only_remote(40);
    first.assert_reads("--from-beginning", 0..40);
}

#[test]
fn another_broker_writes_the_catalog_and_deletes_topics_while_the_lowest_cannot() {
    let mock = Mock::start();
    let [first, second] = start("tiered-catalog", [&mock, &mock]);
    first.create_on(2);
    first.until("the lowest broker writes the catalog", || {
        mock.catalogs("remote.storage.enable") && mock.objects("/manifests/") > 0
    });
    mock.inject(|call, _| {
        call.header("authorization")?.contains("broker-1").then(|| error(403, "InvalidAccessKeyId"))
    });

    first.run("topic create latecomer -P 1 -R 1").unwrap();
    second.until("the catalog has the new topic", || mock.catalogs("latecomer"));
    first.run("topic delete t").unwrap();
    second.until("the objects of the deleted topic are deleted", || mock.objects("/topics/") == 0);
}

#[test]
fn elect_from_bucket_finishes_what_an_interrupted_run_has_begun() {
    let mock = Mock::start();
    let [first, mut second, mut third] = start("tiered-elect-again", [&mock; 3]);
    first.create_on(2);
    first.produce(0..40);
    second.await_only_remote(40);
    second.kill();
    first.await_brokers(2);
    let elect = |expected: &str| {
        let output = first.run("cluster elect --from-bucket t").unwrap();
        assert!(output.contains(expected), "{output}");
    };

    // The run ends after its first request, which reassigns the partition.
    first.reassign(3);
    elect("t-0: continues at offset 40");
    elect("1 partition(s) needed no election");
    first.until("the move ends", || first.describe("replicas") == json!([3]));
    first.produce(40..50);
    third.await_only_remote(50);
    first.assert_reads("--from-beginning", 0..50);

    // Now the broker that the interrupted run has chosen is lost too.
    third.kill();
    first.await_brokers(1);
    first.reassign(2);
    elect("t-0: continues at offset 50");
    first.assert_reads("--from-beginning", 0..50);
}
