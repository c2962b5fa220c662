//! One node of the mesh: a broker and a store on a faulty disk, across its incarnations.
//!
//! Contains no broker logic: it passes effects to the store and the connections, and passes the
//! results back.

use super::identities;
use super::latency::MeshLatency;
use super::link::LinkId;
use crate::plan::Mistake;
use crate::world::actor::ClientId;
use crate::world::disk::{Disk, FaultCounts};
use bytes::{Bytes, BytesMut};
use klamm_core::broker::{Broker, Config, Effect, Input, RecoveredNode, View};
use klamm_log::store::StoreOp;
use klamm_log::store::{Checksum, Region};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{ConnId, DirId, ListenerId, Ticket, Uuid};
use klamm_protocol::time::Now;
use klamm_server::observer::Activity;
use klamm_store::{self as store, Identity, Opened, Options, Store};
use klamm_sys::fs::AnyFs;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

type Opening = Pin<Box<dyn Future<Output = Opened> + Send>>;
type Closing = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
type Reading = Pin<Box<dyn Future<Output = std::io::Result<Bytes>> + Send>>;

/// The definition of a node, which persists across incarnations.
pub struct Spec {
    /// The broker's configuration.
    pub config: Config,
    /// The identity that its directory was formatted with.
    pub identity: Identity,
    /// The store's options.
    pub options: Options,
    /// The broker's seed. Each incarnation uses a different stream of it.
    pub seed: u64,
}

enum Lifecycle {
    Down,
    Recovering(Opening),
    Up(Box<Up>),
    Closing(Closing),
}

struct Up {
    broker: Broker,
    store: Store,
    /// Reads in progress by number, each with its connection.
    reads: SortedMap<u64, (LinkId, Reading)>,
}

/// A node event that the mesh must handle.
#[derive(Debug)]
pub enum Done {
    /// It has recovered and accepts connections.
    Opened,
    /// It failed to recover, with a message for the report.
    Failed(String),
    /// The store is closed, and the process has ended.
    Closed,
    /// A store operation has completed, and the broker has received the result.
    Stored {
        /// The operation's ticket.
        ticket: Ticket,
        /// Whether it succeeded.
        is_ok: bool,
    },
    /// A region was read (`None`: it is gone or too short, the connection is to be closed).
    Read {
        /// The connection that the read is for.
        link: LinkId,
        /// The number that `read` returned.
        read: u64,
        /// Its bytes.
        bytes: Option<Bytes>,
    },
}

/// A broker with its store and disks, on the mesh.
pub struct Node {
    spec: Spec,
    /// The error in its configuration file at startup.
    mistake: Option<Mistake>,
    /// One for each log directory.
    disks: Vec<Disk>,
    latency: MeshLatency,
    state: Lifecycle,
    incarnations: u64,
    next_read: u64,
}

impl Node {
    /// A node over formatted disks, not started.
    #[must_use]
    pub fn new(spec: Spec, disks: Vec<Disk>, latency: MeshLatency) -> Self {
        Self {
            spec,
            mistake: None,
            disks,
            latency,
            state: Lifecycle::Down,
            incarnations: 0,
            next_read: 0,
        }
    }

    /// Makes the node replace one that has had `incarnations` incarnations.
    #[must_use]
    pub fn after(self, incarnations: u64) -> Self {
        Self { incarnations, ..self }
    }

    /// From its next incarnation on, node `id` advertises its address number `address_index`, or
    /// its host name if that is 0.
    pub fn advertise(&mut self, id: u32, address_index: u32) {
        if address_index == 0 {
            return;
        }
        let broker = &mut self.spec.config.broker;
        for endpoint in broker.endpoints.iter_mut().chain(&mut broker.controllers) {
            endpoint.host = format!("node-{id}.{address_index}");
        }
    }

    /// Edits the configuration file for the next start. Returns whether it changed.
    pub(crate) fn set_mistake(&mut self, mistake: Option<Mistake>) -> bool {
        std::mem::replace(&mut self.mistake, mistake) != mistake
    }

    fn config(&self) -> Config {
        let mut config = self.spec.config.clone();
        for (key, value) in self.mistake.into_iter().flat_map(Mistake::edits) {
            config.broker.fixed.remove(key);
            config.broker.fixed.extend(value.map(|value| (key.to_owned(), value)));
        }
        Config { sasl: identities::sasl(&self.spec.config.broker), has_bucket: true, ..config }
    }

    /// The disk that holds its metadata in this incarnation.
    #[must_use]
    pub fn disk(&self) -> &Disk {
        &self.disks[0]
    }

    /// All of its disks in this incarnation.
    #[must_use]
    pub fn disks(&self) -> &[Disk] {
        &self.disks
    }

