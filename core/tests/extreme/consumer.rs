//! A model of how Kafka's Java consumer reads the records of a batch. It shares no framing or
//! record code with the broker.

use klamm_protocol::wire::batch::{Batch, Compression};
use std::io::Read;

/// The lengths of a record's key and value (`None` is null), and its number of headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordShape {
    pub(crate) key: Option<usize>,
    pub(crate) value: Option<usize>,
    pub(crate) headers: usize,
}

/// The error says why the consumer would throw an exception.
type Outcome<T> = Result<T, &'static str>;

const CORRUPT: &str = "the codec cannot decompress the records";

pub(crate) fn read(batch: &Batch) -> Outcome<Vec<RecordShape>> {
    let packed = batch.records();
    let plain = match batch.header().compression().ok_or("unknown codec")? {
        Compression::None => packed.to_vec(),
        Compression::Gzip => read_all(flate2::bufread::MultiGzDecoder::new(&packed[..]))?,
        Compression::Snappy => snappy(&packed)?,
        Compression::Lz4 => lz4(&packed)?,
        Compression::Zstd => {
            read_all(zstd::stream::read::Decoder::new(&packed[..]).map_err(|_| CORRUPT)?)?
        }
    };
    let mut rest = &plain[..];
    let records = (0..batch.header().records).map(|_| record(&mut rest)).collect::<Outcome<_>>()?;
    if rest.is_empty() { Ok(records) } else { Err("bytes follow the last record") }
}

fn read_all(mut decoder: impl Read) -> Outcome<Vec<u8>> {
    let mut plain = Vec::new();
    decoder.read_to_end(&mut plain).map_err(|_| CORRUPT)?;
    Ok(plain)
}

/// As `SnappyInputStream`: a stream header and blocks, or else one raw block.
fn snappy(packed: &[u8]) -> Outcome<Vec<u8>> {
    let block = |bytes: &[u8]| snap::raw::Decoder::new().decompress_vec(bytes).map_err(|_| CORRUPT);
    let Some(mut rest) = packed.strip_prefix(b"\x82SNAPPY\0") else { return block(packed) };
    let (version, _compatible) = (i32::from_be_bytes(array(&mut rest)?), take(&mut rest, 4)?);
    if version < 1 {
        return Err("incompatible snappy stream version");
    }
    let mut plain = Vec::new();
    while !rest.is_empty() {
        let length = u32::from_be_bytes(array(&mut rest)?);
        plain.append(&mut block(take(&mut rest, length as usize)?)?);
    }
    Ok(plain)
}

/// As `Lz4BlockInputStream`: one frame of independent blocks. Checksums are skipped.
fn lz4(packed: &[u8]) -> Outcome<Vec<u8>> {
    const STORED: u32 = 1 << 31;
    let mut rest = packed.strip_prefix(b"\x04\x22\x4d\x18").ok_or("invalid LZ4 magic bytes")?;
    let [flags, descriptor] = array(&mut rest)?;
    let [is_independent, has_block_checksums, has_content_size] =
        [0x20, 0x10, 0x08].map(|bit| flags & bit != 0);
    if !is_independent {
        return Err("dependent LZ4 blocks are unsupported");
    }
    take(&mut rest, if has_content_size { 9 } else { 1 })?;
    let (mut plain, mut buffer) = (Vec::new(), vec![0; 1 << (8 + 2 * (descriptor >> 4 & 7))]);
    loop {
        let size = u32::from_le_bytes(array(&mut rest)?);
        let block = take(&mut rest, (size & !STORED) as usize)?;
        if block.is_empty() {
            return Ok(plain);
        }
        if size & STORED == 0 {
            let length =
                lz4_flex::block::decompress_into(block, &mut buffer).map_err(|_| CORRUPT)?;
            plain.extend_from_slice(&buffer[..length]);
        } else {
            plain.extend_from_slice(block);
        }
        take(&mut rest, if has_block_checksums { 4 } else { 0 })?;
    }
}

/// As `DefaultRecord.readFrom`.
fn record(rest: &mut &[u8]) -> Outcome<RecordShape> {
    let size = length(rest)?.ok_or("negative record length")?;
    let body = &mut take(rest, size)?;
    let (_attributes, _timestamp_delta, _offset_delta) =
        (take(body, 1)?, varint(body, 10)?, varint(body, 5)?);
    let shape = RecordShape {
        key: field(body)?,
        value: field(body)?,
        headers: length(body)?.ok_or("negative header count")?,
    };
    for _ in 0..shape.headers {
        field(body)?.ok_or("null header name")?;
        field(body)?;
    }
    if body.is_empty() { Ok(shape) } else { Err("a record is shorter than its length") }
}

/// Skips a length and that many bytes.
fn field(rest: &mut &[u8]) -> Outcome<Option<usize>> {
    let length = length(rest)?;
    take(rest, length.unwrap_or(0))?;
    Ok(length)
}

/// `None` if it is negative.
fn length(rest: &mut &[u8]) -> Outcome<Option<usize>> {
    let zigzag = varint(rest, 5)? as u32;
    Ok((zigzag & 1 == 0).then_some(zigzag as usize >> 1))
}

/// As `ByteUtils`, which reads at most 5 bytes of a varint and 10 of a varlong.
fn varint(rest: &mut &[u8], bytes_max: u32) -> Outcome<u64> {
    let mut value = 0;
    for index in 0..bytes_max {
        let byte = take(rest, 1)?[0];
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err("a varint is too long")
}

fn array<const N: usize>(rest: &mut &[u8]) -> Outcome<[u8; N]> {
    Ok(take(rest, N)?.try_into().expect("N bytes were taken"))
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Outcome<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(count).ok_or("the data ends prematurely")?;
    *rest = after;
    Ok(taken)
}
