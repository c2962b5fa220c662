//! The compacted topic's workload: writers of keys and tombstones, readers that repeatedly read
//! from the beginning, and a check of compaction's guarantees.
//!
//! Each partition has one writer, which retries a batch until it is acknowledged. So every record
//! and its offset are known.

pub(super) mod reader;
pub(super) mod writer;

use crate::plan::CompactionKnobs;
use klamm_explore::show;
use klamm_protocol::collections::SortedMap;
use std::collections::BTreeMap;
use std::fmt;

/// The topic name.
pub const TOPIC: &str = "compacted";

/// A record that a writer has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// Identifies the record within its partition.
    pub number: i64,
    /// The record key.
    pub key: u32,
    /// Whether the value is null.
    pub is_tombstone: bool,
    /// When it was first sent, in ms on the clients' clock.
    pub at: i64,
}

impl fmt::Display for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_tombstone { "tombstone" } else { "record" };
        write!(f, "{kind} {} with key {}, sent at {} ms", self.number, self.key, self.at)
    }
}

/// The known contents of one partition.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// All acknowledged or consumed records, by offset.
    records: SortedMap<i64, Written>,
    /// The unacknowledged batch, and the offset at which a reader saw it.
    pending: Vec<Written>,
    pending_at: Option<i64>,
}

/// The result of one pass over a partition from its beginning.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// When the pass began, in ms on the clients' clock.
    pub began: i64,
    /// The last record of each key, with its offset.
    pub state: BTreeMap<u32, (i64, Written)>,
    /// The latest log start offset.
    pub start: i64,
}

/// How long records are guaranteed to be retained.
#[derive(Clone, Copy, Debug)]
pub struct GuaranteedRetention {
    /// The retention of a tombstone, from when it is written.
    pub tombstones_ms: i64,
    /// The retention of any record, if limited.
    pub records_ms: Option<i64>,
}

/// The longest that a cleaning takes here. A tombstone's retention starts with the first cleaning
/// that finds it, and a reader that starts before that cleaning ends may still see the deleted
/// value, also in Kafka. `check::compacted` checks the exact time at which a tombstone may be
/// removed.
const CLEANING_MS: i64 = 250;

impl GuaranteedRetention {
    /// The guarantees of nodes whose clocks may be wrong by `skew_ms`.
    #[must_use]
    pub fn new(knobs: &CompactionKnobs, skew_ms: i64) -> Self {
        Self {
            tombstones_ms: knobs.delete_retention_ms - CLEANING_MS - skew_ms,
            records_ms: knobs.retention_ms.map(|keep| keep - skew_ms),
        }
    }
}

impl Ledger {
    /// Records a batch that is sent until it is acknowledged.
    pub fn begin(&mut self, batch: Vec<Written>) {
        self.pending = batch;
        self.pending_at = None;
    }

    /// Records that the batch was acknowledged at offset `base`, with log start offset `start`.
    ///
    /// # Errors
    /// The batch was seen at another offset, or precedes an earlier write.
    pub fn acknowledged(&mut self, base: i64, start: i64) -> Result<(), String> {
        self.locate_batch(base, start)?;
        self.pending.clear();
        Ok(())
    }

    /// Records that the pending batch is at offset `base`. A duplicate is valid if the first copy
    /// was deleted, because the broker then no longer knows the producer.
    fn locate_batch(&mut self, base: i64, start: i64) -> Result<(), String> {
        match self.pending_at {
            Some(before) if before == base => return Ok(()),
            Some(before) if before >= start => {
                return Err(format!("the batch at offset {before} is duplicated at offset {base}"));
            }
            Some(before) => drop(self.records.split_off(&before)),
            None => {}
        }
        if let Some((last, _)) = self.records.last_key_value().filter(|(last, _)| **last >= base) {
            return Err(format!(
                "a batch was written at offset {base}, but an earlier write is at offset {last}"
            ));
        }
        self.pending_at = Some(base);
        self.records.extend((base..).zip(self.pending.iter().copied()));
        Ok(())
    }

