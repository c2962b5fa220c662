//! What is known of one replica: every batch that its log holds, as it was given to the store, and
//! the log's watermarks.

use super::catch_up::CatchUp;
use super::compacted::Tombstones;
use crate::model::by_offset::ByOffset;
use klamm_log::log::Log;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::quorum::Replica as Voter;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::ControlRecord;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeBounds;

/// One batch of a log.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) next: Offset,
    pub(super) epoch: LeaderEpoch,
    pub(super) crc: u32,
    /// Itself, but in states that are made by hand.
    pub(super) batch: Option<Batch>,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "batch ending at offset {}, epoch {}, checksum {}",
            self.next, self.epoch, self.crc
        )
    }
}

impl Held {
    /// A batch as it was given to a store, or is there.
    pub(super) fn of(batch: &Batch) -> Self {
        let header = batch.header();
        Self {
            next: header.next_offset(),
            epoch: header.leader_epoch,
            crc: header.crc,
            batch: Some(batch.clone()),
        }
    }

    /// Two batches that begin at the same offset are the same.
    pub(super) fn is(&self, other: &Self) -> bool {
        (self.next, self.epoch, self.crc) == (other.next, other.epoch, other.crc)
    }
}

/// Batches, by their first offset.
pub(super) type Content = ByOffset<Held>;

/// Voters of the metadata quorum.
pub(super) type Voters = BTreeSet<Voter>;

/// The voters that a batch of the metadata log names, if it does.
fn voters_of(batch: &Batch) -> Option<Voters> {
    let records = batch.header().is_control().then(|| ControlRecord::all(batch).ok()).flatten()?;
    let named =
        |record| if let ControlRecord::KRaftVoters(named) = record { Some(named) } else { None };
    let named = records.into_iter().find_map(named)?;
    Some(named.voters.iter().map(|voter| (voter.voter_id, voter.voter_directory_id)).collect())
}

/// What is looked at of a log's batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Where they stand, and their checksums.
    Plain,
    /// The keys of their records, too.
    Compacted,
    /// What they say, too.
    Metadata,
}

impl Kind {
    pub(super) fn of(partition: &Partition) -> Self {
        match partition.owner {
            Owner::Controller => Self::Metadata,
            Owner::Clients | Owner::Groups if partition.config.cleanup.compact => Self::Compacted,
            Owner::Clients | Owner::Groups => Self::Plain,
        }
    }
}

/// One replica's log.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub(super) content: Content,
    /// Who votes from which of them on. One that is not among the batches any more does not count.
    pub(super) voters: SortedMap<Offset, Voters>,
    pub(super) start: Offset,
    /// What lies below was let go when the log began later. After a crash it may begin earlier
    /// again, since a deletion is durable only after its answer.
    pub(super) forgotten: Offset,
    /// Where the batches began and ended that were let go: one that has come back may be cut into.
    pub(super) let_go: SortedMap<Offset, Offset>,
    /// It is being cut where a cleaner has been at work: it ends with whichever batch that has
    /// left.
    pub(super) is_cut_in_cleaned: bool,
    pub(super) end: Offset,
    pub(super) durable: Offset,
    /// What its broker counted as committed in this life.
    pub(super) high: Offset,
    /// The log that it is to have no more: after a crash it may still be there.
    pub(super) former: Option<Box<Self>>,
    /// Up to where it was compared with what is committed.
    pub(super) compared: Offset,
    /// Of a compacted log.
    pub(super) tombstones: Tombstones,
    pub(super) catch_up: CatchUp,
}

impl Replica {
    pub(super) fn append(&mut self, batches: &[Batch], kind: Kind) {
        for batch in batches {
            let header = batch.header();
            // What a crash has taken from behind the end is not there any more.
            self.content.truncate(header.base_offset);
            self.content.insert(header.base_offset, Held::of(batch));
            if kind == Kind::Compacted {
                self.tombstones.append(batch);
            }
            if kind == Kind::Metadata {
                self.voters.split_off(&header.base_offset);
                self.voters.extend(voters_of(batch).map(|voters| (header.base_offset, voters)));
            }
        }
    }

