//! Reads records for the store, in the cleaner and in searches by time, without holding up its thread: that thread does a bounded amount of the
//! work itself and offloads the rest.

use crate::sys::fs::AnyFs;
use crate::sys::limiter::{Charge, Limiter};
use crate::sys::offload::{INLINE_WORK, Lane, Offload, Step};
use klamm_core::id::Offset;
use klamm_core::log::clean::{Left, Newest, Terms, left_of_within};
use klamm_core::store::StoreFault;
use klamm_core::time::Timestamp;
use klamm_core::wire::batch::Batch;
use klamm_core::wire::record::BadRecords;
use klamm_core::wire::scan::find_time;
use klamm_core::wire::work::Work;
use std::sync::Arc;

/// Bytes of batches that searches by time may hold together.
const SEARCHED_BYTES_MAX: usize = 16 << 20;
/// What one search may spend on the store's thread. Clients can start many at once.
const SEARCH_WORK: u64 = 64 << 10;

/// What all decoding in a log directory shares.
pub(crate) struct Decoding {
    offload: Offload,
    searched: Limiter,
}

impl Decoding {
    pub(crate) fn new(fs: &AnyFs) -> Self {
        Self { offload: Offload::new(Some(fs.clone())), searched: Limiter::new(SEARCHED_BYTES_MAX) }
    }

    /// Waits until a search may load a batch of this size.
    pub(crate) async fn admit_search(&self, bytes: u32) -> Charge {
        self.searched.take(bytes as usize).await
    }
}

/// Decodes batches of one log, one after the other.
pub(crate) struct Decoder<'a> {
    offload: &'a Offload,
    /// What the store's thread may still spend. Renewed by each hand-over, during which that thread does other work.
    inline: Work,
    units: u64,
}

impl<'a> Decoder<'a> {
    pub(crate) fn for_cleaning(decoding: &'a Decoding) -> Self {
        Self::new(decoding, INLINE_WORK)
    }

    pub(crate) fn for_search(decoding: &'a Decoding) -> Self {
        Self::new(decoding, SEARCH_WORK)
    }

    fn new(decoding: &'a Decoding, units: u64) -> Self {
        Self { offload: &decoding.offload, inline: Work::new(units), units }
    }

    /// [`Newest::take_in`].
    pub(crate) async fn take_in(&mut self, newest: &mut Newest, batch: Batch) -> Result<(), StoreFault> {
        if newest.take_in_within(&batch, &mut self.inline).is_err() {
            let state = (std::mem::replace(newest, Newest::new(0)), batch);
            ((*newest, _), ()) = self.hand_over(state, |(newest, batch), work| newest.take_in_within(batch, work)).await?;
        }
        Ok(())
    }

    /// [`left_of`](klamm_core::log::clean::left_of).
    pub(crate) async fn left_of(&mut self, batch: &Batch, newest: &Arc<Newest>, terms: &Terms) -> Result<Left, StoreFault> {
        if let Ok(left) = left_of_within(batch, newest, terms, &mut self.inline) {
            return Ok(left);
        }
        let state = (batch.clone(), Arc::clone(newest), terms.clone());
        Ok(self.hand_over(state, |(batch, newest, terms), work| left_of_within(batch, newest, terms, work)).await?.1)
    }

    /// [`find_time`].
    pub(crate) async fn find_time(
        &mut self,
        batch: &Batch,
        time: Timestamp,
        from: Offset,
    ) -> Result<Result<Option<(Offset, Timestamp)>, BadRecords>, StoreFault> {
        if let Ok(found) = find_time(batch, time, from, &mut self.inline) {
            return Ok(found);
        }
        Ok(self.hand_over((batch.clone(), time, from), |(batch, time, from), work| find_time(batch, *time, *from, work)).await?.1)
    }

    async fn hand_over<S: Send + 'static, T: Send + 'static>(&mut self, state: S, step: Step<S, T>) -> Result<(S, T), StoreFault> {
        self.inline = Work::new(self.units);
        let (state, outcome, _) = self.offload.complete(Lane::Short, state, step).await.map_err(|_| StoreFault::Gone)?;
        Ok((state, outcome))
    }
}
