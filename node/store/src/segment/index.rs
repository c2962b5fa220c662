//! The offset index and the time index of a segment, in Kafka's formats: sparse, rising, one entry
//! about every `index.interval.bytes`.
//!
//! An offset entry is (last offset of a batch, position where that batch begins); a time entry is
//! (largest time so far, last offset of the batch that brought it). The active segment's indexes
//! are written in steps, and their ends stay in memory. Everything else is searched in the files.

use crate::format::names::Kind;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use klamm_log::log::segments::Segment;
use klamm_protocol::guard;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_sys::fs::AnyFile;
use std::io;

/// Bytes of an offset entry.
pub(crate) const OFFSET_ENTRY: usize = 8;
/// Bytes of a time entry.
pub(crate) const TIME_ENTRY: usize = 12;
/// How many offset entries a lookup tries before it starts at the beginning of the segment.
pub(crate) const FLOORS: usize = 3;
/// How many runs of written entries stay in memory, for the readers near the end of the log.
const RUNS_KEPT: usize = 4;
/// A search reads single entries until so few are left, and then those at once.
const BLOCK_ENTRIES: u64 = 512;

/// Where a batch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    /// The batch's last offset, less the segment's base.
    pub(crate) relative: u32,
    /// Its first byte.
    pub(crate) position: u32,
}

/// No record up to `relative` is younger than `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    /// The largest time so far.
    pub(crate) time: Timestamp,
    /// The last offset of the batch that has it, less the segment's base.
    pub(crate) relative: u32,
}

impl OffsetEntry {
    /// Reads one.
    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        Self { relative: bytes.get_u32(), position: bytes.get_u32() }
    }

    /// Whether its batch, in the segment at `base`, holds only offsets below `offset`.
    pub(crate) fn is_below(self, base: Offset, offset: Offset) -> bool {
        base.plus(self.relative.into()) < offset
    }
}

impl TimeEntry {
    /// Reads one.
    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        Self { time: Timestamp(bytes.get_i64()), relative: bytes.get_u32() }
    }
}

/// The offset as an index writes it. The core rolls before it would not fit (as Kafka does).
pub(crate) fn relative(base: Offset, offset: Offset) -> u32 {
    let relative = offset.since(base);
    assert!(
        (0..=i64::from(i32::MAX)).contains(&relative),
        "offset {offset} does not fit the index of segment {base}"
    );
    u32::try_from(relative).expect("checked above")
}

/// The indexes of one segment in memory: all of them until they are trimmed, and then their ends.
#[derive(Clone, Debug)]
pub(crate) struct Tail {
    base: Offset,
    pub(crate) offsets: Vec<OffsetEntry>,
    pub(crate) times: Vec<TimeEntry>,
    /// How many of `offsets` are in the file.
    offsets_written: usize,
    /// How many of `times` are in the file.
    times_written: usize,
    /// How many entries precede `offsets` and `times`, and are only in the files.
    trimmed: [usize; 2],
    bytes_since_entry: u64,
}

impl Tail {
    /// Of an empty segment.
    pub(crate) fn new(base: Offset) -> Self {
        Self {
            base,
            offsets: Vec::new(),
            times: Vec::new(),
            offsets_written: 0,
            times_written: 0,
            trimmed: [0, 0],
            bytes_since_entry: 0,
        }
    }

