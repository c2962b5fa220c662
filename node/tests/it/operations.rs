//! Nodes as an operator runs them: health routes, a metadata directory of its own, a quorum that
//! becomes dynamic, log levels, and moves between disks.

use crate::lag::http_ask;
use crate::node::ask;
use crate::process::{Process, Site};
use crate::security::klamm;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use rustix::process::Signal;
use std::time::Duration;

struct Node {
    site: Site,
    process: Process,
    address: String,
    http: String,
}

impl Node {
    fn serve(site: Site) -> Self {
        let mut process = site.serve();
        let (address, http) = (
            process.address(),
            process.line_after("http://").split(' ').next().expect("an address").to_owned(),
        );
        Self { site, process, address, http }
    }

    fn stop(mut self) -> Site {
        self.process.signal(Signal::TERM);
        assert!(self.process.wait().success());
        self.site
    }

    /// Waits until a route has this status, and a body that contains `text`.
    async fn await_route(&self, route: &str, status: u16, text: &str) {
        let mut last = (0, String::new());
        for _ in 0..1_200 {
            last = http_ask(&self.http, "GET", route).await;
            if last.0 == status && last.1.contains(text) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{route}: {last:?}\n{}", self.process.output());
    }
}

/// Nodes 1 to `count`, of which the first `voters` are controllers too.
fn formatted(name: &str, count: usize, voters: usize) -> Vec<Site> {
    let listeners: Vec<_> = (0..voters)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"))
        .collect();
    let addresses: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().expect("it is bound")).collect();
    let list = (1..)
        .zip(&addresses)
        .map(|(id, address)| format!("{id}@{address}"))
        .collect::<Vec<_>>()
        .join(",");
    let site = |id: usize| {
        let (role, listener) = addresses
            .get(id - 1)
            .map_or(("", String::new()), |at| (",controller", format!(",CONTROLLER://{at}")));
        let properties = format!(
            "node.id={id}\nprocess.roles=broker{role}\nlisteners=PLAINTEXT://127.0.0.1:\
             0{listener}\ncontroller.listener.names=CONTROLLER
             \
             controller.quorum.voters={list}\nlog.dirs=data\nmetadata.log.dir=metadata\nhttp.\
             listen=127.0.0.1:0
             offsets.topic.num.partitions=2\ngroup.initial.rebalance.delay.ms=0"
        );
        let site = Site::new(&format!("{name}-{id}"), properties);
        site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"]))
            .expect("valid properties");
        site
    };
    (1..=count).map(site).collect()
}

async fn cluster(name: &str, count: usize, voters: usize) -> Vec<Node> {
    let nodes: Vec<Node> = formatted(name, count, voters).into_iter().map(Node::serve).collect();
    for node in &nodes {
        node.await_route("/readyz", 200, "ready").await;
    }
    nodes
}

#[tokio::test]
async fn a_broker_serves_without_a_quorum_and_says_when_it_may_stop() {
    let mut nodes = cluster("routes", 4, 1).await;
    let controller = nodes.remove(0);
    let terminal = Site::new("routes-terminal", "");
    let run =
        |line: &str| klamm(&terminal, &format!("{line} -b {}", controller.address), "").unwrap();
    run("topic create safe -R 4 -c min.insync.replicas=3");
    run("topic create single -P 4 -R 1");
    nodes[0].await_route("/safe-to-stop", 200, "safe to stop").await;
    let stopped = nodes.remove(2).stop();
    nodes[0]
        .await_route(
            "/safe-to-stop",
            503,
            "1 partition(s) would fall below min.insync.replicas, such as safe-0",
        )
        .await;
    assert!(
        stopped.path("data/safe-0").exists()
            && stopped.path("metadata/__cluster_metadata-0").exists()
    );
    assert!(
        !stopped.path("metadata/safe-0").exists()
            && !stopped.path("data/__cluster_metadata-0").exists()
    );
    let _restarted = Node::serve(stopped);
    nodes[0].await_route("/safe-to-stop", 200, "safe to stop").await;

    drop(controller);
    nodes[0].await_route("/readyz", 503, "").await;
    assert_eq!(http_ask(&nodes[0].http, "GET", "/serving").await, (200, "serving\n".to_owned()));
    assert_eq!(http_ask(&nodes[0].http, "GET", "/safe-to-stop").await.0, 503);
}

