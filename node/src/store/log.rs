//! One log in memory: its segments, its queue of writes, and what is not yet durable.
//!
//! Three watermarks: accepted (the end of the queue) ≥ written (`Body::end`, readable) ≥ synced.

use super::bound::CleanedSize;
use super::cursor::Span;
use super::dir::Dir;
use super::files::Kind;
use super::index::Tail;
use super::journal::{self, Staging};
use super::side::{self, Chore};
use super::swap::Compacted;
use super::sync::Round;
use super::tasks::{Signal, lock};
use super::{Shared, Slip, clean, shape, write};
use klamm_core::collections::{SortedMap, SortedSet};
use klamm_core::id::{LeaderEpoch, LogId, Offset, Uuid};
use klamm_core::log::epochs::Epochs;
use klamm_core::log::segments::Segment;
use klamm_core::store::StoreFault;
use klamm_core::wire::batch::Batch;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// One log.
pub(crate) struct Log {
    pub(crate) id: LogId,
    pub(crate) dir: Arc<Dir>,
    /// `topic-partition`
    pub(crate) folder: String,
    pub(crate) state: Mutex<State>,
    /// Rung when a sync, a chore or a change of shape has ended.
    pub(crate) idle: Signal,
}

pub(crate) struct State {
    queue: VecDeque<Job>,
    writing: bool,
    /// Small files of this log and segments to unlink, in order.
    pub(crate) chores: VecDeque<Chore>,
    pub(crate) chores_running: bool,
    /// The last save of its epochs failed.
    pub(crate) epochs_unsaved: bool,
    /// Whether the folder is there.
    pub(crate) exists: bool,
    /// Whether its deletion has given the folder's name free.
    pub(crate) gone: bool,
    /// The log of the same name whose deletion was issued before this one was: its creation waits for that.
    pub(crate) predecessor: Option<Arc<Log>>,
    /// Syncs asked for and not yet answered.
    pub(crate) syncs: usize,
    /// Those that no sync has begun to cover. The journal's own requests have no slip.
    pub(crate) sync_slips: Vec<Option<Slip>>,
    /// Whether a sync of this log waits for its turn or is in progress.
    pub(crate) is_sync_scheduled: bool,
    pub(crate) staging: Staging,
    /// Whether a sync of this log is in progress.
    pub(crate) in_round: bool,
    /// Sealed segments are being synced beside the rounds.
    pub(crate) is_sealing: bool,
    /// Whether files are being cut or scanned: reads wait.
    pub(crate) reshaping: bool,
    /// A cleaning that is under way.
    pub(crate) cleaning: Option<clean::Running>,
    /// Grows when a cleaned segment took the place of others: a read that saw both knows nothing.
    pub(crate) swaps: u64,
    /// Grows when files were cut, so that a read knows when it saw both sides of a cut.
    pub(crate) cuts: u64,
    /// The log start offset, as far as the store was told.
    pub(crate) start: Offset,
    /// Why writes are refused.
    pub(crate) fault: Option<StoreFault>,
    /// `None` while the log is not there, or damaged.
    pub(crate) body: Option<Body>,
}

/// A log's segments.
pub(crate) struct Body {
    /// All but the active one.
    pub(crate) sealed: SortedMap<Offset, Segment>,
    /// Where appends go.
    pub(crate) active: Segment,
    /// The active segment's indexes.
    pub(crate) tail: Tail,
    /// The written end.
    pub(crate) end: Offset,
    /// The leader epoch of the last batch; -1 if there is none.
    pub(crate) epoch: LeaderEpoch,
    /// The leader epochs of its batches, to verify those that are read back.
    pub(crate) epochs: Arc<Epochs>,
    /// The end that the last sync, or recovery, has reported as durable.
    pub(crate) synced: Offset,
    /// Where producer snapshots may lie.
    pub(crate) snapshots: SortedSet<Offset>,
    /// Files with bytes that no sync has covered yet.
    pub(crate) dirty: SortedSet<(Offset, Kind)>,
    /// Whether names in the folder changed since its last sync.
    pub(crate) names_dirty: bool,
    /// What compaction has done to it; `None` where it has no gaps.
    pub(crate) compacted: Option<Compacted>,
}

impl Body {
    /// What a cursor needs to know about one of its segments, which ends at `end`.
    pub(crate) fn span(&self, segment: &Segment, end: Offset) -> Span {
        let (has_gaps, may_end_early) = (self.compacted.is_some(), Compacted::allows_gap_before(self.compacted, end));
        Span { base: segment.base, bytes: segment.bytes, end, has_gaps, may_end_early, synced: None, epochs: Arc::clone(&self.epochs) }
    }

