//! Compacts a log concurrently with its writes: collects the keys of the dirty section, copies the
//! retained records of each group of sealed segments, and swaps the copy in.
//!
//! Sealed segments are immutable, so only the swap is ordered with other writes. Truncating or
//! closing the log, or deleting segments, aborts the compaction. `klamm_log::log::clean` decides
//! which records are retained.

mod aborted;
mod group;
mod output;
mod swap;

use super::completions::Operation;
use super::directory::space;
use super::format::bound::CleanedSize;
use super::format::io::remove_if_there;
use super::format::names::Kind;
use super::format::swap::{Compacted, cleaned_path};
use super::log::Log;
use super::segment::cursor::Cursor;
use super::segment::decode::Decoder;
use super::segment::layout::Layout;
use super::segment::segments::Segments;
use super::segment::window::Unreadable;
use group::{Group, groups};
use klamm_log::log::clean::{CleanOptions, CleanerState, Outcomes, Retained};
use klamm_log::log::segments::Segment;
use klamm_log::store::{Cleaned, StoreFault};
use klamm_log::store::{Outcome, Stored};
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};
use klamm_sys::fs::AnyFile;
use output::Output;
use std::io;
use std::sync::Arc;

/// The size of its reads and writes.
const CHUNK_BYTES: usize = 1 << 20;

/// The arguments of `StoreOp::Clean`.
pub(crate) struct Order {
    pub(crate) dirty: Offset,
    pub(crate) until: Offset,
    pub(crate) terms: Arc<CleanOptions>,
    pub(crate) peers_cleaned: Offset,
}

/// Begins a compaction, unless one is running. Only the log's writer may call it.
pub(crate) fn begin(log: &Arc<Log>, op: Operation, order: Order) {
    let begun = log.state().begin_compaction();
    if let Err(fault) = begun {
        return log.finish(op, Err(fault));
    }
    let (spawner, log) = (&log.cx.spawner, Arc::clone(log));
    spawner.spawn(async move {
        let outcome = Cleaner {
            log: &log,
            order: &order,
            bytes: 0,
            decoder: Decoder::for_cleaning(&log.cx.decoding),
        }
        .run()
        .await;
        log.state().end_compaction();
        log.idle.notify();
        log.finish(op, outcome);
    });
}

struct Cleaner<'a> {
    log: &'a Arc<Log>,
    order: &'a Order,
    /// Read and written so far.
    bytes: u64,
    decoder: Decoder<'a>,
}

