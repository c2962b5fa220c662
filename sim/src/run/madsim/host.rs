//! A node under test as a madsim machine: the state that survives its crashes, and what each
//! incarnation starts with.

use super::latency::Latency;
use crate::check::at_rest::Resources;
use crate::plan::security::{SASL_LISTENER, SASL_PORT, SESSION};
use crate::plan::{CLUSTER, LOG_DIRS, nodes};
use crate::plan::{Mistake, Plan};
use crate::workload::Locked;
use crate::world::disk::{Disk, FaultCounts};
use klamm_core::broker::View;
use klamm_net::config::given::Given;
use klamm_net::config::{self, Config};
use klamm_protocol::address::Address;
use klamm_server::remote::Bucket;
use klamm_server::security::Security;
use klamm_server::{Node, Sizes, Stopped, Viewer, World};
use klamm_sys::clock::{Clock, Skew};
use klamm_sys::fs::AnyFs;
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// A node that does not respond to an inspection within this time is paused.
const INSPECTION_TIMEOUT: Duration = Duration::from_millis(1);

/// Small enough for a few large requests to exhaust.
const REQUEST_MEMORY: usize = 300_000;

/// A node event for the runner.
#[derive(Debug)]
pub(super) enum NodeEvent {
    /// The node has reached the disk operation at which it crashes, and does nothing more.
    Crashed { node: u32, power: bool },
    /// An incarnation has exited on its own: on request, or with this error.
    Ended { node: u32, incarnation: u64, outcome: Result<(), String> },
}

/// Where clients and brokers reach a node.
pub(super) fn address(node: u32) -> Address {
    Address { host: name(node), port: 9092 }
}

fn name(node: u32) -> String {
    format!("node-{node}")
}

pub(super) fn ip(node: u32) -> IpAddr {
    let [high, low] = u16::try_from(node).expect("the number of nodes is limited").to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(10, 0, high, low))
}

/// `connections.max.idle.ms`, in the runs that set it.
pub(super) fn idle_max(plan: &Plan) -> Option<Duration> {
    plan.closes_idle_connections.then_some(Duration::from_secs(12))
}

/// The machine.
pub(super) struct Host {
    number: u32,
    config: Locked<Config>,
    sizes: Sizes,
    seed: u64,
    bucket: Option<Arc<dyn Bucket>>,
    disks: Locked<Vec<Disk>>,
    /// The viewer of the last incarnation that started serving.
    viewer: Locked<Option<Viewer>>,
    latency: Arc<Latency>,
    skew: Skew,
    wall_ms: AtomicI64,
    drift_ppm: AtomicI64,
    incarnations: AtomicU64,
    /// The last incarnation that was asked to stop.
    stop: watch::Sender<u64>,
    sender: mpsc::UnboundedSender<NodeEvent>,
}

impl Host {
    pub(super) fn new(
        plan: &Plan,
        number: u32,
        disks: Vec<Disk>,
        latency: Arc<Latency>,
        sender: mpsc::UnboundedSender<NodeEvent>,
    ) -> Self {
        let sizes = Sizes {
            tail_bytes: plan.tail_bytes,
            reserve_bytes: nodes::RESERVE_BYTES,
            store: nodes::store_options(plan),
        };
        Self {
            number,
            config: Locked::new(configure(plan, number, None)),
            sizes,
            seed: nodes::seed_of(plan, number),
            bucket: None,
            disks: Locked::new(disks),
            viewer: Locked::default(),
            latency,
            skew: Skew::default(),
            wall_ms: AtomicI64::new(0),
            drift_ppm: AtomicI64::new(0),
            incarnations: AtomicU64::new(1),
            stop: watch::Sender::new(0),
            sender,
        }
    }

    pub(super) fn with_bucket(self, bucket: Option<Arc<dyn Bucket>>) -> Self {
        Self { bucket, ..self }
    }

