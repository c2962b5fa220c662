//! What writers know of their transactions, and the rules for what `read_committed` readers see of
//! them.

use crate::plan::transactions::{INPUT, KEYED, OUTPUT};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionIndex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A record: the number of its transaction, and its position in that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordId {
    pub(super) txn: usize,
    pub(super) at: usize,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.txn, self.at)
    }
}

impl RecordId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (txn, at) = text.split_once('.')?;
        Some(Self { txn: txn.parse().ok()?, at: at.parse().ok()? })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// No commit has been requested.
    Open,
    /// The commit may or may not have succeeded.
    Committing,
    /// The commit was acknowledged, or a record was read.
    Committed,
    Aborted,
}

#[derive(Debug)]
struct Transaction {
    status: Status,
    /// The key of each record that goes to `KEYED`. The others go to `INPUT`.
    records: Vec<Option<u32>>,
}

/// What one reader has read, from the beginning of the topics.
#[derive(Debug, Default)]
pub(super) struct Reading {
    input: SortedSet<RecordId>,
    output: SortedSet<RecordId>,
    /// The offset of each key's last record.
    keyed: SortedMap<u32, i64>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    transactions: Vec<Transaction>,
    /// The highest offset at which any reader has seen each key of `KEYED`.
    keyed: SortedMap<u32, i64>,
    /// The partition of each of those keys.
    partitions: SortedMap<u32, PartitionIndex>,
    /// For each partition of `KEYED`, the highest offset of a DeleteRecords request.
    deleted_below: SortedMap<PartitionIndex, i64>,
    /// Counts the starts of producers, to order them.
    clock: u64,
    /// For each transactional id, the producers that were ready before this time are fenced.
    fenced_before: BTreeMap<String, u64>,
    /// Writers that are in a transaction, or may begin one.
    pub(super) writers: BTreeSet<u32>,
    /// Whether any processor has started. Shrinking may remove them all.
    pub(super) is_processed: bool,
    /// How many records the last reader has read.
    pub(crate) read: usize,
    /// What that reader is still waiting for.
    pub(crate) missing: Option<String>,
}

impl Ledger {
    pub(super) fn begin(&mut self, records: Vec<Option<u32>>) -> usize {
        self.transactions.push(Transaction { status: Status::Open, records });
        self.transactions.len() - 1
    }

    /// Records a writer's new knowledge of its transaction's outcome.
    pub(super) fn set_status(&mut self, txn: usize, status: Status) -> Result<(), String> {
        match (std::mem::replace(&mut self.transactions[txn].status, status), status) {
            (Status::Committed, Status::Aborted) => Err(format!(
                "aborted read: transaction {txn} was read, but its writer was told that it is \
                 aborted"
            )),
            _ => Ok(()),
        }
    }

    /// The current time, for `on_ready` and `is_fenced`.
    pub(super) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Records that a producer started at `started` has become ready. Returns the current time.
    pub(super) fn on_ready(&mut self, id: &str, started: u64) -> u64 {
        let fenced_before = self.fenced_before.entry(id.to_owned()).or_default();
        *fenced_before = started.max(*fenced_before);
        self.tick()
    }

    /// Whether a producer that became ready at `ready` has a successor.
    pub(super) fn is_fenced(&self, id: &str, ready: u64) -> bool {
        self.fenced_before.get(id).is_some_and(|before| ready < *before)
    }

    /// Records and checks a record that a reader has read.
    pub(super) fn on_read(
        &mut self,
        reading: &mut Reading,
        (topic, index): (&str, PartitionIndex),
        offset: i64,
        text: &str,
    ) -> Result<(), String> {
        let is_known = |id: &RecordId| {
            self.transactions.get(id.txn).is_some_and(|txn| id.at < txn.records.len())
        };
        let id = RecordId::parse(text)
            .filter(is_known)
            .ok_or_else(|| format!("{topic} has the record {text:?}, which was never produced"))?;
        let txn = &mut self.transactions[id.txn];
        match txn.status {
            Status::Open => {
                return Err(format!(
                    "uncommitted read: {topic} shows record {id}, whose writer has not committed \
                     it"
                ));
            }
            Status::Aborted => {
                return Err(format!(
                    "aborted read: {topic} shows record {id}, whose transaction was aborted"
                ));
            }
            Status::Committing | Status::Committed => txn.status = Status::Committed,
        }
        let is_new = match (topic, txn.records[id.at]) {
            (INPUT, None) => reading.input.insert(id),
            (OUTPUT, None) => reading.output.insert(id),
            (KEYED, Some(key)) => {
                reading.keyed.insert(key, offset);
                self.partitions.insert(key, index);
                self.keyed
                    .entry(key)
                    .and_modify(|highest| *highest = offset.max(*highest))
                    .or_insert(offset);
                true
            }
            _ => {
                return Err(format!("{topic} has record {id}, which was written to another topic"));
            }
        };
        if is_new {
            Ok(())
        } else {
            Err(format!("not exactly once: {topic} shows record {id} twice"))
        }
    }

