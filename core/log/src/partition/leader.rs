//! The leader state of a partition, which decides when an append is committed. It reads no records
//! and does no I/O.
//!
//! Invariants: `high` ≤ the durable end offset of every member of the maximal ISR that has fetched,
//! and `high` never decreases.

use crate::log::Log;
use crate::partition::handover::Handover;
use crate::partition::isr::Isr;
use crate::partition::wait::Waits;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::required;
use klamm_protocol::request::Token;
use std::collections::BTreeSet;

/// One partition of a produce request that waits for a watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceWait {
    /// The request.
    pub token: Token,
    /// The partition's position in the request.
    pub at: usize,
}

/// The rule that determines the high watermark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// A record is committed when all in-sync replicas have it.
    Isr(Isr),
    /// A record is committed when a majority of the metadata quorum's voters have it.
    Quorum,
}

/// The state of a leader replica.
#[derive(Clone, Debug)]
pub struct Leader {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The log end offset at the start of this epoch. Until `high` reaches it, `high` may be below
    /// the previous leader's (KIP-207).
    pub epoch_start: Offset,
    /// Its log.
    pub log: Log,
    /// Produce requests that wait for the local write (acks=1), and during a handover for the
    /// successors.
    pub until_written: Waits<ProduceWait>,
    /// Produce requests that wait for the local sync, which makes their records readable (acks=1
    /// with no other replica in sync).
    pub until_durable: Waits<ProduceWait>,
    /// Produce requests that wait for the high watermark (acks=all).
    pub until_high: Waits<ProduceWait>,
    /// Delayed consumer fetches, rechecked when the high watermark advances.
    pub fetches: BTreeSet<Token>,
    /// Delayed follower fetches, rechecked after a write.
    pub replica_fetches: BTreeSet<Token>,
    /// The rule that determines the high watermark.
    pub commit: Commit,
    /// The end of the last append with acks=1. All records of earlier epochs count as such.
    pub acks_one_end: Offset,
    pub handover: Option<Handover>,
    high: Offset,
}

/// The high watermark advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advanced {
    /// The new high watermark.
    pub high: Offset,
}

impl Leader {
    /// Creates the leader state for `log`, in which everything below `high` is known to be
    /// committed.
    #[must_use]
    pub fn new(epoch: LeaderEpoch, log: Log, high: Offset, commit: Commit) -> Self {
        // A majority of the quorum may have records that are not yet durable locally.
        let limit = if matches!(commit, Commit::Quorum) { log.end() } else { log.durable() };
        let high = high.clamp(log.start(), limit.max(log.start()));
        Self {
            epoch,
            epoch_start: log.end(),
            until_written: Waits::default(),
            until_durable: Waits::default(),
            until_high: Waits::default(),
            fetches: BTreeSet::new(),
            replica_fetches: BTreeSet::new(),
            commit,
            acks_one_end: log.end(),
            handover: None,
            high,
            log,
        }
    }

    /// The high watermark. All in-sync replicas have the records below it, and consumers read only
    /// those.
    #[must_use]
    pub fn high(&self) -> Offset {
        self.high
    }

    /// The last stable offset: the first offset of an open transaction, else the high watermark.
    #[must_use]
    pub fn stable(&self) -> Offset {
        self.log.stable(self.high)
    }

    /// The ISR. `None` for the metadata log.
    #[must_use]
    pub fn isr(&self) -> Option<&Isr> {
        match &self.commit {
            Commit::Isr(isr) => Some(isr),
            Commit::Quorum => None,
        }
    }

    /// The ISR. `None` for the metadata log.
    pub fn isr_mut(&mut self) -> Option<&mut Isr> {
        match &mut self.commit {
            Commit::Isr(isr) => Some(isr),
            Commit::Quorum => None,
        }
    }

    /// Whether the high watermark has reached the start of this epoch. Until then, the latest
    /// offset must not be reported (KIP-207).
    #[must_use]
    pub fn knows_its_end(&self) -> bool {
        required!(ElectServesLowHw, self.high >= self.epoch_start)
    }

    /// Whether the high watermark needs only this broker's disk to reach `offset`.
    pub fn commits_alone(&self, offset: Offset) -> bool {
        self.isr().is_some_and(|isr| isr.committed(offset) == Some(offset))
    }

    /// Advances the high watermark as far as the ISR allows.
    pub fn advance(&mut self) -> Option<Advanced> {
        let committed = self.isr()?.committed(self.log.durable())?;
        self.advance_to(committed)
    }

    /// Advances the high watermark to `high`, if that is higher.
    pub fn advance_to(&mut self, high: Offset) -> Option<Advanced> {
        if high <= self.high {
            return None;
        }
        // A majority of voters may have records that are not yet durable locally.
        let limit =
            if matches!(self.commit, Commit::Quorum) { self.log.end() } else { self.log.durable() };
        assert!(
            high <= limit,
            "the high watermark {high} of {} would exceed {limit}",
            self.log.name()
        );
        self.high = high;
        self.log.on_committed(high);
        Some(Advanced { high })
    }
}
