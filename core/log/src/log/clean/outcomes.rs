//! Which transactions of the dirty section were aborted. The cleaner must know that before it reads
//! their keys, and their markers may be far ahead.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::wire::batch::{Batch, BatchHeader};
use klamm_protocol::wire::records::marker::Marker;

/// The outcomes of the transactions in a part of a log.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    /// Transactions that begin at or above this offset are of no interest.
    until: Offset,
    /// The first offset of each transaction whose marker has not been read.
    open: SortedMap<ProducerId, Offset>,
    /// The first offset of each aborted transaction, by producer and marker offset.
    aborted: SortedMap<(ProducerId, Offset), Offset>,
    /// The offset after the last batch that was read.
    end: Offset,
}

impl Outcomes {
    /// For the transactions that have batches below `until`.
    #[must_use]
    pub fn new(until: Offset) -> Self {
        Self { until, ..Self::default() }
    }

    /// Whether no further batch needs to be read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.end >= self.until && self.open.is_empty()
    }

    /// Reads the next batch.
    pub fn read(&mut self, batch: &Batch) {
        let header = batch.header();
        self.end = header.next_offset();
        if let Some(marker) = Marker::of(batch) {
            if let Some(first) = self.open.remove(&marker.producer)
                && !marker.is_commit
            {
                self.aborted.insert((marker.producer, header.base_offset), first);
            }
        } else if header.is_transactional() && header.base_offset < self.until {
            self.open.entry(header.producer_id).or_insert(header.base_offset);
        }
    }

    /// Whether the transaction of a batch was aborted. `None` if its marker has not been read.
    pub(super) fn is_aborted(&self, header: &BatchHeader) -> Option<bool> {
        let (producer, at) = (header.producer_id, header.base_offset);
        if at >= self.end || self.open.get(&producer).is_some_and(|first| *first <= at) {
            return None;
        }
        Some(
            self.aborted
                .range((producer, at)..)
                .next()
                .is_some_and(|((other, _), first)| *other == producer && *first <= at),
        )
    }
}
