//! The broker: one sans-IO state machine. `handle_input` takes an input, `poll_effect` drains the
//! effects, and `deadline` says when to tick.
//!
//! `Broker` only routes. Its components have private state and their own timers, store operations
//! and calls. They are layered:
//!
//! ```text
//!   6  Broker, view, metrics                      routes inputs (`inputs`), requests (`requests`) and events (`events`)
//!   5  api                                        connections, admission, request handlers
//!   4  coordination, controller, lifecycle,       group, transaction and share coordinators; active controller; registration and shutdown;
//!      dir_health, tiering                        stalled, slow and full log directories; uploads to the bucket
//!   3  metadata, fetcher, alter_partition, maintenance
//!   2  replica                                    roles, appends, high watermarks, the storage lifecycle of each replica
//!   1  storage, legacy                            log directories, checkpoints, folder names; old encodings
//!   0  context, config, io, effect, log_ends,     time, randomness, the outbox
//!      health_reports, record_check
//! ```
//!
//! A component calls only lower layers, which it gets as parameters. It reports upwards by queueing
//! events, which `Broker` delivers in one loop. docs/internals/architecture.md follows a produce, a
//! fetch and a leader change through them.

mod alter_partition;
mod api;
mod config;
mod context;
mod controller;
mod coordination;
mod dir_health;
mod effect;
mod events;
mod fetcher;
mod health_reports;
mod input;
mod inputs;
pub mod io;
#[doc(hidden)]
pub mod legacy;
mod lifecycle;
mod log_ends;
mod maintenance;
mod metadata;
mod metrics;
mod record_check;
mod replica;
mod requests;
mod storage;
mod tiering;
mod view;

pub use api::client_metrics::PushedMetrics;
pub use config::{Config, RESERVE_BYTES_DEFAULT, RecoveredNode, SaslConfig, TAIL_BYTES_DEFAULT};
pub use context::{Alert, SecurityCounts};
pub use effect::{Effect, SecurityEvent, is_for_controller};
pub use input::{Input, Report, batches_of, fetched_of};
pub use maintenance::ScrubGauges;
pub use metrics::{
    ClusterGauges, DirGauges, Gauges, LeaderGauges, QuorumGauges, ReplicaGauges, ShareGauges,
    TieringGauges, TransactionGauges, UsageCounter,
};
pub use record_check::{ProduceBatches, RecordCheck};
pub use replica::Traffic;
pub use view::View;

use alter_partition::AlterPartitionManager;
use api::Api;
use api::connections::QueuedRequest;
use api::share::Components;
use context::{Context, Phase, earliest};
use controller::QuorumController;
use coordination::{
    DeadLetterResumer, GroupRuntime, MarkerSender, Persister, ShareRuntime, TransactionRuntime,
};
use dir_health::DirHealthMonitor;
use fetcher::ReplicaFetchers;
use klamm_log::files::DIR_IDS_FILE;
use klamm_log::files::PENDING_MOVES_FILE;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{BrokerId, Offset};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Now};
use lifecycle::Lifecycle;
use maintenance::LogMaintenance;
use metadata::MetadataManager;
use replica::ReplicaManager;
use storage::{LogManager, restore_dir_ids};
use tiering::Tiering;

/// One node of a cluster: a broker, a controller, or both.
#[derive(Clone, Debug)]
pub struct Broker {
    cx: Context,
    replicas: ReplicaManager,
    fetchers: ReplicaFetchers,
    alter_partition: AlterPartitionManager,
    maintenance: LogMaintenance,
    tiering: Tiering,
    metadata: MetadataManager,
    controller: QuorumController,
    lifecycle: Lifecycle,
    dir_health: DirHealthMonitor,
    groups: GroupRuntime,
    transactions: TransactionRuntime,
    markers: MarkerSender,
    share_state: ShareRuntime,
    persister: Persister,
    resumer: DeadLetterResumer,
    api: Api,
}

