//! Checks the metadata quorum: the voter set in each log, the votes that elected each leader, and
//! whether a voter's disk may be lost.

use super::replica::{Replica, Voters};
use super::{Oracle, Seen};
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_metadata::invariant::{self, Verdict};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use std::collections::BTreeSet;

impl Oracle {
    /// The voters according to a replica's log below `to`. Records that it no longer has, or never
    /// had, are committed.
    fn voters_below<'a>(&'a self, replica: &'a Replica, to: Offset) -> &'a Voters {
        self.named_below(replica, to).unwrap_or(&self.first_voters)
    }

    /// Like `voters_below`, but `None` if no log records a voter set.
    fn named_below<'a>(&'a self, replica: &'a Replica, to: Offset) -> Option<&'a Voters> {
        let of_truth = || {
            self.truths
                .get(&View::METADATA)?
                .voters
                .range(..to.min(replica.known_from()))
                .next_back()
        };
        replica
            .voters(..to)
            .next_back()
            .map(|(_, voters)| voters)
            .or_else(|| of_truth().map(|(_, voters)| voters))
    }

    /// Whether the committed metadata log records a voter set.
    #[must_use]
    pub(crate) fn names_voters(&self) -> bool {
        self.truths.get(&View::METADATA).is_some_and(|truth| !truth.voters.is_empty())
    }

    fn metadata_of(&self, node: u32) -> Option<&Replica> {
        self.nodes.get(&node)?.replicas.get(&View::METADATA)
    }

    /// A node has appended to its metadata log from `from` on.
    pub(super) fn see_changes(&self, node: u32, partition: &Partition, from: Offset) -> Verdict {
        let Some(replica) = self.metadata_of(node) else { return Ok(()) };
        for (at, voters) in replica.voters(from..) {
            invariant::voter_change(self.voters_below(replica, at), voters)?;
            let Some(leader) = partition.leader() else { continue };
            let before =
                replica.voters(..at).next_back().map_or(Offset::UNKNOWN, |(before, _)| before);
            if leader.high() <= leader.epoch_start.max(before) {
                return Err(format!(
                    "voter change at offset {at} is too early: the high watermark is {}, the \
                     leader's epoch started at {}, the previous change is at {before}",
                    leader.high(),
                    leader.epoch_start
                ));
            }
        }
        Ok(())
    }

    /// A leader considers everything below its high watermark committed. When that advances, the
    /// records must be durable on a majority of the voters at that time: those of the newest change
    /// in its log, or of an earlier change in the same event. `known` is the previous end of its
    /// log.
    pub(super) fn see_quorum_high(
        &self,
        node: u32,
        leader: &Leader,
        known: Offset,
        rose: bool,
    ) -> Verdict {
        let Some(replica) = self.metadata_of(node) else { return Ok(()) };
        let at_last = self.voters_below(replica, Offset(i64::MAX));
        // A majority of these voters need not yet have what another voter set committed, and some
        // voters that had it may have lost their disks since.
        let is_as_at_first = self.named_below(replica, Offset(i64::MAX)).is_none()
            && at_last.iter().all(|voter| self.on_its_disk(voter).is_some());
        if !rose && !is_as_at_first {
            return Ok(());
        }
        if rose {
            invariant::committed_in_own_epoch(leader.high(), leader.epoch_start)?;
        }
        let ends = |voters: &Voters| {
            voters.iter().filter_map(|voter| self.durable_of(voter)).collect::<Vec<_>>()
        };
        let judge = |voters: &Voters| {
            invariant::committed_by_majority(leader.high(), voters.len(), ends(voters))
        };
        let before = self.voters_below(replica, known);
        let words = |what: String| {
            format!(
                "{what}: the voters are {} at the log end and {} below offset {known}",
                show::voters(at_last),
                show::voters(before)
            )
        };
        judge(at_last)
            .or_else(|what| if before == at_last { Err(what) } else { judge(before) })
            .map_err(words)
    }

