//! Assembles a node from its store, core, driver and listeners, and starts and stops them in order.

pub use crate::storage::StoreTask;

use crate::acceptor::accept;
use crate::bootstrap::initial_voters;
use crate::connection::{Budget, Shared};
use crate::connection_limits::{DynamicLimits, Limiter, Limits};
use crate::driver::{Driver, EVENTS_MAX, Event, Inbox, Look};
use crate::observer::{self, Activity};
use crate::peer::{LinkEvent, Peers, SetupTimeout};
use crate::remote::Bucket;
use crate::security::{DynamicSecurity, Security};
use crate::slow_lane::SlowLane;
use crate::storage::{self, StoreShutdown};
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use klamm_core::broker::io::Halt;
use klamm_core::broker::{self, Broker, RecoveredNode, View};
use klamm_log::log::FoundLog;
use klamm_net::buffer_pool::Pool;
use klamm_net::config::{Config, Durability};
use klamm_protocol::id::{DirId, ListenerId, Offset, Uuid};
use klamm_protocol::probe::IS_SIMULATED;
use klamm_store::{self as store, Files, JournalCounters, OpenError, SpacePolicy, Store};
use klamm_sys::clock::Clock;
use klamm_sys::fs::AnyFs;
use klamm_sys::latency::Meter;
use klamm_sys::net::{self, Listener};
use klamm_sys::offload::Offload;
use klamm_sys::random;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::info;

/// How long connections may take to send their last answers when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// What requests of the quorum in work may hold together.
const QUORUM_HELD_BYTES: usize = 16 << 20;

/// Sizes that no property of Kafka's names. The simulator makes them small, so that their limits
/// are met.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Bytes of the newest batches held in memory, for all logs together.
    pub tail_bytes: u64,
    /// Below so many free bytes a log directory takes no more records of clients.
    pub reserve_bytes: u64,
    /// How the store works. The node sets the journal's size, the salt and the space policy.
    pub store: store::Options,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            tail_bytes: broker::TAIL_BYTES_DEFAULT,
            reserve_bytes: broker::RESERVE_BYTES_DEFAULT,
            store: store::Options::default(),
        }
    }
}

/// What a node lives in.
pub struct World {
    /// One for each of `log.dirs`, in their order.
    pub disks: Vec<AnyFs>,
    /// The cluster's id, as `klamm format` wrote it.
    pub cluster: String,
    /// The node's time.
    pub clock: Clock,
    /// Feeds all of the core's chance.
    pub seed: u64,
    /// What it holds in memory and on its disks.
    pub sizes: Sizes,
    /// Drives the first log directory, on a thread of its own or as a task. The node starts threads
    /// for each further one.
    pub run_store: Box<dyn FnOnce(StoreTask) -> std::io::Result<()> + Send>,
}

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// On request: everything is on disk, and the next start need not scan.
    Clean,
    /// It stopped itself.
    Failed(String),
}

/// A running node. Dropping it does not stop it.
#[derive(Debug)]
pub struct Node {
    addresses: Vec<String>,
    offline_dirs: Vec<(String, String)>,
    viewer: Viewer,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<Stopped>,
    last: Option<Stopped>,
}

/// The journal counters of the open directories, by path.
type Journals = Vec<(PathBuf, Arc<JournalCounters>)>;

/// Sees a running node from outside: its core, and what its connections have counted.
#[derive(Clone, Debug)]
pub struct Viewer {
    events: mpsc::Sender<Event>,
    meter: Arc<Meter>,
    security: Security,
    /// Of the listeners for clients, and of those for the quorum.
    limits: [(Budget, Arc<Limiter>); 2],
    journals: Journals,
}

impl Viewer {
    /// What `look` takes of the core; `None` once the node has ended. Meanwhile nothing is decided:
    /// it must be quick.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(View<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        let (taken, taking) = oneshot::channel();
        let look = Look(Box::new(move |view| drop(taken.send(look(view)))));
        self.events.send(Event::Look(look)).await.ok()?;
        taking.await.ok()
    }

    /// Of each log directory that was online at the start.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the metrics page reads it"))]
    pub fn journals(&self) -> &[(PathBuf, Arc<JournalCounters>)] {
        &self.journals
    }

    /// The node's certificates and logins.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// The bytes that requests and unsent responses hold of the shared budgets.
    #[must_use]
    pub fn budgeted_bytes(&self) -> usize {
        self.limits.iter().map(|(budget, _)| budget.used()).sum()
    }

    /// How many connections the listeners have admitted and not yet closed.
    #[must_use]
    pub fn admitted_connections(&self) -> usize {
        self.limits.iter().map(|(_, limiter)| limiter.count()).sum()
    }

    /// What the connections have counted.
    #[must_use]
    pub fn meter(&self) -> &Meter {
        &self.meter
    }
}

