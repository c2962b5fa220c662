//! A cluster of three nodes continues after its controllers have lost part of the metadata log.

use crate::commands::parse;
use crate::node::ask;
use crate::process::{Process, Site};
use crate::security::klamm;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use rustix::process::Signal;
use std::ops::RangeInclusive;

const FOLDER: &str = "data/__cluster_metadata-0";
pub(crate) const ALL: RangeInclusive<usize> = 1..=3;

/// Nodes 1 to 3. All are brokers, and the first few are voters.
pub(crate) struct Cluster {
    id: String,
    sites: Vec<Site>,
    nodes: Vec<Option<(Process, String)>>,
    terminal: Site,
}

impl Cluster {
    pub(crate) fn new(name: &str, voters: usize) -> Self {
        let listeners: Vec<_> = (0..voters)
            .map(|_| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"))
            .collect();
        let ports: Vec<_> = listeners
            .iter()
            .map(|listener| listener.local_addr().expect("it is bound").port())
            .collect();
        let voters: Vec<_> =
            (1..).zip(&ports).map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
        let terminal = Site::new(&format!("{name}-terminal"), "");
        let cluster = klamm(&terminal, "id", "").expect("it prints an id");
        let site = |id: usize| {
            let (roles, listener) = ports
                .get(id - 1)
                .map(|port| (",controller", format!(",CONTROLLER://127.0.0.1:{port}")))
                .unwrap_or_default();
            let properties = format!(
                "node.id={id}\nprocess.roles=broker{roles}\nlog.dirs=data\ncontroller.listener.\
                 names=CONTROLLER\nlog.journal.bytes=0
                 \
                 listeners=PLAINTEXT://127.0.0.1:0{listener}\ncontroller.quorum.voters={}\nauto.\
                 leader.rebalance.enable=false",
                voters.join(",")
            );
            let site = Site::new(&format!("{name}-{id}"), properties);
            site.run(site.command("format").args(["--cluster-id", cluster.trim()]))
                .expect("a new directory");
            site
        };
        let mut cluster = Self {
            id: cluster.trim().to_owned(),
            sites: ALL.map(site).collect(),
            nodes: ALL.map(|_| None).collect(),
            terminal,
        };
        drop(listeners);
        cluster.start(ALL);
        cluster
    }

    pub(crate) fn start(&mut self, ids: RangeInclusive<usize>) {
        for (id, mut node) in ids.map(|id| (id, self.sites[id - 1].serve())).collect::<Vec<_>>() {
            node.line_after("this broker is unfenced");
            let address = node.address();
            self.nodes[id - 1] = Some((node, address));
        }
    }

    pub(crate) fn site(&self, id: usize) -> &Site {
        &self.sites[id - 1]
    }

    pub(crate) fn process(&self, id: usize) -> &Process {
        &self.nodes[id - 1].as_ref().expect("it runs").0
    }

    pub(crate) fn stop(&mut self, id: usize) {
        let (mut node, _) = self.nodes[id - 1].take().expect("it runs");
        node.signal(Signal::TERM);
        assert!(node.wait().success(), "{}", node.output());
    }

    pub(crate) fn kill(&mut self) {
        self.nodes.fill_with(|| None);
    }

    pub(crate) fn run(&self, line: &str, input: &str) -> String {
        let logs = || {
            self.nodes
                .iter()
                .flatten()
                .map(|(node, _)| node.output())
                .collect::<Vec<_>>()
                .join("\n")
        };
        let outcome = klamm(
            &self.terminal,
            &format!("{line} -b {}", self.nodes[0].as_ref().expect("it runs").1),
            input,
        );
        outcome.unwrap_or_else(|error| panic!("{line} with {input:?}: {error}\n{}", logs()))
    }

    pub(crate) fn read(&self, topic: &str) -> String {
        self.run(&format!("consume {topic} --from-beginning -e -f %v"), "")
    }

    /// Creates a topic with one record on all nodes.
    pub(crate) fn create(&self, topic: &str) {
        self.run(&format!("topic create {topic} -P 1 -R 3 -c min.insync.replicas=3"), "");
        self.run(&format!("produce {topic}"), "record\n");
    }

    /// Corrupts the batch that creates a topic.
    fn corrupt(&self, id: usize, topic: &str) {
        self.corrupt_segment(id, 0, topic);
    }

    fn corrupt_segment(&self, id: usize, base: i64, topic: &str) {
        let (site, segment) = (&self.sites[id - 1], format!("{FOLDER}/{base:020}.log"));
        let mut bytes = std::fs::read(site.path(&segment)).expect("it exists");
        let at = bytes
            .windows(topic.len())
            .position(|name| name == topic.as_bytes())
            .expect("the segment names the topic");
        bytes[at] ^= 1;
        site.write(&segment, bytes);
    }

    pub(crate) fn repair(&self, id: usize, from: &[usize]) -> String {
        let mut command = self.sites[id - 1].command("repair");
        from.iter()
            .for_each(|other| _ = command.arg("--from").arg(self.sites[other - 1].path("data")));
        self.sites[id - 1]
            .run(command.args(["--apply", "__cluster_metadata-0"]))
            .expect("the repair succeeds")
    }

    pub(crate) fn replace_disk(&self, id: usize) {
        std::fs::remove_dir_all(self.sites[id - 1].path("data")).expect("it exists");
        self.sites[id - 1]
            .run(self.sites[id - 1].command("format").args(["--cluster-id", &self.id]))
            .expect("a new directory");
    }

    pub(crate) fn delete_metadata(&self, id: usize) {
        let files = std::fs::read_dir(self.sites[id - 1].path(FOLDER))
            .expect("it exists")
            .flatten()
            .map(|entry| entry.path());
        files
            .filter(|path| path.extension().is_some_and(|it| it == "log" || it == "checkpoint"))
            .for_each(|it| std::fs::remove_file(it).expect("it exists"));
    }

    /// Whether a folder of the topic has its record, under whatever name.
    fn keeps(&self, id: usize, topic: &str) -> bool {
        let folders =
            std::fs::read_dir(self.sites[id - 1].path("data")).expect("it exists").flatten();
        let mut segments = folders
            .filter(|it| it.file_name().to_string_lossy().starts_with(topic))
            .map(|it| it.path().join(format!("{:020}.log", 0)));
        segments.any(|path| {
            std::fs::read(path).is_ok_and(|bytes| bytes.windows(6).any(|it| it == b"record"))
        })
    }

    /// Moves the only partition of a topic, and waits until that is complete.
    pub(crate) fn assign(&self, topic: &str, replicas: &[i32]) {
        let partitions = vec![ReassignablePartition {
            replicas: Some(replicas.iter().copied().map(BrokerId).collect()),
            ..Default::default()
        }];
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic { name: topic.to_owned(), partitions }],
            ..Default::default()
        };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(ask(&self.nodes[0].as_ref().expect("it runs").1, 0, request.into()));
        until(|| {
            self.describe(topic).contains(&format!("\"replicas\":{}", serde_json::json!(replicas)))
        });
    }

    pub(crate) fn describe(&self, topic: &str) -> String {
        parse(Ok(self.run(&format!("topic describe {topic} --json"), ""))).to_string()
    }
}

