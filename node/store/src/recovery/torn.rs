//! Tells a torn write from corruption above the durable bound, which a power loss can leave a
//! second behind the acknowledgements (docs/internals/adr/0008).
//!
//! A torn write leaves a file that is too short, or sectors that read as zeros. A batch that is
//! complete and has neither was corrupted later.

use bytes::{Buf as _, Bytes};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::guard;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::batch::{Batch, BatchHeader, CRC_FROM, HEADER_BYTES};

const SECTOR: usize = 512;
/// The base offset and the length, which counts the bytes after it.
const PREFIX_BYTES: usize = 12;

/// `tail` is the rest of a segment from byte `position` on, where a batch with base offset `next`
/// is expected but invalid.
pub(super) fn is_corrupt(tail: &Bytes, position: u64, next: Offset) -> bool {
    if tail.len() < HEADER_BYTES {
        return false;
    }
    let to_boundary = SECTOR - (position % SECTOR as u64) as usize;
    let (base, zeros) = (
        Offset((&tail[..]).get_i64()),
        tail.iter().take(SECTOR).take_while(|byte| **byte == 0).count(),
    );
    // The checksum can still match, if the lost sector held only fields before it. The leading
    // zeros of an offset are no sign of a loss.
    if zeros >= to_boundary && next.0.to_be_bytes().iter().take(to_boundary).any(|byte| *byte != 0)
    {
        return false;
    }
    if matches_checksum(tail) {
        return true;
    }
    if zeros >= PREFIX_BYTES {
        return false;
    }
    let end = match BatchHeader::read(tail) {
        Ok(header) if base >= next => Some(header.bytes as usize).filter(|end| *end <= tail.len()),
        Ok(_) | Err(_) => (HEADER_BYTES..tail.len()).find(|at| {
            BatchHeader::read(&tail[*at..]).is_ok() && Batch::first(&tail.slice(*at..)).is_ok()
        }),
    };
    let is_lost = |sector: usize| tail[sector..].iter().take(SECTOR).all(|byte| *byte == 0);
    end.is_some_and(|end| {
        !guard!(LostSectorTakenForCorruption, (to_boundary..end).step_by(SECTOR).any(is_lost))
    })
}

/// Whether the records are intact, so that a field before the checksum must be wrong. One byte of
/// the length may be.
fn matches_checksum(tail: &[u8]) -> bool {
    let (length, stored) = ((&tail[8..]).get_u32(), (&tail[CRC_FROM - 4..]).get_u32());
    let lengths = [0, 8, 16, 24]
        .into_iter()
        .flat_map(|shift| (0..=0xff_u32).map(move |mask| length ^ (mask << shift)));
    let ends: SortedSet<usize> = lengths
        .map(|it| it as usize + PREFIX_BYTES)
        .filter(|end| (HEADER_BYTES..=tail.len()).contains(end))
        .collect();
    let (mut checked, mut actual) = (CRC_FROM, 0);
    ends.into_iter().any(|end| {
        (actual, checked) = (crc32c::crc32c_append(actual, &tail[checked..end]), end);
        actual == stored
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::batch;

    const NEXT: Offset = Offset(1000);
    const POSITION: usize = 300;

    /// Batches of several sectors each, and the size of one.
    fn batches(count: i64) -> (Vec<u8>, usize) {
        let all: Vec<Batch> =
            (0..count).map(|n| batch(NEXT.0 + 10 * n, 3, 10, 1000, 150)).collect();
        (
            all.iter().flat_map(Batch::pieces).flatten().copied().collect(),
            all[0].header().bytes as usize,
        )
    }

    fn corrupt(bytes: &[u8]) -> bool {
        is_corrupt(&Bytes::copy_from_slice(bytes), POSITION as u64, NEXT)
    }

    #[test]
    fn any_flipped_byte_of_a_complete_batch_is_corruption() {
        let (whole, size) = batches(2);
        for (at, kept) in
            (0..size).flat_map(|at| [size, size + 100, 2 * size].map(|kept| (at, kept)))
        {
            let mut bytes = whole[..kept].to_vec();
            bytes[at] ^= 0x84;
            assert!(corrupt(&bytes), "byte {at} of {kept}");
        }
    }

    #[test]
    fn a_flipped_header_is_corruption_wherever_a_sector_ends_in_it() {
        let (whole, _) = batches(2);
        // With the second offset, the batch follows a gap.
        for (next, to_boundary) in [NEXT, NEXT.plus(-5)]
            .into_iter()
            .flat_map(|next| (1..=CRC_FROM).map(move |len| (next, len)))
        {
            for at in 0..HEADER_BYTES {
                let mut bytes = whole.clone();
                bytes[at] ^= 0x84;
                assert!(
                    is_corrupt(&bytes.into(), (SECTOR - to_boundary) as u64, next),
                    "byte {at}, {to_boundary} in the first sector"
                );
            }
        }
    }

    #[test]
    fn a_destroyed_header_is_corruption_if_a_valid_batch_follows() {
        let (mut bytes, size) = batches(2);
        bytes[..40].fill(0x55);
        assert!(corrupt(&bytes) && !corrupt(&bytes[..size]));
    }

    #[test]
    fn a_short_file_or_a_sector_of_zeros_is_a_torn_write() {
        let (whole, size) = batches(2);
        assert!((0..size).all(|kept| !corrupt(&whole[..kept])));
        for position in 0..SECTOR {
            for sector in (0..position + size - 1).step_by(SECTOR) {
                let mut bytes = whole.clone();
                bytes[sector.saturating_sub(position)..sector + SECTOR - position].fill(0);
                for kept in [size, 2 * size].into_iter().filter(|_| bytes[..size] != whole[..size])
                {
                    let tail = Bytes::copy_from_slice(&bytes[..kept]);
                    assert!(
                        !is_corrupt(&tail, position as u64, NEXT),
                        "the sector at byte {sector}, of a batch at byte {position}"
                    );
                }
            }
        }
    }
}
