//! The transactional ids in one partition of `__transaction_state`.

use super::state::Transaction;
use crate::runtime::appends::{InFlightAppends, Mark};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Records;
use klamm_protocol::wire::records::transaction;
use std::sync::Arc;

/// The records of one batch when they are read back. They are written uncompressed.
const BATCH_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) txn: Transaction,
    /// The append that wrote this state.
    pub(super) mark: Mark,
    /// When an ongoing transaction times out.
    pub(super) timeout: Option<Instant>,
}

/// What happens when an append is committed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AfterCommit {
    Respond(u64),
    WriteMarkers(Arc<str>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Shard {
    entries: SortedMap<Arc<str>, Entry>,
    /// The ids whose transaction has begun and is not complete.
    open: SortedSet<Arc<str>>,
    /// Estimated memory of the entries.
    bytes: usize,
    /// The last append that deleted an id.
    deleted: Mark,
    pub(super) appends: InFlightAppends,
    pub(super) waits: SortedSet<(Mark, AfterCommit)>,
}

impl Shard {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        self.entries.iter()
    }

    pub(super) fn open(&self) -> impl Iterator<Item = (&Arc<str>, &Transaction)> {
        self.open.iter().map(|id| (id, &self.entries[id].txn))
    }

    pub(super) fn get(&self, id: &str) -> Option<&Entry> {
        self.entries.get(id)
    }

    /// The append that must be committed before any response about an id.
    pub(super) fn mark_of(&self, id: &str) -> Mark {
        self.get(id).map_or(self.deleted, |entry| entry.mark)
    }

    pub(super) fn insert(&mut self, id: Arc<str>, entry: Entry) {
        if entry.txn.is_open() {
            self.open.insert(id.clone());
        } else {
            self.open.remove(&id);
        }
        self.bytes += entry.txn.bytes(&id);
        self.bytes -=
            self.entries.insert(id.clone(), entry).map_or(0, |before| before.txn.bytes(&id));
    }

    /// The caller must change neither the status nor the size of the transaction.
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Entry> {
        self.entries.get_mut(id)
    }

    pub(super) fn remove(&mut self, id: &str, mark: Mark) {
        self.bytes -= self.entries.remove(id).map_or(0, |before| before.txn.bytes(id));
        self.open.remove(id);
        self.deleted = mark;
    }

    /// Applies a batch of the log. Returns the number of records that cannot be read.
    pub(super) fn replay(&mut self, batch: &Batch) -> u64 {
        let Ok(records) = Records::of(batch, BATCH_BYTES_MAX) else { return 1 };
        let mut unreadable = 0;
        for record in records {
            let decoded = record.ok().and_then(|record| transaction::decode(&record.payload).ok());
            match decoded.map(|(id, value)| (id, value.map(Transaction::from_value))) {
                Some((id, Some(Some(txn)))) => {
                    self.insert(id.into(), Entry { txn, mark: Mark::LOADED, timeout: None })
                }
                Some((id, None)) => self.remove(&id, Mark::LOADED),
                Some((_, Some(None))) | None => unreadable += 1,
            }
        }
        unreadable
    }

    pub(super) fn pop_committed(&mut self) -> Option<AfterCommit> {
        let (mark, _) = self.waits.first()?;
        if !self.appends.is_committed(*mark) {
            return None;
        }
        self.waits.pop_first().map(|(_, after)| after)
    }
}