impl Broker {
    /// Starts a broker on what the store has recovered. All its randomness derives from `seed`.
    #[must_use]
    pub fn new(mut config: Config, seed: u64, mut recovered: RecoveredNode) -> Self {
        let files = recovered
            .dirs
            .iter()
            .find(|dir| dir.dir == config.quorum.dir)
            .map(|dir| dir.saved.clone())
            .unwrap_or_default();
        restore_dir_ids(&mut config.broker.dirs, files.get(DIR_IDS_FILE).map_or(&[], |file| file));
        let tail_bytes_max = config.tail_bytes_max;
        let write_times = std::mem::take(&mut recovered.write_times);
        let mut cx = Context::new(config, seed);
        let lifecycle = Lifecycle::new(&cx, &recovered, &files);
        // An old copy of the disk looks like a crash, whatever `log.durability` is.
        let may_have_lost_tails = recovered.dirs.iter().any(|dir| dir.clean.is_none());
        let storage = LogManager::new(&mut cx, recovered, &files);
        let mut replicas = ReplicaManager::new(&cx, storage, tail_bytes_max);
        if may_have_lost_tails {
            replicas.note_lost_tails();
        }
        replicas.restore_pending_moves(files.get(PENDING_MOVES_FILE).map_or(&[], |file| file));
        let mut broker = Self {
            metadata: MetadataManager::new(&mut cx, &mut replicas, &files),
            fetchers: ReplicaFetchers::default(),
            alter_partition: AlterPartitionManager::default(),
            maintenance: LogMaintenance::new(&files),
            tiering: Tiering::new(&cx),
            controller: QuorumController::default(),
            groups: GroupRuntime::for_groups(&cx, seed),
            transactions: TransactionRuntime::for_transactions(&cx),
            markers: MarkerSender::default(),
            share_state: ShareRuntime::for_share_state(&cx),
            persister: Persister::default(),
            resumer: DeadLetterResumer::default(),
            dir_health: DirHealthMonitor::new(&cx),
            api: Api::new(&cx),
            lifecycle,
            replicas,
            cx,
        };
        broker.deliver_events();
        broker.replicas.add_write_times(write_times);
        broker
    }

    /// Processes one input and everything that follows from it. It cannot fail: a bad request gets
    /// a response, and a bad disk causes an effect.
    pub fn handle_input(&mut self, now: Now, input: Input) {
        if !matches!(input, Input::Report(_)) {
            self.cx.set_clock(now);
        }
        match input {
            Input::Report(report) => return self.on_report(report),
            Input::Tick => {}
            Input::Opened { conn, listener, peer, certificate_name } => {
                self.api.on_opened(&self.cx, conn, listener, peer, certificate_name.as_deref())
            }
            Input::Request { conn, header, body, batches } => {
                let request = QueuedRequest::new(&self.cx, header, body, batches.submitted);
                if self.api.connections.enqueue(conn, request) && batches.is_offloaded {
                    self.api.produce.gate.offload_checks(conn);
                }
            }
            Input::RecordsChecked { conn, check } => {
                self.api.produce.gate.on_checked(&mut self.api.connections, conn, *check)
            }
            Input::TokenVerified { conn, outcome } => {
                self.api.authentication.on_verified(&mut self.cx, conn, outcome)
            }
            Input::ConfigsValidated { conn, outcome } => {
                let validated = self.api.admission.security_configs.on_validated(conn, outcome);
                if let Some((token, request)) = validated
                    && self.cx.phase() != Phase::Stopping
                {
                    self.handle_request(token, request);
                }
            }
            Input::Closed { conn } => self.on_closed(conn),
            Input::Answer { call, outcome, batches } => self.on_response(call, outcome, batches),
            Input::Receiving { call } => self.on_receiving(call),
            Input::Stored { ticket, outcome } => self.on_stored(ticket, outcome),
            Input::Remote { ticket, outcome } => self.on_remote(ticket, outcome),
            Input::Stop => self.lifecycle.request_shutdown(
                &mut self.cx,
                &mut self.metadata,
                &mut self.replicas,
            ),
        }
        self.deliver_events();
        self.metadata.review_clocks(&mut self.cx, &mut self.replicas);
        self.deliver_events();
        while self.run_pending_work() {}
        self.replicas.flush_checkpoints(&mut self.cx);
        self.lifecycle.halt_if_drained(&mut self.cx, &mut self.replicas);
        self.cx.report_suppressed_audits();
    }

