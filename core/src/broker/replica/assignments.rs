//! Reports the directory of each replica to the controller (`AssignReplicasToDirs`, KIP-858), so
//! that it elects no replica whose log is unreadable.
//!
//! A corrupt replica is reported as `LOST`. It then leaves the ISR and ELR, and is re-replicated
//! (`write_off.rs`). It keeps its role until the controller accepts that, and it is reported only
//! if all of these hold:
//!
//! - Another replica has all committed records and can lead. One that is down does not count, since
//!   it may come back without them (KIP-966).
//! - Such a replica has been seen since the corruption was found. A broker that has died stays
//!   unfenced until its session ends.
//! - `min.insync.replicas` can be met without it. Otherwise it only hands over leadership, and is
//!   reported once another replica is back in sync.
//!
//! It is also reported as `KEPT`, so that it stays in the last known ELR until its log is emptied.
//!
//! With unclean elections enabled, any replica is preferred to one whose log cannot be opened.
//! Kafka's controller knows neither `UNOPENED` nor `KEPT`, so it gets neither.

use super::roles::min_isr;
use super::stale_logs::has_no_log;
use super::{Call, METADATA, ReplicaManager, Timer};
use crate::broker::context::{CallOutcome, Context, Phase};
use crate::broker::io::Lane;
use klamm_log::partition::{Loss, Partition, Role};
use klamm_metadata::controller::{Image, directory};
use klamm_protocol::Response;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionId, Uuid};
use klamm_protocol::wire::api::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use klamm_protocol::{guard, probe};
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(500);
/// The delay before a corrupt leader offers its leadership again. The other replica may be corrupt
/// too; then they alternate, at doubling intervals.
const OFFER_BACKOFF: Duration = Duration::from_secs(10);
const OFFER_DOUBLINGS_MAX: u32 = 5;
/// How long a fetch counts as evidence that another replica is alive.
const SEEN_RECENTLY: Duration = Duration::from_secs(1);
/// Replicas per request, as in Kafka's `AssignmentsManager`.
const REPLICAS_MAX: usize = 2250;

#[derive(Clone, Debug, Default)]
pub(super) struct Assignments {
    /// Replicas whose assignment may have to be reported.
    queued: SortedSet<PartitionId>,
    /// The directory ids in the request in flight.
    in_flight: SortedMap<PartitionId, Uuid>,
    /// Corrupt leaders that `min.insync.replicas` needs, and that have offered their leadership.
    offers: SortedMap<PartitionId, Offer>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Offer {
    attempts: u32,
    is_backing_off: bool,
}

impl ReplicaManager {
    /// Queues a report if the controller's assignment of this replica is out of date.
    pub(super) fn check_assignment(&mut self, cx: &mut Context, image: &Image, id: PartitionId) {
        if self.dir_to_report(cx, image, id).is_some() && self.assignments.queued.insert(id) {
            self.send_assignments(cx, image);
        }
    }

