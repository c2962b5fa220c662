//! Compacts a log concurrently with its writes: collects the keys of the dirty section, copies the retained records of each group of sealed
//! segments, and swaps the copy in.
//!
//! Sealed segments are immutable, so only the swap is ordered with other writes. Truncating or closing the log, or deleting segments,
//! aborts the compaction. `klamm_core::log::clean` decides which records are retained.

mod aborted;

use super::bound::CleanedSize;
use super::cursor::Cursor;
use super::decode::Decoder;
use super::files::Kind;
use super::index::Tail;
use super::layout::{Entries, Layout};
use super::log::{Body, Job, Log, enqueue};
use super::meta::{remove_if_there, sync_file};
use super::retired::RETIRED_FILES;
use super::swap::{self, Compacted, cleaned_path};
use super::tasks::lock;
use super::window::Unreadable;
use super::{Shared, Slip, space};
use crate::sys::fs::{AnyFile, Open, is_full};
use bytes::Bytes;
use klamm_core::id::Offset;
use klamm_core::log::clean::{Left, Newest, Outcomes, Terms};
use klamm_core::log::segments::Segment;
use klamm_core::store::op::{Outcome, Stored};
use klamm_core::store::{Cleaned, StoreFault};
use klamm_core::wire::batch::Batch;
use klamm_core::{mutant, probe};
use std::io;
use std::sync::{Arc, Mutex};

/// A cleaning reads and writes so much at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// What is asked for.
pub(crate) struct Order {
    pub(crate) dirty: Offset,
    pub(crate) until: Offset,
    pub(crate) terms: Box<Terms>,
}

/// A cleaning that is under way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Running {
    /// Somebody waits for its end.
    pub(crate) is_over: bool,
}

/// A swap, as the one who copied and the one who writes know it.
pub(crate) struct Swap {
    group: Group,
    made: Segment,
    state: Mutex<State>,
}

enum State {
    Waiting,
    Running,
    /// The cleaning has ended before its turn came.
    Withdrawn,
    Done(Result<(), StoreFault>),
}

/// Segments that become one.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    segments: Vec<Segment>,
    /// Where the last one ends.
    end: Offset,
}

impl Group {
    fn base(&self) -> Offset {
        self.segments[0].base
    }

    fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    fn bases(&self) -> Vec<Offset> {
        self.segments.iter().map(|segment| segment.base).collect()
    }
}

/// Begins a cleaning, unless one is under way.
pub(crate) fn clean(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, order: Order) {
    let refused = {
        let mut state = lock(&log.state);
        if state.body.is_none() {
            Some(state.refusal())
        } else if state.cleaning.is_some() {
            Some(StoreFault::Gone)
        } else {
            state.cleaning = Some(Running::default());
            None
        }
    };
    if let Some(fault) = refused {
        return shared.finish(slip, &log.dir, Err(fault));
    }
    let (shared, log) = (Arc::clone(shared), Arc::clone(log));
    let spawner = shared.spawner.clone();
    spawner.spawn(async move {
        let outcome = Cleaner { shared: &shared, log: &log, order: &order, bytes: 0, decoder: Decoder::for_cleaning(&shared) }.run().await;
        lock(&log.state).cleaning = None;
        log.idle.ring();
        shared.finish(slip, &log.dir, outcome);
    });
}

struct Cleaner<'a> {
    shared: &'a Arc<Shared>,
    log: &'a Arc<Log>,
    order: &'a Order,
    /// Read and written so far.
    bytes: u64,
    decoder: Decoder<'a>,
}

