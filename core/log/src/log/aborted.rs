//! The aborted transactions of a log, which `read_committed` consumers must skip.
//!
//! They are all in memory. Those of a sealed segment are also in its `.txnindex` file, in Kafka's
//! format. That format has no checksum, and a missing file looks like a segment without aborts, so
//! the producer snapshot lists each file with its checksum, and holds the entries that are in no
//! file yet. Recovery rebuilds the entries from the log if a file does not match.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use klamm_protocol::id::{Offset, ProducerId};
use std::collections::VecDeque;

/// Bytes of an entry: a version and four numbers.
pub const ENTRY_BYTES: usize = 2 + 4 * 8;
const FILE_BYTES: usize = 8 + 8 + 4;
/// How many entries a fetch takes at once, unless it needs more to make progress.
const FETCHED_MAX: usize = 1000;

/// The path of the transaction index of the segment at `base`.
#[must_use]
pub fn index_path(folder: &str, base: Offset) -> String {
    format!("{folder}/{:020}.txnindex", base.0)
}

/// The entries of an index file whose markers are at or above `offset`.
#[must_use]
pub fn entries_from(index: &[u8], offset: Offset) -> Bytes {
    index
        .as_chunks::<ENTRY_BYTES>()
        .0
        .iter()
        .filter(|entry| get_entry(&mut &entry[..]).last >= offset)
        .flatten()
        .copied()
        .collect()
}

/// An aborted transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AbortedTxn {
    /// Its producer.
    pub producer: ProducerId,
    /// The offset of its first record.
    pub first: Offset,
    /// The offset of its marker.
    pub last: Offset,
    /// Every transaction that began below this offset had ended with that marker.
    pub last_stable_offset: Offset,
}

/// A transaction index that holds the entries whose markers are in `base..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct IndexFile {
    base: Offset,
    end: Offset,
    crc: u32,
}

/// The version of this part of a producer snapshot: 16 bytes of 0xff, and the number 6. Snapshots
/// before format version 6 have none.
///
/// Followers of earlier releases fetch snapshots, so these bytes cannot change. They are counted
/// among the files, where those before version 6 take them for the index of a deleted segment.
const VERSION_TAG: &[u8; FILE_BYTES] =
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x06";

/// The aborted transactions of a log, in the order of their markers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Aborted {
    entries: VecDeque<AbortedTxn>,
    files: Vec<IndexFile>,
    is_legacy: bool,
}

