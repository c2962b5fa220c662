//! Log operations other than appends: create, delete, truncate, restart, discard and reopen.

use super::anew;
use super::bound::Bound;
use super::clean::note_compacted;
use super::deletions::log_deletion;
use super::dir::Dir;
use super::files::Kind;
use super::index::{OFFSET_ENTRY, OffsetEntry, TIME_ENTRY, Tail, TimeEntry, search};
use super::journal;
use super::log::{Body, Log};
use super::meta::{encode_topic, is_log_folder, remove_if_there, sync_dir, sync_file};
use super::permits::Activity;
use super::recover::{self, How};
use super::side::{self, Chore};
use super::tasks::lock;
use super::{Shared, Slip};
use crate::sys::fs::{AnyFs, Open};
use klamm_core::collections::{SortedMap, SortedSet};
use klamm_core::id::{LeaderEpoch, Offset, Uuid};
use klamm_core::log::segments::Segment;
use klamm_core::store::StoreFault;
use klamm_core::store::op::{Outcome, Stored};
use klamm_core::{mutant, probe};
use std::io;
use std::sync::Arc;

/// The longest name of a folder.
const NAME_BYTES_MAX: usize = 255;

/// The name under which a folder is made or unmade: Kafka too removes it when it starts.
fn hidden_name(folder: &str, mark: &str, why: &str) -> String {
    let suffix = format!(".{mark}-{why}");
    let room = NAME_BYTES_MAX - suffix.len();
    if folder.len() <= room {
        return format!("{folder}{suffix}");
    }
    let (topic, partition) = folder.rsplit_once('-').expect("a log's folder is topic-partition");
    format!("{}-{partition}{suffix}", &topic[..room - partition.len() - 1])
}

/// Makes the folder, complete under another name before it gets its own.
pub(crate) async fn create(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, topic: Uuid) {
    let predecessor = lock(&log.state).predecessor.take();
    if let Some(predecessor) = predecessor {
        predecessor.idle.until(|| lock(&predecessor.state).gone).await;
    }
    let hidden = hidden_name(&log.folder, &format!("{:032x}", log.id.0), "delete");
    let turn = log.dir.turns.acquire().await;
    let made = match log.dir.offline() {
        None => make_folder(&log.dir, &log.folder, &hidden, topic).await,
        Some(fault) => Err(fault),
    };
    drop(turn);
    if let Err(fault) = made {
        if fault == StoreFault::Full {
            probe!("there was no room for a new log");
            // What stays behind is removed by the next recovery.
            let _ = remove_folder(&log.dir.fs, &hidden).await;
        }
        shared.unlist(log);
        return shared.finish(slip, &log.dir, Err(fault));
    }
    shared.files.place(log.id, &log.dir.fs, &shared.permits, &log.folder);
    log.dir.bounds.track(&log.folder, Bound::empty(topic, Offset::ZERO));
    {
        let mut state = lock(&log.state);
        state.exists = true;
        state.body = Some(Body {
            sealed: SortedMap::new(),
            active: Segment::empty(Offset::ZERO),
            tail: Tail::new(Offset::ZERO),
            end: Offset::ZERO,
            epoch: LeaderEpoch(-1),
            epochs: Arc::default(),
            synced: Offset::ZERO,
            snapshots: SortedSet::new(),
            dirty: SortedSet::new(),
            names_dirty: false,
            compacted: None,
        });
    }
    shared.finish(slip, &log.dir, Ok(Stored::Done));
}

async fn make_folder(dir: &Dir, folder: &str, hidden: &str, topic: Uuid) -> Result<(), StoreFault> {
    dir.free_point(folder).await?;
    let (name, hidden) = (folder.to_owned(), hidden.to_owned());
    let made = dir.fs.together(move |fs| async move { fill_folder(&fs, &name, &hidden, topic).await });
    made.await.map_err(|error| dir.fault("creating", folder, &error))?;
    // From here on the folder is there: a log that is made another time would be in its way.
    dir.sync_names().await.map_err(|error| dir.take_offline(format!("creating {folder}: {error}")))
}

async fn fill_folder(fs: &AnyFs, folder: &str, hidden: &str, topic: Uuid) -> io::Result<()> {
    fs.create_dir(hidden).await?;
    let metadata = fs.open(&format!("{hidden}/partition.metadata"), Open::New).await?;
    metadata.write_at(0, &[encode_topic(topic).into()]).await?;
    sync_file(&metadata).await?;
    // Waiting for a descriptor while holding one could deadlock.
    drop(metadata);
    // It is empty: its name is all there is to be durable.
    fs.open(&Kind::Log.path(hidden, Offset::ZERO), Open::New).await?;
    sync_dir(fs, hidden).await?;
    fs.rename(hidden, folder).await
}

