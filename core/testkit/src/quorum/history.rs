//! The decisions of a whole quorum, which must never change.

use super::disk::{Disk, Entry, format_log, position};
use super::{Node, Process};
use klamm_metadata::invariant::{self, Assignments, Verdict};
use klamm_metadata::quorum::{Replica, Voter, Voters};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};

/// A decision of one node.
#[derive(Clone, Debug)]
pub enum Fact {
    /// Its vote is durable, or has been sent.
    Voted {
        /// The epoch of the election.
        epoch: LeaderEpoch,
        /// Whom it has voted for.
        candidate: Replica,
    },
    /// It has become the leader.
    Elected {
        /// The epoch that it leads.
        epoch: LeaderEpoch,
        /// Its voter set.
        voters: Voters,
    },
    /// As leader, it has advanced its high watermark.
    Committed {
        /// The epoch that it leads.
        epoch: LeaderEpoch,
        /// The new high watermark.
        high: Offset,
        /// Its voter set.
        voters: Voters,
    },
}

/// The facts of all nodes so far.
#[derive(Clone, Debug, Hash)]
pub struct History {
    leaders: Assignments<LeaderEpoch, BrokerId>,
    votes: Assignments<(Replica, LeaderEpoch), Replica>,
    committed: Vec<Entry>,
    /// How much of it the leader of each epoch has committed.
    committed_by_epoch: SortedMap<LeaderEpoch, usize>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            leaders: Assignments::new("the leadership of epoch"),
            votes: Assignments::new("the vote"),
            committed: Vec::new(),
            committed_by_epoch: SortedMap::new(),
        }
    }
}

impl History {
    /// Adds a fact of `node`. `disk_of` finds the disk of a voter.
    ///
    /// # Errors
    /// The fact contradicts an earlier one, or lacks a majority.
    pub fn record<'a>(
        &mut self,
        node: &Node<impl Process>,
        fact: &Fact,
        disk_of: impl Fn(Replica) -> &'a Disk,
    ) -> Verdict {
        let me = node.replica();
        match fact {
            Fact::Voted { epoch, candidate } => self
                .votes
                .assign((me, *epoch), *candidate)
                .map_err(|_| format!("node {} voted for two candidates in epoch {epoch}", me.0)),
            Fact::Elected { epoch, voters } => self.on_elected(node, *epoch, voters),
            Fact::Committed { epoch, high, voters } => {
                let disks = voters.iter().map(|voter| disk_of(voter.replica())).collect();
                self.on_committed(node, *epoch, *high, disks)
            }
        }
    }

    fn on_elected(
        &mut self,
        node: &Node<impl Process>,
        epoch: LeaderEpoch,
        voters: &Voters,
    ) -> Verdict {
        let leader = node.replica();
        if let Some(first) = self.leaders.get(&epoch) {
            return Err(format!(
                "epoch {epoch} was won twice: by node {first}, then by node {}",
                leader.0
            ));
        }
        self.leaders.assign(epoch, leader.0)?;
        let voters = voters.iter().map(Voter::replica).collect();
        invariant::elected(leader, &voters, |voter| self.votes.get(&(*voter, epoch)).copied())?;
        // A node that learns late of its election, after a newer one, lacks what was committed
        // since.
        let before = self.committed_by_epoch.range(..epoch).map(|(_, len)| *len).max();
        self.check_prefix(node, before.unwrap_or(0))
    }

    fn on_committed(
        &mut self,
        node: &Node<impl Process>,
        epoch: LeaderEpoch,
        high: Offset,
        voters: Vec<&Disk>,
    ) -> Verdict {
        invariant::committed_in_own_epoch(high, node.epoch_start)?;
        let log = &node.disk.log[..position(high)];
        let durable_end = |disk: &&Disk| {
            if disk.log[..disk.durable].starts_with(log) { high } else { Offset::ZERO }
        };
        invariant::committed_by_majority(high, voters.len(), voters.iter().map(durable_end))?;
        let known = self.committed.len();
        self.check_prefix(node, log.len().min(known))?;
        self.committed.extend_from_slice(log.get(known..).unwrap_or_default());
        self.committed_by_epoch.insert(epoch, log.len());
        Ok(())
    }

    /// The records that any leader has committed.
    #[must_use]
    pub fn committed(&self) -> &[Entry] {
        &self.committed
    }

    /// Checks that the records below a node's high watermark are committed.
    ///
    /// # Errors
    /// They are not.
    pub fn check_high_watermark(&self, node: &Node<impl Process>) -> Verdict {
        if position(node.high) > self.committed.len() {
            return Err(format!(
                "node {} has high watermark {}, beyond the committed log {}",
                node.replica().0,
                node.high,
                format_log(&self.committed)
            ));
        }
        self.check_prefix(node, position(node.high))
    }

    /// Checks that a node has the first `len` committed records.
    fn check_prefix(&self, node: &Node<impl Process>, len: usize) -> Verdict {
        if node.disk.log.starts_with(&self.committed[..len]) {
            return Ok(());
        }
        Err(format!(
            "the log of node {} {} differs below offset {len} from the committed log {}",
            node.replica().0,
            format_log(&node.disk.log),
            format_log(&self.committed)
        ))
    }
}