impl Aborted {
    /// All entries.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &AbortedTxn> {
        self.entries.iter()
    }

    pub(super) fn push(&mut self, entry: AbortedTxn) {
        self.entries.push_back(entry);
    }

    fn position(&self, marker: Offset) -> usize {
        self.entries.partition_point(|entry| entry.last < marker)
    }

    /// The transactions that a read from `from` up to `until` must skip. If they are too many, the
    /// read has to end earlier, at the returned offset.
    pub fn within(&self, from: Offset, until: Offset) -> (Vec<AbortedTxn>, Offset) {
        let mut found = Vec::new();
        for entry in self.entries.range(self.position(from)..) {
            if entry.first < until {
                found.push(*entry);
            }
            if entry.last_stable_offset >= until
                || (found.len() >= FETCHED_MAX && entry.last_stable_offset > from)
            {
                return (found, until.min(entry.last_stable_offset));
            }
        }
        (found, until)
    }

    /// Forgets the transactions that ended below `offset`, whose records are gone. Returns the base
    /// offsets of the files that are no longer needed.
    pub fn forget_below(&mut self, offset: Offset) -> Vec<Offset> {
        self.entries.drain(..self.position(offset));
        self.files.extract_if(.., |file| file.end <= offset).map(|file| file.base).collect()
    }

    /// The content of the index of a segment that spans `base..end`.
    pub(super) fn encode_index(&self, base: Offset, end: Offset) -> Bytes {
        let mut bytes = BytesMut::new();
        for entry in self.entries.range(self.position(base)..self.position(end)) {
            put_entry(&mut bytes, entry);
        }
        bytes.freeze()
    }

    /// The end of the entries that are in files.
    fn sealed_end(&self) -> Offset {
        self.files.last().map_or(Offset::ZERO, |file| file.end)
    }

    /// The marker of the first entry that is in no file.
    pub(super) fn first_unsealed(&self) -> Option<Offset> {
        self.entries.get(self.position(self.sealed_end())).map(|entry| entry.last)
    }

    /// Stops listing the file at `base` and all later ones, so that `seal` returns them again.
    pub(super) fn unseal(&mut self, base: Offset) {
        self.files.retain(|file| file.end <= base);
    }

    /// Assigns the entries that are in no file yet to the segments that span `segments`. Returns
    /// the files to write.
    pub(super) fn seal(
        &mut self,
        segments: impl Iterator<Item = (Offset, Offset)>,
    ) -> Vec<(Offset, Bytes)> {
        let Some(unsealed) = self.first_unsealed() else { return Vec::new() };
        let mut written = Vec::new();
        for (base, end) in segments.filter(|(_, end)| *end > unsealed) {
            // Compaction may have merged segments that already have files into this one.
            self.files.retain(|file| file.base < base);
            let bytes = self.encode_index(base.max(self.sealed_end()), end);
            if !bytes.is_empty() {
                self.files.push(IndexFile { base, end, crc: crc32c::crc32c(&bytes) });
                written.push((base, bytes));
            }
        }
        written
    }

    /// The files that sealed segments should have, but that are not listed yet. `segments` are
    /// their base and end offsets.
    #[must_use]
    pub fn unlisted_files(
        &self,
        segments: impl Iterator<Item = (Offset, Offset)>,
    ) -> Vec<(Offset, Bytes)> {
        let unlisted = segments
            .filter(|(base, _)| self.files.binary_search_by_key(base, |file| file.base).is_err());
        unlisted
            .map(|(base, end)| (base, self.encode_index(base, end)))
            .filter(|(_, bytes)| !bytes.is_empty())
            .collect()
    }

    /// The aborted transactions for a snapshot at `at`, from Kafka's index files. `indexes` has the
    /// base offset, end offset and file of each segment, in order. `None` if a file is malformed.
    #[must_use]
    pub fn import(indexes: &[(Offset, Offset, Bytes)], at: Offset) -> Option<Self> {
        let mut aborted = Self::default();
        for (base, end, bytes) in
            indexes.iter().filter(|(base, _, bytes)| *base < at && !bytes.is_empty())
        {
            for mut chunk in bytes.chunks(ENTRY_BYTES) {
                if chunk.len() != ENTRY_BYTES || !chunk.starts_with(&[0, 0]) {
                    return None;
                }
                let entry = get_entry(&mut chunk);
                let is_in_order =
                    aborted.entries.back().is_none_or(|previous| previous.last < entry.last);
                if !is_in_order || entry.first >= entry.last || !(*base..*end).contains(&entry.last)
                {
                    return None;
                }
                if entry.last < at {
                    aborted.entries.push_back(entry);
                }
            }
            if *end <= at {
                aborted.files.push(IndexFile {
                    base: *base,
                    end: *end,
                    crc: crc32c::crc32c(bytes),
                });
            }
        }
        Some(aborted)
    }

    /// Whether it was decoded from a snapshot before format version 6, and is not loaded yet. If
    /// that log has moved between directories, entries may be missing.
    #[must_use]
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Makes a snapshot [legacy](Self::is_legacy), even if it has no transaction state and
    /// therefore no version.
    pub fn mark_legacy(&mut self) {
        self.is_legacy = true;
    }

    /// The base offsets of the files that a decoded snapshot refers to.
    pub fn files(&self) -> impl Iterator<Item = Offset> {
        self.files.iter().map(|file| file.base)
    }

    /// Completes a decoded snapshot with the contents of its [`files`](Self::files). Returns
    /// `false`, and changes nothing, if one does not match.
    #[must_use]
    pub fn load(&mut self, contents: &[Bytes]) -> bool {
        if contents.len() != self.files.len()
            || self
                .files
                .iter()
                .zip(contents)
                .any(|(file, bytes)| crc32c::crc32c(bytes) != file.crc)
        {
            return false;
        }
        let sealed = contents
            .iter()
            .flat_map(|bytes| bytes.as_chunks::<ENTRY_BYTES>().0)
            .map(|entry| get_entry(&mut &entry[..]));
        self.entries =
            sealed.chain(self.entries.range(self.position(self.sealed_end())..).copied()).collect();
        self.is_legacy = false;
        true
    }

    /// Whether it has neither entries nor files.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.files.is_empty()
    }

    /// Writes its part of a producer snapshot.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.files.len() as u64 + u64::from(!self.is_legacy));
        if !self.is_legacy {
            out.put_slice(VERSION_TAG);
        }
        for file in &self.files {
            out.put_i64(file.base.0);
            out.put_i64(file.end.0);
            out.put_u32(file.crc);
        }
        for entry in self.entries.range(self.position(self.sealed_end())..) {
            put_entry(out, entry);
        }
    }

    /// Reads what `encode` wrote, to the end of `bytes`.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let count = usize::try_from(bytes.try_get_u64().ok()?).ok()?;
        let (files, entries) = bytes.split_at_checked(count.checked_mul(FILE_BYTES)?)?;
        let file = |mut bytes: &[u8]| IndexFile {
            base: Offset(bytes.get_i64()),
            end: Offset(bytes.get_i64()),
            crc: bytes.get_u32(),
        };
        let after_tag = files.strip_prefix(VERSION_TAG);
        let (files, _) = after_tag.unwrap_or(files).as_chunks::<FILE_BYTES>();
        entries.len().is_multiple_of(ENTRY_BYTES).then(|| Self {
            is_legacy: after_tag.is_none(),
            files: files.iter().map(|entry| file(entry)).collect(),
            entries: entries
                .as_chunks::<ENTRY_BYTES>()
                .0
                .iter()
                .map(|entry| get_entry(&mut &entry[..]))
                .collect(),
        })
    }
}

