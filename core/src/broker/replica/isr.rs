//! A leader's ISR. It proposes a change when a follower lags or catches up, and counts both the old
//! and the new members until the controller has decided (KIP-497). `AlterPartitionManager` sends
//! the proposals.

use super::ReplicaManager;
use super::events::ReplicaEvent;
use super::roles::is_assigned_to_dir;
use crate::broker::config::period;
use crate::broker::context::Context;
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_log::partition::isr::{Isr, Rejection};
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::{Image, directory, image};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, PartitionId};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::alter_partition::PartitionResult;
use klamm_protocol::{guard, mutant, probe};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The delay before a demoted replica is proposed again.
const EXPANSION_BACKOFF: Duration = Duration::from_secs(1);

/// What to do after the controller's response to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IsrResult {
    Done,
    SendAgain,
}

impl ReplicaManager {
    /// Records a follower's fetch. `held` is its log from the start offset to the fetch offset, all
    /// of it durable.
    pub(crate) fn on_follower_fetch(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        (follower, broker_epoch): (BrokerId, i64),
        held: Range<Offset>,
    ) {
        let Some(leader) = self.table.get_mut_unreported(id).and_then(Partition::leader_mut) else {
            return;
        };
        let (end, readable, high) =
            (leader.log.end(), readable_end(leader), leader.high_watermark());
        let Some(isr) = leader.isr_mut() else { return };
        isr.on_fetch(cx.now(), follower, broker_epoch, held, readable);
        if high != end || !isr.is_fully_replicated() {
            self.advance_high_watermark(cx, id);
            self.expand_isr(cx, image, id);
        }
        if self.states.is_corrupt(id) && is_eligible(image, follower, broker_epoch) {
            self.on_peer_seen(cx, image, id, follower);
        }
    }

    /// A corrupt follower stays in the ISR while `min.insync.replicas` needs it, but consumers must
    /// not be redirected to it.
    pub(crate) fn on_follower_corrupt(&mut self, id: PartitionId, follower: BrokerId) {
        if let Some(isr) = self.table.isr_mut(id) {
            isr.mark_corrupt(follower);
        }
    }

    /// Stops expecting `on_follower_fetch` for an ISR member that has the whole committed log. It
    /// counts as caught up until `until`, when its fetches must be recorded again. Returns `false`,
    /// and changes nothing, if the leader still needs to see them.
    pub(crate) fn suspend_follower_tracking(
        &mut self,
        id: PartitionId,
        follower: BrokerId,
        until: Instant,
    ) -> bool {
        let partition =
            self.table.get_mut_unreported(id).filter(|partition| partition.corruption.is_none());
        let Some(leader) = partition
            .and_then(Partition::leader_mut)
            .filter(|leader| leader.high_watermark() == leader.log.end())
        else {
            return false;
        };
        let end = leader.log.end();
        leader.isr_mut().is_some_and(|isr| isr.stays_caught_up(follower, end, until))
    }

    fn expand_isr(&mut self, cx: &Context, image: &Image, id: PartitionId) {
        let Some((leader, isr)) = self.leader(id).and_then(|leader| Some((leader, leader.isr()?)))
        else {
            return;
        };
        if self.defers_expansion(cx, id) {
            return;
        }
        let required = leader.high_watermark().max(leader.epoch_start);
        mutant!(IsrJoinBelowEpochStart, let required = leader.high_watermark());
        let is_lost = |replica| {
            let dir = image.partition(id).and_then(|state| state.directory(replica));
            guard!(GivenUpFollows, dir == Some(directory::LOST))
        };
        // Below `min.insync.replicas` the high watermark stays where the last members left. One
        // that is still silent or lagging has reached it, but would be removed again.
        let lags = |replica| {
            guard!(LaggardRejoins, isr.is_under_min())
                && isr.is_lagging(replica, cx.now(), max_lag(cx), readable_end(leader))
        };
        let is_behind =
            |replica| isr.has_stopped_fetching(replica, cx.now(), max_lag(cx)) || lags(replica);
        let may_join = |replica, epoch| {
            is_eligible(image, replica, epoch) && !is_lost(replica) && !is_behind(replica)
        };
        let Some(expanded) = isr.expanded(required, may_join) else { return };
        if self.prepare_expansion(cx, image, id, &expanded) {
            probe!("a follower is ready to join the ISR");
            self.propose_isr(id, expanded);
        }
    }

