//! Appends, syncs and segment rolls.

use super::clean::note_compacted;
use super::files::Kind;
use super::index::Tail;
use super::journal;
use super::layout::Entries;
use super::log::{Append, Log};
use super::swap::Compacted;
use super::sync::{keep_point_up, make_durable, request_sealed, request_sync};
use super::tasks::lock;
use super::{Shared, Slip};
use crate::sys::fs::{AnyFile, is_full};
use bytes::Bytes;
use klamm_core::id::Offset;
use klamm_core::log::segments::Segment;
use klamm_core::probe;
use klamm_core::store::StoreFault;
use klamm_core::store::op::Stored;
use std::io;
use std::sync::Arc;

/// Appends that wait are written together up to so many batches.
pub(crate) const RUN_BATCHES: usize = 512;
/// And so many bytes.
pub(crate) const RUN_BYTES: u64 = 4 << 20;

/// Writes a run of appends, at once if it can be.
pub(crate) async fn append(shared: &Arc<Shared>, log: &Arc<Log>, run: Vec<Append>) {
    match write_run(shared, log, &run).await {
        Ok(ends) => {
            for (append, end) in run.into_iter().zip(ends) {
                shared.finish(append.slip, &log.dir, Ok(Stored::Appended { end }));
            }
        }
        Err(StoreFault::Full) if run.len() > 1 => {
            // Together they do not fit; some of them may.
            probe!("a run of appends did not fit the disk");
            for append in run {
                let outcome = write_run(shared, log, std::slice::from_ref(&append)).await;
                let end = outcome.map_err(|fault| close(log, fault)).map(|ends| ends[0]);
                shared.finish(append.slip, &log.dir, end.map(|end| Stored::Appended { end }));
            }
        }
        Err(fault) => {
            let fault = close(log, fault);
            for append in run {
                shared.finish(append.slip, &log.dir, Err(fault.clone()));
            }
        }
    }
    if lock(&log.state).body.as_ref().is_some_and(|body| body.tail.unwritten() >= shared.options.index_run) {
        // A full disk only delays it.
        let _ = write_indexes(shared, log).await;
    }
}

/// Refuses later appends with the same fault.
fn close(log: &Log, fault: StoreFault) -> StoreFault {
    lock(&log.state).fault.get_or_insert(fault).clone()
}

/// Writes the run with one call; the ends of its appends. After a failure nothing of it is there.
async fn write_run(shared: &Arc<Shared>, log: &Arc<Log>, run: &[Append]) -> Result<Vec<Offset>, StoreFault> {
    let (base, position, ends, is_first_gap) = {
        let state = lock(&log.state);
        if let Some(fault) = &state.fault {
            return Err(fault.clone());
        }
        let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
        let (ends, has_gap) = ends(body.end, run)?;
        (body.active.base, body.active.bytes, ends, has_gap && body.compacted.is_none())
    };
    if let Some(fault) = log.dir.offline() {
        return Err(fault);
    }
    if is_first_gap {
        // A cleaning may be about to note the same.
        log.alone().await;
        let is_noted = lock(&log.state).body.as_ref().is_some_and(|body| body.compacted.is_some());
        if !is_noted {
            probe!("a log gets its first gap from its leader");
            note_compacted(log, Compacted::default()).await?;
        }
    }
    let path = || Kind::Log.path(&log.folder, base);
    let file = shared.files.get(log.id, base, Kind::Log).await.map_err(|error| log.dir.fault("opening", &path(), &error))?;
    let pieces: Vec<Bytes> = run.iter().flat_map(|append| &append.batches).flat_map(|batch| batch.pieces().cloned()).collect();
    let mut gaps = gaps(base, position, run);
    let written = async {
        if !gaps.is_empty() {
            Box::pin(extend_layout(shared, log, base, &mut gaps)).await?;
        }
        file.write_at(position, &pieces).await
    };
    if let Err(error) = written.await {
        let fault = log.dir.fault("writing", &path(), &error);
        if fault == StoreFault::Full {
            probe!("a half written append was cut back");
            file.set_len(position).await.map_err(|error| log.dir.take_offline(format!("truncating {}: {error}", path())))?;
            mark_dirty(log, base, Kind::Log);
            lock(&log.state).staging.bypass();
        }
        return Err(fault);
    }
    journal::stage(log, (base, position), &pieces);
    note(shared, log, run, *ends.last().expect("a run is not empty"));
    mark_dirty(log, base, Kind::Log);
    Ok(ends)
}