#[tokio::test]
async fn a_static_quorum_becomes_dynamic_and_stays_so() {
    let mut nodes = cluster("upgrade", 3, 3).await;
    // `kafka-features upgrade --release-version` names all features in one request.
    let upgrade = async |address: &str, group_level: i16| {
        let update = |(name, max_version_level): (&str, i16)| FeatureUpdateKey {
            feature: name.to_owned(),
            max_version_level,
            upgrade_type: 1,
            ..Default::default()
        };
        let feature_updates =
            [("kraft.version", 1), ("group.version", group_level)].map(update).into();
        let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
        let Response::UpdateFeatures(response) = ask(address, 2, request.into()).await else {
            panic!("another response")
        };
        response.error_code
    };
    let has = async |address: &str, name: &str| {
        let request = ApiVersionsRequest {
            client_software_name: "a".to_owned(),
            client_software_version: "1".to_owned(),
            ..Default::default()
        };
        let Response::ApiVersions(response) = ask(address, 4, request.into()).await else {
            panic!("another response")
        };
        response.finalized_features.iter().any(|feature| feature.name == name)
    };
    let terminal = Site::new("upgrade-terminal", "");
    klamm(
        &terminal,
        &format!("cluster features --downgrade --set group.version=0 -b {}", nodes[0].address),
        "",
    )
    .unwrap();
    assert_eq!(upgrade(&nodes[0].address, 99).await, ErrorCode::INVALID_UPDATE_VERSION);
    assert!(!has(&nodes[0].address, "kraft.version").await);
    assert_eq!(upgrade(&nodes[0].address, 1).await, ErrorCode::NONE);
    for _ in 0..3 {
        nodes[0].await_route("/safe-to-stop", 200, "safe to stop").await;
        let stopped = nodes.remove(0).stop();
        nodes[0].await_route("/safe-to-stop", 503, "would lose its majority").await;
        nodes.push(Node::serve(stopped));
        nodes[2].await_route("/readyz", 200, "ready").await;
        assert!(
            has(&nodes[2].address, "kraft.version").await
                && has(&nodes[2].address, "group.version").await
        );
    }
}

#[tokio::test]
async fn a_grown_cluster_reports_its_unreplicated_offsets() {
    let mut sites = formatted("grown", 2, 1);
    let mut first = Node::serve(sites.remove(0));
    first.await_route("/readyz", 200, "ready").await;
    let terminal = Site::new("grown-terminal", "");
    klamm(&terminal, &format!("produce t -b {}", first.address), "a").unwrap();
    klamm(&terminal, &format!("consume t -g g --from-beginning -n 1 -b {}", first.address), "")
        .unwrap();
    let metric = |count| {
        format!(
            "klamm_internal_partitions_lacking_replicas{{topic=\"__consumer_offsets\"}} {count}"
        )
    };
    first.await_route("/metrics", 200, &metric(0)).await;
    let _second = Node::serve(sites.remove(0));
    first.await_route("/metrics", 200, &metric(2)).await;
    first.process.line_after("2 partition(s) of __consumer_offsets have fewer than 2 replicas");
}