impl Node {
    /// Recovers the logs, then opens the listeners: a port that takes connections is served.
    ///
    /// `security` is loaded from the same configuration. `bucket` is that of
    /// [`remote::open`](crate::remote::open), or a simulation of it.
    ///
    /// # Errors
    /// One line: an address that cannot be bound, a directory that cannot be used, a setting that
    /// is wrong.
    pub async fn start(
        config: &Config,
        security: Security,
        bucket: Option<Arc<dyn Bucket>>,
        world: World,
    ) -> Result<Self> {
        // An unusable address or an invalid setting is reported before the logs are opened, which
        // consumes their clean shutdown markers.
        drop(bind(config).await?);
        let options = store_options(config, &world)?;
        let limiter = Arc::new(Limiter::new(config.listeners.protected()));
        let limits = DynamicLimits::start(Limits::of(config), Arc::clone(&limiter)).await;
        let (store, mut recovered) = open(config, &world.cluster, &world.disks, options).await?;
        recovered.write_times = store::write_times(&world.disks, &recovered.dirs).await;
        let (listeners, addresses) = bind(config).await?;
        let broker_config = broker::Config {
            tail_bytes_max: world.sizes.tail_bytes,
            reserve_bytes: world.sizes.reserve_bytes,
            sasl: security.sasl(),
            has_bucket: bucket.is_some(),
            has_dynamic_security: true,
            ..broker_config(config, &world.cluster, &recovered, &listeners)?
        };
        let remedy = metadata_remedy(config, &world.cluster, broker_config.quorum.dir);
        let journals = journals(config, &store);
        let broker = new_broker(broker_config, world.seed, recovered);
        let offline_dirs = broker.view().offline_dirs();
        let dynamic = DynamicSecurity::start(config, &security);

        let (events, from_conns) = mpsc::channel(EVENTS_MAX);
        let (done, stored) = super::outcomes::channel();
        let (stop, stopping) = watch::channel(false);
        let files = store.files();
        let (to_store, store_shutdown) =
            storage::start(store, world.run_store, done).context("cannot start the store")?;

        let (link_events, from_peers) = mpsc::unbounded_channel();
        let inbox =
            Inbox { events: from_conns, stored, link_events: from_peers, stop: stopping, limits };
        let (leave, all_left) = mpsc::channel(1);
        let sides = Sides::new(config, &events, &files, &dynamic, &world.clock, leave, limiter);
        let viewer = sides.viewer(&security, journals);
        let unsent_records = sides.clients.shared.budget.unsent_records();
        let stop_accepting = sides.accept(config, &security, listeners);
        let peers = peers(config, &security, link_events);
        let storage = (to_store, bucket);
        let security = (security, dynamic);
        let mut driver =
            Driver::new(broker, world.clock, peers, storage, unsent_records, security, events);
        let shutdown = Shutdown {
            stop_accepting,
            all_left,
            store: store_shutdown,
            durability: config.durability,
            paths: config.log_dirs.clone(),
            remedy,
        };
        let (end, ended) = oneshot::channel();
        tokio::spawn(async move {
            let halt = driver.run(inbox).await;
            drop(end.send(Box::pin(shutdown.run(halt, driver)).await));
        });
        Ok(Self { addresses, offline_dirs, viewer, stop, ended, last: None })
    }

    /// Where it listens: for clients first, then for the quorum.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The path of each log directory that was offline from the start, and the reason.
    #[must_use]
    pub fn offline_dirs(&self) -> &[(String, String)] {
        &self.offline_dirs
    }

    /// A handle for monitoring.
    #[must_use]
    pub fn viewer(&self) -> Viewer {
        self.viewer.clone()
    }

    /// Asks the node to finish what is under way and stop.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Returns once the node has ended, by itself or because it was asked to.
    pub async fn stopped(&mut self) -> Stopped {
        if self.last.is_none() {
            let lost = |_| {
                Stopped::Failed("the node's main task ended unexpectedly; this is a bug".to_owned())
            };
            self.last = Some((&mut self.ended).await.unwrap_or_else(lost));
        }
        self.last.clone().expect("set above")
    }
}

/// What a group of listeners shares.
struct Side {
    shared: Arc<Shared>,
    limiter: Arc<Limiter>,
}

impl Side {
    fn limits(&self) -> (Budget, Arc<Limiter>) {
        (self.shared.budget.clone(), Arc::clone(&self.limiter))
    }
}

