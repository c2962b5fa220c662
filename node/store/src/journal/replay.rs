//! After a crash, writes the journal's entries back into their segments, syncs those, and removes
//! the journal. It runs before anything reads a log.

use super::frame::{self, Entry, JOURNAL_FILES};
use super::leftovers::{Leftovers, PENDING, UNREAD, journal_files, set_aside, unused_name};
use super::reader::{Reader, Rest, SegmentName, read_all};
use crate::format::bounds::Bounds;
use crate::format::inventory::Inventory;
use crate::format::io::{read_at_most, remove_if_there, sync_dir, sync_file};
use crate::format::names::Kind;
use crate::format::replace::replace;
use crate::format::swap::read_compacted;
use crate::segment::layout;
use crate::tasks::at_most;
use bytes::Bytes;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{guard, mutant, probe};
use klamm_sys::fs::{AnyFile, AnyFs, is_full};
use std::collections::BTreeSet;
use std::io;
use tracing::{info, warn};

const SEGMENTS_AT_ONCE: usize = 16;

/// What the replay has found of a segment.
#[derive(Clone, Copy)]
enum Found {
    Compacted,
    Missing,
    /// With its size before the replay, and the position of its first entry.
    Present {
        size: u64,
        first: u64,
    },
}

/// Does nothing if there is no journal. If it fails or is interrupted, the journal is still there
/// for the next attempt.
pub(crate) async fn replay(fs: &AnyFs, bounds: &Bounds) -> io::Result<Leftovers> {
    let (mut leftovers, mut touched, mut replayed) =
        (Leftovers::default(), SortedMap::new(), SortedMap::new());
    for name in journal_files(fs).await? {
        if name.ends_with(UNREAD) {
            leftovers.add(name, None);
        } else if name.ends_with(PENDING) {
            let mut of_log = SortedMap::new();
            replay_file(fs, &name, &mut of_log).await?;
            sync_segments(fs, &of_log).await?;
            leftovers.add(name, of_log.into_keys().next().map(|(folder, _)| folder));
        } else {
            replayed.insert(name.clone(), replay_file(fs, &name, &mut touched).await?);
        }
    }
    if replayed.is_empty() {
        return Ok(leftovers);
    }
    sync_segments(fs, &touched).await?;
    if replayed.values().any(|(rest, _)| *rest == Rest::Corrupt) {
        raise_bounds(fs, bounds).await?;
    }
    if let Some(generation) = replayed.values().find_map(|(_, generation)| *generation) {
        save_pending(fs, &incomplete_logs(fs, bounds, touched).await?, generation, &mut leftovers)
            .await?;
    }
    for (name, (rest, _)) in replayed {
        match rest {
            Rest::Zeros => {}
            Rest::Unknown => {
                let unread = unused_name(fs, UNREAD).await?;
                fs.rename(&name, &unread).await?;
                leftovers.add(unread, None);
            }
            Rest::Corrupt => {
                probe!("a journal has a corrupt frame");
                warn!("{name} has a corrupt frame; the frames before and after it were replayed");
                set_aside(fs, &name).await?;
            }
        }
    }
    remove(fs).await.map(|()| leftovers)
}

/// Also returns the file's generation id.
async fn replay_file(
    fs: &AnyFs,
    name: &str,
    touched: &mut SortedMap<SegmentName, Found>,
) -> io::Result<(Rest, Option<u64>)> {
    let Some(mut reader) = Reader::open(fs, name).await? else { return Ok((Rest::Zeros, None)) };
    let mut count = 0;
    while let Some(part) = reader.next_part().await? {
        mutant!(JournalNotReplayed, break);
        count += part.values().map(Vec::len).sum::<usize>();
        let restoring = part.into_iter().map(|(segment, entries)| {
            fs.together(|fs| async move {
                let found = restore(fs, &segment, entries)
                    .await
                    .map_err(|error| explain(&segment, &error))?;
                Ok((segment, found))
            })
        });
        for restored in at_most(SEGMENTS_AT_ONCE, restoring).await {
            let (segment, found) = restored?;
            // Either of the two files may be the older one.
            if let (Found::Present { first, .. }, Found::Present { first: other, .. }) =
                (touched.entry(segment).or_insert(found), found)
            {
                *first = other.min(*first);
            }
        }
    }
    info!("replayed the valid part of {name}: {count} entries");
    Ok((reader.rest(), reader.generation()))
}