#[tokio::test]
async fn the_log_level_is_set_on_the_broker_that_is_asked() {
    const BROKER_LOGGER: i8 = 8;
    let mut nodes = cluster("loggers", 2, 1).await;
    let set = async |node: &str, name: &str, level: &str| {
        let configs = vec![AlterableConfig {
            name: name.to_owned(),
            config_operation: 0,
            value: Some(level.to_owned()),
        }];
        let resources = vec![AlterConfigsResource {
            resource_type: BROKER_LOGGER,
            resource_name: node.to_owned(),
            configs,
        }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        let Response::IncrementalAlterConfigs(response) =
            ask(&nodes[1].address, 1, request.into()).await
        else {
            panic!("another")
        };
        response.responses[0].error_code
    };
    assert_eq!(set("1", "root", "WARN").await, ErrorCode::INVALID_REQUEST);
    assert_eq!(set("2", "kafka.log", "WARN").await, ErrorCode::INVALID_CONFIG);
    assert_eq!(set("2", "root", "LOUD").await, ErrorCode::INVALID_CONFIG);
    assert_eq!(set("2", "root", "WARN").await, ErrorCode::NONE);
    let resources = vec![DescribeConfigsResource {
        resource_type: BROKER_LOGGER,
        resource_name: "2".to_owned(),
        configuration_keys: None,
    }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let Response::DescribeConfigs(response) = ask(&nodes[1].address, 4, request.into()).await
    else {
        panic!("another response")
    };
    assert_eq!(response.results[0].configs[0].value.as_deref(), Some("WARN"));
    let output = std::fs::read_to_string(nodes.remove(1).stop().path("output")).unwrap();
    assert!(
        output.contains("log level set to WARN") && !output.contains("shutting down"),
        "{output}"
    );
}

#[tokio::test]
async fn a_move_between_directories_continues_after_a_restart() {
    let (site, terminal) = (
        Site::new("resumed-move", "listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs=a,b"),
        Site::new("resumed-terminal", ""),
    );
    site.format().unwrap();
    let mut slow = site.spawn(
        site.command("serve").args(["-o", "replica.alter.log.dirs.io.max.bytes.per.second=1"]),
    );
    let address = slow.address();
    let lines = format!("{:1000}\n", "x").repeat(5000);
    klamm(&terminal, &format!("produce t -b {address}"), &lines).unwrap();
    let (from, to) = if site.path("a/t-0").exists() { ("a", "b") } else { ("b", "a") };
    let topics =
        vec![AlterReplicaLogDirTopic { name: "t".to_owned(), partitions: vec![PartitionIndex(0)] }];
    let dirs = vec![AlterReplicaLogDir { path: site.path(to).display().to_string(), topics }];
    ask(&address, 2, AlterReplicaLogDirsRequest { dirs }.into()).await;
    slow.signal(Signal::TERM);
    assert!(
        slow.wait().success()
            && site.path(from).join("t-0").exists()
            && !slow.output().contains("moved to")
    );

    let mut node = site.serve();
    assert!(node.line_after("t-0: moved to log directory").ends_with(to));
    assert!(
        klamm(&terminal, &format!("consume t --from-beginning -e -b {}", node.address()), "")
            .unwrap()
            == lines
    );
}

#[tokio::test]
async fn a_cluster_that_is_starting_creates_no_topic_with_too_few_replicas() {
    let mut sites = formatted("starting", 4, 1).into_iter();
    let controller = sites.next().unwrap();
    let properties = std::fs::read_to_string(controller.path("server.properties")).unwrap();
    controller.write(
        "server.properties",
        properties
            .replace("broker,controller", "controller")
            .replace("PLAINTEXT://127.0.0.1:0,", ""),
    );
    let _controller = controller.serve();
    let first = Node::serve(sites.next().unwrap());
    first.await_route("/readyz", 200, "ready").await;
    let terminal = Site::new("starting-terminal", "");
    let run = |line: &str| klamm(&terminal, &format!("{line} -b {}", first.address), "");
    assert!(run("topic create t").unwrap_err().contains("Start the other brokers"));

    let mut others: Vec<Node> = sites.map(Node::serve).collect();
    for node in &others {
        node.await_route("/readyz", 200, "ready").await;
    }
    let _stopped = others.remove(1).stop();
    run("topic create t").unwrap();
    others[0]
        .await_route("/safe-to-stop", 503, "would fall below min.insync.replicas, such as t-0")
        .await;
}