    /// Checks a new quorum leader: a majority of the voters has elected it, and it has all
    /// committed records.
    pub(super) fn see_elected(&self, node: u32, epoch: LeaderEpoch) -> Verdict {
        let (Some(seen), Some(replica)) = (self.nodes.get(&node), self.metadata_of(node)) else {
            return Ok(());
        };
        let me = (BrokerId(node as i32), seen.directory);
        let vote = |voter: &Voter| self.votes.get(&(voter.1, epoch)).copied();
        invariant::elected(me, self.voters_below(replica, Offset(i64::MAX)), vote)
            .map_err(|what| format!("epoch {epoch}: {what}"))?;
        // This leader need not have what later leaders have committed.
        if self.quorum_leaders.keys().next_back() > Some(&epoch) {
            return Ok(());
        }
        let truth = self.truths.get(&View::METADATA);
        truth.map_or(Ok(()), |truth| truth.is_known_to(replica)).map_err(|what| {
            format!("elected leader of the metadata quorum in epoch {epoch}: {what}")
        })
    }

    /// A node's voter set must be the one in its log.
    pub(super) fn see_voters(&self, node: u32, view: View<'_>) -> Verdict {
        let (Some(known), Some(replica)) = (view.quorum_voters(), self.metadata_of(node)) else {
            return Ok(());
        };
        let is_named = |voter: &klamm_metadata::quorum::Voter| {
            voter.directory != klamm_protocol::id::Uuid::ZERO
        };
        let named = self.named_below(replica, Offset(i64::MAX));
        // A node that was not formatted with the initial voters learns of them only through a
        // change, and static voters are in no log.
        if (known.is_empty() && named.is_none()) || !known.iter().all(is_named) {
            return Ok(());
        }
        let known: BTreeSet<Voter> =
            known.iter().map(klamm_metadata::quorum::Voter::replica).collect();
        let voters = named.unwrap_or(&self.first_voters);
        if known == *voters {
            Ok(())
        } else {
            Err(format!(
                "the node uses the voters {}, but its metadata log has {}",
                show::voters(&known),
                show::voters(voters)
            ))
        }
    }

    /// A voter's durable end offset, also on a lost disk: a leader may learn of it only after the
    /// loss, and is right to count it. A majority keeps its disks (`can_spare_voter`), and cannot
    /// elect a member that lacks records that another member has.
    pub(super) fn durable_of(&self, voter: &Voter) -> Option<Offset> {
        let lost = self.lost_disks.get(voter).copied();
        match self.on_its_disk(voter) {
            Some(seen) => seen
                .replicas
                .get(&View::METADATA)
                .map(|replica| replica.durable)
                .max(seen.metadata_floor)
                .max(lost),
            None => lost,
        }
    }

    /// A voter's node, if it still has the disk with the voter's directory id.
    fn on_its_disk(&self, voter: &Voter) -> Option<&Seen> {
        self.nodes.get(&u32::try_from(voter.0.0).ok()?).filter(|seen| seen.directory == voter.1)
    }

    /// Whether a node is a voter whose disk the quorum can lose without losing availability or
    /// data. In the committed voter set, and in any uncommitted one in some log, no voter has lost
    /// a disk yet and a majority keeps theirs.
    #[must_use]
    pub(crate) fn can_spare_voter(&self, node: u32) -> bool {
        let truth = self.truths.get(&View::METADATA);
        let high = truth.map_or(Offset::ZERO, |truth| truth.high);
        let committed = truth
            .and_then(|truth| truth.voters.last_key_value())
            .map_or(&self.first_voters, |(_, voters)| voters);
        let replicas = self.nodes.values().filter_map(|seen| seen.replicas.get(&View::METADATA));
        let planned = replicas.flat_map(|replica| replica.voters(high..)).map(|(_, voters)| voters);
        let mut all = std::iter::once(committed).chain(planned);
        let id = BrokerId(node as i32);
        let votes = committed.iter().any(|voter| voter.0 == id);
        votes
            && all.all(|voters| {
                let left = voters.iter().filter(|voter| voter.0 != id).count();
                voters.iter().all(|voter| self.on_its_disk(voter).is_some())
                    && left > voters.len() / 2
            })
    }
}
