//! Elects the replica with the longest log when none is known to have all committed records
//! (KIP-966, docs/internals/adr/0019).
//!
//! A replica that restarts uncleanly moves from the ISR or ELR to the last known ELR. If one of its
//! members has lost nothing, the longest log has every committed record. So the election waits
//! until all of them have reported their log ends. It does not wait for a member whose log is
//! unreadable, if `min.insync.replicas` others have reported. A log that may be complete is
//! preferred to a repaired one.
//!
//! A member of the ELR that has crashed may be running on an old copy of its disk. It is elected
//! once a second member has reported, and only if its log is the longer one. If no other member has
//! a readable log, it is compared with a member of the last known ELR. A member on a failed disk is
//! awaited like one that is down, and only a corrupt one is not.
//!
//! A follower also reports when it has committed records that its leader lacks
//! (docs/internals/adr/0027).

use super::draft::Draft;
use super::features::LOG_END_REPORTS;
use super::image::{Image, Partition};
use super::plan::{Plan, Planner};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};

/// The end of a replica's log. It cannot change while its partition has no leader, or while it has
/// a conflict with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The partition.
    pub partition: PartitionId,
    /// The broker that holds the replica.
    pub broker: BrokerId,
    /// The process that reported it. A later incarnation may have a shorter log.
    pub incarnation: Uuid,
    /// The partition's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The epoch of the last record, or -1.
    pub last_epoch: LeaderEpoch,
    /// `Offset::UNKNOWN` if the log is offline. Without a `defect`, its disk has failed.
    pub offset: Offset,
    /// Why the log lacks records before its end, if it does.
    pub defect: Option<LogDefect>,
    /// `None` if the partition has no leader.
    pub conflict: Option<Conflict>,
}

/// How a follower's log relates to that of a leader which lacks some of its committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The follower has all that the leader had when it was elected, and the leader has committed
    /// nothing since.
    LeaderIsBehind,
    /// The leader has other records at those offsets, which may be committed too.
    Forked,
}

/// Why a log lacks records before its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogDefect {
    /// They are corrupt.
    Corrupt,
    /// `klamm repair` has dropped them.
    Repaired {
        /// A log that ends before this lacks committed records, or has none of the dropped ones.
        min_end: Offset,
    },
}

impl LogEnd {
    /// Whether this log is repaired, and `other` may have all committed records.
    fn yields_to(&self, other: &Self, state: &Partition) -> bool {
        let Some(LogDefect::Repaired { min_end }) = self.defect else { return false };
        let is_as_long = (other.last_epoch, other.offset) >= (self.last_epoch, self.offset);
        other.defect.is_none()
            && (is_as_long
                || (state.last_known_elr.contains(&other.broker) && other.offset >= min_end))
    }

    fn is_current(&self, image: &Image) -> bool {
        let Some((state, broker)) =
            image.partition(self.partition).zip(image.brokers().get(&self.broker))
        else {
            return false;
        };
        state.leader.is_some() == self.conflict.is_some()
            && state.replicas.contains(&self.broker)
            && (state.leader_epoch, broker.incarnation) == (self.leader_epoch, self.incarnation)
    }
}

/// The reports that the active controller has received: at most one for each replica.
#[derive(Clone, Debug, Default)]
pub struct LogEnds(SortedMap<(PartitionId, BrokerId), LogEnd>);

impl LogEnds {
    /// Records the reports, and plans the elections that were waiting for them. Returns the log
    /// ends of the new leaders.
    pub fn report(&mut self, planner: &Planner<'_>, reports: &[LogEnd]) -> Plan<Vec<LogEnd>> {
        let image = planner.image;
        self.0.retain(|_, end| end.is_current(image));
        self.0.extend(
            reports
                .iter()
                .filter(|end| end.is_current(image))
                .map(|end| ((end.partition, end.broker), *end)),
        );
        let mut draft = Draft::new(planner);
        let mut elected = Vec::new();
        for report in reports.iter().filter(|end| end.is_current(image)) {
            let id = report.partition;
            let min_isr = draft.min_isr(report.partition.topic);
            // An earlier report may have led to an election.
            let Some(state) =
                draft.partition(id).filter(|state| state.leader_epoch == report.leader_epoch)
            else {
                continue;
            };
            if report.conflict.is_some() {
                if report.conflict == Some(Conflict::LeaderIsBehind)
                    && self.candidates(image, id).any(|end| end.broker == report.broker)
                {
                    draft.replace_leader(id, report.broker);
                    elected.push(*report);
                }
            } else if let Some(members) = self.comparable(image, id, state) {
                elected.extend(self.elect_longest(&mut draft, id, &members, true));
            } else if self.are_complete(image, id, state, min_isr) {
                let replicas = state.replicas.clone();
                elected.extend(self.elect_longest(&mut draft, id, &replicas, true));
            }
        }
        Plan { records: draft.finish(), response: elected }
    }

    /// Whether a follower has committed records that conflict with its leader's.
    pub(super) fn has_fork(&self, image: &Image, id: PartitionId) -> bool {
        let replicas = image.partition(id).map_or(&[][..], |state| &state.replicas);
        let mut reports = replicas.iter().filter_map(|broker| self.0.get(&(id, *broker)));
        reports.any(|end| end.is_current(image) && end.conflict == Some(Conflict::Forked))
    }

