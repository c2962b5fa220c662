//! The leader state of a partition, which decides when an append is committed. It reads no records
//! and does no I/O.
//!
//! Invariants: `high_watermark` ≤ the durable end offset of every member of the maximal ISR that
//! has fetched, and `high_watermark` never decreases.

use crate::log::Log;
use crate::partition::handover::Handover;
use crate::partition::isr::Isr;
use crate::partition::wait::Waits;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::request::Token;
use klamm_protocol::required;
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
    /// The log end offset at the start of this epoch. Until `high_watermark` reaches it,
    /// `high_watermark` may be below the previous leader's (KIP-207).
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
    pub until_committed: Waits<ProduceWait>,
    /// Delayed consumer fetches, rechecked when the high watermark advances.
    pub fetches: BTreeSet<Token>,
    /// Delayed follower fetches, rechecked after a write.
    pub replica_fetches: BTreeSet<Token>,
    /// The rule that determines the high watermark.
    pub commit: Commit,
    /// The end of the last append with acks=1. All records of earlier epochs count as such.
    pub acks_one_end: Offset,
    /// Set while this leader is about to be replaced.
    pub handover: Option<Handover>,
    high_watermark: Offset,
}

/// The high watermark advanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advanced {
    /// The new high watermark.
    pub high_watermark: Offset,
}

impl Leader {
    /// Creates the leader state for `log`, in which everything below `high_watermark` is known to
    /// be committed.
    #[must_use]
    pub fn new(epoch: LeaderEpoch, log: Log, high_watermark: Offset, commit: Commit) -> Self {
        // A majority of the quorum may have records that are not yet durable locally.
        let limit = if matches!(commit, Commit::Quorum) { log.end() } else { log.durable() };
        let high_watermark = high_watermark.clamp(log.start(), limit.max(log.start()));
        Self {
            epoch,
            epoch_start: log.end(),
            until_written: Waits::default(),
            until_durable: Waits::default(),
            until_committed: Waits::default(),
            fetches: BTreeSet::new(),
            replica_fetches: BTreeSet::new(),
            commit,
            acks_one_end: log.end(),
            handover: None,
            high_watermark,
            log,
        }
    }

    /// The high watermark. All in-sync replicas have the records below it, and consumers read only
    /// those.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The last stable offset: the first offset of an open transaction, else the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.log.last_stable_offset(self.high_watermark)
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
    pub fn has_reached_epoch_start(&self) -> bool {
        required!(ElectServesLowHw, self.high_watermark >= self.epoch_start)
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

    /// Advances the high watermark to `high_watermark`, if that is higher.
    pub fn advance_to(&mut self, high_watermark: Offset) -> Option<Advanced> {
        if high_watermark <= self.high_watermark {
            return None;
        }
        // A majority of voters may have records that are not yet durable locally.
        let limit =
            if matches!(self.commit, Commit::Quorum) { self.log.end() } else { self.log.durable() };
        assert!(
            high_watermark <= limit,
            "the high watermark {high_watermark} of {} would exceed {limit}",
            self.log.name()
        );
        self.high_watermark = high_watermark;
        self.log.on_committed(high_watermark);
        Some(Advanced { high_watermark })
    }
}