async fn sync_segments(fs: &AnyFs, touched: &SortedMap<SegmentName, Found>) -> io::Result<()> {
    let names: BTreeSet<String> = fs.list("").await?.into_iter().map(|entry| entry.name).collect();
    let segments: Vec<SegmentName> =
        touched.keys().filter(|(folder, _)| names.contains(folder)).cloned().collect();
    let syncing = segments.into_iter().map(|segment| {
        fs.together(|fs| async move {
            sync_segment(fs, &segment).await.map_err(|error| explain(&segment, &error))
        })
    });
    at_most(SEGMENTS_AT_ONCE, syncing).await.into_iter().collect()
}

/// Everything before a valid entry was synced, even if a power loss has taken the bound that says
/// so. With the bound raised, recovery reports the hole that a corrupt frame leaves, instead of
/// truncating the log there.
async fn raise_bounds(fs: &AnyFs, bounds: &Bounds) -> io::Result<()> {
    // A log whose bound is corrupt is not truncated at all.
    for ((folder, _), entries) in
        read_all(fs, &JOURNAL_FILES.map(str::to_owned), |(folder, _)| !bounds.may_be_lost(folder))
            .await?
    {
        if let Some(last) = entries
            .iter()
            .max_by_key(|entry| entry.position)
            .and_then(|entry| Batch::readable(&entry.data).0.pop())
        {
            bounds.raise(&folder, last.header().next_offset(), last.header().leader_epoch).await?;
        }
    }
    bounds.flush().await
}

/// The logs whose folders lack something that was durable before their entries were written. Their
/// real files may be on a disk that is not mounted.
async fn incomplete_logs(
    fs: &AnyFs,
    bounds: &Bounds,
    mut touched: SortedMap<SegmentName, Found>,
) -> io::Result<BTreeSet<String>> {
    touched.retain(|_, found| match found {
        Found::Compacted => false,
        Found::Missing => true,
        Found::Present { size, first } => size < first,
    });
    let mut folders = BTreeSet::new();
    for (folder, base) in touched.into_keys() {
        let oldest = match fs.list(&folder).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            entries => Inventory::of(entries?).logs.into_keys().next(),
        };
        let is_deleted = oldest.is_some_and(|oldest| {
            base < oldest && bounds.get(&folder).is_none_or(|bound| oldest <= bound.start)
        });
        folders.extend((!is_deleted).then_some(folder));
    }
    Ok(folders)
}

/// Copies the entries of each of these logs to a file of its own.
async fn save_pending(
    fs: &AnyFs,
    folders: &BTreeSet<String>,
    generation: u64,
    leftovers: &mut Leftovers,
) -> io::Result<()> {
    if folders.is_empty() {
        return Ok(());
    }
    let mut by_log: SortedMap<String, Vec<Entry>> = SortedMap::new();
    for ((folder, _), entries) in
        read_all(fs, &JOURNAL_FILES.map(str::to_owned), |(folder, _)| folders.contains(folder))
            .await?
    {
        by_log.entry(folder).or_default().extend(entries);
    }
    for (folder, entries) in by_log {
        let (name, segment) = (unused_name(fs, PENDING).await?, (folder, entries[0].segment));
        let frames: Vec<Bytes> =
            entries.into_iter().flat_map(|entry| frame::encode(generation, vec![entry])).collect();
        replace(fs, &name, frames.concat().into())
            .await
            .map_err(|error| explain(&segment, &error))?;
        leftovers.add(name, Some(segment.0));
    }
    Ok(())
}

