//! What happens to a log that is corrupt, repaired, or without producer snapshots
//! (docs/internals/adr/0008).
//!
//! ```text
//!   reported as lost (`assignments.rs`) ──► written off by the controller ──► emptied ──► follows the leader
//! ```
//!
//! It may be the best copy left, so it is emptied only once the leader has shown that its own log
//! is open, by answering `ListOffsets`. An earlier fetch is no proof: that broker may have lost its
//! disk since. The leader's log may be corrupt elsewhere, so the old segments stay on disk until
//! they are replicated again (`replaced.rs`). If the other replicas fail before it is emptied, it
//! goes back in use.
//!
//! A log from which `klamm repair` has dropped records ends where a complete one does, so it
//! follows no leader. If it is elected, its loss is the partition's. If another replica is, that
//! one may have the dropped records, and this one is written off.
//!
//! A log without any producer snapshot has forgotten the producers of its deleted segments, and
//! could append a retry of such a batch again. If no other replica can take its place, it is opened
//! as it is: its records are intact.

use super::offset_query::LogBound;
use super::provision::ReplicaSpec;
use super::stale_logs::has_no_log;
use super::state::{Event, LogState};
use super::{Call, Operation, ReplicaManager, Timer, is_metadata_current};
use crate::broker::config::ms;
use crate::broker::context::{CONTROL_TIMEOUT, CallOutcome, Context, StoreOutcome, broker_peer};
use crate::broker::io::Lane;
use klamm_log::log::Log;
use klamm_log::log::producers::SNAPSHOTS_LOST;
use klamm_log::log::repair::marker_path;
use klamm_log::partition::{Corruption, Loss, Partition, Role};
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionId};
use klamm_protocol::{guard, probe};
use std::time::Duration;

/// The delay before a leader that did not answer, or whose log is offline, is asked again.
const RETRY: Duration = Duration::from_millis(500);
/// The interval at which a starting broker with a repaired log checks whether its metadata is
/// current.
const REPAIR_RETRY: Duration = Duration::from_millis(200);

impl ReplicaManager {
    pub(crate) fn is_repaired(&self, id: PartitionId) -> bool {
        self.states.is_repaired(id)
    }

