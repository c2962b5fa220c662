//! What happens to a corrupt replica (docs/internals/adr/0008).
//!
//! ```text
//!   corrupt batch found ──► reported as lost (`assignments.rs`) ──► written off by the controller ──► emptied ──► follows the leader
//! ```
//!
//! A corrupt log may be the best copy left, so it is emptied only once the leader has shown that
//! its own log is open, by answering `ListOffsets`. An earlier fetch is no proof: that broker may
//! have lost its disk since. The leader's log may be corrupt elsewhere, so the old segments stay on
//! disk until they are replicated again (`replaced.rs`). If the other replicas fail before it is
//! emptied, it takes part in the election (`written_off.rs`).

use super::events::{MetadataLogEvent, ReplicaEvent};
use super::log_operations::LogState;
use super::offset_query::LogBound;
use super::provision::ReplicaSpec;
use super::{Call, METADATA, ReplicaManager, Timer};
use crate::broker::config::ms;
use crate::broker::context::{CONTROL_TIMEOUT, CallOutcome, Context, StoreOutcome, broker_peer};
use crate::broker::io::Lane;
use klamm_log::partition::{Corruption, Loss, Partition, Role};
use klamm_log::store::StoreFault;
use klamm_log::store::Stored;
use klamm_metadata::controller::Image;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::probe;
use klamm_protocol::wire::batch::Batch;
use std::time::Duration;

/// The delay before a leader that did not answer, or whose log is offline, is asked again.
const RETRY: Duration = Duration::from_millis(500);

impl ReplicaManager {
    /// Finds the first batch whose base offset or leader epoch cannot be right. The checksum covers
    /// neither, since leaders overwrite them.
    pub(crate) fn find_corrupt_header(
        &self,
        id: PartitionId,
        from: Offset,
        batches: &[Batch],
    ) -> Option<StoreFault> {
        let log = self.log(id)?;
        let mut next = from;
        for (at, header) in batches.iter().map(Batch::header).enumerate() {
            // A read can start within a batch. Only compaction leaves gaps.
            let is_too_low = header.base_offset < next && (at > 0 || header.next_offset() <= from);
            if is_too_low || (header.base_offset > next && !log.has_gaps()) {
                return Some(StoreFault::Damaged {
                    at: next,
                    why: format!("the batch there has base offset {}", header.base_offset),
                });
            }
            if !log.epochs().matches_batch(header) {
                return Some(StoreFault::Damaged {
                    at: next,
                    why: format!(
                        "the batch there has the wrong leader epoch, {}",
                        header.leader_epoch
                    ),
                });
            }
            next = header.next_offset();
        }
        None
    }

    /// Turns batches that were loaded for replay into a fault if their offsets or epochs are
    /// corrupt.
    pub(crate) fn verify_loaded(&self, id: PartitionId, loaded: Stored) -> StoreOutcome {
        let Stored::Loaded(batches) = &loaded else { return Ok(loaded) };
        batches
            .first()
            .and_then(|first| self.find_corrupt_header(id, first.header().base_offset, batches))
            .map_or(Ok(loaded), Err)
    }

    /// Must be called for every failed read of an online log. Acts on corruption only.
    pub(crate) fn on_read_fault(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        fault: &StoreFault,
    ) {
        let StoreFault::Damaged { at, why } = fault else { return };
        if id == METADATA {
            return self.events.push_back(ReplicaEvent::MetadataLog(
                MetadataLogEvent::CorruptBatch { at: *at, why: why.clone() },
            ));
        }
        let is_last =
            image.partition(id).is_none_or(|state| !state.can_spare(cx.me(), image.brokers()));
        let is_needed = self.is_needed_for_min_isr(cx, image, id);
        let Some(partition) =
            self.table.get_mut(id).filter(|partition| partition.open_log().is_some())
        else {
            return;
        };
        if !partition.has_corruption() {
            self.assignments.add_corrupt(id);
        }
        let damage = Corruption { at: *at, is_last };
        if partition.corruption.replace(damage) != Some(damage) {
            let consequence = if is_last {
                probe!("the last copy of a log is found corrupt");
                "No other live replica has all of it, so it stays in use. If there is no other \
                 copy, stop the node and run `klamm repair`"
            } else if is_needed {
                probe!("a log that min.insync.replicas needs is found corrupt");
                "It stays in use, as a follower, until another replica is in sync, and is then \
                 re-replicated"
            } else {
                probe!("a log is found corrupt while it is in use");
                "It will be re-replicated from another broker"
            };
            cx.error(format!(
                "{} is corrupt at offset {at}: {why}. {consequence}",
                partition.folder()
            ));
        }
        self.check_assignment(cx, image, id);
    }

    /// The controller no longer counts on this replica.
    pub(super) fn on_written_off(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        let Some(partition) = self.get(id) else { return };
        let why = match (&partition.role, partition.corruption) {
            (Role::Offline { why, loss: Loss::Log }, _) => why.clone(),
            (Role::Leader(_) | Role::Follower(_), Some(Corruption { at, .. })) => {
                format!("it is corrupt at offset {at}")
            }
            (Role::Leader(_) | Role::Follower(_), None) if self.repaired.contains(&id) => {
                let why = "a repair dropped records that its leader may have";
                cx.warn(format!("{} will be re-replicated: {why}", partition.folder()));
                why.to_owned()
            }
            // A log that is being truncated is reported again when it is online.
            (Role::Opening | Role::Leader(_) | Role::Follower(_) | Role::Offline { .. }, _) => {
                return;
            }
        };
        if let Some(log) = self.write_off(id, why) {
            self.keep_written_off_log(cx, id, log);
        }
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
        if self.has_no_log(cx, &self.table[&id]) {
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
        let is_written_off = self.states.get(id) == LogState::Offline(Loss::Replaceable);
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