    /// The offset after the last record that is known to be committed.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.records.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    /// Records that a reader saw record `number` at `offset`.
    ///
    /// # Errors
    /// Another record, or none, was written there.
    pub fn on_read(&mut self, offset: i64, number: i64, start: i64) -> Result<Written, String> {
        let pending = self
            .pending
            .iter()
            .zip(0..)
            .find(|(written, _)| written.number == number)
            .map(|(_, at)| at);
        if let Some(at) = pending.filter(|at| self.pending_at != Some(offset - at)) {
            self.locate_batch(offset - at, start)?;
        }
        let written = self.records.get(&offset);
        written.filter(|written| written.number == number).copied().ok_or_else(|| {
            format!(
                "offset {offset} holds record {number}, but the record written there is [{}]",
                show::or_none(written)
            )
        })
    }

    /// Checks a pass that has read everything below `end`. It must have seen the latest record of
    /// each key, unless that is a tombstone that may have expired.
    ///
    /// # Errors
    /// It missed the latest record of a key.
    pub fn check_round(
        &self,
        round: &Round,
        end: i64,
        now: i64,
        retention: GuaranteedRetention,
    ) -> Result<(), String> {
        let last: BTreeMap<u32, (i64, Written)> = self
            .records
            .range(..end)
            .map(|(offset, written)| (written.key, (*offset, *written)))
            .collect();
        for (key, (offset, written)) in &last {
            let seen = round.state.get(key);
            let is_deleted = *offset < round.start
                && retention.records_ms.is_some_and(|keep| now - written.at >= keep);
            let has_expired = written.is_tombstone && now - written.at >= retention.tombstones_ms;
            // A reader that saw the deleted value must see the tombstone, unless its pass outlasted
            // the tombstone retention.
            let is_excused =
                has_expired && (seen.is_none() || now - round.began >= retention.tombstones_ms);
            if seen.is_none_or(|(at, _)| at != offset) && !is_deleted && !is_excused {
                return Err(format!(
                    "a consumer missed the latest record of key {key} at offset {offset} \
                     [{written}]: reading up to offset {end} from time {}, it last saw the key at \
                     offset {}",
                    round.began,
                    show::or_none(seen.map(|(at, _)| at))
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: GuaranteedRetention =
        GuaranteedRetention { tombstones_ms: 100, records_ms: None };

    fn written(number: i64, key: u32, is_tombstone: bool) -> Written {
        Written { number, key, is_tombstone, at: 1_000 }
    }

    /// Key 1 has a value at offset 0 and a tombstone at 2. Key 2 has a value at 1.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.begin(vec![written(1, 1, false), written(2, 2, false), written(3, 1, true)]);
        ledger.acknowledged(0, 0).unwrap();
        ledger
    }

    fn round(seen: &[(i64, Written)]) -> Round {
        Round {
            began: 1_000,
            state: seen.iter().map(|(at, written)| (written.key, (*at, *written))).collect(),
            start: 0,
        }
    }

    #[test]
    fn the_last_record_of_each_key_must_be_seen() {
        let ledger = ledger();
        let one = (0, written(1, 1, false));
        let two = (1, written(2, 2, false));
        let gone = (2, written(3, 1, true));
        ledger.check_round(&round(&[two, gone]), 3, 1_000, RETENTION).unwrap();
        ledger.check_round(&round(&[one, two]), 2, 1_000, RETENTION).unwrap();
        ledger.check_round(&round(&[gone]), 3, 1_000, RETENTION).unwrap_err();
        ledger.check_round(&round(&[two]), 3, 1_099, RETENTION).unwrap_err();
        ledger.check_round(&round(&[two]), 3, 1_100, RETENTION).unwrap();
        let late = Round { began: 1_050, ..round(&[one, two]) };
        ledger.check_round(&late, 3, 1_100, RETENTION).unwrap_err();
        ledger.check_round(&late, 3, 1_150, RETENTION).unwrap();
    }

    #[test]
    fn a_record_stays_where_it_was_written() {
        let mut ledger = ledger();
        ledger.on_read(1, 2, 0).unwrap();
        ledger.on_read(2, 2, 0).unwrap_err();
        ledger.on_read(3, 4, 0).unwrap_err();
        ledger.begin(vec![written(4, 1, false), written(5, 2, false)]);
        ledger.on_read(6, 5, 0).unwrap();
        ledger.clone().acknowledged(5, 0).unwrap();
        ledger.clone().acknowledged(7, 0).unwrap_err();
        ledger.acknowledged(7, 7).unwrap();
        ledger.begin(vec![written(6, 1, false)]);
        ledger.acknowledged(3, 0).unwrap_err();
    }
}