/// The quorum's listeners have their own memory and limiter, so that clients cannot starve them.
struct Sides {
    clients: Side,
    quorum: Side,
}

impl Sides {
    /// `leave` is dropped when the last connection has closed. `limiter` is that of the clients.
    fn new(
        config: &Config,
        events: &mpsc::Sender<Event>,
        files: &Files,
        dynamic: &DynamicSecurity,
        clock: &Clock,
        leave: mpsc::Sender<()>,
        limiter: Arc<Limiter>,
    ) -> Self {
        let offload = Offload::new(None);
        let pool = Pool::default();
        let meter = Arc::<Meter>::default();
        let shared = |held_bytes_max, is_for_quorum| {
            Arc::new(Shared {
                events: events.clone(),
                files: files.clone(),
                budget: Budget::new(held_bytes_max),
                gate: dynamic.gate(is_for_quorum),
                slow_lane: SlowLane::new(),
                pool: pool.clone(),
                offload: offload.clone(),
                frame_bytes_max: config.frame_bytes_max,
                idle_max: config.idle_max,
                clock: clock.clone(),
                meter: Arc::clone(&meter),
                _leave: leave.clone(),
            })
        };
        let clients = Side { shared: shared(config.held_bytes_max, false), limiter };
        let quorum = Side {
            shared: shared(QUORUM_HELD_BYTES, true),
            limiter: Arc::new(clients.limiter.unbounded()),
        };
        Self { clients, quorum }
    }

    fn viewer(&self, security: &Security, journals: Journals) -> Viewer {
        let Shared { events, meter, .. } = &*self.clients.shared;
        Viewer {
            events: events.clone(),
            meter: Arc::clone(meter),
            security: security.clone(),
            limits: [self.clients.limits(), self.quorum.limits()],
            journals,
        }
    }

    /// Starts a task for each listener, and returns the channels that stop them. Each has its own,
    /// because tokio wakes several receivers of one channel in an order that no seed decides.
    fn accept(
        self,
        config: &Config,
        security: &Security,
        listeners: Vec<Listener>,
    ) -> Vec<watch::Sender<bool>> {
        let mut stops = Vec::new();
        for (index, listener) in listeners.into_iter().enumerate() {
            let id = ListenerId(u16::try_from(index).expect("few listeners"));
            let is_client = index < config.listeners.clients.len();
            let side = if is_client { &self.clients } else { &self.quorum };
            let is_for_nodes = !is_client || config.listeners.protected() == Some(id);
            let secured = (id, Arc::clone(&security.listeners()[index]));
            let stop = watch::Sender::new(false);
            tokio::spawn(accept(
                listener,
                secured,
                is_for_nodes,
                Arc::clone(&side.shared),
                Arc::clone(&side.limiter),
                stop.subscribe(),
            ));
            stops.push(stop);
        }
        stops
    }
}

/// Validates the broker's settings, and derives the store's from them.
fn store_options(config: &Config, world: &World) -> Result<store::Options> {
    let ports = vec![0; config.listeners.clients.len() + config.listeners.controllers.len()];
    let dir_ids = vec![Uuid::ZERO; config.log_dirs.len()];
    let broker = config.broker(&world.cluster, &dir_ids, &ports)?;
    let delete_delay_ms = broker.topic_defaults().file_delete_delay_ms;
    Ok(store::Options {
        journal_bytes: broker.journal_bytes(),
        salt: random_salt(),
        space_policy: SpacePolicy::new(world.sizes.reserve_bytes, delete_delay_ms),
        ..world.sizes.store
    })
}

fn random_salt() -> u64 {
    let mut salt = [0; 8];
    random::fill(&mut salt);
    u64::from_le_bytes(salt)
}

/// The broker's configuration, with the ports that were bound and the directories that were found.
fn broker_config(
    config: &Config,
    cluster: &str,
    recovered: &RecoveredNode,
    listeners: &[Listener],
) -> Result<broker::Config> {
    let ports = listeners.iter().map(|listener| listener.local_addr().map(|at| at.port()));
    let ports = ports.collect::<Result<Vec<_>, _>>()?;
    let broker = config.broker(cluster, &directory_ids(config, recovered), &ports)?;
    broker::Config::of(broker, config.metadata_dir, &recovered.dirs).map_err(anyhow::Error::msg)
}

/// Creates the broker, and shows a simulation what it has recovered.
fn new_broker(config: broker::Config, seed: u64, recovered: RecoveredNode) -> Broker {
    let observed = IS_SIMULATED.then(|| recovered.clone());
    let broker = Broker::new(config, seed, recovered);
    if let Some(recovered) = observed {
        observer::notify(broker.view(), Activity::Recovered(&recovered));
    }
    broker
}