/// Whether the name is that of a partition folder that was being created or deleted: `topic-partition.id-delete`.
pub(crate) fn is_deleted_folder(name: &str) -> bool {
    name.strip_suffix("-delete").and_then(|name| name.rsplit_once('.')).is_some_and(|(folder, _)| is_log_folder(folder))
}

/// Removes a folder of files. Subfolders, such as `lost+found`, are not ours: they stay, and the folder with them.
pub(crate) async fn remove_folder(fs: &AnyFs, folder: &str) -> io::Result<()> {
    let folder = folder.to_owned();
    fs.together(|fs| async move { empty_folder(&fs, &folder).await }).await
}

async fn empty_folder(fs: &AnyFs, folder: &str) -> io::Result<()> {
    let entries = match fs.list(folder).await {
        // A broken symbolic link.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        remove_if_there(fs, &format!("{folder}/{}", entry.name)).await?;
    }
    match fs.remove_dir(folder).await {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        outcome => outcome,
    }
}

/// Takes the folder's name away, durably; then unlinks what is in it, unless it is only put aside.
pub(crate) async fn delete(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, aside: bool) {
    journal::release(shared, log).await;
    let hidden = if aside { free_stray_name(log).await } else { hidden_name(&log.folder, &format!("{:032x}", log.id.0), "delete") };
    let outcome = match log.dir.offline() {
        Some(fault) => Err(fault),
        None if !lock(&log.state).exists => Err(StoreFault::Gone),
        None => take_name(log, &hidden).await,
    };
    shared.forget(log);
    {
        let mut state = lock(&log.state);
        (state.body, state.gone) = (None, true);
    }
    log.idle.ring();
    let renamed = outcome.is_ok();
    shared.finish(slip, &log.dir, outcome);
    if renamed
        && !aside
        && let Err(error) = remove_folder(&log.dir.fs, &hidden).await
    {
        log.dir.take_offline(format!("removing {hidden}: {error}"));
    }
}

/// A name under which nothing was put aside yet, as far as can be seen.
async fn free_stray_name(log: &Log) -> String {
    let there = log.dir.fs.list("").await.unwrap_or_default();
    let names = (0_u32..).map(|number| hidden_name(&log.folder, &format!("{number:032x}"), "stray"));
    let mut free = names.filter(|name| !there.iter().any(|entry| entry.name == *name));
    free.next().expect("some number is free")
}

async fn take_name(log: &Arc<Log>, hidden: &str) -> Outcome {
    let fs = &log.dir.fs;
    log.dir.bounds.remove(&log.folder).await.map_err(|error| log.dir.bounds_failed(&error))?;
    let renamed = async {
        fs.rename(&log.folder, hidden).await?;
        log.dir.sync_names().await
    };
    renamed.await.map_err(|error| log.dir.take_offline(format!("renaming {}: {error}", log.folder)))?;
    log.dir.forget_point(&log.folder);
    Ok(Stored::Done)
}

/// Takes segments out of the log; their files are unlinked beside later writes.
pub(crate) async fn discard(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, start: Offset, below: Offset) {
    // No checkpoint syncs a discarded segment, and a crash may still leave its file.
    let first_kept = lock(&log.state).base_of(below);
    journal::flush_below(shared, log, first_kept).await;
    let (bases, first) = {
        let mut state = lock(&log.state);
        let refusal = state.refusal();
        state.start = state.start.max(start);
        let Some(body) = state.body.as_mut() else {
            drop(state);
            return shared.finish(slip, &log.dir, Err(refusal));
        };
        let ends = body.sealed.keys().skip(1).copied().chain([body.active.base]);
        let bases: Vec<Offset> = body.sealed.keys().copied().zip(ends).take_while(|(_, end)| *end <= below).map(|(base, _)| base).collect();
        body.dirty.retain(|(base, _)| bases.binary_search(base).is_err());
        for base in &bases {
            body.sealed.remove(base);
            shared.files.retire(log.id, *base);
        }
        let first = body.sealed.keys().next().copied().unwrap_or(body.active.base);
        shared.files.set_first(log.id, first);
        (bases, first)
    };
    if bases.is_empty() {
        return shared.finish(slip, &log.dir, Ok(Stored::Done));
    }
    log_deletion(&log.folder, bases.iter().copied(), format_args!("the log start offset is {start}"));
    side::enqueue_for_log(shared, log, Chore::Unlink { slip, folder: log.folder.clone(), bases, first });
}