    fn on_report(&mut self, report: Report) {
        match report {
            Report::RequestTime { conn, took } => {
                self.api.admission.throttling.charge_time(&self.cx, conn, took)
            }
            Report::LogLevel(level) => self.api.log_level.set_current(level),
            Report::FetchFromFiles(is_set) => self.replicas.bypass_tails(is_set),
        }
    }

    /// The handlers, and the components that those of share groups use.
    fn sharing(&mut self) -> (&mut Api, Components<'_>) {
        let Self { cx, metadata, replicas, persister, api, .. } = self;
        (api, Components { cx, metadata, replicas, persister })
    }

    /// The next effect. Drain to `None` after each input.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.cx.poll_effect()
    }

    /// When to send `Input::Tick`, and why.
    #[must_use]
    pub fn deadline(&self) -> Option<(Instant, &'static str)> {
        earliest([
            self.next_timer().map(|(_, deadline)| deadline),
            self.groups.coordinator_deadline(),
            self.transactions.coordinator_deadline(),
            self.share_state.coordinator_deadline(),
            self.metadata.quorum_deadline(&self.replicas),
        ])
    }

    /// Replaces the random number generators. Exhaustive exploration needs equal states to have
    /// equal futures.
    pub fn reseed(&mut self, rng: Rng) {
        self.metadata.reseed(rng.clone());
        *self.cx.rng() = rng;
    }

    /// Shares the memory of all topics that are equal in `other`. Nothing else changes. Hundreds of
    /// brokers then fit into one simulation.
    pub fn share_metadata(&mut self, other: &Image) {
        self.metadata.share_topics(other);
    }

    /// Read-only access for metrics and invariant checks.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View::new(self)
    }

    /// The committed metadata, and the offset up to which it is applied. Nodes with the same offset
    /// have the same image.
    #[must_use]
    pub fn committed_metadata(&self) -> (Offset, &Image) {
        (self.metadata.applied(), self.metadata.image())
    }

    /// The brokers that have all committed records of the log in `folder`: its ISR and ELR, without
    /// replicas that a reassignment is removing.
    #[must_use]
    pub fn holders(&self, folder: &str) -> Vec<BrokerId> {
        self.view().holders(folder).unwrap_or_default()
    }

    /// A short state dump, printed when a simulation makes no progress.
    #[must_use]
    pub fn summary(&self) -> String {
        metrics::summary(self.view())
    }

    /// Asserts the invariants that hold after every input, for everything that may have changed
    /// since `forget_touched`.
    pub fn check(&self) {
        self.metadata.check(&self.cx, &self.replicas);
        self.replicas.check(&self.cx, self.metadata.image());
        self.fetchers.check(&self.replicas);
        self.api.fetch.check(&self.cx, &self.metadata, &self.replicas);
    }

    /// Asserts that a running broker has all its periodic tasks scheduled.
    ///
    /// # Panics
    /// If one would never run again.
    pub fn check_timers(&self) {
        if self.cx.phase() == Phase::Running {
            self.replicas.check_timers();
            self.alter_partition.check_timers();
            self.maintenance.check_timers();
        }
    }

    /// Marks all replicas as checked.
    pub fn forget_touched(&mut self) {
        self.replicas.forget_touched();
    }

    /// Makes the next `check` cover all replicas, changed or not.
    pub fn touch_all(&mut self) {
        self.replicas.touch_all();
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