impl Cleaner<'_> {
    /// Reports the segments even after a fault, because some may have been replaced.
    async fn run(&mut self) -> Outcome {
        let segments = self.durable();
        let until = segments.last().map_or(self.order.dirty, |(_, end)| *end);
        let done = self.clean(segments).await;
        let state = self.log.state();
        let log = state.segments().ok_or(StoreFault::Gone)?;
        let (dirty, fault) =
            done.map_or_else(|fault| (self.order.dirty, Some(fault)), |dirty| (dirty, None));
        let segments = log
            .sealed()
            .map(|(segment, _)| segment)
            .take_while(|segment| segment.base < until)
            .collect();
        let has_gaps = log.compacted().is_some();
        Ok(Stored::Cleaned(Box::new(Cleaned {
            dirty,
            until,
            segments,
            has_gaps,
            bytes: self.bytes,
            fault,
        })))
    }

    /// Compacts as far as there is memory for keys, and returns that offset.
    async fn clean(&mut self, segments: Vec<(Segment, Offset)>) -> Result<Offset, StoreFault> {
        let mut newest =
            CleanerState::with_salt(self.order.terms.key_bytes, self.log.cx.options.salt);
        newest.set_peers_cleaned(self.order.peers_cleaned);
        let dirty = self.read_keys(&segments, &mut newest).await?;
        let newest = Arc::new(newest);
        let segments: Vec<_> =
            segments.into_iter().filter(|(segment, _)| segment.base < dirty).collect();
        let end = segments.last().map_or(Offset::ZERO, |(_, end)| *end);
        for group in groups(segments, u64::from(self.order.terms.segment_bytes)) {
            self.replace(group, &newest, end).await?;
        }
        if dirty > self.order.dirty && !self.log.state().is_compaction_aborted() {
            let before = self.log.compacted().unwrap_or_default();
            self.log.save_compacted(Compacted { clean_below: dirty, ..before }).await?;
        }
        Ok(dirty)
    }

    /// The sealed segments below `until` that are known to be durable, and where each ends.
    fn durable(&self) -> Vec<(Segment, Offset)> {
        let limit =
            self.order.until.min(self.log.dir.point(&self.log.folder).unwrap_or(Offset::ZERO));
        let state = self.log.state();
        state
            .segments()
            .into_iter()
            .flat_map(Segments::sealed)
            .take_while(|(_, end)| *end <= limit)
            .collect()
    }

    /// Collects the producers of the clean section, and the keys of the dirty one as far as there
    /// is memory. Returns that offset.
    async fn read_keys(
        &mut self,
        segments: &[(Segment, Offset)],
        newest: &mut CleanerState,
    ) -> Result<Offset, StoreFault> {
        let (mut reached, mut has_outcomes) = (self.order.dirty, false);
        for (segment, end) in segments {
            let mut source = self.source(segment, *end).await?;
            while let Some(batch) = self.next(&mut source).await? {
                let next = batch.header().next_offset();
                if next <= self.order.dirty {
                    newest.skip_batch(&batch);
                    continue;
                }
                if !newest.has_room() {
                    probe!("a cleaning has no memory for all that is dirty");
                    return Ok(reached);
                }
                if !newest.is_decided(batch.header()) && !std::mem::replace(&mut has_outcomes, true)
                {
                    let until = segments.last().map_or(*end, |(_, end)| *end);
                    newest.set_outcomes(self.read_outcomes(segment.base, until).await?);
                }
                if !newest.is_decided(batch.header()) {
                    return Ok(reached);
                }
                self.decoder.take_in(newest, batch).await?;
                reached = next;
            }
            reached = reached.max(*end);
        }
        Ok(reached)
    }

    /// Reads from the segment at `base` on, until every transaction with a batch below `until` has
    /// ended. That may be in the active segment.
    async fn read_outcomes(&mut self, base: Offset, until: Offset) -> Result<Outcomes, StoreFault> {
        let segments: Vec<_> = self
            .log
            .state()
            .segments()
            .ok_or(StoreFault::Gone)?
            .all()
            .filter(|(segment, _)| segment.base >= base)
            .collect();
        let mut outcomes = Outcomes::new(until);
        for (segment, end) in segments {
            let mut source = self.source(&segment, end).await?;
            while source.position() < segment.bytes
                && let Some(batch) = self.next(&mut source).await?
            {
                outcomes.read(&batch);
                if outcomes.is_complete() {
                    return Ok(outcomes);
                }
            }
        }
        Ok(outcomes)
    }

    /// Copies what is left of a group, and puts it in the group's place.
    async fn replace(
        &mut self,
        group: Group,
        newest: &Arc<CleanerState>,
        end: Offset,
    ) -> Result<(), StoreFault> {
        let Some(unchanged_below) = self.first_change(&group, newest).await? else { return Ok(()) };
        // The segments that earlier groups replaced may still be open.
        space::make_room(&self.log.cx.files, &self.log.dir, group.bytes()).await;
        let copied = self.copy(&group, unchanged_below, newest).await;
        let outcome = match copied {
            Ok(made) => self.swap_in(&group, made, end).await,
            Err(fault) => Err(Some(fault)),
        };
        let Err(fault) = outcome else { return Ok(()) };
        for kind in Kind::ALL {
            let path = cleaned_path(kind, &self.log.folder, group.base());
            remove_if_there(&self.log.dir.fs, &path)
                .await
                .map_err(|error| self.failed("removing", &path, &error))?;
        }
        fault.map_or(Ok(()), Err)
    }

    /// The offset below which all batches of a group stay as they are; `None` if it needs no copy.
    async fn first_change(
        &mut self,
        group: &Group,
        newest: &Arc<CleanerState>,
    ) -> Result<Option<Offset>, StoreFault> {
        let [segment] = &group.segments[..] else { return Ok(Some(group.base())) };
        let (mut source, mut end, mut has_gaps) =
            (self.source(segment, group.end).await?, segment.base, false);
        while let Some(batch) = self.next(&mut source).await? {
            if !matches!(
                self.decoder.left_of(&batch, newest, &self.order.terms).await?,
                Retained::Whole
            ) {
                return Ok(Some(end));
            }
            has_gaps |= batch.header().base_offset > end;
            end = batch.header().next_offset();
        }
        // A segment that Kafka or an older release compacted is replaced once, to record its gaps.
        Ok(((has_gaps || end < group.end) && !source.has_layout()).then_some(end))
    }

    /// Writes and syncs the `.cleaned` files.
    async fn copy(
        &mut self,
        group: &Group,
        unchanged_below: Offset,
        newest: &Arc<CleanerState>,
    ) -> Result<Segment, StoreFault> {
        let mut output = Output::begin(self.log, group.base()).await?;
        let ends = group.segments.iter().skip(1).map(|segment| segment.base).chain([group.end]);
        for (segment, end) in group.segments.iter().zip(ends) {
            let mut source = self.source(segment, end).await?;
            while let Some(batch) = self.next(&mut source).await? {
                let is_unchanged = batch.header().base_offset < unchanged_below;
                match if is_unchanged {
                    Retained::Whole
                } else {
                    self.decoder.left_of(&batch, newest, &self.order.terms).await?
                } {
                    Retained::Whole => self.push(&mut output, batch).await?,
                    Retained::Nothing => {}
                    Retained::Some(reduced) => self.push(&mut output, reduced).await?,
                }
            }
        }
        output.set_end(group.end);
        output.finish().await
    }

    async fn push(&mut self, output: &mut Output<'_>, batch: Batch) -> Result<(), StoreFault> {
        self.bytes += u64::from(batch.header().bytes);
        output.push(batch).await
    }

    /// Replaces the group with the copy.
    async fn swap_in(
        &self,
        group: &Group,
        made: Segment,
        end: Offset,
    ) -> Result<(), Option<StoreFault>> {
        guard!(GapsNotedLate, self.note_gaps(end).await?);
        self.log
            .dir
            .relax_bound(&self.log.folder, |bound| bound.cleaned = CleanedSize::default())
            .await?;
        let (fs, folder) = (&self.log.dir.fs, &self.log.folder);
        let failed = |error| self.failed("updating the transaction indexes of", folder, &error);
        let indexes = aborted::remove_below(fs, folder, &group.bases(), self.order.dirty)
            .await
            .map_err(failed)?;
        let outcome = swap::swap_in(self.log, group.clone(), made).await;
        mutant!(GapsNotedLate, self.note_gaps(end).await?);
        outcome?;
        aborted::join(fs, folder, group.base(), &indexes).await.map_err(failed)?;
        Ok(self.log.record_cleaned_size().await?)
    }

    /// Notes that there may be gaps below `end`.
    async fn note_gaps(&self, end: Offset) -> Result<(), StoreFault> {
        let before = self.log.compacted();
        if before.is_some_and(|before| before.gaps_below >= end) {
            return Ok(());
        }
        self.log.save_compacted(Compacted { gaps_below: end, ..before.unwrap_or_default() }).await
    }

    async fn source(&self, segment: &Segment, end: Offset) -> Result<Cursor, StoreFault> {
        let (base, folder) = (segment.base, &self.log.folder);
        let layout = Layout::open(&self.log.dir.fs, folder, base).await;
        let layout = layout
            .map_err(|error| self.failed("opening", &Kind::Layout.path(folder, base), &error))?;
        let span = self.log.state().segments().ok_or(StoreFault::Gone)?.span(segment, end);
        let mut cursor = Cursor::new(self.open(base).await?, layout, span, CHUNK_BYTES);
        cursor.window().set_pacer(self.log.permits().pacer());
        Ok(cursor)
    }

    /// The next batch of a segment, verified: nothing corrupt is copied.
    async fn next(&mut self, source: &mut Cursor) -> Result<Option<Batch>, StoreFault> {
        if self.log.state().is_compaction_aborted() {
            probe!("a cleaning is ended early");
            return Err(StoreFault::Gone);
        }
        let at = source.offset();
        let damaged = |why: Unreadable| StoreFault::Damaged { at, why: why.to_string() };
        let batch = source.next_batch().await.map_err(damaged)?;
        match &batch {
            Some(batch) => self.bytes += u64::from(batch.header().bytes),
            None => source.finish().await.map_err(damaged)?,
        }
        Ok(batch)
    }

    async fn open(&self, base: Offset) -> Result<AnyFile, StoreFault> {
        let outcome = self.log.cx.files.get(self.log.id, base, Kind::Log).await;
        outcome.map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound && !self.log.state().has_segment(base) {
                probe!("a segment goes while it is cleaned");
                return StoreFault::Gone;
            }
            self.failed("opening", &Kind::Log.path(&self.log.folder, base), &error)
        })
    }

    fn failed(&self, doing: &str, path: &str, error: &io::Error) -> StoreFault {
        self.log.dir.fault(doing, path, error)
    }
}