    /// How often faults took effect on its disks.
    #[must_use]
    pub fn fault_counts(&self) -> FaultCounts {
        self.disks.iter().map(Disk::fault_counts).fold(FaultCounts::default(), FaultCounts::plus)
    }

    /// The latency of its disks.
    #[must_use]
    pub fn latency(&self) -> &MeshLatency {
        &self.latency
    }

    /// Its broker, while it is up.
    #[must_use]
    pub fn broker(&self) -> Option<&Broker> {
        match &self.state {
            Lifecycle::Up(up) => Some(&up.broker),
            Lifecycle::Down | Lifecycle::Recovering(_) | Lifecycle::Closing(_) => None,
        }
    }

    /// Passes the broker's view to `with`: what may have changed since the last inspection, or
    /// everything with `all`.
    pub fn inspect(&mut self, all: bool, mut with: impl FnMut(View<'_>)) {
        if let Lifecycle::Up(up) = &mut self.state {
            if all {
                up.broker.touch_all();
                up.broker.check();
                up.broker.check_timers();
            }
            with(up.broker.view());
            up.broker.forget_touched();
        }
    }

    /// Makes the broker share the topics that are equal in `newest`, instead of keeping its own
    /// copies.
    pub(super) fn share_metadata(&mut self, newest: &Image) {
        if let Lifecycle::Up(up) = &mut self.state {
            up.broker.share_metadata(newest);
        }
    }

    /// Whether it is neither running nor starting.
    #[must_use]
    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state, Lifecycle::Down)
    }

    /// What it is doing, for a report.
    #[must_use]
    pub fn describe(&self) -> String {
        match &self.state {
            Lifecycle::Down => "the node is down".to_owned(),
            Lifecycle::Recovering(_) => "the node is recovering".to_owned(),
            Lifecycle::Closing(_) => "the node is shutting down".to_owned(),
            Lifecycle::Up(up) => format!(
                "the node is up with {} storage operations pending",
                up.store.outstanding().ops
            ),
        }
    }

    /// The number of incarnations so far.
    #[must_use]
    pub fn incarnations(&self) -> u64 {
        self.incarnations
    }

    /// Starts an incarnation, beginning with recovery.
    pub fn start(&mut self) {
        assert!(self.is_down(), "only a node that is down can start");
        self.incarnations += 1;
        let disks = (0..).map(DirId).zip(self.disks.iter().cloned().map(AnyFs::new)).collect();
        let identity = self.spec.identity.clone();
        let options = Options {
            journal_bytes: self.spec.config.broker.journal_bytes(),
            salt: self.incarnations << 32,
            ..self.spec.options
        };
        self.state =
            Lifecycle::Recovering(Box::pin(
                async move { store::open(disks, &identity, options).await },
            ));
    }

    /// Kills the process. With `power`, the machine also loses power.
    pub fn crash(&mut self, power: bool) {
        self.state = Lifecycle::Down;
        self.disks = self.disks.iter().map(|disk| disk.crash(power)).collect();
    }

    /// Closes the store after a clean stop, and marks it as clean; the process then ends.
    pub fn close(&mut self) {
        let Lifecycle::Up(up) = std::mem::replace(&mut self.state, Lifecycle::Down) else { return };
        self.state = Lifecycle::Closing(Box::pin(async move {
            let outcomes = up.store.close(Bytes::new()).await;
            // Another directory may have gone offline.
            outcomes
                .into_iter()
                .filter(|(dir, _)| *dir == DirId(0))
                .find_map(|(_, outcome)| outcome.err())
                .map_or(Ok(()), |fault| Err(fault.to_string()))
        }));
    }

    /// Passes an input to the broker.
    pub(crate) fn handle_input(&mut self, now: Now, input: Input) {
        if let Lifecycle::Up(up) = &mut self.state {
            up.broker.handle_input(now, input);
        }
    }

    /// Notifies the broker of a client's new connection and its identity.
    pub(super) fn accept(&mut self, now: Now, conn: ConnId, client: ClientId, of_link: ListenerId) {
        let (listener, name) = identities::arrival(&self.spec.config.broker, client, of_link);
        let peer = ([10, 0, 0, 1], 40_000).into();
        let certificate_name = name.map(str::to_owned);
        self.handle_input(now, Input::Opened { conn, listener, peer, certificate_name });
    }

    /// The broker's next effect. Those that only concern a node's driver are dropped here, so that
    /// they do not count towards a planned crash.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        match &mut self.state {
            Lifecycle::Up(up) => std::iter::from_fn(|| up.broker.poll_effect())
                .find(|effect| !matches!(effect, Effect::Security(_) | Effect::SetLogLevel { .. })),
            Lifecycle::Down | Lifecycle::Recovering(_) | Lifecycle::Closing(_) => None,
        }
    }

    /// Submits an operation to the store.
    pub(crate) fn start_operation(&mut self, ticket: Ticket, op: StoreOp) {
        if let Lifecycle::Up(up) = &mut self.state {
            up.store.start(ticket, op);
        }
    }

    /// Starts to read the bytes of regions, with a delay and in chunks. As in the node's sender, a
    /// region that has changed fails.
    pub fn read(&mut self, link: LinkId, regions: Vec<Region>) -> u64 {
        let number = self.next_read;
        self.next_read += 1;
        if let Lifecycle::Up(up) = &mut self.state {
            let files = up.store.files();
            let reading = Box::pin(async move {
                let mut all = BytesMut::new();
                for region in regions {
                    let file = files.resolve(&region).await?;
                    let mut at = region.position;
                    let mut checksum = Checksum::default();
                    let end = at + u64::from(region.len);
                    while at < end {
                        let piece = file.read_once(at, (end - at).min(16 << 10) as usize).await?;
                        if piece.is_empty() {
                            return Err(std::io::ErrorKind::UnexpectedEof.into());
                        }
                        at += piece.len() as u64;
                        checksum.update(&piece);
                        all.extend_from_slice(&piece);
                    }
                    if checksum.value() != region.checksum {
                        return Err(std::io::ErrorKind::InvalidData.into());
                    }
                }
                Ok(all.freeze())
            });
            up.reads.insert(number, (link, reading));
        }
        number
    }

    /// Advances recovery, the store and reads as far as possible without time passing, and returns
    /// one completion at a time. `observe` gets each result of the store before the broker does:
    /// other nodes may learn state that a log no longer shows once it is closed.
    pub(crate) fn poll_completion(
        &mut self,
        now: Now,
        observe: &mut dyn FnMut(View<'_>, &[Disk], Activity<'_>),
    ) -> Option<Done> {
        let mut cx = Context::from_waker(Waker::noop());
        match &mut self.state {
            Lifecycle::Down => None,
            Lifecycle::Recovering(opening) => match opening.as_mut().poll(&mut cx) {
                Poll::Pending => None,
                Poll::Ready(opened) => {
                    let mut recovered = RecoveredNode::default();
                    for (dir, found) in opened.dirs {
                        match found {
                            Ok(found) => recovered.dirs.push(found),
                            Err(error) if dir == DirId(0) => {
                                self.state = Lifecycle::Down;
                                return Some(Done::Failed(error.to_string()));
                            }
                            Err(error) => recovered.offline.push((dir, error.to_string())),
                        }
                    }
                    // As in the real node, a directory that fails to open reports no id.
                    let mut config = self.config();
                    for (dir, _) in &recovered.offline {
                        config.broker.dirs[usize::from(dir.0)].id = Uuid::ZERO;
                    }
                    let broker = Broker::new(
                        config,
                        self.spec.seed.wrapping_add(self.incarnations),
                        recovered.clone(),
                    );
                    observe(broker.view(), &self.disks, Activity::Recovered(&recovered));
                    self.state = Lifecycle::Up(Box::new(Up {
                        broker,
                        store: opened.store,
                        reads: SortedMap::new(),
                    }));
                    Some(Done::Opened)
                }
            },
            Lifecycle::Up(up) => up.poll_completion(now, &mut cx, |view, activity| {
                observe(view, &self.disks, activity)
            }),
            Lifecycle::Closing(closing) => match closing.as_mut().poll(&mut cx) {
                Poll::Pending => None,
                Poll::Ready(outcome) => {
                    self.crash(false);
                    Some(outcome.map_or_else(Done::Failed, |()| Done::Closed))
                }
            },
        }
    }

    /// The time of the broker's next tick, on its own clock.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.broker().and_then(Broker::deadline).map(|(at, _)| at.0)
    }
}

impl Up {
    fn poll_completion(
        &mut self,
        now: Now,
        cx: &mut Context<'_>,
        observe: impl FnOnce(View<'_>, Activity<'_>),
    ) -> Option<Done> {
        if let Poll::Ready((ticket, outcome)) = self.store.poll_completion(cx) {
            let is_ok = outcome.is_ok();
            let input = Input::Stored { ticket, outcome };
            observe(self.broker.view(), Activity::Input(&input));
            self.broker.handle_input(now, input);
            return Some(Done::Stored { ticket, is_ok });
        }
        for (&read, (link, reading)) in &mut self.reads {
            if let Poll::Ready(outcome) = reading.as_mut().poll(cx) {
                let done = Done::Read { link: *link, read, bytes: outcome.ok() };
                self.reads.remove(&read);
                return Some(done);
            }
        }
        None
    }
}