    /// Whether a leader waits before it proposes a larger ISR again. An ISR below its minimum never
    /// does.
    pub(crate) fn defers_expansion(&self, cx: &Context, id: PartitionId) -> bool {
        self.deferred_expansions.get(&id).is_some_and(|until| cx.now() < *until)
            && self.leader(id).and_then(Leader::isr).is_some_and(|isr| !isr.is_under_min())
    }

    /// Proposes to remove the followers that lag by more than `replica.lag.time.max.ms`, and
    /// repeats confirmations that were rejected.
    pub(crate) fn shrink_isrs(&mut self, cx: &Context, image: &Image) {
        self.deferred_expansions.retain(|_, until| cx.now() < *until);
        let leaders =
            || self.table.values().filter_map(|p| Some((p.id, p.leader()?, p.leader()?.isr()?)));
        let max_lag = max_lag(cx);
        mutant!(IsrShrinkLate, let max_lag = 4 * max_lag);
        let shrunk: Vec<_> = leaders()
            .filter_map(|(id, leader, isr)| {
                Some((id, isr.shrunk(cx.now(), max_lag, readable_end(leader))?))
            })
            .collect();
        let unconfirmed: Vec<PartitionId> =
            leaders().filter(|(.., isr)| isr.is_unconfirmed()).map(|(id, ..)| id).collect();
        for (id, isr) in shrunk {
            probe!("a follower lags and must leave the ISR");
            self.propose_isr(id, isr);
        }
        for id in unconfirmed {
            self.confirm_isr(image, id);
        }
    }

    /// Confirms an ISR from which the controller has removed members. The controller then clears
    /// the ELR, and the high watermark advances again.
    pub(super) fn confirm_isr(&mut self, image: &Image, id: PartitionId) {
        let Some(isr) = self.leader(id).and_then(Leader::isr) else { return };
        let is_current =
            image.partition(id).is_some_and(|state| state.partition_epoch == isr.partition_epoch());
        if isr.is_unconfirmed() && isr.proposed().is_none() && is_current {
            probe!("a leader confirms an ISR that the controller changed");
            self.propose_isr(id, isr.confirmed().clone());
        }
    }

    pub(super) fn propose_isr(&mut self, id: PartitionId, members: BTreeSet<BrokerId>) {
        let Some(isr) = self.table.isr_mut(id) else { return };
        isr.propose(members);
        self.events.push_back(ReplicaEvent::IsrProposed { id, is_repeat: false });
    }

    /// Applies the controller's response to a proposal. `was_repeated`: an earlier copy of the
    /// proposal may have been accepted, or may still be.
    pub(crate) fn on_isr_result(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        result: &PartitionResult,
        was_repeated: bool,
    ) -> IsrResult {
        if result.error_code == ErrorCode::OPERATION_NOT_ATTEMPTED {
            self.deferred_expansions.insert(id, cx.now().after(EXPANSION_BACKOFF));
        }
        let Some(leader) = self.table.leader_mut(id) else { return IsrResult::Done };
        let epoch = leader.epoch;
        let Some(isr) = leader.isr_mut() else { return IsrResult::Done };
        let before = isr.confirmed().clone();
        match result.error_code {
            ErrorCode::NONE if result.leader_epoch == epoch => {
                let replicas = image.partition(id).map_or(&[][..], |state| &state.replicas);
                isr.on_accepted(replicas, &result.isr, result.partition_epoch, cx.now());
            }
            // A member is fenced, has registered again, or is demoted.
            ErrorCode::INELIGIBLE_REPLICA
            | ErrorCode::OPERATION_NOT_ATTEMPTED
            | ErrorCode::INVALID_REQUEST => {
                // No copy of such a proposal was accepted, or the metadata would have shown it
                // before the new registration. None will be, either.
                let is_obsolete = result.error_code == ErrorCode::INELIGIBLE_REPLICA
                    && proposes_outdated_epoch(image, isr);
                if is_obsolete {
                    probe!("a proposal has an outdated broker epoch of a member");
                }
                if isr.on_rejected(was_repeated && !is_obsolete) == Rejection::Withdrawn {
                    probe!("a proposal that may have been accepted before is withdrawn");
                    return IsrResult::SendAgain;
                }
            }
            // A deposed controller does not know the last change.
            ErrorCode::NOT_CONTROLLER => return IsrResult::SendAgain,
            // The controller has a newer state, which will arrive with the metadata.
            _ => return IsrResult::Done,
        }
        self.on_isr_changed(cx, id, &before);
        IsrResult::Done
    }