pub(crate) fn until(condition: impl Fn() -> bool) {
    assert!((0..3_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        condition()
    }));
}

#[test]
fn no_record_is_lost_if_all_copies_lack_the_same_changes() {
    let mut cluster = Cluster::new("lost-metadata", 1);
    for (topic, replicas) in [("orders", &[2, 3][..]), ("moved", &[1])] {
        cluster.run(&format!("topic create {topic} -P 1 -R 1 -c min.insync.replicas=1"), "");
        cluster.assign(topic, replicas);
    }
    cluster.run("produce orders", "before\n");
    cluster.run("produce moved", "record\n");
    cluster.create("grown");
    cluster.create("dropped");
    cluster.run("topic configure orders --set retention.ms=123456789", "");
    cluster.run("topic grow grown -P 2", "");
    // The repaired metadata lacks the new disk, the leader epochs, and that broker 2 is out of
    // sync.
    for id in [3, 2] {
        cluster.stop(id);
        if id == 3 {
            cluster.replace_disk(id);
        }
        cluster.start(id..=id);
        until(|| {
            ["\"isr\":[2,3]", "\"isr\":[3,2]"]
                .iter()
                .any(|isr| cluster.describe("orders").contains(isr))
        });
    }
    cluster.assign("moved", &[3]);
    cluster.stop(2);
    cluster.run("produce orders", "only on 3\n");
    cluster.kill();
    ALL.for_each(|id| cluster.corrupt(id, "dropped"));
    assert!(cluster.repair(1, &[2, 3]).contains("discards the metadata changes"));

    cluster.start(1..=2);
    cluster.start(3..=3);
    cluster.run("produce orders", "after\n");
    cluster.kill();
    cluster.start(ALL);
    assert_eq!(cluster.read("orders"), "before\nonly on 3\nafter\n");
    assert!(
        cluster.keeps(1, "dropped") && cluster.keeps(2, "dropped") && cluster.keeps(3, "moved")
    );
    assert!(cluster.describe("orders").contains("123456789"));
    assert!(
        !cluster.sites[0].path("data/grown-1").exists(),
        "a partition that is added again would adopt this log"
    );
}