    /// Notes the leader epoch of a batch that was appended at `offset`.
    pub(crate) fn note_epoch(&mut self, epoch: LeaderEpoch, offset: Offset) {
        self.epoch = epoch;
        if self.epochs.latest() > Some(epoch) {
            // A log whose records are all deleted can continue in an older epoch, after an unclean election.
            self.epochs = Arc::default();
        }
        if self.epochs.latest() != Some(epoch) {
            let epochs = Arc::make_mut(&mut self.epochs);
            epochs.cut_start(*self.sealed.keys().next().unwrap_or(&self.active.base));
            epochs.assign(epoch, offset);
        }
    }

    pub(crate) fn cleaned_size(&self) -> CleanedSize {
        let Some((compacted, from)) = self.compacted.zip(self.sealed.keys().next().copied()) else { return CleanedSize::default() };
        let until = compacted.gaps_below.min(self.active.base);
        CleanedSize { from, until, bytes: self.sealed.range(..until).map(|(_, segment)| segment.bytes).sum() }
    }
}

/// A write that waits for its turn.
pub(crate) enum Job {
    Create { slip: Slip, topic: Uuid },
    Append(Append),
    Sync { slip: Slip },
    Flush,
    Roll { slip: Slip, at: Offset },
    Truncate { slip: Slip, to: Offset },
    Restart { slip: Slip, at: Offset },
    Discard { slip: Slip, start: Offset, below: Offset },
    Reopen { slip: Slip },
    Delete { slip: Slip, aside: bool },
    Chore(Chore),
    Clean { slip: Slip, order: clean::Order },
    Swap(Arc<clean::Swap>),
}

/// An append that waits for its turn.
pub(crate) struct Append {
    pub(crate) slip: Slip,
    pub(crate) at: Offset,
    pub(crate) batches: Vec<Batch>,
}

impl Log {
    pub(crate) fn new(id: LogId, dir: Arc<Dir>, folder: String, body: Option<Body>, fault: Option<StoreFault>) -> Self {
        let state = State {
            queue: VecDeque::new(),
            writing: false,
            chores: VecDeque::new(),
            chores_running: false,
            epochs_unsaved: false,
            exists: body.is_some() || fault.is_some(),
            gone: false,
            predecessor: None,
            syncs: 0,
            sync_slips: Vec::new(),
            is_sync_scheduled: false,
            staging: Staging::default(),
            in_round: false,
            is_sealing: false,
            reshaping: false,
            cuts: 0,
            cleaning: None,
            swaps: 0,
            start: Offset::ZERO,
            fault,
            body,
        };
        Self { id, dir, folder, state: Mutex::new(state), idle: Signal::default() }
    }

    /// Waits until nothing but the caller works on the files: no sync, no chore and no cleaning is under way. A cleaning ends early.
    pub(crate) async fn alone(&self) {
        self.end_cleaning();
        self.idle
            .until(|| {
                let state = lock(&self.state);
                state.syncs == 0 && !state.chores_running && state.cleaning.is_none()
            })
            .await;
    }

    /// Has a cleaning end as soon as it can.
    pub(crate) fn end_cleaning(&self) {
        if let Some(running) = &mut lock(&self.state).cleaning {
            running.is_over = true;
        }
        self.idle.ring();
    }

    fn take_next(&self) -> Option<Next> {
        let mut state = lock(&self.state);
        let Some(job) = state.queue.pop_front() else {
            state.writing = false;
            return None;
        };
        let Job::Append(first) = job else { return Some(Next::Job(job)) };
        let mut run = vec![first];
        let mut pieces = run[0].batches.len();
        let mut bytes = run[0].slip.bytes;
        while let Some(Job::Append(next)) = state.queue.front()
            && pieces + next.batches.len() <= write::RUN_BATCHES
            && bytes + next.slip.bytes <= write::RUN_BYTES
        {
            (pieces, bytes) = (pieces + next.batches.len(), bytes + next.slip.bytes);
            let Some(Job::Append(next)) = state.queue.pop_front() else { unreachable!("looked at above") };
            run.push(next);
        }
        Some(Next::Run(run))
    }
}

enum Next {
    Run(Vec<Append>),
    Job(Job),
}

impl State {
    /// The fault of an operation on a log that has no body.
    pub(crate) fn refusal(&self) -> StoreFault {
        self.fault.clone().unwrap_or(StoreFault::Gone)
    }

    /// Where the segment begins that holds `offset`, or would.
    pub(crate) fn base_of(&self, offset: Offset) -> Offset {
        let Some(body) = &self.body else { return Offset::ZERO };
        if body.active.base <= offset {
            return body.active.base;
        }
        body.sealed.range(..=offset).next_back().map_or(offset, |(base, _)| *base)
    }

