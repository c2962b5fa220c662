//! The transactional ids in one partition of `__transaction_state`.

use super::state::Transaction;
use crate::runtime::steps::after;
use crate::runtime::{CoordinatorShard, Mark};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::wire::record::Payload;
use klamm_protocol::wire::records::transaction;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) txn: Transaction,
    /// The append that wrote this state.
    pub(super) mark: Mark,
    /// When an ongoing transaction times out.
    pub(super) timeout: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub struct Shard {
    entries: SortedMap<Arc<str>, Entry>,
    /// The ids whose transaction has begun and is not complete.
    open: SortedSet<Arc<str>>,
    /// Estimated memory of the entries.
    bytes: usize,
    /// The last append that deleted an id.
    deleted: Mark,
}

impl CoordinatorShard for Shard {
    fn replay_record(&mut self, _: &BatchHeader, record: &Payload) -> Result<(), Malformed> {
        match transaction::decode(record)? {
            (id, Some(value)) => {
                let txn = Transaction::from_value(value)
                    .ok_or(Malformed { why: "unknown transaction status", at: 0 })?;
                self.insert(id.into(), Entry { txn, mark: Mark::LOADED, timeout: None });
            }
            (id, None) => self.remove(&id, Mark::LOADED),
        }
        Ok(())
    }

    fn free_next(&mut self) -> Option<usize> {
        self.entries.pop_first().map(|_| 1)
    }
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

    /// The entries whose id follows `last`.
    pub(super) fn entries_after(
        &self,
        last: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        self.entries.range::<str, _>(after(last))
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
}
