//! Reads the batches of a log without opening it for writing.

use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::{Batch, BatchHeader, HEADER_BYTES};
use std::fs::{self, File};
use std::io::{BufReader, Read, Seek as _, SeekFrom};
use std::path::Path;

/// A longer batch is taken for a corrupt length. Kafka writes at most 8 MiB of metadata at once.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 20;

/// The batches from an offset on, each with the name of its segment. `files` are the sorted names
/// in the folder.
pub(super) fn batches_from<'a>(
    folder: &'a Path,
    files: &'a [String],
    from: Offset,
) -> impl Iterator<Item = (&'a String, Batch)> {
    let segments: Vec<(i64, &String)> = files
        .iter()
        .filter_map(|name| Some((name.strip_suffix(".log")?.parse().ok()?, name)))
        .collect();
    let first = segments.iter().rposition(|(base, _)| *base <= from.0).unwrap_or(0);
    segments.into_iter().skip(first).flat_map(move |(base, name)| {
        let path = folder.join(name);
        let indexed = indexed_position(&path.with_extension("index"), from.0.saturating_sub(base));
        // The index is only a hint: it counts if a valid batch that is early enough starts there.
        let is_usable =
            batches(&path, indexed).next().is_some_and(|batch| batch.header().base_offset <= from);
        batches(&path, if is_usable { indexed } else { 0 })
            .filter(move |batch| batch.header().base_offset >= from)
            .map(move |batch| (name, batch))
    })
}

/// The position of the last index entry before `relative_offset`, or 0.
fn indexed_position(index: &Path, relative_offset: i64) -> u64 {
    let entries =
        if relative_offset > 0 { fs::read(index).unwrap_or_default() } else { Vec::new() };
    let entries = entries.as_chunks::<8>().0.iter().map(|entry| u64::from_be_bytes(*entry));
    let before = entries
        .filter(|entry| i64::try_from(entry >> 32).is_ok_and(|offset| offset < relative_offset));
    before.max().map_or(0, |entry| entry & u64::from(u32::MAX))
}

/// The batches of a file from `position` up to the first one that is torn or corrupt.
pub(super) fn batches(path: &Path, position: u64) -> impl Iterator<Item = Batch> + use<> {
    let open = File::open(path)
        .and_then(|mut file| file.seek(SeekFrom::Start(position)).map(|_| BufReader::new(file)));
    let mut file = open.ok();
    std::iter::from_fn(move || next_batch(file.as_mut()?))
}

fn next_batch(file: &mut impl Read) -> Option<Batch> {
    let mut bytes = vec![0; HEADER_BYTES];
    file.read_exact(&mut bytes).ok()?;
    let length = usize::try_from(BatchHeader::read(&bytes).ok()?.bytes)
        .ok()
        .filter(|length| *length <= BATCH_BYTES_MAX)?;
    bytes.resize(length, 0);
    file.read_exact(&mut bytes[HEADER_BYTES..]).ok()?;
    Batch::first(&Bytes::from(bytes)).ok()
}
