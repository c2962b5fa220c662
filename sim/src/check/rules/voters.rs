//! A node uses the voter set in its metadata log. That changes by one voter at a time, and each
//! commit needs a majority of it.

use crate::check::Facts;
use crate::check::facts::broker_of;
use crate::check::replica::{Kind, Replica, Voters};
use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_log::partition::leader::Leader;
use klamm_metadata::invariant::{self, Verdict};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::wire::batch::Batch;

const LOG_END: Offset = Offset(i64::MAX);

#[derive(Debug, Default)]
pub(crate) struct VoterSets {
    /// The durable end of the metadata log on each lost disk.
    lost_disks: SortedMap<Voter, Offset>,
}

impl Rule for VoterSets {
    fn on_formatted(&mut self, facts: &Facts, node: u32) {
        if let Some(replica) = facts.replica(node, View::METADATA) {
            self.lost_disks
                .insert((broker_of(node), facts.nodes[&node].directory), replica.durable);
        }
    }

    fn on_append(&mut self, node: Node<'_>, partition: &Partition, batches: &[Batch]) -> Verdict {
        if Kind::of(partition) == Kind::Metadata
            && let Some((first, replica)) = batches.first().zip(node.replica(View::METADATA))
        {
            check_changes(node.facts, replica, partition, first.header().base_offset)?;
        }
        Ok(())
    }

    fn after_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        if change.partition.id != View::METADATA {
            return Ok(());
        }
        let replica = &node.state().replicas[&View::METADATA];
        if let Some(leader) = change.partition.leader() {
            self.check_commit(node.facts, replica, leader, change)?;
        }
        check_in_use(node.facts, replica, node.view)
    }
}

impl VoterSets {
    /// When a leader's high watermark advances, the records must be durable on a majority of the
    /// voters at that time: those of the newest change in its log, or of an earlier change in the
    /// same event.
    fn check_commit(
        &self,
        facts: &Facts,
        replica: &Replica,
        leader: &Leader,
        change: &ReplicaChange<'_>,
    ) -> Verdict {
        let high = leader.high_watermark();
        let latest = facts.voters_below(replica, LOG_END);
        // A majority of these voters need not yet have what another voter set committed, and some
        // voters that had it may have lost their disks since.
        let has_initial_voters = facts.recorded_voters_below(replica, LOG_END).is_none()
            && latest.iter().all(|voter| facts.node_with_disk(voter).is_some());
        if change.has_advanced {
            invariant::committed_in_own_epoch(high, leader.epoch_start)?;
        } else if !has_initial_voters {
            return Ok(());
        }
        let check = |voters: &Voters| {
            let ends: Vec<_> = voters.iter().filter_map(|it| self.durable_of(facts, it)).collect();
            invariant::committed_by_majority(high, voters.len(), ends)
        };
        let known = change.end_before;
        let before = facts.voters_below(replica, known);
        check(latest).or_else(|_| check(before)).map_err(|what| {
            let [latest, before] = [latest, before].map(show::voters);
            format!(
                "{what}: the voters are {latest} at the log end and {before} below offset {known}"
            )
        })
    }

    /// A voter's durable end offset, also on a lost disk: a leader may learn of it only after the
    /// loss, and is right to count it. A majority keeps its disks (`can_lose_voter_disk`), and
    /// cannot elect a member that lacks records that another member has.
    pub(super) fn durable_of(&self, facts: &Facts, voter: &Voter) -> Option<Offset> {
        let current = facts.node_with_disk(voter).and_then(|node| {
            node.replicas.get(&View::METADATA).map(|it| it.durable).max(node.process.metadata_floor)
        });
        current.max(self.lost_disks.get(voter).copied())
    }
}

/// Checks the voter sets that a node has appended to its metadata log from `from` on.
pub(super) fn check_changes(
    facts: &Facts,
    replica: &Replica,
    partition: &Partition,
    from: Offset,
) -> Verdict {
    for (at, voters) in replica.voters(from..) {
        invariant::voter_change(facts.voters_below(replica, at), voters)?;
        let Some(leader) = partition.leader() else { continue };
        let (high, epoch_start) = (leader.high_watermark(), leader.epoch_start);
        let before = replica.voters(..at).next_back().map_or(Offset::UNKNOWN, |(before, _)| before);
        if high <= epoch_start.max(before) {
            return Err(format!(
                "voter change at offset {at} is too early: the high watermark is {high}, the \
                 leader's epoch started at {epoch_start}, the previous change is at {before}"
            ));
        }
    }
    Ok(())
}

pub(super) fn check_in_use(facts: &Facts, replica: &Replica, view: View<'_>) -> Verdict {
    let Some(used) = view.quorum_voters() else { return Ok(()) };
    let recorded = facts.recorded_voters_below(replica, LOG_END);
    // A node that was not formatted with the initial voters learns of them only through a change,
    // and static voters are in no log.
    if (used.is_empty() && recorded.is_none()) || used.iter().any(|it| it.directory == Uuid::ZERO) {
        return Ok(());
    }
    let used: Voters = used.iter().map(klamm_metadata::quorum::Voter::replica).collect();
    let logged = recorded.unwrap_or(&facts.first_voters);
    if used != *logged {
        let [used, logged] = [&used, logged].map(show::voters);
        return Err(format!("the node uses the voters {used}, but its metadata log has {logged}"));
    }
    Ok(())
}