/// Recovers the log from its files.
pub(crate) async fn reopen(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip) {
    journal::release(shared, log).await;
    let outcome = reshape(shared, log, async {
        let point = log.dir.point(&log.folder).unwrap_or(Offset::ZERO);
        recovered(shared, log, How::Scan { point }).await
    })
    .await;
    shared.finish(slip, &log.dir, outcome);
}

/// Cuts the log so that it ends at `to`.
pub(crate) async fn truncate(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, to: Offset) {
    let refused = {
        let state = lock(&log.state);
        match &state.fault {
            Some(StoreFault::Full) => Some(StoreFault::Closed),
            Some(fault) => Some(fault.clone()),
            None => state.body.is_none().then_some(StoreFault::Gone),
        }
    };
    if let Some(fault) = refused {
        return shared.finish(slip, &log.dir, Err(fault));
    }
    journal::release(shared, log).await;
    let outcome = reshape(shared, log, async {
        cut(shared, log, to).await?;
        recovered(shared, log, How::Truncated).await
    })
    .await;
    shared.finish(slip, &log.dir, outcome);
}

/// Drops everything, and begins at `at`.
pub(crate) async fn restart(shared: &Arc<Shared>, log: &Arc<Log>, slip: Slip, at: Offset) {
    journal::release(shared, log).await;
    let refused = {
        let state = lock(&log.state);
        match &state.fault {
            Some(StoreFault::Full | StoreFault::Damaged { .. }) => None,
            Some(fault) => Some(fault.clone()),
            None => state.body.is_none().then_some(StoreFault::Gone),
        }
    };
    if let Some(fault) = refused {
        return shared.finish(slip, &log.dir, Err(fault));
    }
    let outcome = reshape(shared, log, async {
        {
            let mut state = lock(&log.state);
            (state.body, state.start) = (None, at);
        }
        shared.files.forget_files(log.id);
        anew::begin(&log.dir, &log.folder, at).await?;
        recovered(shared, log, How::Trust { point: Offset::ZERO }).await
    })
    .await;
    shared.finish(slip, &log.dir, outcome);
}

/// Holds reads back while `work` changes the files, and takes over what it finds.
async fn reshape(shared: &Arc<Shared>, log: &Arc<Log>, work: impl Future<Output = Outcome> + Send) -> Outcome {
    let _permit = shared.permits.acquire(Activity::Recover).await;
    {
        let mut state = lock(&log.state);
        state.reshaping = true;
        state.cuts += 1;
    }
    let outcome = match log.dir.offline() {
        None => work.await,
        Some(fault) => Err(fault),
    };
    let mut state = lock(&log.state);
    state.cuts += 1;
    // Recovery has seen to the epochs, or tells that it could not.
    (state.reshaping, state.epochs_unsaved) = (false, false);
    if let Err(fault) = &outcome {
        state.fault = Some(fault.clone());
    }
    drop(state);
    shared.files.forget_files(log.id);
    log.idle.ring();
    outcome
}

/// Reads the log from its files into memory.
async fn recovered(shared: &Arc<Shared>, log: &Arc<Log>, how: How) -> Outcome {
    shared.files.forget_files(log.id);
    let start = lock(&log.state).start;
    let loaded = async {
        let loaded = recover::load(&log.dir, &log.folder, how, start, &shared.options).await?;
        log.dir.advance_bound(&log.folder, loaded.body.end, loaded.body.epoch).await.map(|()| loaded)
    };
    let loaded = loaded.await;
    let mut state = lock(&log.state);
    match loaded {
        Ok(loaded) => {
            // Its last segment may be cut or new, and those to come may have the names of some that are gone.
            shared.files.renamed(log.id, loaded.body.active.base..Offset(i64::MAX));
            shared.files.set_first(log.id, loaded.recovered.segments[0].base);
            state.fault = None;
            state.body = Some(loaded.body);
            Ok(Stored::Reopened(Box::new(loaded.recovered)))
        }
        Err(fault) => {
            state.body = None;
            Err(fault)
        }
    }
}