/// Where each append of the run ends, and whether a batch leaves a gap; `Gone` where one does not begin where the one before ended.
fn ends(mut end: Offset, run: &[Append]) -> Result<(Vec<Offset>, bool), StoreFault> {
    let mut ends = Vec::with_capacity(run.len());
    let mut has_gap = false;
    for append in run {
        if append.at != end {
            return Err(StoreFault::Gone);
        }
        for batch in &append.batches {
            if batch.header().base_offset < end {
                return Err(StoreFault::Gone);
            }
            has_gap |= batch.header().base_offset > end;
            end = batch.header().next_offset();
        }
        ends.push(end);
    }
    Ok((ends, has_gap))
}

/// The gaps of a run that is written at `position` of the segment at `base`.
fn gaps(base: Offset, mut position: u64, run: &[Append]) -> Entries {
    let (mut entries, mut end) = (Entries::default(), run[0].at);
    for header in run.iter().flat_map(|append| &append.batches).map(|batch| batch.header()) {
        entries.note_batch(base, position, end, header.base_offset);
        (position, end) = (position + u64::from(header.bytes), header.next_offset());
    }
    entries
}

/// Adds entries to the active segment's layout file. The next sync covers them; the journal does not record them.
async fn extend_layout(shared: &Shared, log: &Log, base: Offset, entries: &mut Entries) -> io::Result<()> {
    entries.append_to(&open_index(shared, log, base, Kind::Layout).await?).await?;
    mark_dirty(log, base, Kind::Layout);
    lock(&log.state).staging.bypass();
    Ok(())
}

/// Takes what was written into segment and indexes: from now on it is readable.
fn note(shared: &Shared, log: &Log, run: &[Append], end: Offset) {
    let mut state = lock(&log.state);
    let body = state.body.as_mut().expect("only the writer takes it away");
    for batch in run.iter().flat_map(|append| &append.batches) {
        let position = body.active.bytes;
        body.tail.note(&mut body.active, batch.header(), position, shared.options.index_interval_bytes);
        body.note_epoch(batch.header().leader_epoch, batch.header().base_offset);
    }
    body.end = end;
}

/// Notes that a file has bytes which no sync has covered.
fn mark_dirty(log: &Log, base: Offset, kind: Kind) {
    lock(&log.state).body.as_mut().expect("only the writer takes it away").dirty.insert((base, kind));
}

/// Requests a sync, unless the log has failed.
pub(crate) fn sync(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip) {
    let refused = {
        let state = lock(&log.state);
        match &state.fault {
            // An append that this sync would have covered has failed.
            Some(StoreFault::Full) => Some(StoreFault::Closed),
            Some(fault) => Some(fault.clone()),
            None => state.body.is_none().then_some(StoreFault::Gone),
        }
    };
    match refused {
        Some(fault) => shared.finish(slip, &log.dir, Err(fault)),
        None => request_sync(shared, log, Some(slip)),
    }
}

/// Seals the active segment and begins the next.
pub(crate) async fn roll(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, at: Offset) {
    let outcome = begin_segment(shared, log, at).await;
    if let Err(fault) = &outcome {
        close(log, fault.clone());
    }
    shared.finish(slip, &log.dir, outcome.map(|()| Stored::Done));
}

/// Notes that what stood below `at` may be gone. First all that is there must be durable: else a crash could take some of it, and nobody would miss it.
async fn note_gap(shared: &Arc<Shared>, log: &Arc<Log>, at: Offset) -> Result<(), StoreFault> {
    log.alone().await;
    seal(shared, log, Some(at)).await?;
    let Some(round) = lock(&log.state).begin_sync() else { return Err(StoreFault::Gone) };
    let outcome = make_durable(shared, log, &round).await;
    lock(&log.state).in_round = false;
    log.idle.ring();
    outcome?;
    let before = lock(&log.state).body.as_ref().and_then(|body| body.compacted).unwrap_or_default();
    note_compacted(log, Compacted { gaps_below: at.max(before.gaps_below), ..before }).await
}