    /// The replicas to elect from, once a member of the ELR has a second log to be compared with,
    /// or cannot get one.
    fn comparable(
        &self,
        image: &Image,
        id: PartitionId,
        state: &Partition,
    ) -> Option<Vec<BrokerId>> {
        let reported = |members: &[BrokerId]| {
            self.candidates(image, id)
                .filter(|end| members.contains(&end.broker))
                .collect::<Vec<_>>()
        };
        let only = match reported(&state.elr)[..] {
            _ if !state.isr.is_empty() => return None,
            [] => return None,
            [only] => only,
            _ => return Some(state.elr.clone()),
        };
        let is_corrupt = |member: &BrokerId| {
            self.offline_log(image, id, *member).is_some_and(|end| end.defect.is_some())
        };
        if !state.elr.iter().filter(|member| **member != only.broker).all(is_corrupt) {
            return None;
        }
        let peers: Vec<BrokerId> = state.peers_of(only.broker).collect();
        let former = reported(&peers);
        let is_complete = !former.is_empty()
            || peers.iter().all(|peer| is_corrupt(peer) || !image.brokers().contains_key(peer));
        let is_longer = |end: &&LogEnd| {
            end.defect.is_none() && (end.last_epoch, end.offset) > (only.last_epoch, only.offset)
        };
        is_complete
            .then(|| former.iter().filter(is_longer).chain([&only]).map(|end| end.broker).collect())
    }

    fn offline_log(&self, image: &Image, id: PartitionId, broker: BrokerId) -> Option<&LogEnd> {
        self.0
            .get(&(id, broker))
            .filter(|end| end.is_current(image) && end.offset == Offset::UNKNOWN)
    }

    /// Whether no replica is eligible, and the reports suffice to choose one.
    fn are_complete(
        &self,
        image: &Image,
        id: PartitionId,
        state: &Partition,
        min_isr: usize,
    ) -> bool {
        let has_reported =
            |member: &BrokerId| self.candidates(image, id).any(|end| end.broker == *member);
        let (reported, missing): (Vec<BrokerId>, Vec<BrokerId>) =
            state.last_known_elr.iter().copied().partition(has_reported);
        let can_be_spared = |member: &BrokerId| {
            // A broker that is not registered was removed by an operator.
            let Some(broker) = image.brokers().get(member) else { return true };
            self.offline_log(image, id, *member).is_some()
                && broker.is_active()
                && reported.len() >= state.min_isr(min_isr)
        };
        state.isr.is_empty()
            && state.elr.is_empty()
            && !reported.is_empty()
            && missing.iter().all(can_be_spared)
            && !self.awaits_complete_log(image, id, state)
    }

    /// Whether a repaired log might still yield to a running replica. That need not be a member: it
    /// may have left the ISR last, with all records.
    fn awaits_complete_log(&self, image: &Image, id: PartitionId, state: &Partition) -> bool {
        let is_repaired = |end: &LogEnd| matches!(end.defect, Some(LogDefect::Repaired { .. }));
        let will_report = |replica: &BrokerId| {
            image
                .brokers()
                .get(replica)
                .is_some_and(|it| it.is_active() && it.features.contains_key(LOG_END_REPORTS.0))
                && !self.0.get(&(id, *replica)).is_some_and(|end| end.is_current(image))
        };
        self.candidates(image, id).any(|end| is_repaired(&end) && !self.yields(image, &end, state))
            && state.replicas.iter().any(will_report)
    }

    fn yields(&self, image: &Image, end: &LogEnd, state: &Partition) -> bool {
        self.candidates(image, end.partition).any(|other| end.yields_to(&other, state))
    }

    /// Plans an operator's unclean election of the longest log that has been reported, if there is
    /// one.
    pub(super) fn force_longest(&self, draft: &mut Draft<'_>, id: PartitionId) -> Option<LogEnd> {
        let replicas = draft.partition(id)?.replicas.clone();
        self.elect_longest(draft, id, &replicas, false)
    }

    fn elect_longest(
        &self,
        draft: &mut Draft<'_>,
        id: PartitionId,
        among: &[BrokerId],
        is_compared: bool,
    ) -> Option<LogEnd> {
        let image = draft.image();
        let state = draft.partition(id).filter(|state| state.leader.is_none())?;
        // A log without an epoch is empty, and everything below its end was committed and deleted.
        let deleted = self
            .candidates(image, id)
            .filter(|end| end.last_epoch.0 < 0)
            .map(|end| end.offset)
            .max();
        let rank = |end: &LogEnd| {
            let yields = self.yields(image, end, state);
            let is_member = state.last_known_elr.contains(&end.broker);
            (
                Some(end.offset) >= deleted,
                !yields,
                end.last_epoch,
                end.offset,
                is_member,
                end.defect != Some(LogDefect::Corrupt),
            )
        };
        // The last of equal logs wins, which should be the preferred replica.
        let longest = self
            .candidates(image, id)
            .rev()
            .filter(|end| among.contains(&end.broker))
            .max_by_key(rank)?;
        draft.elect_uncleanly(id, longest.broker, is_compared).then_some(longest)
    }

    /// The reported logs of the replicas that can lead, in the order of the assignment.
    fn candidates<'a>(
        &'a self,
        image: &'a Image,
        id: PartitionId,
    ) -> impl DoubleEndedIterator<Item = LogEnd> + 'a {
        let live = image.partition(id).into_iter().flat_map(move |state| {
            state.replicas.iter().filter(move |broker| {
                image
                    .brokers()
                    .get(*broker)
                    .is_some_and(|it| it.may_lead(state.directory(**broker)))
            })
        });
        live.filter_map(move |broker| self.0.get(&(id, *broker)).copied())
            .filter(move |end| end.is_current(image) && end.offset != Offset::UNKNOWN)
    }
}