#[test]
fn a_broker_refuses_a_repair_that_lacks_its_changes_until_the_operator_has_chosen() {
    let mut cluster = Cluster::new("better-metadata", 1);
    cluster.create("orders");
    cluster.nodes[0] = None;
    cluster.corrupt(1, "orders");
    assert!(cluster.repair(1, &[]).contains("--from"));
    cluster.start(1..=1);
    for id in [2, 3] {
        let (mut node, _) = cluster.nodes[id - 1].take().unwrap();
        assert!(
            !node.wait().success() && node.output().contains("was repaired and lacks the changes"),
            "{}",
            node.output()
        );
        assert!(cluster.keeps(id, "orders"));
    }

    cluster.kill();
    cluster.delete_metadata(1);
    cluster.repair(1, &[2]);
    cluster.delete_metadata(3);
    cluster.start(ALL);
    assert!(cluster.run("topic list", "").contains("orders"));
    assert_eq!(cluster.read("orders"), "record\n");
}

#[test]
fn copies_that_are_corrupt_in_different_places_lose_nothing() {
    let (mut cluster, topics) = (Cluster::new("merged-metadata", 3), ["first", "second", "third"]);
    topics.iter().for_each(|topic| cluster.create(topic));
    cluster.kill();
    for (id, topic) in ALL.zip(topics) {
        cluster.corrupt(id, topic);
        let mut node = cluster.sites[id - 1].serve();
        node.line_after("keeping its segments as *.corrupt");
        let aside = cluster.sites[id - 1].path(&format!("{FOLDER}/{:020}.log.1.corrupt", 0));
        until(|| aside.exists() && !aside.with_file_name(format!("{:020}.anew", 0)).exists());
    }
    let alone = cluster.sites[1]
        .run(cluster.sites[1].command("repair").args(["--apply", "__cluster_metadata-0"]));
    assert!(alone.unwrap_err().contains("name their log directories with --from"));
    assert!(cluster.repair(2, &[1, 3]).contains("loses no metadata"));
    cluster.start(ALL);
    assert_eq!(topics.map(|topic| cluster.read(topic)), ["record\n"; 3]);
}

#[test]
fn a_copy_from_another_cluster_is_refused() {
    let sites = ["own", "other"]
        .map(|name| Site::new(&format!("foreign-metadata-{name}"), crate::process::PLAIN));
    sites.iter().for_each(|site| _ = site.format().unwrap());
    let repair = |from| {
        sites[0].run(sites[0].command("repair").arg("--from").arg(sites[1].path(from))).unwrap_err()
    };
    assert!(repair("data").contains("belongs to another cluster"));
    assert!(repair(FOLDER).contains("it has no meta.properties"));
}

#[test]
fn a_broker_that_was_down_during_two_repairs_keeps_its_logs() {
    let mut cluster = Cluster::new("repaired-twice", 1);
    cluster.create("orders");
    cluster.kill();
    cluster.corrupt(1, "orders");
    cluster.repair(1, &[]);
    cluster.start(1..=1);
    cluster.run("topic create later -P 1 -R 1", "");
    cluster.kill();
    cluster.corrupt_segment(1, 2_000_001, "later");
    cluster.repair(1, &[]);
    cluster.start(1..=1);
    let mut node = cluster.sites[2].serve();
    assert!(
        !node.wait().success() && node.output().contains("was repaired and lacks the changes"),
        "{}",
        node.output()
    );
    assert!(cluster.keeps(3, "orders"));
}

#[test]
fn no_metadata_is_dropped_while_another_controller_runs() {
    let mut cluster = Cluster::new("running-quorum", 3);
    cluster.create("orders");
    cluster.nodes[..2].fill_with(|| None);
    [1, 2].into_iter().for_each(|id| cluster.corrupt(id, "orders"));
    let (site, other) = (&cluster.sites[0], cluster.sites[1].path("data"));
    let error = site
        .run(site.command("repair").args(["--apply", "__cluster_metadata-0", "--from"]).arg(other))
        .unwrap_err();
    assert!(error.contains("a controller is running at"), "{error}");
}