fn explain((folder, base): &SegmentName, error: &io::Error) -> io::Error {
    let remedy = if is_full(error) {
        "; free some space, but keep journal-*.wal, which hold acknowledged records"
    } else {
        ""
    };
    io::Error::new(
        error.kind(),
        format!("restoring {} from the journal: {error}{remedy}", Kind::Log.path(folder, *base)),
    )
}

/// Durably removes the journal's files.
pub(crate) async fn remove(fs: &AnyFs) -> io::Result<()> {
    for name in JOURNAL_FILES {
        remove_if_there(fs, name).await?;
    }
    sync_dir(fs, "").await
}

/// `None` if the segment is gone. Retention may have deleted it; if it was lost instead, the log's
/// durable bound shows that.
async fn open(fs: &AnyFs, (folder, base): &SegmentName) -> io::Result<Option<AnyFile>> {
    match fs.open_to_restore(&Kind::Log.path(folder, *base)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

/// Compaction replaces only synced segments, never the newest one, and records their range first.
pub(super) async fn may_be_compacted(fs: &AnyFs, (folder, base): &SegmentName) -> io::Result<bool> {
    match read_compacted(fs, folder).await {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            is_sealed_and_whole(fs, folder, *base).await
        }
        compacted => Ok(compacted?.is_some_and(|compacted| *base < compacted.gaps_below)),
    }
}

/// Compaction leaves only such segments. One that has lost unsynced writes has an invalid batch, or
/// ends early without saying so in its layout file.
async fn is_sealed_and_whole(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<bool> {
    let Some(next) =
        Inventory::of(fs.list(folder).await?).logs.into_keys().find(|other| *other > base)
    else {
        return Ok(false);
    };
    let read = |kind: Kind| async move {
        read_at_most(fs, &kind.path(folder, base), u32::MAX.into()).await
    };
    let Some(content) = read(Kind::Log).await? else { return Ok(true) };
    let (batches, size) = (Batch::readable(&content).0, content.len() as u64);
    let Some(last) = batches.last() else {
        // An emptied segment has no layout file, but it has empty indexes.
        return Ok(size == 0
            && read(Kind::Times).await?.is_some_and(|index| index.is_empty())
            && read(Kind::Offsets).await?.is_some());
    };
    let is_valid = batches.iter().map(|batch| u64::from(batch.header().bytes)).sum::<u64>() == size;
    Ok(is_valid
        && (last.header().next_offset() == next
            || layout::ends_at(&read(Kind::Layout).await?.unwrap_or_default(), size)))
}

async fn restore(fs: AnyFs, segment: &SegmentName, entries: Vec<Entry>) -> io::Result<Found> {
    let is_compacted = may_be_compacted(&fs, segment).await?;
    if guard!(JournalReplaysCompacted, is_compacted) {
        probe!("the journal has entries of a compacted segment");
        return Ok(Found::Compacted);
    }
    let Some(file) = open(&fs, segment).await? else { return Ok(Found::Missing) };
    let found = Found::Present { size: file.size().await?, first: entries[0].position };
    for run in entries.chunk_by(|a, b| a.position + a.data.len() as u64 == b.position) {
        let (position, data) = (
            run[0].position,
            Bytes::from(run.iter().map(|entry| &entry.data[..]).collect::<Vec<_>>().concat()),
        );
        // Bytes that are there are written too: after a failed sync, the page cache has what the
        // disk does not.
        match file.write_at(position, std::slice::from_ref(&data)).await {
            // A full copy-on-write file system refuses even that.
            Err(error) if is_full(&error) && file.read_at(position, data.len()).await? == data => {}
            outcome => outcome?,
        }
    }
    Ok(found)
}

async fn sync_segment(fs: AnyFs, segment: &SegmentName) -> io::Result<()> {
    if let Some(file) = open(&fs, segment).await? {
        mutant!(ReplayUnsynced, return Ok(()));
        return sync_file(&file).await;
    }
    // Its removal may not be durable yet. This also fails for a symbolic link to a disk that is not
    // mounted, whose entries must be kept.
    sync_dir(&fs, &segment.0).await
}