    /// As the files have it. `None` where they contradict themselves or a segment of `bytes` bytes.
    pub(crate) fn decode(
        base: Offset,
        mut offsets: Bytes,
        mut times: Bytes,
        bytes: u64,
    ) -> Option<Self> {
        if !offsets.len().is_multiple_of(OFFSET_ENTRY)
            || !times.len().is_multiple_of(TIME_ENTRY)
            || offsets.is_empty() != times.is_empty()
        {
            return None;
        }
        let mut tail = Self::new(base);
        while !offsets.is_empty() {
            let entry = OffsetEntry::decode(&offsets.split_to(OFFSET_ENTRY));
            let rises = tail.offsets.last().is_none_or(|last| {
                last.relative < entry.relative && last.position < entry.position
            });
            if !rises || u64::from(entry.position) >= bytes {
                return None;
            }
            tail.offsets.push(entry);
        }
        while !times.is_empty() {
            let entry = TimeEntry::decode(&times.split_to(TIME_ENTRY));
            if tail
                .times
                .last()
                .is_some_and(|last| last.time >= entry.time || last.relative >= entry.relative)
            {
                return None;
            }
            tail.times.push(entry);
        }
        (tail.offsets_written, tail.times_written) = (tail.offsets.len(), tail.times.len());
        Some(tail)
    }

    /// What index files that a crash may have torn say for certain about the offsets below `limit`:
    /// their rising beginnings, up to the last time entry there. The batch that it names may be
    /// followed by later timestamps, whose entries were lost.
    pub(crate) fn decode_below(base: Offset, offsets: &[u8], times: &[u8], limit: Offset) -> Self {
        let mut tail = Self::new(base);
        // A lost write reads as zeros, also at the start of a file.
        for entry in times.as_chunks::<TIME_ENTRY>().0.iter().map(|entry| TimeEntry::decode(entry))
        {
            let rises = tail.times.last().map_or(entry.time.0 > 0, |last| {
                last.time < entry.time && last.relative < entry.relative
            });
            if !rises || base.plus(entry.relative.into()) >= limit {
                break;
            }
            tail.times.push(entry);
        }
        for entry in
            offsets.as_chunks::<OFFSET_ENTRY>().0.iter().map(|entry| OffsetEntry::decode(entry))
        {
            let rises = tail.offsets.last().map_or(entry.position > 0, |last| {
                last.relative < entry.relative && last.position < entry.position
            });
            if !rises
                || tail.times.last().is_none_or(|newest| {
                    guard!(TornTimeIndexTrusted, entry.relative > newest.relative)
                })
            {
                break;
            }
            tail.offsets.push(entry);
        }
        tail
    }

    /// Frees the written entries, except for the last few runs of `run` entries.
    pub(crate) fn trim(&mut self, run: usize) {
        self.trimmed[0] +=
            trim(&mut self.offsets, &mut self.offsets_written, RUNS_KEPT * run.max(1));
        self.trimmed[1] += trim(&mut self.times, &mut self.times_written, RUNS_KEPT * run.max(1));
    }