fn put_entry(out: &mut BytesMut, entry: &AbortedTxn) {
    out.put_i16(0);
    out.put_i64(entry.producer.0);
    out.put_i64(entry.first.0);
    out.put_i64(entry.last.0);
    out.put_i64(entry.last_stable_offset.0);
}

fn get_entry(bytes: &mut &[u8]) -> AbortedTxn {
    bytes.advance(2);
    AbortedTxn {
        producer: ProducerId(bytes.get_i64()),
        first: Offset(bytes.get_i64()),
        last: Offset(bytes.get_i64()),
        last_stable_offset: Offset(bytes.get_i64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transactions of one record each, with their markers at 1, 3, 5 and so on.
    fn aborted(count: i64) -> Aborted {
        let entry = |at| AbortedTxn {
            producer: ProducerId(at),
            first: Offset(2 * at),
            last: Offset(2 * at + 1),
            last_stable_offset: Offset(2 * at + 2),
        };
        Aborted { entries: (0..count).map(entry).collect(), ..Aborted::default() }
    }

    fn seal(aborted: &mut Aborted, segments: &[(i64, i64)]) -> Vec<Bytes> {
        aborted
            .seal(segments.iter().map(|(base, end)| (Offset(*base), Offset(*end))))
            .into_iter()
            .map(|(_, bytes)| bytes)
            .collect()
    }

    fn reopened(aborted: &Aborted) -> Aborted {
        let mut bytes = BytesMut::new();
        aborted.encode(&mut bytes);
        Aborted::decode(&bytes).unwrap()
    }

    #[test]
    fn the_version_has_the_bytes_that_earlier_releases_read() {
        let mut bytes = BytesMut::new();
        Aborted::default().encode(&mut bytes);
        let mut read = &bytes[..];
        assert_eq!((read.get_u64(), read.get_i64(), read.get_i64()), (1, -1, -1));
        assert_eq!(read, 6_u32.to_be_bytes());
        assert!(!reopened(&Aborted::default()).is_legacy());
        assert!(Aborted::decode(&[0; 8]).unwrap().is_legacy());
    }

    #[test]
    fn a_read_gets_the_transactions_that_overlap_it_even_if_they_end_later() {
        let mut all = aborted(3);
        all.entries.iter_mut().skip(1).for_each(|entry| entry.last_stable_offset = Offset(2));
        all.push(AbortedTxn {
            producer: ProducerId(9),
            first: Offset(2),
            last: Offset(20),
            last_stable_offset: Offset(21),
        });
        let (found, until) = all.within(Offset(2), Offset(4));
        assert_eq!(
            (found.iter().map(|entry| entry.producer.0).collect::<Vec<_>>(), until),
            (vec![1, 9], Offset(4))
        );
    }

    #[test]
    fn a_read_over_many_aborts_is_shortened() {
        let (found, until) = aborted(5000).within(Offset(10), Offset(10_000));
        assert_eq!((found.len(), until), (FETCHED_MAX, Offset(10 + 2 * FETCHED_MAX as i64)));
    }

    #[test]
    fn a_snapshot_is_completed_only_by_the_files_that_it_lists() {
        let mut all = aborted(5);
        let files = seal(&mut all, &[(0, 4), (4, 5), (5, 8)]);
        assert_eq!(all.files().collect::<Vec<_>>(), [Offset(0), Offset(5)]);
        let mut decoded = reopened(&all);
        assert_eq!(decoded.iter().len(), 1);
        assert!(!decoded.load(&files[..1]) && !decoded.load(&[files[0].clone(), Bytes::new()]));
        assert!(decoded.load(&files));
        assert_eq!(decoded, all);
    }

    #[test]
    fn a_merged_segment_gets_one_file_and_unneeded_files_are_named() {
        let mut all = aborted(5);
        seal(&mut all, &[(0, 2), (2, 4)]);
        let files = seal(&mut all, &[(0, 10)]);
        let mut decoded = reopened(&all);
        assert!(decoded.load(&files));
        assert_eq!(decoded, all);
        assert_eq!((all.forget_below(Offset(9)), all.iter().len()), (vec![], 1));
        assert_eq!(all.forget_below(Offset(10)), [Offset(0)]);
    }
}
