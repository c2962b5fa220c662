//! `MetadataManager`: this node's copy of the metadata log, its snapshots, and the image built from
//! them.
//!
//! `klamm_metadata::quorum` decides who leads the log and what is committed, and
//! `klamm_metadata::controller` what the records mean. This component connects the two with the log
//! on disk. It applies committed changes to the `ReplicaManager`, and reports them upwards as
//! [`MetadataEvent`]s.

mod clocks;
mod cluster_size;
mod config_warnings;
mod fetch;
mod history;
pub(crate) mod internal_topics;
mod leader_watch;
mod load;
mod raft;
mod recovery;
mod settings;
mod snapshot_receiver;
mod snapshot_server;
mod snapshots;

pub(crate) use fetch::FETCH_WAIT_MAX;

use super::config::{SmallFiles, period};
use super::context::{
    CallOutcome, Calls, Context, Deadline, Operations, Phase, StoreOutcome, TimerKind, Timers,
};
use super::io::Fetched;
use super::replica::{Appended, METADATA, MetadataLogEvent, ReplicaManager};
use klamm_config::keys;
use klamm_log::log::snapshot::SnapshotId;
use klamm_metadata::controller::snapshot::Contents;
use klamm_metadata::controller::{Change, CommitId, Committed, Controller, Image, Record};
use klamm_metadata::quorum::Quorum;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{CallId, LeaderEpoch, Offset, Ticket};
use klamm_protocol::request::Token;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::metadata::AbortTransactionRecord;
use klamm_protocol::{mutant, required};
use std::collections::VecDeque;

#[derive(Clone, Debug)]
pub(crate) enum MetadataEvent {
    /// The log has been replayed, and the node takes part in the quorum.
    Loaded,
    /// Records were committed, and the image and the local replicas reflect them. `creating` are
    /// the partitions whose logs are not there yet.
    Committed { changes: Vec<Change>, proposals: Vec<CommitId>, creating: SortedSet<PartitionId> },
    /// These proposals were truncated, or their outcome is hidden by a snapshot.
    ProposalsLost(Vec<CommitId>),
    /// This node leads the quorum, and all records of earlier leaders are committed.
    ReadyToActivate,
    /// This node does not lead the quorum in the new epoch.
    Following { has_leader: bool },
}

