//! The journal's files: a sequence of frames, one for each commit, with the appends that it made
//! durable (docs/internals/adr/0014).

use crate::format::names::is_log_folder;
use bytes::{Buf as _, BufMut as _, Bytes};
use klamm_protocol::id::Offset;
use klamm_protocol::required;

/// The two files, which generations use in turn.
pub const JOURNAL_FILES: [&str; 2] = ["journal-0.wal", "journal-1.wal"];

const VERSION: u8 = 1;
const CRC_BYTES: usize = 4;
pub(crate) const VERSION_AT: u64 = CRC_BYTES as u64;
/// The checksum, version, generation id and length of the entries.
pub(crate) const HEADER_BYTES: usize = CRC_BYTES + 1 + 8 + 4;
/// An entry without its folder name and data.
const ENTRY_BYTES: usize = 2 + 8 + 8 + 4;

/// Bytes that were appended to a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) folder: String,
    pub(crate) segment: Offset,
    pub(crate) position: u64,
    pub(crate) data: Bytes,
}

impl Entry {
    pub(crate) fn encoded_len(folder: &str, data_bytes: usize) -> u64 {
        (ENTRY_BYTES + folder.len() + data_bytes) as u64
    }

    fn decode(body: &mut Bytes) -> Option<Self> {
        let (folder_len, segment) =
            (usize::from(body.try_get_u16().ok()?), Offset(body.try_get_i64().ok()?));
        let (position, data_len) = (body.try_get_u64().ok()?, body.try_get_u32().ok()? as usize);
        let folder = str::from_utf8(body.get(..folder_len)?)
            .ok()
            .filter(|name| is_log_folder(name) && !name.contains('/'))?
            .to_owned();
        body.advance(folder_len);
        (data_len <= body.len() && position <= u64::from(u32::MAX)).then(|| Self {
            folder,
            segment,
            position,
            data: body.split_to(data_len),
        })
    }
}

/// A frame, in pieces that share the data of the entries.
pub(crate) fn encode(generation: u64, entries: Vec<Entry>) -> Vec<Bytes> {
    let len: u64 =
        entries.iter().map(|entry| Entry::encoded_len(&entry.folder, entry.data.len())).sum();
    let mut pieces = Vec::with_capacity(2 * entries.len() + 2);
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.put_u32(0);
    header.put_u8(VERSION);
    header.put_u64(generation);
    header.put_u32(u32::try_from(len).expect("staged bytes are bounded"));
    pieces.push(Bytes::new());
    for Entry { folder, segment, position, data } in entries {
        let mut fields = Vec::with_capacity(ENTRY_BYTES + folder.len());
        fields.put_u16(u16::try_from(folder.len()).expect("a folder name has at most 255 bytes"));
        fields.put_i64(segment.0);
        fields.put_u64(position);
        fields.put_u32(u32::try_from(data.len()).expect("staged bytes are bounded"));
        fields.put_slice(folder.as_bytes());
        pieces.extend([fields.into(), data]);
    }
    let crc = pieces
        .iter()
        .fold(crc32c::crc32c(&header[CRC_BYTES..]), |crc, piece| crc32c::crc32c_append(crc, piece));
    header[..CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
    pieces[0] = header.into();
    pieces
}

/// The generation id and the total length of the frame that begins with `bytes`, if it looks like
/// one.
pub(crate) fn peek(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut header = bytes.get(CRC_BYTES..HEADER_BYTES)?;
    (header.get_u8() == VERSION)
        .then(|| (header.get_u64(), HEADER_BYTES + header.get_u32() as usize))
}

/// The entries of a whole frame. `None` if it is torn or corrupt.
pub(crate) fn decode(mut frame: Bytes) -> Option<Vec<Entry>> {
    if peek(&frame)?.1 != frame.len()
        || !required!(JournalChecksumIgnored, frame.get_u32() == crc32c::crc32c(&frame))
    {
        return None;
    }
    frame.advance(HEADER_BYTES - CRC_BYTES);
    std::iter::from_fn(|| (!frame.is_empty()).then(|| Entry::decode(&mut frame))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(folder: &str) -> Entry {
        Entry {
            folder: folder.to_owned(),
            segment: Offset(1 << 40),
            position: 77,
            data: Bytes::from_static(b"batch"),
        }
    }

    #[test]
    fn a_frame_reads_back_and_any_flipped_or_missing_byte_invalidates_it() {
        let entries = vec![entry("t-0"), entry("other-12")];
        let frame = encode(9, entries.clone()).concat();
        assert_eq!(
            (peek(&frame), decode(frame.clone().into())),
            (Some((9, frame.len())), Some(entries))
        );
        for at in 0..frame.len() {
            let mut flipped = frame.clone();
            flipped[at] ^= 1;
            assert_eq!(
                (decode(flipped.into()), decode(frame[..at].to_vec().into())),
                (None, None),
                "byte {at}"
            );
        }
        assert_eq!(peek(&[0; HEADER_BYTES]), None);
    }

    #[test]
    fn an_entry_cannot_name_a_file_outside_a_log() {
        for folder in ["../t-0", "meta.properties", ""] {
            assert_eq!(decode(encode(1, vec![entry(folder)]).concat().into()), None, "{folder}");
        }
    }
}
