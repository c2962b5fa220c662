//! The quorum's global invariants: the rules in the core's `invariant`, and the history that they
//! need.

use super::State;
use super::node::{Disk, Entry, offset, position};
use crate::show;
use klamm_metadata::invariant::{self, Assignments, Verdict};
use klamm_metadata::quorum::Replica;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use std::collections::BTreeSet;

/// Facts that can no longer change.
#[derive(Clone, Debug, Hash)]
pub(super) struct History {
    leaders: Assignments<LeaderEpoch, BrokerId>,
    votes: Assignments<(Replica, LeaderEpoch), Replica>,
    committed: Vec<Entry>,
    /// How much of it the leader of each epoch has committed.
    by: SortedMap<LeaderEpoch, usize>,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            leaders: Assignments::new("the leadership of epoch"),
            votes: Assignments::new("the vote"),
            committed: Vec::new(),
            by: SortedMap::new(),
        }
    }

    /// Records a vote that `voter` has sent or has on its disk.
    pub(super) fn on_vote(
        &mut self,
        voter: Replica,
        epoch: LeaderEpoch,
        candidate: Replica,
    ) -> Verdict {
        self.votes
            .assign((voter, epoch), candidate)
            .map_err(|_| format!("node {} voted for two candidates in epoch {epoch}", voter.0))
    }

    /// Records that `leader` has become leader.
    pub(super) fn on_elected(
        &mut self,
        leader: Replica,
        epoch: LeaderEpoch,
        disk: &Disk,
        voters: &BTreeSet<Replica>,
    ) -> Verdict {
        self.leaders.assign_once(epoch, leader.0).map_err(|_| {
            format!(
                "epoch {epoch} was won twice: by node {}, then by node {}",
                show::or_none(self.leaders.get(&epoch)),
                leader.0
            )
        })?;
        invariant::elected(leader, voters, |voter| self.votes.get(&(*voter, epoch)).copied())?;
        // A node that learns late of its election, after a newer one, lacks what was committed
        // since.
        let before = self.by.range(..epoch).map(|(_, len)| *len).max().unwrap_or(0);
        self.check_prefix(leader, disk, before)
    }

    /// Checks that a log has the committed records below `len`.
    fn check_prefix(&self, who: Replica, disk: &Disk, len: usize) -> Verdict {
        if disk.log.get(..len) == self.committed.get(..len) {
            return Ok(());
        }
        Err(format!(
            "the log of node {} {} differs below offset {len} from the committed log {}",
            who.0,
            show::list(&disk.log),
            show::list(&self.committed)
        ))
    }

    /// A follower has learned that its records below `high` are committed.
    pub(super) fn check_follower_high_watermark(
        &self,
        who: Replica,
        disk: &Disk,
        high: Offset,
    ) -> Verdict {
        if position(high) > self.committed.len() {
            return Err(format!(
                "node {} has high watermark {high}, beyond the committed log {}",
                who.0,
                show::list(&self.committed)
            ));
        }
        self.check_prefix(who, disk, position(high))
    }
}

impl State {
    /// The leader `i` has advanced its high watermark to `high`.
    pub(super) fn on_commit(&mut self, i: usize, high: Offset) -> Verdict {
        let node = &self.nodes[i];
        if high < node.high {
            return Err(format!(
                "the high watermark of node {} went back from {} to {high}",
                node.replica.0, node.high
            ));
        }
        invariant::committed_in_own_epoch(high, node.epoch_start_offset)?;
        let log = &node.disk.log[..position(high)];
        let is_durable_on = |disk: &Disk| disk.durable >= log.len() && disk.log.starts_with(log);
        let ends = self.nodes[..self.voters]
            .iter()
            .map(|other| if is_durable_on(&other.disk) { high } else { Offset::ZERO });
        invariant::committed_by_majority(high, self.voters, ends)?;
        let epoch = node.quorum.epoch();
        let known = self.history.committed.len();
        self.history.check_prefix(node.replica, &node.disk, position(high).min(known))?;
        let new = log.get(known..).unwrap_or_default().to_vec();
        let history = std::rc::Rc::make_mut(&mut self.history);
        history.committed.extend(new);
        history.by.insert(epoch, position(high));
        Ok(())
    }

    /// Checks the invariants of every state, on all nodes, whether or not the last step touched
    /// them.
    pub(super) fn check_invariants(&self) -> Verdict {
        self.check_log_matching()?;
        let committed = &self.history.committed;
        let ends = self.nodes[..self.voters].iter().map(|node| {
            let prefix = node
                .disk
                .log
                .iter()
                .zip(committed)
                .take(node.disk.durable)
                .take_while(|(a, b)| a == b)
                .count();
            offset(prefix)
        });
        invariant::committed_by_majority(offset(committed.len()), self.voters, ends)
            .map_err(|what| format!("committed records lost: {what}"))?;
        self.nodes.iter().try_for_each(|node| {
            self.history.check_follower_high_watermark(node.replica, &node.disk, node.high)
        })
    }

    /// Raft 5.3: logs that have a record of the same epoch at the same offset are the same up to
    /// there.
    fn check_log_matching(&self) -> Verdict {
        for (i, a) in self.nodes.iter().enumerate() {
            for b in &self.nodes[i + 1..] {
                let (a, b) = (&a.disk.log, &b.disk.log);
                let last = a.iter().zip(b).rposition(|(a, b)| a.epoch == b.epoch);
                if let Some(last) = last
                    && a[..=last] != b[..=last]
                {
                    return Err(format!(
                        "two logs have the same epoch at offset {last} but differ before it: {} \
                         and {}",
                        show::list(a),
                        show::list(b)
                    ));
                }
            }
        }
        Ok(())
    }
}