impl Cleaner<'_> {
    /// What was done is told whatever ends it: the core must know its segments.
    async fn run(&mut self) -> Outcome {
        let segments = self.durable();
        let until = segments.last().map_or(self.order.dirty, |(_, end)| *end);
        let done = self.clean(segments).await;
        let state = lock(&self.log.state);
        let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
        let (dirty, fault) = done.map_or_else(|fault| (self.order.dirty, Some(fault)), |dirty| (dirty, None));
        let segments = body.sealed.range(..until).map(|(_, segment)| *segment).collect();
        let has_gaps = body.compacted.is_some();
        Ok(Stored::Cleaned(Box::new(Cleaned { dirty, until, segments, has_gaps, bytes: self.bytes, fault })))
    }

    /// Cleans as far as there is memory for keys; answers up to where.
    async fn clean(&mut self, segments: Vec<(Segment, Offset)>) -> Result<Offset, StoreFault> {
        let mut newest = Newest::new(self.order.terms.key_bytes);
        let dirty = self.read_keys(&segments, &mut newest).await?;
        let newest = Arc::new(newest);
        let segments: Vec<_> = segments.into_iter().filter(|(segment, _)| segment.base < dirty).collect();
        let end = segments.last().map_or(Offset::ZERO, |(_, end)| *end);
        for group in groups(segments, u64::from(self.order.terms.segment_bytes)) {
            self.replace(group, &newest, end).await?;
        }
        if dirty > self.order.dirty && !is_over(self.log) {
            let before = self.compacted().unwrap_or_default();
            note_compacted(self.log, Compacted { clean_below: dirty, ..before }).await?;
        }
        Ok(dirty)
    }

    fn compacted(&self) -> Option<Compacted> {
        lock(&self.log.state).body.as_ref().and_then(|body| body.compacted)
    }

    /// The sealed segments below `until` that are known to be durable, and where each ends.
    fn durable(&self) -> Vec<(Segment, Offset)> {
        let limit = self.order.until.min(self.log.dir.point(&self.log.folder).unwrap_or(Offset::ZERO));
        let state = lock(&self.log.state);
        let Some(body) = &state.body else { return Vec::new() };
        let ends = body.sealed.keys().skip(1).copied().chain([body.active.base]);
        body.sealed.values().copied().zip(ends).take_while(|(_, end)| *end <= limit).collect()
    }

    /// Takes in the producers of what is clean, and the keys of what is dirty, as far as there is memory. Answers up to where.
    async fn read_keys(&mut self, segments: &[(Segment, Offset)], newest: &mut Newest) -> Result<Offset, StoreFault> {
        let (mut reached, mut has_outcomes) = (self.order.dirty, false);
        for (segment, end) in segments {
            let mut source = self.source(segment, *end).await?;
            while let Some(batch) = self.next(&mut source).await? {
                let next = batch.header().next_offset();
                if next <= self.order.dirty {
                    newest.pass_batch(&batch);
                    continue;
                }
                if !newest.has_room() {
                    probe!("a cleaning has no memory for all that is dirty");
                    return Ok(reached);
                }
                if !newest.is_decided(batch.header()) && !std::mem::replace(&mut has_outcomes, true) {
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

    /// Reads from the segment at `base` on, until every transaction with a batch below `until` has ended. That may be in the active segment.
    async fn read_outcomes(&mut self, base: Offset, until: Offset) -> Result<Outcomes, StoreFault> {
        let segments: Vec<(Segment, Offset)> = {
            let state = lock(&self.log.state);
            let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
            let all = || body.sealed.range(base..).map(|(_, segment)| *segment).chain([body.active]);
            all().zip(all().skip(1).map(|next| next.base).chain([body.end])).collect()
        };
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
    async fn replace(&mut self, group: Group, newest: &Arc<Newest>, end: Offset) -> Result<(), StoreFault> {
        // The segments that earlier groups replaced may still be open.
        space::make_room(&self.shared.files, &self.log.dir, group.bytes()).await;
        let copied = self.copy(&group, newest).await;
        let outcome = match copied {
            Ok(Some(made)) => self.swap_in(&group, made, end).await,
            Ok(None) => Err(None),
            Err(fault) => Err(Some(fault)),
        };
        let Err(fault) = outcome else { return Ok(()) };
        for kind in Kind::ALL {
            let path = cleaned_path(kind, &self.log.folder, group.base());
            remove_if_there(&self.log.dir.fs, &path).await.map_err(|error| self.failed("removing", &path, &error))?;
        }
        fault.map_or(Ok(()), Err)
    }

    /// The copy, durable under names that say that it is one; `None` where it would be the same.
    async fn copy(&mut self, group: &Group, newest: &Arc<Newest>) -> Result<Option<Segment>, StoreFault> {
        let base = group.base();
        let mut output = Output::begin(self, base).await?;
        let (mut is_same, mut has_layout) = (group.segments.len() == 1, false);
        let ends = group.segments.iter().skip(1).map(|segment| segment.base).chain([group.end]);
        for (segment, end) in group.segments.iter().zip(ends) {
            let mut source = self.source(segment, end).await?;
            has_layout = source.has_layout();
            while let Some(batch) = self.next(&mut source).await? {
                match self.decoder.left_of(&batch, newest, &self.order.terms).await? {
                    Left::Whole => output.push(self, batch).await?,
                    Left::Nothing => is_same = false,
                    Left::Some(reduced) => {
                        is_same = false;
                        output.push(self, reduced).await?;
                    }
                }
            }
        }
        output.layout.note_end(&output.segment, &output.tail, output.end, group.end);
        // A segment that Kafka or an older release compacted is replaced once, to record its gaps.
        if is_same && (has_layout || (output.layout.is_empty() && output.layout_file.is_none())) {
            return Ok(None);
        }
        output.finish(self).await.map(Some)
    }

    /// Has the writer put the copy in its place. The fault of a copy that is not needed is `None`.
    async fn swap_in(&self, group: &Group, made: Segment, end: Offset) -> Result<(), Option<StoreFault>> {
        let swap = Arc::new(Swap { group: group.clone(), made, state: Mutex::new(State::Waiting) });
        if !mutant!(GapsNotedLate) {
            self.note_gaps(end).await?;
        }
        self.log.dir.relax_bound(&self.log.folder, |bound| bound.cleaned = CleanedSize::default()).await?;
        let (fs, folder) = (&self.log.dir.fs, &self.log.folder);
        let failed = |error| self.failed("updating the transaction indexes of", folder, &error);
        let indexes = aborted::remove_below(fs, folder, &group.bases(), self.order.dirty).await.map_err(failed)?;
        enqueue(self.shared, self.log, Job::Swap(Arc::clone(&swap)));
        let mut outcome = None;
        let log = self.log;
        log.idle
            .until(|| {
                let state = &mut *lock(&swap.state);
                match state {
                    State::Done(done) => outcome = Some(done.clone()),
                    State::Waiting if is_over(log) => {
                        *state = State::Withdrawn;
                        outcome = Some(Err(StoreFault::Gone));
                    }
                    State::Waiting | State::Running | State::Withdrawn => {}
                }
                outcome.is_some()
            })
            .await;
        if mutant!(GapsNotedLate) {
            self.note_gaps(end).await?;
        }
        outcome.unwrap_or(Ok(()))?;
        aborted::join(fs, folder, group.base(), &indexes).await.map_err(failed)?;
        Ok(record_cleaned_size(log).await?)
    }

    /// Notes that there may be gaps below `end`.
    async fn note_gaps(&self, end: Offset) -> Result<(), StoreFault> {
        let before = self.compacted();
        if before.is_some_and(|before| before.gaps_below >= end) {
            return Ok(());
        }
        note_compacted(self.log, Compacted { gaps_below: end, ..before.unwrap_or_default() }).await
    }

    async fn source(&self, segment: &Segment, end: Offset) -> Result<Cursor, StoreFault> {
        let (base, folder) = (segment.base, &self.log.folder);
        let layout = Layout::open(&self.log.dir.fs, folder, base).await;
        let layout = layout.map_err(|error| self.failed("opening", &Kind::Layout.path(folder, base), &error))?;
        let span = lock(&self.log.state).body.as_ref().ok_or(StoreFault::Gone)?.span(segment, end);
        Ok(Cursor::new(self.open(base).await?, layout, span, CHUNK_BYTES))
    }

    /// The next batch of a segment, verified: nothing corrupt is copied.
    async fn next(&mut self, source: &mut Cursor) -> Result<Option<Batch>, StoreFault> {
        if is_over(self.log) {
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
        let outcome = self.shared.files.get(self.log.id, base, Kind::Log).await;
        outcome.map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound && !lock(&self.log.state).holds(base) {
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

/// Whether a cleaning shall end.
fn is_over(log: &Log) -> bool {
    lock(&log.state).cleaning.as_ref().is_none_or(|running| running.is_over)
}

/// Notes durably what compaction has done, or is about to do.
pub(crate) async fn note_compacted(log: &Log, compacted: Compacted) -> Result<(), StoreFault> {
    let saved = swap::save_compacted(&log.dir.fs, &log.folder, compacted).await;
    saved.map_err(|error| log.dir.fault("recording the compaction gaps of", &log.folder, &error))?;
    if let Some(body) = &mut lock(&log.state).body {
        body.compacted = Some(compacted);
    }
    record_cleaned_size(log).await
}

/// Records the size of the cleaned segments in the log's durable bound.
async fn record_cleaned_size(log: &Log) -> Result<(), StoreFault> {
    let cleaned = lock(&log.state).body.as_ref().map(Body::cleaned_size).unwrap_or_default();
    log.dir.bounds.update(&log.folder, |bound| bound.cleaned = cleaned).await.map_err(|error| log.dir.bounds_failed(&error))
}

/// Joins neighbours as long as they fit into one segment, by bytes and by offsets.
fn groups(segments: impl IntoIterator<Item = (Segment, Offset)>, segment_bytes: u64) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (segment, end) in segments {
        let joins = |group: &&mut Group| group.bytes() + segment.bytes <= segment_bytes && end.since(group.base()) <= i64::from(i32::MAX);
        match groups.last_mut().filter(joins) {
            Some(group) => {
                group.segments.push(segment);
                group.end = end;
            }
            None => groups.push(Group { segments: vec![segment], end }),
        }
    }
    groups
}

/// A segment that is being made.
struct Output {
    base: Offset,
    file: AnyFile,
    segment: Segment,
    tail: Tail,
    /// The offset after its last batch.
    end: Offset,
    layout: Entries,
    layout_file: Option<AnyFile>,
    written: u64,
    pieces: Vec<Bytes>,
}

impl Output {
    async fn begin(cleaner: &Cleaner<'_>, base: Offset) -> Result<Self, StoreFault> {
        let path = cleaned_path(Kind::Log, &cleaner.log.folder, base);
        let file = cleaner.log.dir.fs.open(&path, Open::Empty).await.map_err(|error| cleaner.failed("creating", &path, &error))?;
        Ok(Self {
            base,
            file,
            segment: Segment::empty(base),
            tail: Tail::new(base),
            end: base,
            layout: Entries::default(),
            layout_file: None,
            written: 0,
            pieces: Vec::new(),
        })
    }

    async fn push(&mut self, cleaner: &mut Cleaner<'_>, batch: Batch) -> Result<(), StoreFault> {
        let position = self.segment.bytes;
        self.layout.note_batch(self.base, position, self.end, batch.header().base_offset);
        self.end = batch.header().next_offset();
        self.tail.note(&mut self.segment, batch.header(), position, cleaner.shared.options.index_interval_bytes);
        cleaner.bytes += u64::from(batch.header().bytes);
        self.pieces.extend(batch.pieces().cloned());
        if self.segment.bytes - self.written >= CHUNK_BYTES as u64 {
            self.flush(cleaner).await?;
        }
        Ok(())
    }

    async fn flush(&mut self, cleaner: &Cleaner<'_>) -> Result<(), StoreFault> {
        let pieces = std::mem::take(&mut self.pieces);
        if !pieces.is_empty() {
            let written = self.file.write_at(self.written, &pieces).await;
            written.map_err(|error| cleaner.failed("writing", &cleaned_path(Kind::Log, &cleaner.log.folder, self.base), &error))?;
            self.written = self.segment.bytes;
        }
        if self.layout.is_empty() {
            return Ok(());
        }
        let path = cleaned_path(Kind::Layout, &cleaner.log.folder, self.base);
        let failed = |error| cleaner.failed("writing", &path, &error);
        let file = match self.layout_file.take() {
            Some(file) => file,
            None => cleaner.log.dir.fs.open(&path, Open::Empty).await.map_err(failed)?,
        };
        self.layout.append_to(self.layout_file.insert(file)).await.map_err(failed)
    }

    /// Makes it durable, and its indexes.
    async fn finish(mut self, cleaner: &Cleaner<'_>) -> Result<Segment, StoreFault> {
        self.flush(cleaner).await?;
        self.tail.note_time(&self.segment);
        let mut files = vec![(Kind::Log, self.file.clone())];
        files.extend(self.layout_file.take().map(|file| (Kind::Layout, file)));
        for (kind, bytes) in [(Kind::Times, self.tail.unwritten_times().1), (Kind::Offsets, self.tail.unwritten_offsets().1)] {
            let path = cleaned_path(kind, &cleaner.log.folder, self.base);
            let made = async {
                let file = cleaner.log.dir.fs.open(&path, Open::Empty).await?;
                file.write_at(0, &[bytes]).await?;
                Ok(file)
            };
            files.push((kind, made.await.map_err(|error| cleaner.failed("writing", &path, &error))?));
        }
        for (kind, file) in files {
            let path = cleaned_path(kind, &cleaner.log.folder, self.base);
            sync_file(&file).await.map_err(|error| cleaner.log.dir.take_offline(format!("syncing {path}: {error}")))?;
        }
        Ok(self.segment)
    }
}

/// The writer's part: puts a copy in the place of what it was made of, unless that has changed since.
pub(crate) async fn swap_in(shared: &Arc<Shared>, log: &Arc<Log>, swap: &Swap) {
    {
        let state = &mut *lock(&swap.state);
        if matches!(state, State::Withdrawn) {
            return;
        }
        *state = State::Running;
    }
    let outcome = match may_swap(log, &swap.group) {
        Ok(()) => put_in_place(shared, log, swap).await,
        Err(fault) => Err(fault),
    };
    *lock(&swap.state) = State::Done(outcome);
    log.idle.ring();
}

/// Whether all that is replaced is there yet. If so, reads wait from now on.
fn may_swap(log: &Log, group: &Group) -> Result<(), StoreFault> {
    log.dir.offline().map_or(Ok(()), Err)?;
    let mut state = lock(&log.state);
    let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
    if !group.segments.iter().all(|segment| body.sealed.get(&segment.base) == Some(segment)) {
        probe!("a segment goes before a cleaning has replaced it");
        return Err(StoreFault::Gone);
    }
    state.reshaping = true;
    state.cuts += 1;
    Ok(())
}

async fn put_in_place(shared: &Arc<Shared>, log: &Arc<Log>, swap: &Swap) -> Result<(), StoreFault> {
    let group = &swap.group;
    let (base, end, bases) = (group.base(), group.end, group.bases());
    let (fs, folder) = (&log.dir.fs, &log.folder);
    probe!("a cleaned segment takes the place of others");
    let decided = async {
        // Thousands of small segments may be joined: no more are opened than stay so, and the first is among them, whose name goes on.
        let mut former = Vec::new();
        for base in bases.iter().take(RETIRED_FILES) {
            former.push((*base, shared.files.get(log.id, *base, Kind::Log).await?));
        }
        swap::decide(fs, folder, base, end).await?;
        // Who was told where batches lie reads them there, and nobody takes one file for another: from now on their names may be those of others.
        former.into_iter().for_each(|(base, file)| shared.files.retire_as(log.id, base, file));
        shared.files.renamed(log.id, base..end);
        io::Result::Ok(())
    };
    let done = match decided.await {
        // Nothing was done, and nothing is wrong.
        Err(error) if is_full(&error) => Err(StoreFault::Full),
        Ok(()) => swap::carry_out(fs, folder, base, end, &bases).await.map_err(|error| lost(log, &error)),
        Err(error) => Err(lost(log, &error)),
    };
    let mut state = lock(&log.state);
    if done.is_ok() {
        shared.files.renamed(log.id, base..end);
        if let Some(body) = &mut state.body {
            body.sealed.retain(|base, _| !bases.contains(base));
            body.sealed.insert(base, swap.made);
        }
    }
    state.cuts += 1;
    state.swaps += 1;
    state.reshaping = false;
    done
}

/// Nobody knows how far it got: the next recovery finds out.
fn lost(log: &Log, error: &io::Error) -> StoreFault {
    log.dir.take_offline(format!("replacing segments of {}: {error}", log.folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_joined_as_far_as_they_fit() {
        let segment = |base: i64, bytes: u64| Segment { bytes, ..Segment::empty(Offset(base)) };
        let far = i64::from(i32::MAX);
        let segments = [
            (segment(0, 40), Offset(10)),
            (segment(10, 0), Offset(20)),
            (segment(20, 60), Offset(30)),
            (segment(30, 1), Offset(40)),
            (segment(40, 500), Offset(50)),
            (segment(50, 1), Offset(60)),
            (segment(60, 1), Offset(51 + far)),
        ];
        let bases: Vec<Vec<i64>> = groups(segments, 100).iter().map(|group| group.bases().iter().map(|base| base.0).collect()).collect();
        assert_eq!(bases, [vec![0, 10, 20], vec![30], vec![40], vec![50], vec![60]]);
    }
}