/// Cuts the files, newest first, each durably before the next: a crash leaves a log that is too long, never one with a hole.
async fn cut(shared: &Arc<Shared>, log: &Arc<Log>, to: Offset) -> Result<(), StoreFault> {
    let (segments, dirty, end) = {
        let mut state = lock(&log.state);
        state.start = state.start.min(to);
        let body = state.body.as_mut().expect("looked at before");
        let segments: Vec<Segment> = body.sealed.values().copied().chain([body.active]).collect();
        (segments, std::mem::take(&mut body.dirty), body.end)
    };
    let fs = &log.dir.fs;
    let failed = |doing: &str, error: &io::Error| log.dir.take_offline(format!("{doing} {}: {error}", log.folder));
    let mut kept = segments[0].base;
    if to < end {
        let keep = segments.iter().rev().find(|segment| segment.base <= to);
        let (position, new_end) = if keep.is_some() { super::read::boundary_below(shared, log, to).await? } else { (0, Offset::ZERO) };
        super::first_snapshot::ensure(&log.dir, &log.folder, segments[0].base, to).await?;
        lower_point(log, to).await?;
        lower_compacted(log, to).await?;
        if !mutant!(BoundOutlivesTruncation) {
            log.dir.relax_bound(&log.folder, |bound| bound.end = bound.end.min(new_end)).await?;
        }
        let removed = segments.iter().map(|segment| segment.base).filter(|base| *base > to);
        log_deletion(&log.folder, removed, format_args!("the log is truncated to offset {to}"));
        for segment in segments.iter().rev().take_while(|segment| segment.base > to) {
            probe!("a truncation removed a segment");
            side::unlink(fs, &log.folder, &[segment.base]).await.map_err(|error| failed("deleting segments of", &error))?;
        }
        match keep {
            Some(segment) => {
                kept = segment.base;
                cut_segment(shared, log, segment, position, to).await?;
            }
            None => {
                probe!("a truncation removed the whole log");
                fs.open(&Kind::Log.path(&log.folder, to), Open::New)
                    .await
                    .map_err(|error| log.dir.fault("creating", &log.folder, &error))?;
                kept = to;
            }
        }
    } else {
        kept = segments.last().map_or(kept, |segment| segment.base);
    }
    for (base, kind) in dirty {
        if base <= kept {
            let failed = |error: io::Error| failed(&format!("syncing {} of", kind.path(&log.folder, base)), &error);
            let file = shared.files.get(log.id, base, kind).await.map_err(failed)?;
            sync_file(&file).await.map_err(failed)?;
        }
    }
    sync_dir(fs, &log.folder).await.map_err(|error| failed("syncing directory", &error))
}

/// The recovery point goes back before the log does: else the next recovery would take the cut for damage.
async fn lower_point(log: &Arc<Log>, to: Offset) -> Result<(), StoreFault> {
    if log.dir.point(&log.folder).is_some_and(|point| point > to) {
        probe!("a truncation went below the recovery point");
        // The batch that holds `to` goes whole, so the end may come to lie anywhere in its segment.
        let point = lock(&log.state).base_of(to);
        log.dir.lower_point(&log.folder, Some(point)).await?;
    }
    Ok(())
}

/// What compaction is said to have done goes back before the log does: what is appended then it has not seen.
async fn lower_compacted(log: &Arc<Log>, to: Offset) -> Result<(), StoreFault> {
    let (base, before) = {
        let state = lock(&log.state);
        (state.base_of(to), state.body.as_ref().and_then(|body| body.compacted))
    };
    let Some(before) = before.filter(|before| before.cut(base) != *before) else { return Ok(()) };
    probe!("a truncation went below what was cleaned");
    note_compacted(log, before.cut(base)).await
}

async fn cut_segment(shared: &Arc<Shared>, log: &Arc<Log>, segment: &Segment, position: u64, to: Offset) -> Result<(), StoreFault> {
    let path = Kind::Log.path(&log.folder, segment.base);
    let failed = |error: io::Error| log.dir.take_offline(format!("truncating {path}: {error}"));
    for (kind, size) in [(Kind::Times, TIME_ENTRY), (Kind::Offsets, OFFSET_ENTRY)] {
        if kind == Kind::Times && mutant!(TimeIndexStale) {
            continue;
        }
        let file = match shared.files.get(log.id, segment.base, kind).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            outcome => outcome.map_err(failed)?,
        };
        let (entries, _) = search(&file, size, |entry| match kind {
            Kind::Times => segment.base.plus(TimeEntry::decode(entry).relative.into()) < to,
            Kind::Offsets | Kind::Log | Kind::Layout => u64::from(OffsetEntry::decode(entry).position) < position,
        })
        .await
        .map_err(failed)?;
        file.set_len(entries * size as u64).await.map_err(failed)?;
    }
    let file = shared.files.get(log.id, segment.base, Kind::Log).await.map_err(failed)?;
    file.set_len(position).await.map_err(failed)?;
    sync_file(&file).await.map_err(failed)
}