    /// It is to be cut: from now on it promises no more.
    pub(super) fn cut(&mut self, to: Offset) {
        // A batch that is cut into goes whole.
        let last = self.content.range(..to).next_back().map(|(base, last)| (base, &last.next));
        let last = last.or_else(|| self.let_go.range(..to).next_back());
        let to = last.filter(|(_, next)| **next > to).map_or(to, |(base, _)| *base);
        self.forget_no_further(to);
        // Only who may not be elected is cut there: it is committed.
        self.is_cut_in_cleaned |= to < self.tombstones.cleaned;
        let to = if to < self.tombstones.cleaned { self.start } else { to };
        self.durable = self.durable.min(to);
        self.compared = self.compared.min(to);
    }

    /// What was let go from `end` on will not come back.
    fn forget_no_further(&mut self, end: Offset) {
        if end < self.forgotten {
            self.forgotten = end;
            self.let_go.split_off(&end);
        }
    }

    /// It is to begin anew, empty: from now on it promises no more. Where that was asked before and
    /// could not be done, what was there then still is.
    pub(super) fn restart(&mut self, at: Offset) {
        let there = self.former.take().map_or_else(|| std::mem::take(self), |former| *former);
        let former = Self {
            durable: Offset::ZERO,
            high: Offset::ZERO,
            compared: Offset::ZERO,
            former: None,
            ..there
        };
        *self = Self {
            start: at,
            end: at,
            durable: at,
            former: Some(Box::new(former)),
            ..Self::default()
        };
    }

    /// The log as its broker shows it. `may_lose`: what was durable need not be there.
    ///
    /// # Errors
    /// It holds something else than what was appended to it, or has lost what was durable.
    pub(super) fn see(&mut self, log: &Log, may_lose: bool) -> Result<(), String> {
        let (start, end) = (log.start(), log.end());
        if let Some(former) = self.former.take().filter(|_| (start, end) != (self.start, self.end))
        {
            *self = *former;
            // The crash came after it was emptied, and before its new start was saved.
            if start == end {
                self.forget_no_further(end);
            }
        }
        let is_cut_in_cleaned = std::mem::take(&mut self.is_cut_in_cleaned);
        if may_lose
            || (is_cut_in_cleaned
                && (end == start || self.let_go.values().any(|next| *next == end)))
        {
            self.forget_no_further(end);
        }
        while let Some((base, last)) =
            self.content.last_key_value().filter(|(_, last)| last.next > end)
        {
            let base = *base;
            // A start is kept on the disk beside the log: of a log that has lost everything it is
            // left, though it may lie inside of a batch.
            if base < end && start < end {
                return Err(format!(
                    "{} ends at offset {end}, inside the batch {base}..{}",
                    log.name(),
                    last.next
                ));
            }
            self.content.truncate(base);
        }
        while let Some((base, held)) = self.content.pop_first_if(|first| first.next <= start) {
            self.let_go.insert(base, held.next);
            self.forgotten = self.forgotten.max(held.next);
        }
        let reach =
            self.content.last_key_value().map_or(self.forgotten.max(start), |(_, last)| last.next);
        if reach != end {
            return Err(format!(
                "{} ends at offset {end}, but the appended batches end at {reach}",
                log.name()
            ));
        }
        if log.durable() < self.durable && !may_lose {
            return Err(format!(
                "the durable offset of {} went back to {} from {}",
                log.name(),
                log.durable(),
                self.durable
            ));
        }
        (self.start, self.end, self.durable) = (start, end, log.durable());
        self.compared = self.compared.min(end);
        Ok(())
    }

    /// Its broker counts everything below `high` as committed. A follower's copy may end below:
    /// what was not durable can still be taken back.
    ///
    /// # Errors
    /// It was more before, in the same life and of the same log.
    pub(super) fn reach(&mut self, high: Offset) -> Result<(), String> {
        if high < self.high.min(self.end) {
            return Err(format!("the high watermark went back from {} to {high}", self.high));
        }
        self.high = high;
        Ok(())
    }

    /// Who votes by the batches that it holds of `range`, the newest last.
    pub(super) fn voters(
        &self,
        range: impl RangeBounds<Offset>,
    ) -> impl DoubleEndedIterator<Item = (Offset, &Voters)> {
        self.voters
            .range(range)
            .map(|(at, voters)| (*at, voters))
            .filter(|(at, _)| self.content.contains_key(at))
    }

    /// From where on its content is known here.
    pub(super) fn known_from(&self) -> Offset {
        self.start.max(self.forgotten)
    }

    /// Whether it holds this batch.
    pub(super) fn holds(&self, base: Offset, other: &Held) -> bool {
        base < self.known_from() || self.content.get(&base).is_some_and(|held| held.is(other))
    }
}