fn peers(
    config: &Config,
    security: &Security,
    link_events: mpsc::UnboundedSender<LinkEvent>,
) -> Peers {
    let to_brokers = security.to_brokers().clone();
    let to_controllers = security.to_controllers().clone();
    Peers::new(
        config.node,
        SetupTimeout::of(&config.given),
        to_brokers,
        to_controllers,
        link_events,
    )
}

fn journals(config: &Config, store: &Store) -> Journals {
    let with_path = |(dir, counters): (DirId, _)| {
        Some((config.log_dirs.get(usize::from(dir.0))?.clone(), counters))
    };
    store.journal_counters().into_iter().filter_map(with_path).collect()
}

/// Opens the log directories. One whose disk fails goes offline, unless it holds the metadata log.
/// One that belongs to another node, is in use or is not formatted is an error.
async fn open(
    config: &Config,
    cluster: &str,
    disks: &[AnyFs],
    options: store::Options,
) -> Result<(Store, RecoveredNode)> {
    // Opening a directory changes it, so none is opened while another one is in use.
    for (disk, path) in disks.iter().zip(&config.log_dirs).filter(|_| config.log_dirs.len() > 1) {
        if let Err(why @ OpenError::Locked) = store::lock_dir(disk).await {
            bail!("cannot use {}: {why}{}", path.display(), remedy(&why));
        }
    }
    let dirs = (0..).map(DirId).zip(disks.iter().cloned());
    let identity = store::Identity { cluster: cluster.to_owned(), node: config.node };
    let opened = store::open(dirs.collect(), &identity, options).await;
    let mut recovered = RecoveredNode::default();
    for ((id, dir), path) in opened.dirs.into_iter().zip(&config.log_dirs) {
        match dir {
            Ok(dir) => {
                // A folder that was just formatted holds the first snapshot of the metadata log,
                // and nothing that could be torn.
                let is_new = |log: &FoundLog| {
                    log.state.as_ref().is_ok_and(|found| found.end == Offset::ZERO)
                };
                if dir.clean.is_none() && !dir.logs.iter().all(is_new) {
                    info!("{} was not shut down cleanly; ran log recovery", path.display());
                }
                recovered.dirs.push(dir);
            }
            Err(OpenError::Disk(why)) if id != config.metadata_dir => {
                recovered.offline.push((id, why))
            }
            Err(why) => bail!("cannot use {}: {why}{}", path.display(), remedy(&why)),
        }
    }
    if let Some((id, why)) = recovered
        .offline
        .first()
        .filter(|_| config.has_separate_metadata_dir() && recovered.dirs.len() == 1)
    {
        bail!(
            "cannot use {}: {why}; no directory in `log.dirs` works",
            config.log_dirs[usize::from(id.0)].display()
        );
    }
    for found in &recovered.dirs {
        disks[usize::from(found.dir.0)].keep_spare().await;
    }
    Ok((opened.store, recovered))
}

/// What the operator can do about a folder that stops the start.
fn remedy(why: &OpenError) -> &'static str {
    match why {
        OpenError::Locked => {
            "; stop that process, or give this node its own directories in `log.dirs`"
        }
        OpenError::Unformatted => {
            "; check that its disk is mounted, or format a new disk with `klamm format \
             --ignore-formatted FILE`"
        }
        OpenError::Foreign(_) => "; give each node its own directories in `log.dirs`",
        OpenError::Newer(_) => "",
        OpenError::Disk(_) => {
            "; the node cannot run without this directory, which holds the metadata log. Check \
             that its disk, and the target of every symbolic link in it, is mounted and works"
        }
    }
}

/// The id of each directory in the order of `log.dirs`; zero where it could not be read.
fn directory_ids(config: &Config, recovered: &RecoveredNode) -> Vec<Uuid> {
    let mut ids = vec![Uuid::ZERO; config.log_dirs.len()];
    recovered.dirs.iter().for_each(|dir| ids[usize::from(dir.dir.0)] = dir.id);
    ids
}