    /// Takes in the batch at `position`: its segment's times and size, and an entry when one is
    /// due.
    pub(crate) fn note(
        &mut self,
        segment: &mut Segment,
        header: &BatchHeader,
        position: u64,
        interval: u64,
    ) {
        assert_eq!(segment.bytes, position, "a batch is noted where the segment ends");
        note_times(segment, header, position);
        if self.bytes_since_entry > interval {
            let position = u32::try_from(position).expect("a segment is below 4 GiB");
            self.offsets.push(OffsetEntry {
                relative: relative(self.base, header.last_offset()),
                position,
            });
            self.note_time(segment);
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry += u64::from(header.bytes);
        segment.bytes = position + u64::from(header.bytes);
    }

    /// Counts the batch that the last entry stands for, when the segment is walked from there.
    pub(crate) fn resume(&mut self, header: &BatchHeader) {
        self.bytes_since_entry = u64::from(header.bytes);
    }

    /// Adds the largest time, if no entry has it yet. A sealed segment ends with it, so that its
    /// largest time need not be searched.
    pub(crate) fn note_time(&mut self, segment: &Segment) {
        let newest = self.times.last().map_or(Timestamp::NONE, |last| last.time);
        if segment.max_timestamp > newest {
            self.times.push(TimeEntry {
                time: segment.max_timestamp,
                relative: relative(self.base, segment.max_timestamp_offset),
            });
        }
    }

    /// How many entries are not yet in the files.
    pub(crate) fn unwritten(&self) -> usize {
        self.offsets.len() - self.offsets_written + self.times.len() - self.times_written
    }

    /// Notes that the file of this kind has all entries.
    pub(crate) fn mark_written(&mut self, kind: Kind) {
        if kind == Kind::Times {
            self.times_written = self.times.len();
        } else {
            self.offsets_written = self.offsets.len();
        }
    }

    /// Notes that both files are to be written again.
    pub(crate) fn mark_unwritten(&mut self) {
        assert_eq!(self.trimmed, [0, 0], "only whole indexes are written again");
        (self.times_written, self.offsets_written) = (0, 0);
    }

    /// The bytes of the time entries that are not yet written, and where they go.
    pub(crate) fn unwritten_times(&self) -> (u64, Bytes) {
        let mut bytes = BytesMut::new();
        for entry in &self.times[self.times_written..] {
            bytes.put_i64(entry.time.0);
            bytes.put_u32(entry.relative);
        }
        (((self.trimmed[1] + self.times_written) * TIME_ENTRY) as u64, bytes.freeze())
    }

    /// The bytes of the offset entries that are not yet written, and where they go.
    pub(crate) fn unwritten_offsets(&self) -> (u64, Bytes) {
        let mut bytes = BytesMut::new();
        for entry in &self.offsets[self.offsets_written..] {
            bytes.put_u32(entry.relative);
            bytes.put_u32(entry.position);
        }
        (((self.trimmed[0] + self.offsets_written) * OFFSET_ENTRY) as u64, bytes.freeze())
    }

    /// Whether the result of `floors` is in memory.
    pub(crate) fn has_floors(&self, offset: Offset) -> bool {
        self.trimmed[0] == 0 || self.offsets[FLOORS - 1].is_below(self.base, offset)
    }

    /// Whether the result of `floor_time` is in memory.
    pub(crate) fn has_floor_time(&self, time: Timestamp) -> bool {
        self.trimmed[1] == 0 || self.times[0].time < time
    }

    /// The last few entries whose batches end at or below `offset`, nearest first.
    pub(crate) fn floors(&self, offset: Offset) -> Vec<OffsetEntry> {
        let next = self.offsets.partition_point(|entry| entry.is_below(self.base, offset));
        self.offsets[..next].iter().rev().take(FLOORS).copied().collect()
    }

    /// The last entry that is older than `time`.
    pub(crate) fn floor_time(&self, time: Timestamp) -> Option<TimeEntry> {
        self.times[..self.times.partition_point(|entry| entry.time < time)].last().copied()
    }
}

/// Removes all but `kept` of the `written` entries at the front, once there are twice as many.
/// Returns how many it has removed.
fn trim<T>(entries: &mut Vec<T>, written: &mut usize, kept: usize) -> usize {
    if *written < 2 * kept {
        return 0;
    }
    let removed = std::mem::replace(written, kept) - kept;
    entries.drain(..removed);
    entries.shrink_to(4 * kept);
    removed
}

/// Takes a batch at `position` into its segment's times.
fn note_times(segment: &mut Segment, header: &BatchHeader, position: u64) {
    if position == 0 {
        segment.first_timestamp = header.max_timestamp;
    }
    if header.max_timestamp > segment.max_timestamp {
        segment.max_timestamp = header.max_timestamp;
        segment.max_timestamp_offset = header.last_offset();
    }
}

/// How many entries of `size` bytes at the beginning of an index file satisfy `holds`, which holds
/// up to some entry and not behind it; and the last that does.
pub(crate) async fn search(
    file: &AnyFile,
    size: usize,
    holds: impl Fn(&[u8]) -> bool,
) -> io::Result<(u64, Option<Bytes>)> {
    let (mut low, mut high) = (0, file.size().await? / size as u64);
    let mut last = None;
    while high - low > BLOCK_ENTRIES {
        let middle = low.midpoint(high);
        let entry = file.read_at(middle * size as u64, size).await?;
        if entry.len() == size && holds(&entry) {
            (low, last) = (middle + 1, Some(entry));
        } else {
            high = middle;
        }
    }
    let block = file
        .read_at(low * size as u64, usize::try_from(high - low).expect("a block") * size)
        .await?;
    for entry in block.chunks_exact(size) {
        if !holds(entry) {
            break;
        }
        (low, last) = (low + 1, Some(block.slice_ref(entry)));
    }
    Ok((low, last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::batch;

    /// Indexes `count` batches of one record, whose timestamps are 1000 plus their offsets. Returns
    /// the files too.
    fn indexed(count: i64, run: Option<usize>) -> (Tail, Vec<u8>, Vec<u8>) {
        let (mut tail, mut segment, mut files) =
            (Tail::new(Offset::ZERO), Segment::empty(Offset::ZERO), [Vec::new(), Vec::new()]);
        for at in 0..count {
            let position = segment.bytes;
            tail.note(&mut segment, batch(at, 1, 1, 1000 + at, 1).header(), position, 0);
            for (file, (position, bytes)) in
                files.iter_mut().zip([tail.unwritten_offsets(), tail.unwritten_times()])
            {
                assert_eq!(position, file.len() as u64);
                file.extend_from_slice(&bytes);
            }
            [Kind::Offsets, Kind::Times].into_iter().for_each(|kind| tail.mark_written(kind));
            run.into_iter().for_each(|run| tail.trim(run));
        }
        let [offsets, times] = files;
        (tail, offsets, times)
    }

    #[test]
    fn a_trimmed_tail_is_small_writes_the_same_files_and_knows_what_it_lacks() {
        let ((whole, offsets, times), trimmed) = (indexed(500, None), indexed(500, Some(2)));
        assert!((trimmed.1, trimmed.2) == (offsets, times));
        let tail = trimmed.0;
        assert!(
            tail.offsets.len() < 16
                && tail.times.len() < 16
                && tail.has_floors(Offset(499))
                && tail.has_floor_time(Timestamp(1499))
        );
        for (offset, time) in (0..510).map(|at| (Offset(at), Timestamp(1000 + at))) {
            assert!(!tail.has_floors(offset) || tail.floors(offset) == whole.floors(offset));
            assert!(!tail.has_floor_time(time) || tail.floor_time(time) == whole.floor_time(time));
        }
    }

    #[test]
    fn torn_indexes_are_used_only_as_far_as_both_reach() {
        let (_, offsets, times) = indexed(100, None);
        let ends = |offsets: &[u8], times: &[u8]| {
            let tail = Tail::decode_below(Offset::ZERO, offsets, times, Offset(80));
            (tail.offsets.last().map(|it| it.relative), tail.times.last().map(|it| it.relative))
        };
        let with_hole = |file: &[u8], at: usize| [&file[..at], &[0; 24], &file[at + 24..]].concat();
        assert_eq!(ends(&offsets, &times), (Some(79), Some(79)));
        assert_eq!(ends(&offsets, &times[..10 * TIME_ENTRY + 5]), (Some(10), Some(10)));
        assert_eq!(ends(&offsets, &with_hole(&times, 20 * TIME_ENTRY)), (Some(20), Some(20)));
        assert_eq!(ends(&with_hole(&offsets, 30 * OFFSET_ENTRY), &times), (Some(30), Some(79)));
        assert_eq!(ends(&offsets, &[]), (None, None));
        assert_eq!(
            ends(&offsets, &[&[0; TIME_ENTRY], &times[TIME_ENTRY..]].concat()),
            (None, None)
        );
        assert_eq!(
            ends(&[&[0; OFFSET_ENTRY], &offsets[OFFSET_ENTRY..]].concat(), &times),
            (None, Some(79))
        );
    }
}