    /// Kafka's controller accepts a proposal of the current ISR without a new partition epoch.
    /// Earlier attempts then cannot be withdrawn.
    pub(crate) fn on_isr_unchanged(
        &mut self,
        cx: &mut Context,
        id: PartitionId,
        result: &PartitionResult,
    ) {
        let leader = self.table.leader_mut(id).filter(|leader| leader.epoch == result.leader_epoch);
        if let Some(isr) = leader
            .and_then(Leader::isr_mut)
            .filter(|isr| isr.partition_epoch() == result.partition_epoch)
        {
            isr.abandon_proposals();
            // It would have cleared an ELR. It leaves the last known ELR, which makes no replica
            // eligible.
            isr.set_has_elr(false);
            self.advance_high_watermark(cx, id);
        }
    }

    /// Applies a change within the current leader epoch.
    pub(super) fn update_isr_from_metadata(
        &mut self,
        cx: &mut Context,
        image: &Image,
        id: PartitionId,
        state: &image::Partition,
    ) {
        let Some(isr) = self.table.isr_mut(id) else { return };
        let before = isr.confirmed().clone();
        isr.on_partition_state(&state.replicas, &state.isr, state.partition_epoch, cx.now());
        isr.set_dir_assigned(is_assigned_to_dir(state, cx.me()));
        isr.set_has_elr(!state.elr.is_empty() || !state.last_known_elr.is_empty());
        self.confirm_isr(image, id);
        self.on_isr_changed(cx, id, &before);
    }

    fn on_isr_changed(&mut self, cx: &mut Context, id: PartitionId, before: &BTreeSet<BrokerId>) {
        let Some(leader) = self.table.get(&id).and_then(Partition::leader) else { return };
        if let Some(isr) = leader.isr().filter(|isr| isr.confirmed() != before) {
            self.counters.count_isr_change(before.len(), isr.confirmed().len());
            log_change(cx, &leader.log, isr, before);
        }
        // KAFKA-13091: a removed member no longer holds back the high watermark, and there may be
        // no further fetch to move it.
        guard!(HwStuckAfterShrink, self.advance_high_watermark(cx, id));
        self.sync_if_under_min_isr(cx, id);
    }
}

/// Followers can fetch only what the leader has written, so the leader's own disk never makes them
/// lag.
fn readable_end(leader: &Leader) -> Offset {
    mutant!(UnwrittenCountsAsLag, return leader.log.end());
    leader.log.written()
}

/// `replica.lag.time.max.ms`
fn max_lag(cx: &Context) -> Duration {
    period(cx.config().replica_lag_max_ms)
}

/// Whether a broker may be in an ISR with this broker epoch (KIP-841, KIP-903).
fn is_eligible(image: &Image, id: BrokerId, broker_epoch: i64) -> bool {
    image.brokers().get(&id).is_some_and(|broker| {
        !broker.is_fenced && !broker.is_stopping && broker.epoch == broker_epoch
    })
}

fn proposes_outdated_epoch(image: &Image, isr: &Isr) -> bool {
    let registered =
        |member: &BrokerId| image.brokers().get(member).map_or(-1, |broker| broker.epoch);
    isr.proposed().is_some_and(|members| {
        members.iter().any(|member| (0..registered(member)).contains(&isr.proposed_epoch(*member)))
    })
}

fn log_change(cx: &mut Context, log: &Log, isr: &Isr, before: &BTreeSet<BrokerId>) {
    let list = |ids: &BTreeSet<BrokerId>| {
        ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    };
    let after = isr.confirmed();
    let verb = if before.is_subset(after) {
        "expanded"
    } else if after.is_subset(before) {
        "shrank"
    } else {
        "changed"
    };
    let progress = |id: &BrokerId| {
        isr.end_of(*id).map_or_else(
            || format!("broker {id} has not fetched yet"),
            |end| format!("broker {id} is at {end}"),
        )
    };
    let removed: Vec<String> = before.difference(after).map(progress).collect();
    let removed = if removed.is_empty() {
        String::new()
    } else {
        format!(" (log end offset {}; {})", log.end(), removed.join(", "))
    };
    let text =
        format!("{}: ISR {verb} from {} to {}{removed}", log.name(), list(before), list(after));
    if isr.is_under_min() {
        cx.warn(format!("{text}; below min.insync.replicas, rejecting acks=all"));
    } else {
        cx.info(text);
    }
}
