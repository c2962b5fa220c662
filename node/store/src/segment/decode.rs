//! Reads records for the store, in the cleaner and in searches by time, without holding up its
//! thread: that thread does a bounded amount of the work itself and offloads the rest.

use klamm_log::log::clean::{CleanOptions, CleanerState, Retained, filter_batch_within};
use klamm_log::store::StoreFault;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::BadRecords;
use klamm_protocol::wire::scan::find_time;
use klamm_protocol::wire::work::Work;
use klamm_sys::fs::AnyFs;
use klamm_sys::limiter::{Charge, Limiter};
use klamm_sys::offload::{INLINE_WORK, Lane, Offload, Step};
use std::sync::Arc;

/// Bytes of batches that searches by time may hold together.
const SEARCHED_BYTES_MAX: usize = 16 << 20;
/// What one search may spend on the store's thread. Clients can start many at once.
const SEARCH_WORK: u64 = 64 << 10;
/// Bytes of batches that the cleaner may decode on the store's thread between two hand-overs.
/// `Work` does not count hashing keys or copying records.
const CLEANER_INLINE_BYTES: u64 = 128 << 10;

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
    /// What the store's thread may still spend. Renewed by each hand-over, during which that thread
    /// does other work.
    inline: Work,
    units: u64,
    /// The size of the cleaner's batches since the last hand-over.
    bytes: u64,
}

impl<'a> Decoder<'a> {
    pub(crate) fn for_cleaning(decoding: &'a Decoding) -> Self {
        Self::new(decoding, INLINE_WORK)
    }

    pub(crate) fn for_search(decoding: &'a Decoding) -> Self {
        Self::new(decoding, SEARCH_WORK)
    }

    fn new(decoding: &'a Decoding, units: u64) -> Self {
        Self { offload: &decoding.offload, inline: Work::new(units), units, bytes: 0 }
    }

    /// Counts a batch of the cleaner. Returns whether the store's thread may decode it.
    fn admit_inline(&mut self, batch: &Batch) -> bool {
        self.bytes += u64::from(batch.header().bytes);
        self.bytes <= CLEANER_INLINE_BYTES
    }

    /// [`Newest::take_in`].
    pub(crate) async fn take_in(
        &mut self,
        newest: &mut CleanerState,
        batch: Batch,
    ) -> Result<(), StoreFault> {
        if !self.admit_inline(&batch) || newest.add_batch_within(&batch, &mut self.inline).is_err()
        {
            let state = (std::mem::replace(newest, CleanerState::new(0)), batch);
            ((*newest, _), ()) = self
                .hand_over(state, |(newest, batch), work| newest.add_batch_within(batch, work))
                .await?;
        }
        Ok(())
    }

    /// [`left_of`](klamm_log::log::clean::left_of).
    pub(crate) async fn left_of(
        &mut self,
        batch: &Batch,
        newest: &Arc<CleanerState>,
        terms: &Arc<CleanOptions>,
    ) -> Result<Retained, StoreFault> {
        if self.admit_inline(batch)
            && let Ok(left) = filter_batch_within(batch, newest, terms, &mut self.inline)
        {
            return Ok(left);
        }
        let state = (batch.clone(), Arc::clone(newest), Arc::clone(terms));
        Ok(self
            .hand_over(state, |(batch, newest, terms), work| {
                filter_batch_within(batch, newest, terms, work)
            })
            .await?
            .1)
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
        Ok(self
            .hand_over((batch.clone(), time, from), |(batch, time, from), work| {
                find_time(batch, *time, *from, work)
            })
            .await?
            .1)
    }

    async fn hand_over<S: Send + 'static, T: Send + 'static>(
        &mut self,
        state: S,
        step: Step<S, T>,
    ) -> Result<(S, T), StoreFault> {
        (self.inline, self.bytes) = (Work::new(self.units), 0);
        let (state, outcome, _) =
            self.offload.complete(Lane::Short, state, step).await.map_err(|_| StoreFault::Gone)?;
        Ok((state, outcome))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures_util::FutureExt;
    use klamm_protocol::id::LeaderEpoch;
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
    use std::pin::pin;

    /// Four of these, with their headers, exceed what the cleaner may decode inline. All have the
    /// same key.
    fn batch(offset: i64) -> Batch {
        let value = Bytes::from(vec![0; CLEANER_INLINE_BYTES as usize / 4]);
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            Timestamp(0),
            &Payload { key: Some(Bytes::from("key")), value: Some(value), headers: Vec::new() },
        );
        builder.finish(Identity::NONE).stamp(Offset(offset), LeaderEpoch(0))
    }

    /// Also returns whether `work` was handed over. The pool's only thread is busy during its first
    /// poll.
    async fn observe<T>(work: impl Future<Output = Result<T, StoreFault>>) -> (T, bool) {
        let (release, released) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        let mut work = pin!(work);
        let inline = FutureExt::now_or_never(work.as_mut());
        drop(release);
        match inline {
            Some(outcome) => (outcome.expect("it ran"), false),
            None => (work.await.expect("it ran"), true),
        }
    }

    #[test]
    fn the_cleaner_hands_over_cheap_batches_at_regular_intervals() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .expect("it needs no resources");
        runtime.block_on(async {
            let decoding = Decoding { offload: Offload::new(None), searched: Limiter::new(0) };
            let (mut decoder, mut newest) =
                (Decoder::for_cleaning(&decoding), CleanerState::new(1 << 20));
            for offset in 0..8 {
                assert_eq!(
                    observe(decoder.take_in(&mut newest, batch(offset))).await,
                    ((), offset % 4 == 3),
                    "offset {offset}"
                );
            }
            let (wall, producers, newest) =
                (Timestamp(0), std::collections::BTreeSet::new(), Arc::new(newest));
            let terms = CleanOptions {
                wall,
                delete_retention_ms: 0,
                keeps_tombstones: false,
                producers,
                segment_bytes: 1 << 20,
                key_bytes: 1 << 20,
            };
            let terms = Arc::new(terms);
            for offset in 0..8 {
                let left = if offset == 7 { Retained::Whole } else { Retained::Nothing };
                assert_eq!(
                    observe(decoder.left_of(&batch(offset), &newest, &terms)).await,
                    (left, offset % 4 == 3),
                    "offset {offset}"
                );
            }
        });
    }
}