    pub(crate) fn on_delete_records(&mut self, index: PartitionIndex, offset: i64) {
        let below = self.deleted_below.entry(index).or_default();
        *below = offset.max(*below);
    }

    /// A key that no reader has seen may be in any partition.
    fn may_be_deleted(&self, key: u32) -> bool {
        let partition = self.partitions.get(&key);
        let highest = self.keyed.get(&key).copied().unwrap_or(0);
        self.deleted_below
            .iter()
            .any(|(index, below)| partition.is_none_or(|it| it == index) && highest < *below)
    }

    /// What a reader has yet to read of the committed transactions.
    pub(super) fn missing(&self, reading: &Reading, is_trimmed: bool) -> Option<String> {
        if let Some(writer) = self.writers.first() {
            return Some(format!("writer {writer} has not ended its transaction"));
        }
        let committed =
            self.transactions.iter().enumerate().filter(|(_, txn)| txn.status == Status::Committed);
        let mut records = committed.flat_map(|(txn, known)| {
            known.records.iter().enumerate().map(move |(at, key)| (RecordId { txn, at }, *key))
        });
        records.find_map(|(id, key)| match key {
            None if !reading.input.contains(&id) => {
                Some(format!("{INPUT} lacks record {id} of a committed transaction"))
            }
            None if self.is_processed && !reading.output.contains(&id) => {
                Some(format!("{OUTPUT} lacks record {id}"))
            }
            Some(key)
                if !is_trimmed
                    && !self.may_be_deleted(key)
                    && reading
                        .keyed
                        .get(&key)
                        .is_none_or(|last| Some(last) < self.keyed.get(&key)) =>
            {
                Some(format!("{KEYED} lacks the last committed record of key {key}"))
            }
            None | Some(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(status: Status) -> Ledger {
        let mut ledger = Ledger { is_processed: true, ..Ledger::default() };
        let txn = ledger.begin(vec![None, None, Some(3)]);
        ledger.set_status(txn, status).unwrap();
        ledger
    }

    #[test]
    fn only_transactions_whose_commit_was_requested_may_be_read_and_only_once() {
        let read = |status| {
            ledger(status).on_read(&mut Reading::default(), (INPUT, PartitionIndex(0)), 0, "0.1")
        };
        assert!(read(Status::Open).unwrap_err().starts_with("uncommitted read"));
        assert!(read(Status::Aborted).unwrap_err().starts_with("aborted read"));
        let mut ledger = ledger(Status::Committing);
        let mut reading = Reading::default();
        ledger.on_read(&mut reading, (OUTPUT, PartitionIndex(0)), 0, "0.1").unwrap();
        assert!(
            ledger
                .on_read(&mut reading, (OUTPUT, PartitionIndex(0)), 1, "0.1")
                .unwrap_err()
                .starts_with("not exactly once")
        );
        assert!(ledger.set_status(0, Status::Aborted).unwrap_err().starts_with("aborted read"));
    }

    #[test]
    fn one_visible_record_requires_the_whole_transaction_and_its_output() {
        let mut ledger = ledger(Status::Committing);
        let mut reading = Reading::default();
        assert_eq!(ledger.missing(&reading, false), None);
        for (topic, text) in [(INPUT, "0.0"), (INPUT, "0.1"), (OUTPUT, "0.0"), (OUTPUT, "0.1")] {
            ledger.on_read(&mut reading, (topic, PartitionIndex(0)), 0, text).unwrap();
            assert!(ledger.missing(&reading, false).is_some());
        }
        ledger.on_read(&mut reading, (KEYED, PartitionIndex(0)), 5, "0.2").unwrap();
        assert_eq!(ledger.missing(&reading, false), None);
        ledger.on_read(&mut Reading::default(), (KEYED, PartitionIndex(0)), 6, "0.2").unwrap();
        assert!(
            ledger.missing(&reading, false).is_some() && ledger.missing(&reading, true).is_none()
        );
        for (index, below, is_missing) in [(1, 9, true), (0, 6, true), (0, 7, false)] {
            ledger.on_delete_records(PartitionIndex(index), below);
            assert_eq!(
                ledger.missing(&reading, false).is_some(),
                is_missing,
                "partition {index} below {below}"
            );
        }
    }

    #[test]
    fn a_producer_is_fenced_by_one_that_started_after_it_was_ready() {
        let mut ledger = Ledger::default();
        let (first, concurrent) = (ledger.tick(), ledger.tick());
        let ready = ledger.on_ready("a", first);
        ledger.on_ready("a", concurrent);
        assert!(!ledger.is_fenced("a", ready));
        let later = ledger.tick();
        ledger.on_ready("a", later);
        assert!(ledger.is_fenced("a", ready) && !ledger.is_fenced("b", ready));
    }
}
