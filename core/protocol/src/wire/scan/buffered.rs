//! The scanner's fast path: parses an ordinary record that lies completely in the buffer.
//!
//! It accepts a subset of what the streaming path accepts, and leaves everything else to it,
//! including all errors.

use super::{Body, Head};
use crate::time::Timestamp;
use crate::wire::batch::BatchHeader;

/// The CPU budget is charged after a record is parsed, so the work before that must be bounded.
const HEADERS_MAX: u64 = 64;
/// Longer varints are rare, and some of them are errors.
const VARINT_BYTES_MAX: usize = 4;

pub(super) struct Record<'a> {
    pub(super) head: Head,
    pub(super) body: Body,
    /// Empty if it is null.
    pub(super) key: &'a [u8],
    pub(super) headers: u64,
    /// The encoded size, including the length prefix.
    pub(super) bytes: usize,
}

/// Parses the record at the start of `buffer`, which is record number `index` of the batch.
#[inline]
pub(super) fn parse<'a>(buffer: &'a [u8], batch: &BatchHeader, index: i32) -> Option<Record<'a>> {
    let mut rest = buffer;
    let length = usize::try_from(varint(&mut rest)?).ok()?;
    let (record, following) = rest.split_at_checked(length)?;
    let (_attributes, mut rest) = record.split_first()?;
    let create_time = Timestamp(batch.base_timestamp.0.wrapping_add(varint(&mut rest)?.into()));
    let offset_delta =
        varint(&mut rest).filter(|delta| (0..=batch.last_offset_delta).contains(delta))?;
    let key = field(&mut rest)?;
    let body = Body { has_key: key.is_some(), has_value: field(&mut rest)?.is_some() };
    let headers = u64::try_from(varint(&mut rest)?).ok().filter(|count| *count <= HEADERS_MAX)?;
    for _ in 0..headers {
        field(&mut rest).filter(Option::is_some)?;
        field(&mut rest)?;
    }
    let head = Head { index, bytes: length, offset_delta, create_time };
    rest.is_empty().then_some(Record {
        head,
        body,
        key: key.unwrap_or_default(),
        headers,
        bytes: buffer.len() - following.len(),
    })
}

/// Reads a length and that many bytes. The inner `None` is a null field.
#[inline(always)]
fn field<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint(rest)? {
        -1 => Some(None),
        length => rest.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

#[inline(always)]
fn varint(rest: &mut &[u8]) -> Option<i32> {
    let mut value = 0;
    for index in 0..VARINT_BYTES_MAX {
        let byte = *rest.split_off_first()?;
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}
