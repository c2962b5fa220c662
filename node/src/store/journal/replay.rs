//! After a crash, writes the journal's entries back into their segments, syncs those, and removes the journal. It runs before anything reads a log.

use super::super::files::Kind;
use super::super::inventory::Inventory;
use super::super::meta::{remove_if_there, sync_dir, sync_file};
use super::super::swap::read_compacted;
use super::super::tasks::at_most;
use super::frame::{self, Entry, JOURNAL_FILES};
use crate::fs::{File, Fs, Open, is_full};
use bytes::Bytes;
use klamm_core::id::Offset;
use klamm_core::{mutant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use tracing::{info, warn};

/// The journal is read and applied in parts of this size, or of one larger frame.
const PART_BYTES: usize = 8 << 20;
const SEGMENTS_AT_ONCE: usize = 16;

type SegmentName = (String, Offset);

/// Does nothing if there is no journal. If it fails or is interrupted, the journal is still there for the next attempt.
pub(crate) async fn replay<F: Fs>(fs: &F) -> io::Result<()> {
    let (mut touched, mut is_found) = (BTreeSet::new(), false);
    for name in JOURNAL_FILES {
        let file = match fs.open(name, Open::Existing).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        is_found = true;
        let mut reader = Reader { size: file.size().await?, file, position: 0, generation: None };
        while let Some(part) = reader.next_part().await?.filter(|_| !mutant!(JournalNotReplayed)) {
            touched.extend(part.keys().cloned());
            let restoring = part.into_iter().map(|(segment, entries)| {
                fs.together(|fs| async move { restore(fs, &segment, entries).await.map_err(|error| explain(&segment, &error)) })
            });
            at_most(SEGMENTS_AT_ONCE, restoring).await.into_iter().collect::<io::Result<()>>()?;
        }
        info!("replayed the valid part of {name}: {} of {} bytes", reader.position, reader.size);
    }
    if !is_found {
        return Ok(());
    }
    let names: BTreeSet<String> = fs.list("").await?.into_iter().map(|entry| entry.name).collect();
    touched.retain(|(folder, _)| names.contains(folder));
    let syncing = touched
        .into_iter()
        .map(|segment| fs.together(|fs| async move { sync_segment(fs, &segment).await.map_err(|error| explain(&segment, &error)) }));
    at_most(SEGMENTS_AT_ONCE, syncing).await.into_iter().collect::<io::Result<()>>()?;
    remove(fs).await
}

fn explain((folder, base): &SegmentName, error: &io::Error) -> io::Error {
    let remedy = if is_full(error) { "; free some space, but keep journal-*.tmp, which hold acknowledged records" } else { "" };
    io::Error::new(error.kind(), format!("restoring {} from the journal: {error}{remedy}", Kind::Log.path(folder, *base)))
}

/// Durably removes the journal's files.
pub(super) async fn remove<F: Fs>(fs: &F) -> io::Result<()> {
    for name in JOURNAL_FILES {
        remove_if_there(fs, name).await?;
    }
    sync_dir(fs, "").await
}

struct Reader<F> {
    file: F,
    size: u64,
    position: u64,
    /// The id in the first frame. Frames with another are left from an earlier use of the file.
    generation: Option<u64>,
}

impl<F: File> Reader<F> {
    /// The entries of the next frames. The journal ends at the first frame that is not valid.
    async fn next_part(&mut self) -> io::Result<Option<BTreeMap<SegmentName, Vec<Entry>>>> {
        let first = self.file.read_at(self.position, frame::HEADER_BYTES).await?;
        let Some((_, len)) = frame::peek(&first) else { return Ok(None) };
        let rest = usize::try_from(self.size.saturating_sub(self.position)).unwrap_or(usize::MAX);
        let mut bytes = self.file.read_at(self.position, len.max(PART_BYTES).min(rest)).await?;
        let mut part: BTreeMap<SegmentName, Vec<Entry>> = BTreeMap::new();
        while let Some((generation, len)) = frame::peek(&bytes)
            && *self.generation.get_or_insert(generation) == generation
            && len <= bytes.len()
            && let Some(entries) = frame::decode(bytes.split_to(len))
        {
            self.position += len as u64;
            entries.into_iter().for_each(|entry| part.entry((entry.folder.clone(), entry.segment)).or_default().push(entry));
        }
        Ok(Some(part).filter(|part| !part.is_empty()))
    }
}

/// `None` if the segment is gone. Retention may have deleted it; if it was lost instead, the log's durable bound shows that.
async fn open<F: Fs>(fs: &F, (folder, base): &SegmentName) -> io::Result<Option<F::File>> {
    match fs.open_to_restore(&Kind::Log.path(folder, *base)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

/// Compaction replaces only synced segments, never the newest one, and records their range first.
async fn may_be_compacted<F: Fs>(fs: &F, (folder, base): &SegmentName) -> io::Result<bool> {
    match read_compacted(fs, folder).await {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Ok(Inventory::of(fs.list(folder).await?).logs.keys().any(|other| other > base))
        }
        compacted => Ok(compacted?.is_some_and(|compacted| *base < compacted.gaps_below)),
    }
}

async fn restore<F: Fs>(fs: F, segment: &SegmentName, entries: Vec<Entry>) -> io::Result<()> {
    if may_be_compacted(&fs, segment).await? && !mutant!(JournalReplaysCompacted) {
        probe!("the journal has entries of a compacted segment");
        return Ok(());
    }
    let Some(file) = open(&fs, segment).await? else {
        warn!("{}: skipping {} journal entries: segment {} was deleted or is missing", segment.0, entries.len(), segment.1);
        return Ok(());
    };
    for run in entries.chunk_by(|a, b| a.position + a.data.len() as u64 == b.position) {
        let (position, data) = (run[0].position, Bytes::from(run.iter().map(|entry| &entry.data[..]).collect::<Vec<_>>().concat()));
        // Bytes that are there are written too: after a failed sync, the page cache has what the disk does not.
        match file.write_at(position, std::slice::from_ref(&data)).await {
            // A full copy-on-write file system refuses even that.
            Err(error) if is_full(&error) && file.read_at(position, data.len()).await? == data => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

async fn sync_segment<F: Fs>(fs: F, segment: &SegmentName) -> io::Result<()> {
    if let Some(file) = open(&fs, segment).await? {
        return sync_file(&file).await;
    }
    // Its removal may not be durable yet. This also fails for a symbolic link to a disk that is not mounted, whose entries must be kept.
    sync_dir(&fs, &segment.0).await
}
