//! Checks the metadata quorum: the voter set in each log, the votes that elected each leader, and
//! whether a voter's disk may be lost.

use super::replica::{Replica, Voters};
use super::{NodeState, Oracle};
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
        self.recorded_voters_below(replica, to).unwrap_or(&self.first_voters)
    }

    /// Like `voters_below`, but `None` if no log records a voter set.
    fn recorded_voters_below<'a>(&'a self, replica: &'a Replica, to: Offset) -> Option<&'a Voters> {
        let committed = || {
            self.committed_logs
                .get(&View::METADATA)?
                .voters
                .range(..to.min(replica.known_from()))
                .next_back()
        };
        replica
            .voters(..to)
            .next_back()
            .map(|(_, voters)| voters)
            .or_else(|| committed().map(|(_, voters)| voters))
    }

    /// Whether the committed metadata log records a voter set.
    #[must_use]
    pub(crate) fn has_voters_record(&self) -> bool {
        self.committed_logs
            .get(&View::METADATA)
            .is_some_and(|committed_log| !committed_log.voters.is_empty())
    }

    fn metadata_of(&self, node: u32) -> Option<&Replica> {
        self.nodes.get(&node)?.replicas.get(&View::METADATA)
    }

    /// A node has appended to its metadata log from `from` on.
    pub(super) fn check_voter_changes(
        &self,
        node: u32,
        partition: &Partition,
        from: Offset,
    ) -> Verdict {
        let Some(replica) = self.metadata_of(node) else { return Ok(()) };
        for (at, voters) in replica.voters(from..) {
            invariant::voter_change(self.voters_below(replica, at), voters)?;
            let Some(leader) = partition.leader() else { continue };
            let before =
                replica.voters(..at).next_back().map_or(Offset::UNKNOWN, |(before, _)| before);
            if leader.high_watermark() <= leader.epoch_start.max(before) {
                return Err(format!(
                    "voter change at offset {at} is too early: the high watermark is {}, the \
                     leader's epoch started at {}, the previous change is at {before}",
                    leader.high_watermark(),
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
    pub(super) fn check_quorum_commit(
        &self,
        node: u32,
        leader: &Leader,
        known: Offset,
        has_advanced: bool,
    ) -> Verdict {
        let Some(replica) = self.metadata_of(node) else { return Ok(()) };
        let latest = self.voters_below(replica, Offset(i64::MAX));
        // A majority of these voters need not yet have what another voter set committed, and some
        // voters that had it may have lost their disks since.
        let has_initial_voters = self.recorded_voters_below(replica, Offset(i64::MAX)).is_none()
            && latest.iter().all(|voter| self.node_with_disk(voter).is_some());
        if !has_advanced && !has_initial_voters {
            return Ok(());
        }
        if has_advanced {
            invariant::committed_in_own_epoch(leader.high_watermark(), leader.epoch_start)?;
        }
        let ends = |voters: &Voters| {
            voters.iter().filter_map(|voter| self.durable_of(voter)).collect::<Vec<_>>()
        };
        let check = |voters: &Voters| {
            invariant::committed_by_majority(leader.high_watermark(), voters.len(), ends(voters))
        };
        let before = self.voters_below(replica, known);
        let describe = |what: String| {
            format!(
                "{what}: the voters are {} at the log end and {} below offset {known}",
                show::voters(latest),
                show::voters(before)
            )
        };
        check(latest)
            .or_else(|what| if before == latest { Err(what) } else { check(before) })
            .map_err(describe)
    }

    /// Checks a new quorum leader: a majority of the voters has elected it, and it has all
    /// committed records.
    pub(super) fn check_new_quorum_leader(&self, node: u32, epoch: LeaderEpoch) -> Verdict {
        let (Some(node_state), Some(replica)) = (self.nodes.get(&node), self.metadata_of(node))
        else {
            return Ok(());
        };
        let me = (BrokerId(node as i32), node_state.directory);
        let vote = |voter: &Voter| self.votes.get(&(voter.1, epoch)).copied();
        invariant::elected(me, self.voters_below(replica, Offset(i64::MAX)), vote)
            .map_err(|what| format!("epoch {epoch}: {what}"))?;
        // This leader need not have what later leaders have committed.
        if self.quorum_leaders.keys().next_back() > Some(&epoch) {
            return Ok(());
        }
        let committed_log = self.committed_logs.get(&View::METADATA);
        committed_log
            .map_or(Ok(()), |committed_log| committed_log.check_present_on(replica))
            .map_err(|what| {
                format!("elected leader of the metadata quorum in epoch {epoch}: {what}")
            })
    }

    /// A node's voter set must be the one in its log.
    pub(super) fn check_voters(&self, node: u32, view: View<'_>) -> Verdict {
        let (Some(known), Some(replica)) = (view.quorum_voters(), self.metadata_of(node)) else {
            return Ok(());
        };
        let is_named = |voter: &klamm_metadata::quorum::Voter| {
            voter.directory != klamm_protocol::id::Uuid::ZERO
        };
        let named = self.recorded_voters_below(replica, Offset(i64::MAX));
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
    /// loss, and is right to count it. A majority keeps its disks (`can_lose_voter_disk`), and
    /// cannot elect a member that lacks records that another member has.
    pub(super) fn durable_of(&self, voter: &Voter) -> Option<Offset> {
        let lost = self.lost_disks.get(voter).copied();
        match self.node_with_disk(voter) {
            Some(node_state) => node_state
                .replicas
                .get(&View::METADATA)
                .map(|replica| replica.durable)
                .max(node_state.metadata_floor)
                .max(lost),
            None => lost,
        }
    }

    /// A voter's node, if it still has the disk with the voter's directory id.
    fn node_with_disk(&self, voter: &Voter) -> Option<&NodeState> {
        self.nodes
            .get(&u32::try_from(voter.0.0).ok()?)
            .filter(|node_state| node_state.directory == voter.1)
    }

    /// Whether a node is a voter whose disk the quorum can lose without losing availability or
    /// data. In the committed voter set, and in any uncommitted one in some log, no voter has lost
    /// a disk yet and a majority keeps theirs.
    #[must_use]
    pub(crate) fn can_lose_voter_disk(&self, node: u32) -> bool {
        let committed_log = self.committed_logs.get(&View::METADATA);
        let high = committed_log.map_or(Offset::ZERO, |committed_log| committed_log.high);
        let committed = committed_log
            .and_then(|committed_log| committed_log.voters.last_key_value())
            .map_or(&self.first_voters, |(_, voters)| voters);
        let replicas =
            self.nodes.values().filter_map(|node_state| node_state.replicas.get(&View::METADATA));
        let planned = replicas.flat_map(|replica| replica.voters(high..)).map(|(_, voters)| voters);
        let mut all = std::iter::once(committed).chain(planned);
        let id = BrokerId(node as i32);
        let votes = committed.iter().any(|voter| voter.0 == id);
        votes
            && all.all(|voters| {
                let left = voters.iter().filter(|voter| voter.0 != id).count();
                voters.iter().all(|voter| self.node_with_disk(voter).is_some())
                    && left > voters.len() / 2
            })
    }
}