#[derive(Clone, Debug)]
enum Operation {
    Load,
    SaveElection {
        number: u64,
    },
    SaveSnapshot {
        id: SnapshotId,
        file: snapshots::SnapshotFile,
    },
    /// Saves a snapshot fetched from the leader of `epoch`.
    SaveFetchedSnapshot {
        id: SnapshotId,
        epoch: LeaderEpoch,
        file: snapshots::SnapshotFile,
        contents: Box<Contents>,
    },
    /// Reads part of a snapshot for a `FetchSnapshot` request.
    ReadSnapshot {
        token: Token,
        id: SnapshotId,
        from: u64,
    },
    /// Reads a whole snapshot to compare its checksum.
    VerifySnapshot {
        id: SnapshotId,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    /// A request of the quorum, by the quorum's own id for it.
    Quorum(CallId),
    Fetch,
    FetchSnapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Retention,
    StartLeaderWatch,
    LeaderWatch,
}

impl TimerKind for Timer {
    fn reason(self) -> &'static str {
        match self {
            Self::Retention => "metadata log retention",
            Self::StartLeaderWatch | Self::LeaderWatch => "check for an active controller",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct MetadataManager {
    /// The committed image, the uncommitted records, and on the active controller the image that
    /// includes them.
    images: Controller,
    /// `None` until the log has been replayed.
    quorum: Option<Quorum>,
    /// Whether the image has had everything that was committed at some time after this process
    /// started.
    has_caught_up: bool,
    startup: load::Startup,
    clocks: clocks::Clocks,
    fetch: fetch::FetchState,
    history: history::History,
    snapshots: snapshots::Snapshots,
    receiver: Option<snapshot_receiver::SnapshotReceiver>,
    recovery: recovery::Recovery,
    leader_watch: leader_watch::LeaderWatch,
    config_warnings: config_warnings::ConfigWarnings,
    settings: settings::ClusterSettings,
    operations: Operations<Operation>,
    calls: Calls<Call>,
    timers: Timers<Timer>,
    events: VecDeque<MetadataEvent>,
}

impl MetadataManager {
    /// Reads the snapshots and opens the log. `MetadataEvent::Loaded` follows.
    pub(crate) fn new(cx: &mut Context, replicas: &mut ReplicaManager, files: &SmallFiles) -> Self {
        let metadata = Self {
            images: Controller::default(),
            quorum: None,
            has_caught_up: false,
            startup: load::Startup::new(files),
            clocks: clocks::Clocks::default(),
            fetch: fetch::FetchState::default(),
            history: history::History::new(files),
            snapshots: snapshots::Snapshots::recover(cx, files),
            receiver: None,
            recovery: recovery::Recovery::new(files),
            leader_watch: leader_watch::LeaderWatch::default(),
            config_warnings: config_warnings::ConfigWarnings::default(),
            settings: settings::ClusterSettings::default(),
            operations: Operations::default(),
            calls: Calls::default(),
            timers: Timers::default(),
            events: VecDeque::new(),
        };
        replicas.open_metadata_log(cx, metadata.image(), load::log_config(cx));
        metadata
    }

    /// The committed metadata.
    pub(crate) fn image(&self) -> &Image {
        self.images.image()
    }

    /// On the active controller, the metadata including uncommitted proposals. Otherwise `image`.
    pub(crate) fn planned(&self) -> &Image {
        self.images.planned()
    }

    /// The offset up to which `image` reflects the log.
    pub(crate) fn applied(&self) -> Offset {
        self.images.applied()
    }

    /// The offset of the next record.
    pub(crate) fn end(&self) -> Offset {
        self.images.end()
    }

    pub(crate) fn quorum(&self) -> Option<&Quorum> {
        self.quorum.as_ref()
    }

    /// Whether this node is the active controller.
    pub(crate) fn is_active(&self) -> bool {
        self.images.is_active()
    }

    /// Whether the image is at least as new as when this process started. Until then it may have
    /// revoked ACLs and credentials.
    pub(crate) fn is_caught_up(&self, cx: &Context) -> bool {
        // A running broker has applied its own registration.
        self.has_caught_up || required!(ServeBeforeAcls, cx.phase() == Phase::Running)
    }

    /// Allows `propose`, after `MetadataEvent::ReadyToActivate`. Aborts a transaction that a Kafka
    /// controller has left open.
    pub(crate) fn activate(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        self.images.activate();
        self.has_caught_up = true;
        internal_topics::warn(cx, self.image());
        if self.images.is_in_transaction() {
            let abort = AbortTransactionRecord { reason: Some("controller failover".to_owned()) };
            self.propose(cx, replicas, vec![Record::AbortTransaction(abort)]);
        }
    }

    pub(crate) fn deactivate(&mut self) {
        self.images.deactivate();
    }

    /// Appends records as the active controller. The id comes back in `MetadataEvent::Committed`,
    /// even without records: then once all earlier ones are committed.
    pub(crate) fn propose(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        records: Vec<Record>,
    ) -> CommitId {
        let (id, batch) = self.images.propose(records, cx.time().trusted());
        if let Some(batch) = batch {
            let Some(appended) = self.append(cx, replicas, &batch) else { return id };
            assert_eq!(
                appended.next,
                self.end(),
                "the metadata log and the controller disagree about the end offset"
            );
        }
        if let Some(leader) = replicas.leader(METADATA) {
            let high = leader.high_watermark();
            mutant!(ActBeforeCommit, let high = leader.log.end());
            self.apply_committed(cx, replicas, high);
        }
        id
    }

    /// Halts the node if the log rejects the batch.
    fn append(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        batch: &Batch,
    ) -> Option<Appended> {
        let appended = replicas
            .append(cx, METADATA, batch)
            .map_err(|code| {
                cx.halt_on_metadata(format!("cannot append to the metadata log: {code}"))
            })
            .ok()?;
        self.with_quorum(cx, replicas, |quorum, now, tail| quorum.on_log_changed(now.at, tail));
        Some(appended)
    }

    /// Applies the records below `high` to the image and to the local replicas.
    fn apply_committed(&mut self, cx: &mut Context, replicas: &mut ReplicaManager, high: Offset) {
        if self.is_below_recovery_floor(cx, replicas) {
            return;
        }
        let brokers = self.image().brokers().len();
        let Committed { mut changes, done, bytes } = match self.images.commit(high) {
            Ok(committed) => committed,
            Err(why) => return cx.halt_on_metadata(why),
        };
        if bytes > 0 || !changes.is_empty() {
            self.settings.refresh(
                cx,
                self.images.image(),
                self.quorum.as_ref().map(Quorum::voters),
                &mut changes,
            );
        }
        self.config_warnings.check(cx, self.images.image(), &changes);
        if self.is_active() && self.image().brokers().len() > brokers {
            internal_topics::warn(cx, self.image());
        }
        let creating = replicas.apply_changes(cx, self.image(), &changes);
        if !changes.is_empty() || !done.is_empty() {
            self.events.push_back(MetadataEvent::Committed { changes, proposals: done, creating });
        }
        self.snapshot_if_due(cx, replicas, bytes);
    }

    pub(crate) fn on_log_event(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        event: MetadataLogEvent,
    ) {
        match event {
            MetadataLogEvent::Opened if cx.phase() == Phase::Loading => self.load(cx, replicas),
            MetadataLogEvent::Opened => self.on_log_reopened(cx, replicas),
            MetadataLogEvent::Flushed => {
                self.with_quorum(cx, replicas, |quorum, now, tail| quorum.on_flush(now.at, tail))
            }
            MetadataLogEvent::Unreadable { why } => self.recover(cx, replicas, why),
            MetadataLogEvent::CorruptBatch { at, why } => {
                self.replace_corrupt_segments(cx, replicas, at, &why)
            }
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<MetadataEvent> {
        self.events.pop_front()
    }

    /// Starts the periodic snapshot and retention check.
    pub(crate) fn start_retention(&mut self, cx: &Context) {
        self.timers.set(
            cx,
            period(cx.config().get(keys::LOG_RETENTION_CHECK_INTERVAL_MS)),
            Timer::Retention,
        );
    }

    /// Without the quorum's own deadline: see `quorum_deadline`.
    pub(crate) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        match self.timers.pop_expired(cx) {
            Some(Timer::Retention) => {
                self.start_retention(cx);
                self.snapshot_if_due(cx, replicas, 0);
                self.enforce_retention(cx, replicas);
            }
            Some(timer @ (Timer::StartLeaderWatch | Timer::LeaderWatch)) => {
                let restarts = timer == Timer::StartLeaderWatch
                    || self.quorum().is_some_and(Quorum::is_leader)
                    || cx.is_metadata_stalled();
                let next_check = self.leader_watch.check(cx, restarts);
                self.timers.set_at(next_check, Timer::LeaderWatch);
            }
            None => {}
        }
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        call: CallId,
        outcome: CallOutcome,
        batches: Fetched,
    ) {
        match self.calls.take(call) {
            Some(Call::Quorum(call)) => self.with_quorum(cx, replicas, |quorum, now, tail| {
                quorum.on_response(now.at, call, outcome, tail)
            }),
            Some(Call::Fetch) => self.on_fetch_response(cx, replicas, outcome, batches),
            Some(Call::FetchSnapshot) => self.on_snapshot_response(cx, replicas, outcome),
            None => {}
        }
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.operations.contains(ticket) || self.recovery.awaits(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        match self.operations.take(ticket) {
            Some(Operation::Load) => self.on_loaded(cx, replicas, outcome),
            Some(Operation::SaveElection { number }) => {
                self.on_election_saved(cx, number, &outcome)
            }
            Some(Operation::SaveSnapshot { id, file }) => {
                self.on_snapshot_saved(cx, replicas, id, outcome.ok().map(|_| file))
            }
            Some(Operation::SaveFetchedSnapshot { .. }) if outcome.is_err() => {
                self.abandon_snapshot(cx, replicas)
            }
            Some(Operation::SaveFetchedSnapshot { id, epoch, file, contents }) => {
                self.install_snapshot(cx, replicas, id, epoch, file, contents)
            }
            Some(Operation::ReadSnapshot { token, id, from }) => {
                self.on_snapshot_read(cx, token, id, from, outcome)
            }
            Some(Operation::VerifySnapshot { id }) => {
                self.on_snapshot_read_back(cx, replicas, id, outcome)
            }
            None if self.recovery.awaits(ticket) => {
                self.on_recovery_floor_saved(cx, replicas, &outcome)
            }
            None => {}
        }
    }

    /// See `Broker::share_metadata`.
    pub(crate) fn share_topics(&mut self, other: &Image) {
        self.images.share_topics(other);
    }

    /// See `Broker::reseed`.
    pub(crate) fn reseed(&mut self, rng: Rng) {
        if let Some(quorum) = &mut self.quorum {
            quorum.reseed(rng);
        }
    }

    /// Asserts the invariants that hold after every input.
    pub(crate) fn check(&self, cx: &Context, replicas: &ReplicaManager) {
        self.images.check();
        debug_assert_eq!(
            cx.controller().cloned(),
            self.quorum().and_then(Quorum::leader),
            "calls would go to the wrong controller"
        );
        // A node can be stopped before it has replayed its log.
        if let Some(log) = replicas.log(METADATA)
            && self.quorum.is_some()
        {
            self.snapshots.check(log, self.applied());
        }
    }
}

#[cfg(test)]
mod tests;
