//! The transactions that were open where a log has lost offsets.
//!
//! Their markers may be among what is lost. A replay would then join such a transaction to its
//! producer's next one, and serve aborted records if that one commits. So a repair drops their
//! earlier batches too.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, ProducerId};
use klamm_protocol::mutant;
use klamm_protocol::wire::batch::BatchHeader;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Interrupted {
    /// The batches of each open transaction.
    open: SortedMap<ProducerId, Vec<Range<Offset>>>,
    /// The batches of each transaction that was open at a loss.
    pub(super) transactions: Vec<(ProducerId, Vec<Range<Offset>>)>,
}

impl Interrupted {
    /// The next intact batch.
    pub(super) fn on_batch(&mut self, header: &BatchHeader) {
        if header.is_control() {
            self.open.remove(&header.producer_id);
        } else if header.is_transactional() {
            self.open
                .entry(header.producer_id)
                .or_default()
                .push(header.base_offset..header.next_offset());
        }
    }

    /// Offsets that may have held markers are lost before the next batch.
    pub(super) fn on_loss(&mut self) {
        mutant!(RepairKeepsInterrupted, return);
        self.transactions.extend(std::mem::take(&mut self.open));
    }

    /// The base offsets of the batches to drop.
    pub(super) fn batches(&self) -> impl Iterator<Item = Offset> {
        self.transactions.iter().flat_map(|(_, batches)| batches).map(|batch| batch.start)
    }
}
