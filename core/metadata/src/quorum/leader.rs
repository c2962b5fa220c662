//! The leader's state: replica progress, the high watermark, and the check that a majority is still
//! fetching.

use super::io::Tail;
use super::round::Round;
use super::voter_change::VoterChange;
use super::voters::{Replica, Voter, Voters};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::id::{BrokerId, Offset, Uuid};
use klamm_protocol::time::{Instant, Now, Timestamp};
use klamm_protocol::{mutant, required};
use std::time::Duration;

/// The maximum number of replicas that a leader tracks. Any beyond this are long inactive or bogus.
pub(super) const REPLICAS_MAX: usize = 1024;

/// An observer that has not fetched for this long is no longer tracked, as in Kafka.
pub(super) const OBSERVER_EXPIRY: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The first offset of this epoch. Set when `Action::Lead` is released to the broker.
    pub(super) epoch_start: Option<Offset>,
    pub(super) high_watermark: Option<Offset>,
    pub(super) replicas: SortedMap<Replica, Progress>,
    /// The `BeginQuorumEpoch` requests to the other voters.
    pub(super) announcements: Round,
    pub(super) change: VoterChange,
    /// For each voter, the time from which a fetch is expected.
    pub(super) fetch_expected_since: SortedMap<BrokerId, Instant>,
}

/// A replica's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// All records below this offset are durable on the replica.
    pub(super) end: Offset,
    pub(super) last_fetch: Now,
    /// When it was last caught up with the leader, if ever.
    pub(super) caught_up: Option<Now>,
    /// The leader's log end offset at the time of the last fetch.
    leader_end: Offset,
}

impl Leader {
    pub(super) fn new(me: Replica, voters: &Voters, now: Instant) -> Self {
        let others: Vec<BrokerId> =
            voters.iter().map(|voter| voter.id).filter(|id| *id != me.0).collect();
        Self {
            epoch_start: None,
            high_watermark: None,
            replicas: SortedMap::new(),
            announcements: Round::new(others.iter().copied(), now),
            change: VoterChange::None,
            fetch_expected_since: others.into_iter().map(|id| (id, now)).collect(),
        }
    }

    /// Records a fetch from `offset`. `end` is the leader's log end offset.
    pub(super) fn record_fetch(&mut self, now: Now, replica: Replica, offset: Offset, end: Offset) {
        let previous = self.replicas.get(&replica);
        let caught_up = match previous {
            _ if offset >= end => Some(now),
            // It has reached the leader's log end offset as of its last fetch, so it counts as
            // caught up at that time.
            Some(previous) if offset >= previous.leader_end => Some(previous.last_fetch),
            Some(previous) => previous.caught_up,
            None => None,
        };
        self.replicas
            .insert(replica, Progress { end: offset, last_fetch: now, caught_up, leader_end: end });
        if self.replicas.len() > REPLICAS_MAX {
            let oldest = self
                .replicas
                .iter()
                .min_by_key(|(_, progress)| progress.last_fetch.at)
                .map(|(replica, _)| *replica);
            self.replicas.remove(&oldest.expect("there is more than one replica"));
        }
    }

    /// A voter's progress. If its directory id is unknown, this uses the directory of that node
    /// that fetched last.
    pub(super) fn progress(&self, voter: &Voter) -> Option<&Progress> {
        if voter.directory != Uuid::ZERO {
            return self.replicas.get(&voter.replica());
        }
        let disks = self.replicas.range((voter.id, Uuid::ZERO)..=(voter.id, Uuid([255; 16])));
        disks.map(|(_, progress)| progress).max_by_key(|progress| progress.last_fetch.at)
    }

    /// The highest offset that is durable on a majority of the voters. Observers and removed voters
    /// do not count, and the leader counts only if it is a voter.
    pub(super) fn majority_end(&self, me: Replica, voters: &Voters, tail: Tail) -> Option<Offset> {
        let end = |voter: &Voter| {
            if voter.is(me) {
                tail.durable
            } else {
                self.progress(voter).map_or(Offset::ZERO, |progress| progress.end)
            }
        };
        let mut ends: Vec<Offset> = voters.iter().map(end).collect();
        mutant!(HwNotVoters, ends = self.replicas.values().map(|progress| progress.end).collect());
        mutant!(HwNotVoters, ends.push(tail.durable));
        ends.shared_sort_by(|a, b| b.cmp(a));
        ends.get(voters.majority() - 1).copied()
    }

    /// Advances the high watermark, and returns it if it changed.
    pub(super) fn advance(&mut self, me: Replica, voters: &Voters, tail: Tail) -> Option<Offset> {
        let start = self.epoch_start?;
        let end = self.majority_end(me, voters, tail)?;
        // KIP-595, Raft 5.4.2: another leader may still replace records of older epochs, even on a
        // majority, until a record of this epoch is committed.
        let is_epoch_committed = required!(CommitOldEpoch, end > start);
        // Only a replica of a different log can fetch beyond the end of this one. Such a fetch gets
        // an error, and is not reported here.
        let high = end.min(tail.end);
        if !is_epoch_committed || self.high_watermark.is_some_and(|previous| high <= previous) {
            return None;
        }
        self.high_watermark = Some(high);
        Some(high)
    }

    /// The latest time since which a majority of the voters has been in contact. `None` if the
    /// leader alone is a majority.
    pub(super) fn last_majority_contact(&self, me: Replica, voters: &Voters) -> Option<Instant> {
        let last_contact = |voter: &Voter| {
            let since = self.fetch_expected_since.get(&voter.id).copied().unwrap_or_default();
            self.progress(voter).map_or(since, |progress| progress.last_fetch.at.max(since))
        };
        let mut times: Vec<Instant> =
            voters.iter().filter(|voter| !voter.is(me)).map(last_contact).collect();
        times.shared_sort_by(|a, b| b.cmp(a));
        let needed = voters.majority() - usize::from(voters.contains(me));
        needed.checked_sub(1).and_then(|last| times.get(last).copied())
    }

    /// Applies a change of the voter set.
    pub(super) fn update_voters(&mut self, me: Replica, voters: &Voters, now: Instant) {
        let others: Vec<BrokerId> =
            voters.iter().map(|voter| voter.id).filter(|id| *id != me.0).collect();
        self.announcements.update_voters(others.iter().copied(), now);
        self.fetch_expected_since.retain(|id, _| others.contains(id));
        for id in others {
            self.fetch_expected_since.entry(id).or_insert(now);
        }
    }

    /// Removes inactive observers.
    pub(super) fn prune(&mut self, voters: &Voters, now: Instant) {
        self.replicas.retain(|replica, progress| {
            voters.contains(*replica) || now.since(progress.last_fetch.at) < OBSERVER_EXPIRY
        });
    }

    /// The preferred successors: the other voters, by descending log end offset.
    pub(super) fn successors(&self, me: Replica, voters: &Voters) -> Vec<Replica> {
        let mut others: Vec<&Voter> = voters.iter().filter(|voter| !voter.is(me)).collect();
        others.shared_sort_by_key(|voter| {
            std::cmp::Reverse(self.progress(voter).map(|progress| progress.end))
        });
        others.into_iter().map(Voter::replica).collect()
    }
}

impl Progress {
    /// The wall-clock times of the last fetch and of the last catch-up, for `DescribeQuorum`.
    pub(super) fn timestamps(&self) -> (Timestamp, Timestamp) {
        (self.last_fetch.wall, self.caught_up.map_or(Timestamp::NONE, |now| now.wall))
    }
}