    /// Whether this is a repaired log, and another replica has been elected.
    pub(super) fn is_repair_superseded(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> bool {
        self.states.is_repaired(id)
            && is_metadata_current(cx, image)
            && image
                .partition(id)
                .is_some_and(|state| state.leader.is_some_and(|leader| leader != cx.me()))
    }

    pub(super) fn accept_repair_if_leader(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        if !self.states.is_repaired(id) || self.log(id).is_none() {
            return;
        }
        if !is_metadata_current(cx, image) {
            self.timers.reset(cx, REPAIR_RETRY, Timer::ResolveRepair(id));
        } else if image.partition(id).is_some_and(|state| state.leader == Some(cx.me())) {
            self.remove_repair_marker(cx, id);
        }
    }

    pub(super) fn remove_repair_marker(&mut self, cx: &mut Context, id: PartitionId) {
        if self.states.set_repaired(id, false) {
            let partition = &self.table[&id];
            cx.store(StoreOp::Remove {
                dir: partition.dir,
                name: marker_path(&partition.folder()),
            });
        }
    }

    pub(super) fn on_snapshots_lost(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        self.close_log(cx, id, Event::LoseSnapshots);
        cx.warn(format!(
            "{}: {SNAPSHOTS_LOST}. It is re-replicated if another replica is in sync",
            self.table[&id].folder()
        ));
        self.open_without_snapshots_if_last(cx, image, id);
        self.check_assignment(cx, image, id);
    }

    pub(super) fn open_without_snapshots_if_last(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        if !self.states.get(id).lacks_snapshots() {
            return;
        }
        let Some(state) = image.partition(id) else { return };
        let me = cx.me();
        let is_replaceable = if state.leader == Some(me) {
            state.can_spare(me, image.brokers())
        } else {
            state.is_held_by_others(me)
        };
        if is_replaceable || !cx.status().has_caught_up() {
            return;
        }
        probe!("the last replica is opened without its producer snapshots");
        let consequence = "A retry of a batch in a deleted segment may be appended again";
        cx.warn(format!(
            "{}: opening the log without producer snapshots: no other replica is in sync. \
             {consequence}",
            self.table[&id].folder()
        ));
        self.reopen(cx, id);
    }

    /// The controller no longer counts on this replica.
    pub(super) fn on_written_off(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(partition) = self.get(id) else { return };
        let why = match (&partition.role, partition.corruption) {
            (Role::Offline { why, loss: Loss::Log }, _) => why.clone(),
            (Role::Leader(_) | Role::Follower(_), Some(Corruption { at, .. })) => {
                format!("it is corrupt at offset {at}")
            }
            (Role::Leader(_) | Role::Follower(_), None) if self.states.is_repaired(id) => {
                let why = "a repair dropped records that its leader may have";
                cx.warn(format!("{} will be re-replicated: {why}", partition.folder()));
                why.to_owned()
            }
            // A log that is being truncated is reported again when it is online.
            (Role::Opening | Role::Leader(_) | Role::Follower(_) | Role::Offline { .. }, _) => {
                return;
            }
        };
        if let Some(log) = self.close_log(cx, id, Event::WriteOff(why)) {
            self.keep_written_off_log(cx, id, log);
        }
        self.update_role(cx, image, id);
    }

    /// Recovering the log from its files would fail at the corrupt batch. It is synced at once,
    /// because a start takes a corrupt batch that was never synced for a torn write, and truncates
    /// the intact ones after it.
    fn keep_written_off_log(&mut self, cx: &mut Context, id: PartitionId, log: Log) {
        let Partition { dir, incarnation, .. } = self.table[&id];
        let sync = StoreOp::Sync { log: log.id() };
        self.operations.submit_write(cx, dir, sync, Operation::SyncWrittenOff { id, incarnation });
        // A running compaction would change its segments unnoticed.
        if guard!(WrittenOffForGood, !self.is_compacting(id)) {
            self.states.keep_log(id, log);
        }
    }

    /// The sync follows all appends, whose own outcomes were ignored.
    pub(super) fn on_written_off_synced(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        outcome: &StoreOutcome,
    ) {
        let synced = if let Ok(Stored::Synced { end }) = outcome { Some(*end) } else { None };
        if self.states.on_kept_log_synced(id, synced) {
            self.update_role(cx, image, id);
        }
    }

    /// Does nothing for a log that was offline before its write-off.
    pub(super) fn resume_written_off_log(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        let Some(log) = self.states.take_kept_log(id) else { return };
        probe!("a log that was written off goes back in use");
        cx.warn(format!(
            "{}: using the corrupt log again: the partition has no leader",
            log.name()
        ));
        self.resume_log(id, log);
        self.restart_move(cx, image, id);
        self.update_role(cx, image, id);
    }

    /// Takes the next step towards an empty log for a replica that was written off.
    pub(super) fn replace_lost_replica(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        let Some((leader, epoch)) = self.replication_source(cx, image, id) else { return };
        if has_no_log(cx, &self.storage, &self.table[&id]) {
            probe!("a replica whose log is gone gets a new one");
            let Partition { topic, config, .. } = self.remove_replica(id).expect("it has a source");
            self.create_when_unblocked(cx, image, &ReplicaSpec { id, topic, config });
            return self.prune_stale_logs(cx, image);
        }
        let call = Call::ProbeLeader(id, epoch);
        if self.calls.is_in_flight(&call) {
            return;
        }
        let Some(peer) = broker_peer(cx, image, leader, Lane::Replica) else {
            self.timers.set(cx, RETRY, Timer::ProbeLeader(id));
            return;
        };
        let request = self.list_offsets_request(cx, &[(id, epoch)], LogBound::Start);
        self.calls.send(
            cx,
            peer,
            request,
            ms(cx.config().replica_fetch_wait_max_ms.into()) + CONTROL_TIMEOUT,
            call,
        );
    }

    /// Handles the response of the leader of `epoch`.
    pub(super) fn on_leader_probed(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        epoch: LeaderEpoch,
        outcome: &CallOutcome,
    ) {
        let Some((leader, _)) =
            self.replication_source(cx, image, id).filter(|(_, current)| *current == epoch)
        else {
            return;
        };
        if self.listed_offsets(outcome).contains_key(&id) {
            return self.delete_corrupt_log(cx, id, leader);
        }
        probe!("a corrupt log is kept because its leader does not serve the partition");
        self.timers.set(cx, RETRY, Timer::ProbeLeader(id));
    }

    /// The leader to replicate from, if the replica was written off and there is one.
    fn replication_source(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> Option<(BrokerId, LeaderEpoch)> {
        let is_written_off = matches!(self.states.get(id), LogState::WrittenOff(_));
        // A leader that was elected uncleanly may have no log at all.
        let state = image.partition(id).filter(|state| {
            is_written_off && !state.isr.contains(&cx.me()) && !state.is_recovering
        })?;
        // Kafka's controller keeps a lost replica in the ELR, and would elect the empty one.
        let is_eligible = state.elr.contains(&cx.me()) && cx.is_controller_kafka(image);
        state
            .leader
            .filter(|leader| *leader != cx.me() && !is_eligible)
            .map(|leader| (leader, state.leader_epoch))
    }

    fn delete_corrupt_log(&mut self, cx: &mut Context, id: PartitionId, leader: BrokerId) {
        probe!("a corrupt log is re-replicated from another replica");
        cx.warn(format!(
            "{}: deleting the corrupt local replica; re-replicating from broker {leader}",
            self.table[&id].folder()
        ));
        self.replace_log(cx, id, Offset::ZERO);
    }
}
