//! Three nodes with two log directories each on the mesh, driven by blocking calls.

use crate::check::Oracle;
use crate::cluster::latency::MeshLatency;
use crate::cluster::mesh::{Mesh, NetworkConfig, Step};
use crate::cluster::node::{Node, Spec};
use crate::plan::{CLUSTER, controller_endpoint, nodes};
use crate::run::mesh::{endpoint, log_dirs, wait_for};
use crate::workload::SharedState;
use crate::workload::script::{Api, Outcome, Script, ScriptActor};
use crate::world::actor::ClientId;
use crate::world::decisions::Decider;
use crate::world::disk::Disk;
use klamm_config::{BrokerConfig, Durability};
use klamm_core::broker::{Broker, Config, View};
use klamm_log::partition::Partition;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::security::{BOOTSTRAP_FILE, bootstrap_checkpoint};
use klamm_protocol::id::{BrokerId, PartitionId, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_store::{MetaProperties, Options};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub(super) const NODES: [u32; 3] = [1, 2, 3];
/// The limit for anything that has to happen, in virtual time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

const PROPERTIES: &[(&str, &str)] = &[
    ("controller.quorum.voters", "1@node-1:9093,2@node-2:9093,3@node-3:9093"),
    ("min.insync.replicas", "2"),
    ("auto.leader.rebalance.enable", "false"),
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "2000"),
    ("replica.lag.time.max.ms", "3000"),
    ("replica.high.watermark.checkpoint.interval.ms", "1000"),
    ("log.retention.check.interval.ms", "500"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.journal.bytes", "1048576"),
    ("offsets.topic.num.partitions", "1"),
    ("offsets.topic.replication.factor", "3"),
    ("offsets.topic.segment.bytes", "400"),
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.segment.bytes", "3000"),
    ("internal.metadata.log.segment.bytes", "2048"),
    ("metadata.log.max.snapshot.interval.ms", "3000"),
];

/// A topic's name and a partition index.
pub(super) type Name = (&'static str, i32);

pub(crate) struct Cluster {
    pub(crate) mesh: Mesh,
    properties: &'static [(&'static str, &'static str)],
    seed: u64,
    clients: u32,
    /// For the nodes that start from now on, in bytes per second.
    pub(super) scrub_rate: u32,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        Self::with_properties(seed, &[])
    }

    /// The properties replace or add to the usual ones.
    pub(crate) fn with_properties(
        seed: u64,
        properties: &'static [(&'static str, &'static str)],
    ) -> Self {
        let decider = Decider::of_seed(seed);
        let voters = NODES.map(|node| (BrokerId(node.cast_signed()), nodes::directory(node)));
        let mesh = Mesh::new(
            decider.clone(),
            NetworkConfig::default(),
            Oracle::new(voters.into(), Durability::Fsync),
        );
        let mut cluster = Self { mesh, properties, seed, clients: 0, scrub_rate: 0 };
        for node in NODES {
            let latency = MeshLatency::new(decider.clone(), node);
            let disks = [0, 1]
                .map(|number| Disk::new(decider.clone(), node, number, Arc::new(latency.clone())));
            wait_for(&latency, async {
                let bootstrap = disks[0].open(BOOTSTRAP_FILE, Open::New).await?;
                let checkpoint =
                    bootstrap_checkpoint(&Default::default(), Vec::new(), Timestamp(0));
                bootstrap.write_at(0, &[checkpoint]).await?;
                bootstrap.sync().await?;
                klamm_store::format(&AnyFs::new(disks[0].clone()), &nodes::meta(node)).await?;
                let second =
                    MetaProperties { directory: nodes::directory(10 + node), ..nodes::meta(node) };
                klamm_store::format(&AnyFs::new(disks[1].clone()), &second).await
            });
            cluster.mesh.oracle().on_formatted(node, nodes::directory(node));
            cluster
                .mesh
                .add_node(node, Node::new(cluster.spec(node, &disks), disks.into(), latency));
        }
        NODES.into_iter().for_each(|node| cluster.start(node));
        cluster
    }

    /// Like a real node, it takes the directory ids from the disks.
    fn spec(&self, node: u32, disks: &[Disk]) -> Spec {
        let id = |disk: &Disk| {
            let file = disk.content(MetaProperties::FILE)?;
            Some(MetaProperties::decode(str::from_utf8(&file).ok()?).ok()?.directory)
        };
        let dirs = log_dirs(disks.iter().map(|disk| id(disk).unwrap_or(Uuid::ZERO)));
        let scrubber = ("log.scrub.max.bytes.per.second", &*self.scrub_rate.to_string());
        let fixed = PROPERTIES
            .iter()
            .chain(self.properties)
            .copied()
            .chain([scrubber])
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let clients = vec![endpoint(node, "PLAINTEXT", 9092)];
        let mut broker =
            BrokerConfig::new(BrokerId(node.cast_signed()), CLUSTER, clients, dirs, fixed)
                .expect("valid properties");
        broker.controllers = vec![controller_endpoint(node)];
        Spec {
            // The cache holds only a few batches, so reads go to the disk.
            config: Config { tail_bytes_max: 512, ..Config::new(broker) },
            identity: nodes::owner(node),
            options: Options { index_interval_bytes: 100, ..Options::default() },
            seed: self.seed ^ (u64::from(node) << 32),
        }
    }

    pub(super) fn start(&mut self, id: u32) {
        let node = self.mesh.node(id);
        self.mesh.replace(
            id,
            Node::new(self.spec(id, node.disks()), node.disks().to_vec(), node.latency().clone()),
        );
        self.mesh.start(id);
    }

    /// A clean shutdown.
    pub(super) fn stop(&mut self, node: u32) -> Outcome {
        self.mesh.stop(node);
        if !self.step_until(4 * TIMEOUT, |it| it.mesh.node(node).is_down()) {
            return Err(format!("node {node} does not stop"));
        }
        Ok(())
    }

    /// Tests `is_done` after every event, and returns whether it came true in time.
    pub(super) fn step_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.mesh.now() + u64::try_from(limit.as_nanos()).expect("a short time");
        self.mesh.call_at(deadline, 0);
        while !is_done(self) {
            match self.mesh.step(deadline) {
                Step::Idle => return false,
                Step::Halted(node, why) => self.mesh.log_event(node, format!("exits: {why}")),
                Step::Event | Step::Due(_) | Step::Opened(_) => {}
            }
        }
        true
    }

    pub(crate) fn sleep(&mut self, duration: Duration) {
        self.step_until(duration, |_| false);
    }

    /// Repeats `attempt` until it succeeds or the time is up.
    pub(super) fn retry<T, E>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let began = self.mesh.now();
        loop {
            let outcome = attempt(self);
            let waited = Duration::from_nanos(self.mesh.now() - began);
            if outcome.is_ok() || waited >= limit {
                return outcome;
            }
            self.sleep(POLL.max(waited / 4));
        }
    }

    /// Runs a new client to its end.
    pub(super) fn client<T: 'static>(
        &mut self,
        main: impl AsyncFnOnce(Script) -> Outcome<T> + 'static,
    ) -> Outcome<T> {
        self.client_within(TIMEOUT, main)
    }

    /// Runs a new client for at most `limit`, and each of its requests for a fifth of that.
    pub(crate) fn client_within<T: 'static>(
        &mut self,
        limit: Duration,
        main: impl AsyncFnOnce(Script) -> T + 'static,
    ) -> T {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        let actor = ScriptActor::new(&SharedState::default(), limit / 5, |script| async move {
            drop(slot.replace(Some(main(script).await)))
        });
        self.clients += 1;
        self.mesh.add_actor(ClientId(self.clients), Box::new(actor));
        self.step_until(limit, |_| result.borrow().is_some());
        self.mesh.remove_client(ClientId(self.clients));
        result.take().expect("requests time out")
    }

    pub(super) fn call<A: Api + 'static>(&mut self, node: u32, request: A) -> Outcome<A::Response> {
        self.client(async move |script| script.call(node, request).await)
    }

    pub(super) fn call_ok<A: Api + 'static>(
        &mut self,
        node: u32,
        request: A,
    ) -> Outcome<A::Response> {
        self.client(async move |script| script.call_ok(node, request).await)
    }

    /// The leader of an internal topic's only partition.
    pub(super) fn coordinator(&self, topic: &'static str) -> Outcome<u32> {
        self.leader((topic, 0)).ok_or(format!("{topic} has no leader"))
    }

    /// Repeats a request to that leader until it succeeds.
    pub(super) fn call_leader_of<A: Api + Clone + 'static>(
        &mut self,
        topic: &'static str,
        request: A,
    ) -> Outcome<A::Response> {
        self.retry(TIMEOUT, |it| it.call_ok(it.coordinator(topic)?, request.clone()))
    }

    pub(super) fn view(&self, node: u32) -> Option<View<'_>> {
        self.mesh.node(node).broker().map(Broker::view)
    }

    /// The newest metadata of any node.
    pub(super) fn image(&self) -> &Image {
        NODES
            .into_iter()
            .filter_map(|node| self.view(node))
            .max_by_key(View::applied)
            .expect("some node runs")
            .image()
    }

    fn id(&self, (topic, index): Name) -> Option<PartitionId> {
        Some(PartitionId { topic: self.image().topic(topic)?.id, index: PartitionIndex(index) })
    }

    pub(super) fn replica(&self, node: u32, name: Name) -> Option<&Partition> {
        self.view(node)?.partition(self.id(name)?)
    }

    pub(super) fn leader(&self, name: Name) -> Option<u32> {
        Some(self.image().partition(self.id(name)?)?.leader?.0.cast_unsigned())
    }

    /// Whether the replica is in the ISR, has no known damage, and knows that all of its log is
    /// committed.
    pub(super) fn is_in_sync(&self, node: u32, name: Name) -> bool {
        self.replica(node, name).is_some_and(|replica| {
            self.image()
                .partition(replica.id)
                .is_some_and(|state| state.isr.contains(&BrokerId(node.cast_signed())))
                && !replica.has_corruption()
                && replica.open_log().is_some_and(|log| log.end() == replica.high_watermark())
        })
    }
}