    /// The directory id to report to the controller, if any.
    pub(super) fn dir_to_report(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> Option<Uuid> {
        let partition = self.get(id).filter(|_| id != METADATA)?;
        let state = image.partition(id)?;
        let me = cx.me();
        let (assigned, actual) = (state.directory(me)?, cx.dir(partition.dir).id);
        let is_dispensable = state.is_held_by_others(me)
            || (partition.config.unclean_election && state.leader == Some(me));
        match &partition.role {
            // Even if it is assigned to `LOST` already: what counts is a response after the
            // corruption was found.
            Role::Leader(_) | Role::Follower(_)
                if partition.has_corruption()
                    // Without a leader, a log that is written off goes back in use at once.
                    && state.leader.is_some()
                    && (assigned == directory::LOST || self.has_seen_peer(cx, id))
                    && state.can_spare(me, image.brokers())
                    && (!self.is_needed_for_min_isr(cx, image, id) || self.may_offer_leadership(id)) =>
            {
                Some(directory::LOST)
            }
            Role::Follower(_) if self.is_repair_superseded(cx, image, id) => Some(directory::LOST),
            Role::Opening | Role::Offline { loss: Loss::DiskFull | Loss::Replaceable, .. } => None,
            // The other eligible replica may be on an old copy of its disk.
            Role::Offline { .. } if partition.has_read_error() && state.leader.is_none() => None,
            Role::Offline { loss: Loss::Log, .. } => {
                let has_nothing_to_keep =
                    has_no_log(cx, &self.storage, partition) && state.has_only_former_members(me);
                (is_dispensable || has_nothing_to_keep).then_some(directory::LOST)
            }
            // The replica has no usable log, but no failed directory tells the controller so, and
            // it could be elected. It is never reported to be in a missing directory on a guess: if
            // it is not there, the empty log created later would count as complete.
            Role::Offline { loss: Loss::Directory, .. }
                if self.storage.is_missing(partition.dir)
                    || self.storage.is_online(partition.dir) =>
            {
                let is_electable = image
                    .brokers()
                    .get(&me)
                    .is_some_and(|registration| registration.has_directory(assigned));
                // If it is known to have moved there it may be the last copy, and stays eligible.
                // Without ELR the last ISR member stays even with a new log, and only the stale log
                // entry keeps that from leading.
                let moved_to =
                    self.unavailable_move_target(cx, image, partition).filter(|_| image.has_elr());
                let lost = (is_dispensable
                    && !self.storage.offline_dir_ids(cx).contains(&assigned))
                .then_some(directory::LOST);
                moved_to.or(lost).filter(|_| is_electable)
            }
            Role::Leader(_) | Role::Follower(_)
                if (self.has_moved_from_removed_dir(cx, partition, assigned)
                    || is_old_log(partition, assigned))
                    && !cx.is_controller_kafka(image) =>
            {
                Some(directory::KEPT)
            }
            Role::Offline { loss: Loss::Directory, .. } | Role::Leader(_) | Role::Follower(_) => {
                (actual != assigned && actual != Uuid::ZERO).then_some(actual)
            }
        }
    }

    /// The offline directories that a heartbeat or registration may report.
    ///
    /// One that a replica has moved out of is held back until the controller knows of the move.
    /// Otherwise it would consider the replica lost, and its log in the other directory a new one.
    pub(crate) fn offline_dirs_to_report(&self, cx: &Context, image: &Image) -> Vec<Uuid> {
        let is_unreported = |id: PartitionId, dir: Uuid| {
            let is_switching =
                self.moves.replaced_log(id).is_some() && cx.dir(self.table[&id].dir).id == dir;
            assigned_dir(cx, image, id) == Some(dir)
                && (is_switching
                    || self.dir_to_report(cx, image, id).is_some_and(|to| to != directory::LOST))
        };
        let mut dirs = self.storage.offline_dir_ids(cx);
        dirs.retain(|dir| {
            // A process that has not caught up does not know yet what the controller knows.
            let may_be_unreported = !cx.status().has_caught_up() && self.has_moved_out_of(*dir);
            let is_held_back =
                may_be_unreported || self.table.keys().any(|id| is_unreported(*id, *dir));
            if is_held_back {
                probe!("a directory fails from which a replica has just moved away");
            }
            !is_held_back
        });
        dirs
    }

    /// Whether acks=all would fail without this replica, while another one is catching up.
    pub(super) fn is_needed_for_min_isr(
        &self,
        cx: &Context,
        image: &Image,
        id: PartitionId,
    ) -> bool {
        let Some((state, partition)) = image.partition(id).zip(self.get(id)) else { return false };
        guard!(GivenUpInNeed, state.is_needed_for_min_isr(cx.me(), min_isr(&partition.config)))
    }

    fn has_seen_peer(&self, cx: &Context, id: PartitionId) -> bool {
        self.states.peer_seen(id).is_some_and(|seen| cx.now() < seen.after(SEEN_RECENTLY))
    }

    /// Records that `peer` has fetched or served a partition whose local log is corrupt.
    pub(crate) fn on_peer_seen(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        peer: BrokerId,
    ) {
        if image.partition(id).is_some_and(|state| state.can_lead(peer, image.brokers())) {
            self.states.on_peer_seen(id, cx.now());
            self.check_assignment(cx, image, id);
        }
    }

    fn may_offer_leadership(&self, id: PartitionId) -> bool {
        self.leader(id).is_some()
            && !self.assignments.offers.get(&id).is_some_and(|offer| offer.is_backing_off)
    }

    pub(super) fn offer_leadership_again(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
    ) {
        let is_still_needed = self.get(id).is_some_and(Partition::has_corruption)
            && self.is_needed_for_min_isr(cx, image, id);
        match self.assignments.offers.get_mut(&id) {
            Some(offer) if is_still_needed => offer.is_backing_off = false,
            Some(_) | None => _ = self.assignments.offers.remove(&id),
        }
        self.check_assignment(cx, image, id);
    }

    /// Sends the queued reports, one request at a time.
    pub(crate) fn send_assignments(&mut self, cx: &mut Context, image: &Image) {
        let Some(broker_epoch) =
            cx.status().broker_epoch().filter(|_| cx.phase() == Phase::Running)
        else {
            return;
        };
        if !self.assignments.in_flight.is_empty() {
            return;
        }
        let mut reports = SortedMap::new();
        while reports.len() < REPLICAS_MAX
            && let Some(id) = self.assignments.queued.pop_first()
        {
            reports.extend(self.dir_to_report(cx, image, id).map(|dir| (id, dir)));
        }
        if reports.is_empty() {
            return;
        }
        let request = AssignReplicasToDirsRequest {
            broker_id: cx.me(),
            broker_epoch,
            directories: self.group_by_dir(cx, image, &reports),
        };
        if !self.calls.send_to_controller(cx, Lane::Control, request, Call::AssignReplicasToDirs) {
            self.assignments.queued.extend(reports.into_keys());
            self.timers.set(cx, RETRY, Timer::RetryAssignments);
            return;
        }
        self.assignments
            .offers
            .retain(|id, _| self.table.get(id).is_some_and(Partition::has_corruption));
        for (&id, dir) in &reports {
            if *dir == directory::LOST
                && self.is_needed_for_min_isr(cx, image, id)
                && self.may_offer_leadership(id)
            {
                let offer = self.assignments.offers.entry(id).or_default();
                self.timers.set(
                    cx,
                    OFFER_BACKOFF * 2_u32.pow(offer.attempts.min(OFFER_DOUBLINGS_MAX)),
                    Timer::OfferLeadership(id),
                );
                *offer = Offer { attempts: offer.attempts + 1, is_backing_off: true };
            }
        }
        self.assignments.in_flight = reports;
    }

    fn group_by_dir(
        &self,
        cx: &Context,
        image: &Image,
        reports: &SortedMap<PartitionId, Uuid>,
    ) -> Vec<DirectoryData> {
        let mut dirs: SortedMap<Uuid, SortedMap<Uuid, Vec<PartitionData>>> = SortedMap::new();
        for (id, dir) in reports {
            let partition = &self.table[id];
            let yields_to_any_replica = partition.config.unclean_election
                && matches!(partition.role, Role::Offline { .. })
                && !self.states.get(*id).lacks_snapshots();
            let has_log = !has_no_log(cx, &self.storage, partition)
                && !matches!(partition.role, Role::Offline { loss: Loss::Directory, .. });
            // `KEPT` is sent together with another directory.
            let (dir, second) = match *dir {
                directory::KEPT => (directory::KEPT, Some(cx.dir(partition.dir).id)),
                directory::LOST if cx.is_controller_kafka(image) => (directory::LOST, None),
                directory::LOST if yields_to_any_replica => (directory::UNOPENED, None),
                directory::LOST => (directory::LOST, has_log.then_some(directory::KEPT)),
                actual => (actual, None),
            };
            for dir in [dir].into_iter().chain(second) {
                dirs.entry(dir)
                    .or_default()
                    .entry(id.topic)
                    .or_default()
                    .push(PartitionData { partition_index: id.index });
            }
        }
        let topic = |(topic_id, partitions)| TopicData { topic_id, partitions };
        dirs.into_iter()
            .map(|(id, topics)| DirectoryData {
                id,
                topics: topics.into_iter().map(topic).collect(),
            })
            .collect()
    }

    pub(super) fn on_assignments_response(
        &mut self,
        cx: &mut Context,
        image: &Image,
        outcome: CallOutcome,
    ) {
        let accepted: SortedSet<PartitionId> = match outcome {
            Ok(Response::AssignReplicasToDirs(response))
                if response.error_code == ErrorCode::NONE =>
            {
                let topics = response.directories.into_iter().flat_map(|dir| dir.topics);
                let partitions = topics.flat_map(|topic| {
                    topic.partitions.into_iter().map(move |p| (topic.topic_id, p))
                });
                let results: Vec<_> = partitions
                    .map(|(topic, p)| {
                        (PartitionId { topic, index: p.partition_index }, p.error_code)
                    })
                    .collect();
                let failed: SortedSet<PartitionId> =
                    results.iter().filter(|(_, code)| !code.is_none()).map(|(id, _)| *id).collect();
                results.into_iter().map(|(id, _)| id).filter(|id| !failed.contains(id)).collect()
            }
            Ok(_) | Err(_) => SortedSet::new(),
        };
        let (accepted, rejected): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.assignments.in_flight)
                .into_iter()
                .partition(|(id, _)| accepted.contains(id));
        for (id, _) in accepted.into_iter().filter(|(_, dir)| *dir == directory::LOST) {
            self.on_written_off(cx, image, id);
        }
        if rejected.is_empty() {
            probe!("a broker has reported the directory of a replica");
            return self.send_assignments(cx, image);
        }
        rejected.iter().for_each(|(id, _)| self.open_without_snapshots_if_last(cx, image, *id));
        let rejected: Vec<PartitionId> = rejected
            .into_iter()
            .map(|(id, _)| id)
            .filter(|id| self.dir_to_report(cx, image, *id).is_some())
            .collect();
        self.assignments.queued.extend(rejected);
        self.timers.set(cx, RETRY, Timer::RetryAssignments);
    }
}

/// Whether a replica that was written off is online with the records that it had then.
fn is_old_log(partition: &Partition, assigned: Uuid) -> bool {
    assigned == directory::LOST && partition.open_log().is_some_and(|log| log.end() > Offset::ZERO)
}

/// The directory id that the metadata has for this broker's replica.
pub(super) fn assigned_dir(cx: &Context, image: &Image, id: PartitionId) -> Option<Uuid> {
    image.partition(id)?.directory(cx.me())
}
