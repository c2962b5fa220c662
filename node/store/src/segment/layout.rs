//! The layout file of a segment: a checksummed record of what its batches do not prove, namely
//! where offsets are skipped and which batch has the largest timestamp (docs/internals/formats.md).
//! Most segments need none.
//!
//! Every valid entry is true of the segment, but entries may be missing. One flipped bit in an
//! entry is corrected; other corrupt entries are ignored.

use super::index::{Tail, relative, search};
use crate::format::names::Kind;
use bytes::{Buf as _, BufMut as _, Bytes};
use klamm_log::log::segments::Segment;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::Offset;
use klamm_sys::fs::{AnyFile, AnyFs, Open};
use std::io;

const ENTRY_BYTES: usize = 16;
const READ_BYTES: usize = 512 * ENTRY_BYTES;
/// Recovery looks for a segment's largest timestamp in this many bytes at its end.
pub(crate) const NEWEST_WITHIN_BYTES: u64 = 1 << 20;

/// The offsets at one byte position between two batches, or at the end of the segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    position: u64,
    /// The offset after the previous batch.
    pub(crate) before: Offset,
    /// The base offset of the next batch. At the end of the segment, the last offset of the batch
    /// with the largest timestamp.
    pub(crate) offset: Offset,
}

impl Boundary {
    /// Without the entry, a corrupt base offset next to its gap could pass. At this length, two
    /// valid entries differ in at least six bits.
    fn decode(base: Offset, entry: &[u8]) -> Option<Self> {
        let stored = u128::from_be_bytes(entry.try_into().ok()?);
        let flips = std::iter::once(0).chain((0..u128::BITS).map(|bit| 1 << bit));
        let is_valid =
            |entry: &[u8; ENTRY_BYTES]| entry[..4] == crc32c::crc32c(&entry[4..]).to_be_bytes();
        let valid = flips.map(|flip: u128| (stored ^ flip).to_be_bytes()).find(is_valid)?;
        let mut fields = &valid[4..];
        Some(Self {
            position: fields.get_u32().into(),
            before: base.plus(fields.get_u32().into()),
            offset: base.plus(fields.get_u32().into()),
        })
    }
}

/// Whether a layout file has an entry for the end of a segment of this size.
pub(crate) fn ends_at(file: &[u8], bytes: u64) -> bool {
    let last = file
        .chunks(ENTRY_BYTES)
        .filter_map(|entry| Boundary::decode(Offset::ZERO, entry))
        .next_back();
    last.is_some_and(|it| it.position == bytes && it.offset < it.before)
}

/// Entries that are to be written, in the order of their positions.
#[derive(Debug, Default)]
pub(crate) struct Entries(Vec<u8>);

impl Entries {
    /// The valid entries of a file that describe the first `bytes` bytes of a segment.
    pub(crate) fn below(file: &[u8], bytes: u64) -> Self {
        let is_kept = |entry: &&[u8]| {
            Boundary::decode(Offset::ZERO, entry).is_some_and(|it| it.position < bytes)
        };
        Self(file.chunks(ENTRY_BYTES).filter(is_kept).flatten().copied().collect())
    }

    /// Adds an entry if a batch at `position`, with base offset `offset`, does not begin at
    /// `before`.
    pub(crate) fn note_batch(
        &mut self,
        base: Offset,
        position: u64,
        before: Offset,
        offset: Offset,
    ) {
        if offset > before {
            self.push(base, Boundary { position, before, offset });
        }
    }

    /// Adds the last entry, if the batches end at `before` and the next segment begins later, or
    /// the largest timestamp is far from the end.
    pub(crate) fn note_end(
        &mut self,
        segment: &Segment,
        tail: &Tail,
        before: Offset,
        next_base: Offset,
    ) {
        let offset = segment.max_timestamp_offset.max(segment.base);
        let newest_from =
            tail.floors(offset.plus(1)).first().map_or(0, |entry| u64::from(entry.position));
        if segment.bytes > 0
            && (before < next_base || newest_from + NEWEST_WITHIN_BYTES < segment.bytes)
        {
            self.push(segment.base, Boundary { position: segment.bytes, before, offset });
        }
    }

    fn push(&mut self, base: Offset, Boundary { position, before, offset }: Boundary) {
        let position = u32::try_from(position).expect("a segment is below 4 GiB");
        let before =
            u32::try_from(before.since(base)).expect("a segment spans at most 2^31 offsets");
        let fields = [position, before, relative(base, offset)].map(u32::to_be_bytes);
        self.0.put_u32(crc32c::crc32c(fields.as_flattened()));
        self.0.put_slice(fields.as_flattened());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }

    /// Moves the entries to the end of a layout file.
    pub(crate) async fn append_to(&mut self, file: &AnyFile) -> io::Result<()> {
        let size = file.size().await?;
        file.write_at(size - size % ENTRY_BYTES as u64, &[self.take()]).await
    }
}

/// Reads a layout file, fastest in the order of positions.
pub(crate) struct Layout {
    base: Offset,
    file: Option<AnyFile>,
    /// The entries that were read last. No others lie in `covered`.
    block: Vec<Boundary>,
    covered: std::ops::Range<u64>,
}

impl Layout {
    pub(crate) fn new(base: Offset, file: Option<AnyFile>) -> Self {
        Self { base, file, block: Vec::new(), covered: 0..0 }
    }

    pub(crate) async fn open(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<Self> {
        Ok(Self::new(
            base,
            if_found(fs.open(&Kind::Layout.path(folder, base), Open::Existing).await)?,
        ))
    }

    pub(crate) fn exists(&self) -> bool {
        self.file.is_some()
    }

    /// The entry for a byte position of the segment.
    pub(crate) async fn at(&mut self, position: u64) -> io::Result<Option<Boundary>> {
        let (base, Some(file)) = (self.base, &self.file) else { return Ok(None) };
        if !self.covered.contains(&position) {
            let is_earlier = |entry: &[u8]| {
                Boundary::decode(base, entry).is_none_or(|it| it.position < position)
            };
            let (skipped, _) = search(file, ENTRY_BYTES, is_earlier).await?;
            let bytes = file.read_at(skipped * ENTRY_BYTES as u64, READ_BYTES).await?;
            self.block = bytes
                .chunks(ENTRY_BYTES)
                .filter_map(|entry| Boundary::decode(base, entry))
                .collect();
            self.block.shared_sort_by_key(|it| it.position);
            self.covered = position
                ..self
                    .block
                    .last()
                    .filter(|_| bytes.len() == READ_BYTES)
                    .map_or(u64::MAX, |last| last.position + 1);
        }
        Ok(self
            .block
            .binary_search_by_key(&position, |it| it.position)
            .ok()
            .map(|at| self.block[at]))
    }
}

/// `None` for a file that does not exist.
pub(crate) fn if_found<T>(opened: io::Result<T>) -> io::Result<Option<T>> {
    match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_flipped_bit_of_an_entry_is_corrected_and_two_are_detected() {
        let mut entries = Entries::default();
        entries.note_batch(Offset(40), 543, Offset(54), Offset(55));
        let entry = u128::from_be_bytes(entries.take()[..].try_into().unwrap());
        let decode = |flips: u128| {
            Boundary::decode(Offset(40), &(entry ^ flips).to_be_bytes())
                .map(|it| (it.position, it.before, it.offset))
        };
        for first in 0..128 {
            assert_eq!(decode(1 << first), Some((543, Offset(54), Offset(55))));
            assert!((0..first).all(|second| decode(1 << first | 1 << second).is_none()));
        }
        assert_eq!(decode(entry), None, "all zeros");
    }
}
