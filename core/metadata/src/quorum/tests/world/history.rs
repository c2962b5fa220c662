//! Invariants of the whole model cluster.

use super::World;
use super::log::{Disk, Entry, offset, position};
use crate::quorum::{Replica, Voters};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};

/// The history of decisions that must never change.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Each epoch's leader and its incarnation.
    leaders: SortedMap<LeaderEpoch, (usize, u64)>,
    /// The vote of each voter in each epoch.
    votes: SortedMap<(Replica, LeaderEpoch), Replica>,
    /// The records that any leader has reported as committed.
    pub(super) committed: Vec<Entry>,
    /// The number of committed records, as last reported by the leader of each epoch.
    committed_by_epoch: SortedMap<LeaderEpoch, usize>,
    /// A wiped disk, and the records that it had.
    pub(super) wiped_disk: Option<(Replica, Vec<Entry>)>,
}

impl History {
    pub(super) fn record_leader(
        &mut self,
        epoch: LeaderEpoch,
        i: usize,
        incarnation: u64,
        disk: &Disk,
    ) {
        let other = self.leaders.insert(epoch, (i, incarnation));
        assert_eq!(other, None, "epoch {epoch} has a second leader, {i}");
        // A leader of an older epoch may learn of its election late, and then lacks what a newer
        // leader has committed since.
        let before = self.committed_by_epoch.range(..epoch).map(|(_, len)| *len).max();
        self.check_committed_prefix(disk, before.unwrap_or(0), i);
    }

    pub(super) fn record_vote(&mut self, voter: Replica, epoch: LeaderEpoch, candidate: Replica) {
        let before = self.votes.insert((voter, epoch), candidate);
        assert!(
            before.is_none_or(|before| before == candidate),
            "{voter:?} voted for {before:?} and {candidate:?} in epoch {epoch}"
        );
    }

    fn check_committed_prefix(&self, disk: &Disk, len: usize, i: usize) {
        assert!(disk.log.len() >= len, "{i} has {} of {len} committed records", disk.log.len());
        for (at, entry) in self.committed.iter().enumerate().take(len) {
            assert_eq!(&disk.log[at], entry, "{i} has another committed record at {at}");
        }
    }

    /// Records a leader's high watermark.
    pub(super) fn record_commit(
        &mut self,
        i: usize,
        epoch: LeaderEpoch,
        high: Offset,
        disk: &Disk,
    ) -> u64 {
        let high = position(high);
        let known = self.committed.len();
        self.check_committed_prefix(disk, high.min(known), i);
        self.committed_by_epoch.insert(epoch, high);
        if high <= known {
            return 0;
        }
        self.committed.extend_from_slice(&disk.log[known..high]);
        u64::try_from(high - known).expect("few")
    }
}

impl World {
    /// Checks that the records of leader `i` below `high` are durable on a majority of `voters`.
    pub(super) fn check_durable_on_majority(&self, i: usize, voters: &Voters, high: Offset) {
        let log = &self.nodes[i].disk.log[..position(high)];
        let has = |replica: Replica| {
            let node = &self.nodes[self.index(replica.0)];
            let wiped_disk = self
                .history
                .wiped_disk
                .as_ref()
                .is_some_and(|(other, had)| *other == replica && had.starts_with(log));
            wiped_disk
                || (node.replica == replica
                    && node.disk.durable >= log.len()
                    && node.disk.log[..log.len()] == *log)
        };
        let count = voters.iter().filter(|voter| has(voter.replica())).count();
        assert!(
            count >= voters.majority(),
            "{i} reported {high} as committed, but only {count} of {voters:?} have it"
        );
    }

    /// Checks the state after the faults have stopped: one leader that all nodes know, and
    /// identical logs.
    pub(super) fn check_converged(&self) {
        let leaders: Vec<usize> =
            (0..self.nodes.len()).filter(|i| self.quorum(*i).is_leader()).collect();
        let &[leader] = &leaders[..] else { panic!("{} leaders: {leaders:?}", leaders.len()) };
        let quorum = self.quorum(leader);
        let disk = &self.nodes[leader].disk;
        assert_eq!(
            quorum.high_watermark(),
            Some(offset(disk.log.len())),
            "the leader {leader} did not commit everything"
        );
        assert_eq!(self.history.committed, disk.log);
        for (i, node) in self.nodes.iter().enumerate() {
            let other = self.quorum(i);
            assert_eq!(other.epoch(), quorum.epoch(), "{i} is in another epoch");
            assert_eq!(
                other.leader().map(|(id, _)| id),
                Some(self.nodes[leader].replica.0),
                "{i} follows another leader"
            );
            assert_eq!(node.disk.log, disk.log, "{i} has another log");
            assert_eq!(other.voters(), quorum.voters(), "{i} has other voters");
        }
    }
}