    /// Replaces the configuration file for the next start.
    pub(super) fn reconfigure(&self, plan: &Plan, mistake: Option<Mistake>) {
        *self.config.lock() = configure(plan, self.number, mistake);
    }

    /// The disks of the current or next incarnation.
    pub(super) fn disks(&self) -> Vec<Disk> {
        self.disks.lock().clone()
    }

    /// Replaces its last disks with these.
    pub(super) fn replace_disks(&self, others: Vec<Disk>) {
        let mut disks = self.disks.lock();
        let kept = disks.len() - others.len();
        disks.splice(kept.., others);
    }

    /// Inspects the node, if it is running.
    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        with: impl FnOnce(View<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        let viewer = self.viewer.lock().clone()?;
        tokio::time::timeout(INSPECTION_TIMEOUT, viewer.look(with)).await.ok()?
    }

    pub(super) async fn resources(&self) -> Option<Resources> {
        let viewer = self.viewer.lock().clone()?;
        let mut resources =
            tokio::time::timeout(INSPECTION_TIMEOUT, viewer.look(Resources::of)).await.ok()??;
        resources.connection_counts.push(("the listeners", viewer.admitted_connections()));
        resources.budgeted_bytes = viewer.budgeted_bytes();
        resources.disks = self.disks();
        Some(resources)
    }

    /// Releases the disks and the viewer at the end of the run.
    pub(super) fn release(&self) {
        self.disks.lock().clear();
        self.viewer.lock().take();
    }

    pub(super) fn fault_counts(&self) -> FaultCounts {
        self.disks().iter().map(Disk::fault_counts).fold(FaultCounts::default(), FaultCounts::plus)
    }

    pub(super) fn latency(&self) -> &Arc<Latency> {
        &self.latency
    }

    /// The number of incarnations started.
    pub(super) fn incarnations(&self) -> u64 {
        self.incarnations.load(Ordering::Relaxed)
    }

