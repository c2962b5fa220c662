//! What is known to be durable of one log, and its fixed-size record in the bounds file.

use super::names::is_log_folder;
use bytes::{Buf as _, BufMut as _, Bytes};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};

/// The size of a record. A disk writes one sector atomically, so a power loss leaves the old record
/// or the new one.
pub(crate) const SLOT_BYTES: usize = 512;
const VERSION: u8 = 1;
const CRC_BYTES: usize = 4;

/// The range of offsets that a log's files must cover. Anything missing within it was lost to
/// corruption, not to a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bound {
    /// The topic id, which `partition.metadata` holds without a checksum.
    pub(crate) topic: Uuid,
    /// Neither the first segment nor the checkpointed log start offset is above this offset.
    pub(crate) start: Offset,
    /// The log was synced up to this offset.
    pub(crate) end: Offset,
    /// The leader epoch of the last synced batch, or a later one after a truncation; -1 if there is
    /// no batch.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) cleaned: CleanedSize,
    /// The log has lost its first segments, and a producer snapshot has their producers.
    pub(crate) needs_snapshot: bool,
}

/// The total size of the cleaned segments with base offsets in `from..until`. Their offsets have
/// gaps, so only this shows that batches are missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CleanedSize {
    pub(crate) from: Offset,
    pub(crate) until: Offset,
    pub(crate) bytes: u64,
}

impl CleanedSize {
    /// How many bytes are missing from `segments`, which are sizes by base offset. It is 0 once
    /// retention has deleted the first one.
    pub(crate) fn missing_from(self, segments: &SortedMap<Offset, u64>) -> u64 {
        if self.until <= self.from || !segments.contains_key(&self.from) {
            return 0;
        }
        self.bytes
            .saturating_sub(segments.range(self.from..self.until).map(|(_, bytes)| bytes).sum())
    }
}

impl Bound {
    /// The bound of an empty log that starts at `at`.
    pub(crate) fn empty(topic: Uuid, at: Offset) -> Self {
        Self {
            topic,
            start: at,
            end: at,
            epoch: LeaderEpoch(-1),
            cleaned: CleanedSize::default(),
            needs_snapshot: false,
        }
    }

    /// The bound of a log of which only the end is known.
    pub(crate) fn up_to(topic: Uuid, end: Offset) -> Self {
        Self { end, ..Self::empty(topic, Offset(i64::MAX)) }
    }

    /// The record for the log in `folder`.
    pub(crate) fn encode(&self, folder: &str) -> Bytes {
        let mut slot = Vec::with_capacity(SLOT_BYTES);
        slot.put_u32(0);
        slot.put_u8(VERSION);
        slot.put_slice(&self.topic.0);
        slot.put_i64(self.start.0);
        slot.put_i64(self.end.0);
        slot.put_i32(self.epoch.0);
        slot.put_i64(self.cleaned.from.0);
        slot.put_i64(self.cleaned.until.0);
        slot.put_u64(self.cleaned.bytes);
        slot.put_u16(u16::try_from(folder.len()).expect("a folder name has at most 255 bytes"));
        slot.put_slice(folder.as_bytes());
        slot.put_u8(self.needs_snapshot.into());
        slot.resize(SLOT_BYTES, 0);
        let crc = crc32c::crc32c(&slot[CRC_BYTES..]);
        slot[..CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
        slot.into()
    }

    /// The folder and bound in a record; `None` if the slot is free or corrupt.
    pub(crate) fn decode(mut slot: &[u8]) -> Option<(String, Self)> {
        if slot.len() != SLOT_BYTES
            || slot.get_u32() != crc32c::crc32c(slot)
            || slot.get_u8() != VERSION
        {
            return None;
        }
        let topic = Uuid(slot.get_u128().to_be_bytes());
        let (start, end, epoch) =
            (Offset(slot.get_i64()), Offset(slot.get_i64()), LeaderEpoch(slot.get_i32()));
        let cleaned = CleanedSize {
            from: Offset(slot.get_i64()),
            until: Offset(slot.get_i64()),
            bytes: slot.get_u64(),
        };
        let length = usize::from(slot.get_u16());
        let bound = Self {
            topic,
            start,
            end,
            epoch,
            cleaned,
            needs_snapshot: slot.get(length) == Some(&1),
        };
        let folder = str::from_utf8(slot.get(..length)?).ok()?;
        (is_log_folder(folder) && !folder.contains('/')).then(|| (folder.to_owned(), bound))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_reads_back_and_any_flipped_byte_invalidates_it() {
        let cleaned = CleanedSize { from: Offset(3), until: Offset(9), bytes: 500 };
        let empty = Bound::empty(Uuid(*b"0123456789abcdef"), Offset(3));
        let bound = Bound {
            end: Offset(1 << 40),
            epoch: LeaderEpoch(7),
            cleaned,
            needs_snapshot: true,
            ..empty
        };
        let folder = format!("{}-10", "t".repeat(249));
        let slot = bound.encode(&folder);
        assert_eq!(Bound::decode(&slot), Some((folder, bound)));
        for at in 0..SLOT_BYTES {
            let mut flipped = slot.to_vec();
            flipped[at] ^= 1;
            assert_eq!(Bound::decode(&flipped), None, "byte {at}");
        }
        assert_eq!(Bound::decode(&[0; SLOT_BYTES]), None);
        assert_eq!(Bound::decode(&slot[1..]), None);
    }
}