/// Binds the listeners, those of clients first; says where they listen.
async fn bind(config: &Config) -> Result<(Vec<Listener>, Vec<String>)> {
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for endpoint in config.listeners.clients.iter().chain(&config.listeners.controllers) {
        let cannot = |e: std::io::Error| {
            let remedy = if e.kind() == std::io::ErrorKind::AddrInUse {
                "stop the process that uses the port, or set another port in `listeners`"
            } else {
                "`listeners` must use an address of this machine and a port that this user may bind"
            };
            anyhow!("cannot listen on {}://{}: {e}; {remedy}", endpoint.name, endpoint.address())
        };
        if endpoint.host.is_empty() {
            let listener = net::bind_all(endpoint.port, config.sockets).await.map_err(cannot)?;
            // Reported as IPv4, which local programs can dial even where the loopback interface has
            // no IPv6 address.
            addresses.push(format!(
                "{}://0.0.0.0:{}",
                endpoint.name,
                listener.local_addr().map_err(cannot)?.port()
            ));
            listeners.push(listener);
            continue;
        }
        let at = net::resolve(&endpoint.address()).await.map_err(cannot)?;
        let at = at.first().ok_or_else(|| cannot(std::io::ErrorKind::AddrNotAvailable.into()))?;
        let listener = net::bind(*at, config.sockets).await.map_err(cannot)?;
        addresses.push(format!("{}://{}", endpoint.name, listener.local_addr().map_err(cannot)?));
        listeners.push(listener);
    }
    Ok((listeners, addresses))
}

/// What is stopped after the core has halted.
struct Shutdown {
    /// Not before the halt: a node that hands over its leadership still votes and may be elected.
    /// If it refused connections, several that stop at once would keep each other waiting.
    stop_accepting: Vec<watch::Sender<bool>>,
    /// Closes when the last connection has closed.
    all_left: mpsc::Receiver<()>,
    store: StoreShutdown,
    durability: Durability,
    paths: Vec<PathBuf>,
    /// What the operator can do if the metadata log has failed.
    remedy: String,
}

impl Shutdown {
    /// Waits until the last responses are sent and the store is closed.
    async fn run(mut self, halt: Halt, driver: Driver) -> Stopped {
        for stop in &self.stop_accepting {
            stop.send_replace(true);
        }
        if matches!(halt, Halt::Stopped | Halt::Unregistered { .. } | Halt::Misconfigured { .. }) {
            self.store.request(clean_mark(self.durability, driver.broker_epoch()));
        }
        // Releases the connections and the store, which finish their work.
        drop(driver);
        let closed = self.store.wait(&self.paths, self.durability);
        drop(tokio::time::timeout(DRAIN_TIMEOUT, self.all_left.recv()).await);
        match halt {
            Halt::Stopped => match closed.await {
                Ok(()) => Stopped::Clean,
                Err(why) => Stopped::Failed(format!("{why:#}")),
            },
            Halt::Unregistered { why } | Halt::Misconfigured { why } => Stopped::Failed(
                closed.await.err().map_or(why.clone(), |also| format!("{why}; {also:#}")),
            ),
            Halt::DirsOffline { why } => Stopped::Failed(format!(
                "{why}; the node cannot run without that log directory. Repair or replace its \
                 disk, then restart"
            )),
            Halt::MetadataConflict { why } => Stopped::Failed(why),
            Halt::Metadata { why } => Stopped::Failed(format!("{why}; {}", self.remedy)),
        }
    }
}

/// What the operator can do where the metadata log cannot be used.
fn metadata_remedy(config: &Config, cluster: &str, dir: DirId) -> String {
    let check = format!(
        "check that the disk of {} works and has free space and inodes, then restart",
        config.log_dirs[usize::from(dir.0)].display()
    );
    let has_fixed_voters =
        config.given.get("controller.quorum.voters").is_some_and(|voters| !voters.is_empty());
    if initial_voters::is_alone(config) && !has_fixed_voters {
        return format!(
            "{check}. If the log is corrupt, restore a backup, or run `klamm repair` to see what \
             can be salvaged"
        );
    }
    let voters_option =
        if config.roles.controller && !has_fixed_voters { "--no-initial-controllers " } else { "" };
    let line =
        format!("klamm format --ignore-formatted --cluster-id {cluster} {voters_option}FILE");
    let repair = if config.roles.controller {
        " If it is the only controller, run `klamm repair` and do not empty it."
    } else {
        ""
    };
    format!(
        "{check}.{repair} If its data is lost, empty that directory and format it again:\n\n    \
         {line}\n"
    )
}

/// In the format of Kafka's `.kafka_cleanshutdown`. Its broker epoch keeps the broker eligible as a
/// leader if Kafka starts next. The third field shows that klamm wrote it.
fn clean_mark(durability: Durability, broker_epoch: Option<i64>) -> Bytes {
    let durability = match durability {
        Durability::Fsync => "fsync",
        Durability::PageCache => "page-cache",
    };
    format!(
        "{{\"version\":0,\"brokerEpoch\":{},\"durability\":\"{durability}\"}}",
        broker_epoch.unwrap_or(-1)
    )
    .into()
}