    /// Counts a new incarnation and returns its number.
    pub(super) fn next_incarnation(&self) -> u64 {
        self.incarnations.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// After a power loss, randomly decides the fate of the data that the last incarnation left
    /// unsynced.
    pub(super) fn crash(&self, power: bool) {
        for disk in self.disks.lock().iter_mut() {
            *disk = disk.crash(power);
        }
    }

    /// Asks the node to stop cleanly, if this incarnation is still running.
    pub(super) fn stop(&self, incarnation: u64) {
        self.stop.send_replace(incarnation);
    }

    /// Moves the wall clock by `by` ms.
    pub(super) fn jump_clock(&self, by: i64) {
        self.skew.set_wall(self.wall_ms.fetch_add(by, Ordering::Relaxed) + by);
    }

    /// Sets the wall clock this far ahead of the true time.
    pub(super) fn set_wall_offset(&self, ms: i64) {
        self.jump_clock(ms - self.wall_ms.load(Ordering::Relaxed));
    }

    /// Makes its monotonic clock run fast by this many parts per million, from the next start on.
    pub(super) fn drift(&self, by: i64) {
        self.drift_ppm.store(by, Ordering::Relaxed);
    }

    /// Runs one incarnation.
    async fn run_incarnation(&self) {
        let incarnation = self.incarnations();
        let outcome = self.serve(incarnation).await;
        drop(self.sender.send(NodeEvent::Ended { node: self.number, incarnation, outcome }));
    }

    async fn serve(&self, incarnation: u64) -> Result<(), String> {
        self.skew.set_drift(self.drift_ppm.load(Ordering::Relaxed));
        let world = World {
            disks: self.disks().into_iter().map(AnyFs::new).collect(),
            cluster: CLUSTER.to_owned(),
            clock: Clock::skewed(self.skew.clone()),
            seed: self.seed.wrapping_add(incarnation),
            sizes: self.sizes,
            run_store: Box::new(|store| {
                tokio::spawn(store);
                Ok(())
            }),
        };
        let mut stop = self.stop.subscribe();
        let config = self.config.lock().clone();
        let describe = |why| format!("{why:#}");
        let security = Security::load(&config).map_err(describe)?;
        let mut node =
            Node::start(&config, security, self.bucket.clone(), world).await.map_err(describe)?;
        *self.viewer.lock() = Some(node.viewer());
        let stopped = tokio::select! {
            biased;
            stopped = node.stopped() => stopped,
            // The result holds a lock, on which a second stop request would block forever.
            () = async { drop(stop.wait_for(|asked| *asked == incarnation).await) } => {
                node.stop();
                node.stopped().await
            }
        };
        match stopped {
            Stopped::Clean => Ok(()),
            Stopped::Failed(why) => Err(why),
        }
    }
}

/// Creates the machine and starts its first incarnation.
pub(super) fn build(madsim: &Handle, host: &Arc<Host>) -> NodeId {
    let (name, ip) = (name(host.number), ip(host.number));
    NetSim::current().add_dns_record(&name, ip);
    let host = Arc::clone(host);
    let run_incarnation = move || {
        let host = Arc::clone(&host);
        async move { host.run_incarnation().await }
    };
    madsim.create_node().name(name).ip(ip).init(run_incarnation).build().id()
}

fn configure(plan: &Plan, node: u32, mistake: Option<Mistake>) -> Config {
    let mut given = Given::default();
    let host = name(node);
    let (clients, quorum) =
        (format!("PLAINTEXT://{host}:9092"), format!("CONTROLLER://{host}:9093"));
    let clients = if plan.security.is_some() {
        format!("{clients},{SASL_LISTENER}://{host}:{SASL_PORT}")
    } else {
        clients
    };
    let (roles, listeners) = match plan.controllers {
        0 if plan.nodes == 1 => ("broker,controller", clients),
        0 => ("broker,controller", format!("{clients},{quorum}")),
        controllers if node <= controllers => ("controller", quorum),
        _ => ("broker", clients),
    };
    let dirs = LOG_DIRS[..plan.disks as usize].join(",");
    let own = [
        ("node.id", node.to_string()),
        ("process.roles", roles.to_owned()),
        ("log.dirs", dirs),
        ("listeners", listeners),
    ];
    let mut of_plan = nodes::properties(plan, node);
    of_plan.push(("queued.max.request.bytes", REQUEST_MEMORY.to_string()));
    of_plan.extend(
        idle_max(plan).map(|limit| ("connections.max.idle.ms", limit.as_millis().to_string())),
    );
    for (key, value) in mistake.into_iter().flat_map(Mistake::edits) {
        of_plan.retain(|(name, _)| *name != key);
        of_plan.extend(value.map(|value| (key, value)));
    }
    let of_sasl = plan.security.into_iter().flat_map(|_| sasl_properties());
    for (key, value) in own.into_iter().chain(of_plan).chain(of_sasl) {
        given.option(&format!("{key}={value}")).expect("it has an equals sign");
    }
    config::read(given)
        .unwrap_or_else(|problems| panic!("invalid generated properties: {problems:?}"))
        .config
}

/// Nodes also authenticate to each other, and re-authenticate during a run.
fn sasl_properties() -> [(&'static str, String); 8] {
    let login = r#"org.apache.kafka.common.security.plain.PlainLoginModule required username="node" password="p" user_node="p";"#;
    [
        ("listener.security.protocol.map", "CONTROLLER:SASL_PLAINTEXT".to_owned()),
        ("inter.broker.listener.name", SASL_LISTENER.to_owned()),
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256".to_owned()),
        ("sasl.mechanism.controller.protocol", "PLAIN".to_owned()),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN".to_owned()),
        ("sasl.jaas.config", login.to_owned()),
        ("connections.max.reauth.ms", "15000".to_owned()),
        (
            "listener.name.sasl_plaintext.scram-sha-256.connections.max.reauth.ms",
            SESSION.as_millis().to_string(),
        ),
    ]
}