    /// Whether the segment that begins at `base` is there.
    pub(crate) fn holds(&self, base: Offset) -> bool {
        self.body.as_ref().is_some_and(|body| body.active.base == base || body.sealed.contains_key(&base))
    }

    /// Whether at least so many segments begin at `offset` or above.
    pub(crate) fn has_segments_from(&self, offset: Offset, count: usize) -> bool {
        let Some(body) = &self.body else { return false };
        body.sealed.range(offset..).take(count).count() + usize::from(body.active.base >= offset) >= count
    }

    /// Whether segments are taken out or replaced, or were since `cuts` was so many.
    pub(crate) fn is_reshaped_since(&self, cuts: u64) -> bool {
        self.reshaping || self.cuts != cuts
    }

    /// Whether what was read since `swaps` was so many may be of two versions of a segment.
    pub(crate) fn is_swapped_since(&self, swaps: u64) -> bool {
        self.reshaping || self.swaps != swaps
    }

    /// What a sync that begins now must cover.
    pub(crate) fn begin_sync(&mut self) -> Option<Round> {
        let body = self.body.as_mut()?;
        let active = body.active.base;
        let sealed = body.dirty.iter().any(|(base, _)| *base != active);
        let files = std::mem::take(&mut body.dirty);
        self.in_round = true;
        self.staging.on_flush_begun();
        Some(Round { end: body.end, epoch: body.epoch, active, sealed, files, names: std::mem::take(&mut body.names_dirty) })
    }

    /// What must be synced before the recovery point may move to the active segment; `None` where nothing must.
    pub(crate) fn begin_sealed(&mut self) -> Option<Round> {
        let body = self.body.as_mut()?;
        let active = body.active.base;
        // No file is synced twice at once: where the first sync fails, the second one finds nothing left to write, and succeeds.
        let (files, rest) = std::mem::take(&mut body.dirty).into_iter().partition(|(base, _)| *base != active);
        body.dirty = rest;
        let round = Round { end: active, epoch: body.epoch, active, sealed: true, files, names: body.names_dirty };
        self.is_sealing = !round.files.is_empty();
        self.is_sealing.then_some(round)
    }
}

/// Puts a write behind the others of its log.
pub(crate) fn enqueue(shared: &Arc<Shared>, log: &Arc<Log>, job: Job) {
    let start = {
        let mut state = lock(&log.state);
        state.queue.push_back(job);
        !std::mem::replace(&mut state.writing, true)
    };
    if start {
        let (shared, log) = (Arc::clone(shared), Arc::clone(log));
        let spawner = shared.spawner.clone();
        spawner.spawn(async move { drain(&shared, &log).await });
    }
}

/// Executes the log's writes, one after the other, until none is left.
async fn drain(shared: &Arc<Shared>, log: &Arc<Log>) {
    while let Some(next) = log.take_next() {
        match next {
            Next::Run(run) => write::append(shared, log, run).await,
            Next::Job(job) => execute(shared, log, job).await,
        }
    }
}

async fn execute(shared: &Arc<Shared>, log: &Arc<Log>, job: Job) {
    match job {
        Job::Append(append) => write::append(shared, log, vec![append]).await,
        Job::Sync { slip } => write::sync(shared, log, slip),
        Job::Flush => journal::begin_flush(shared, log),
        // What is rare is boxed: else each task that appends would be as large as one that recovers a log.
        Job::Roll { slip, at } => Box::pin(write::roll(shared, log, slip, at)).await,
        Job::Create { slip, topic } => {
            Box::pin(shape::create(shared, log, slip, topic)).await;
            // Most of many thousands of logs stay idle.
            lock(&log.state).queue.shrink_to_fit();
        }
        Job::Truncate { slip, to } => Box::pin(shape::truncate(shared, log, slip, to)).await,
        Job::Restart { slip, at } => Box::pin(shape::restart(shared, log, slip, at)).await,
        Job::Discard { slip, start, below } => Box::pin(shape::discard(shared, log, slip, start, below)).await,
        Job::Reopen { slip } => Box::pin(shape::reopen(shared, log, slip)).await,
        Job::Delete { slip, aside } => Box::pin(shape::delete(shared, log, slip, aside)).await,
        Job::Chore(chore) => side::enqueue_for_log(shared, log, chore),
        Job::Clean { slip, order } => clean::clean(shared, log, slip, order),
        Job::Swap(swap) => Box::pin(clean::swap_in(shared, log, &swap)).await,
    }
}