async fn begin_segment(shared: &Arc<Shared>, log: &Arc<Log>, at: Offset) -> Result<(), StoreFault> {
    let has_gap = {
        let state = lock(&log.state);
        if let Some(fault) = &state.fault {
            return Err(if *fault == StoreFault::Full { StoreFault::Closed } else { fault.clone() });
        }
        let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
        if body.end > at {
            return Err(StoreFault::Gone);
        }
        if body.active.base == at {
            return Ok(());
        }
        body.end < at
    };
    if has_gap {
        note_gap(shared, log, at).await?;
    }
    keep_point_up(shared, log).await?;
    seal(shared, log, Some(at)).await?;
    let path = Kind::Log.path(&log.folder, at);
    shared.files.create(log.id, at, Kind::Log).await.map_err(|error| log.dir.fault("creating", &path, &error))?;
    {
        let mut state = lock(&log.state);
        let body = state.body.as_mut().expect("only the writer takes it away");
        let sealed = std::mem::replace(&mut body.active, Segment::empty(at));
        body.sealed.insert(sealed.base, sealed);
        // A round may have taken its files meanwhile, as those of the active segment: that one does not move the recovery point past it.
        body.dirty.insert((sealed.base, Kind::Log));
        body.tail = Tail::new(at);
        body.end = at;
        body.names_dirty = true;
        // The journal records neither the new file's name nor the end of the old segment.
        state.staging.bypass();
    }
    mark_dirty(log, at, Kind::Log);
    request_sealed(shared, log);
    Ok(())
}

/// Completes the active segment's index files, and has all its files covered by the next sync. The next segment begins at `next_base`.
pub(crate) async fn seal(shared: &Arc<Shared>, log: &Arc<Log>, next_base: Option<Offset>) -> Result<(), StoreFault> {
    let mut last = Entries::default();
    let base = {
        let mut state = lock(&log.state);
        let body = state.body.as_mut().ok_or(StoreFault::Gone)?;
        body.tail.note_time(&body.active);
        last.note_end(&body.active, &body.tail, body.end, next_base.unwrap_or(body.end));
        body.active.base
    };
    write_indexes(shared, log).await?;
    if !last.is_empty() {
        let written = extend_layout(shared, log, base, &mut last).await;
        written.map_err(|error| log.dir.fault("writing", &Kind::Layout.path(&log.folder, base), &error))?;
    }
    for kind in [Kind::Log, Kind::Offsets, Kind::Times] {
        open_index(shared, log, base, kind).await.map_err(|error| log.dir.fault("opening", &kind.path(&log.folder, base), &error))?;
        mark_dirty(log, base, kind);
    }
    Ok(())
}

/// Writes the index entries that are not yet in the files. Times first: a walk from the last offset entry then misses none of them.
async fn write_indexes(shared: &Arc<Shared>, log: &Arc<Log>) -> Result<(), StoreFault> {
    let (base, times, offsets) = {
        let state = lock(&log.state);
        let body = state.body.as_ref().ok_or(StoreFault::Gone)?;
        (body.active.base, body.tail.unwritten_times(), body.tail.unwritten_offsets())
    };
    for (kind, (at, bytes)) in [(Kind::Times, times), (Kind::Offsets, offsets)] {
        let path = kind.path(&log.folder, base);
        // An index without entries is made as well: Kafka's tools want both.
        let file = open_index(shared, log, base, kind).await.map_err(|error| log.dir.fault("opening", &path, &error))?;
        if bytes.is_empty() {
            continue;
        }
        if let Err(error) = file.write_at(at, &[bytes]).await {
            if is_full(&error) {
                probe!("an index did not fit the disk");
                file.set_len(at).await.map_err(|error| log.dir.take_offline(format!("truncating {path}: {error}")))?;
            }
            return Err(log.dir.fault("writing", &path, &error));
        }
        let mut state = lock(&log.state);
        let tail = &mut state.body.as_mut().expect("only the writer takes it away").tail;
        if kind == Kind::Times {
            tail.times_written = tail.times.len();
        } else {
            tail.offsets_written = tail.offsets.len();
        }
    }
    Ok(())
}

/// Opens one of the active segment's files; an index is made if it is not there yet.
async fn open_index(shared: &Shared, log: &Log, base: Offset, kind: Kind) -> io::Result<AnyFile> {
    match shared.files.get(log.id, base, kind).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound && kind != Kind::Log => {
            let file = shared.files.create(log.id, base, kind).await?;
            if let Some(body) = &mut lock(&log.state).body {
                body.names_dirty = true;
            }
            Ok(file)
        }
        outcome => outcome,
    }
}
