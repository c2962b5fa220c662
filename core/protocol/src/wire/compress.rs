//! The four codecs of record batches, in the framings that Kafka's clients write and read.
//!
//! The caller bounds decompression, so hostile input never costs more than the limit. This module
//! does not parse records.

use std::cell::RefCell;
use std::io::{Read as _, Write as _};

use bytes::Bytes;

use super::batch::Compression;

/// Why bytes cannot be decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadCompression {
    /// They are not what the codec writes.
    Corrupt,
    /// They hold more than the limit.
    TooLarge,
}

/// What `org.xerial.snappy` (the Java clients' library) writes before its blocks: a magic, version
/// 1, compatible with version 1.
const XERIAL_HEADER: &[u8; 16] = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01";
const XERIAL_MAGIC_BYTES: usize = 8;
/// The plain bytes in one of its blocks.
const XERIAL_BLOCK: usize = 32 * 1024;
/// No snappy element yields more plain bytes than this per compressed byte.
const SNAPPY_MAX_RATIO: usize = 32;
const LZ4_MAGIC: &[u8; 4] = b"\x04\x22\x4d\x18";
const LZ4_LEGACY_MAGIC: &[u8; 4] = b"\x02\x21\x4c\x18";
/// The bit in an LZ4 frame's flags that says that no block refers to an earlier one.
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;
/// Kafka's default.
const ZSTD_LEVEL: i32 = 3;
/// For input of unknown size, higher levels allocate up to 800 MiB.
const ZSTD_STREAM_LEVEL_MAX: i32 = 9;
/// A thread does not keep a zstd context that has grown beyond this.
const CONTEXT_BYTES_MAX: usize = 4 << 20;
/// Records up to this size are compressed in one call, which lets zstd size its tables and write
/// the content size.
const PENDING_BYTES_MAX: usize = 2 << 20;

/// Compresses a batch's records; `level` where the codec has levels, otherwise Kafka's default
/// (gzip −1, zstd 3; lz4 knows only its fast level here).
#[must_use]
pub fn compress(codec: Compression, level: Option<i32>, plain: &Bytes) -> Bytes {
    match codec {
        Compression::None => plain.clone(),
        Compression::Gzip | Compression::Snappy | Compression::Lz4 => {
            Stream::new(codec, level).finish(plain)
        }
        Compression::Zstd => zstd(level.unwrap_or(ZSTD_LEVEL), plain),
    }
}

// Creating a context costs more than compressing a small batch. A context's earlier use does not
// affect its output.
thread_local! {
    static COMPRESSOR: RefCell<Option<zstd::bulk::Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<zstd::zstd_safe::DCtx<'static>> = RefCell::new(zstd::zstd_safe::DCtx::create());
}

fn zstd(level: i32, plain: &[u8]) -> Bytes {
    COMPRESSOR.with_borrow_mut(|kept| {
        let compressor = kept.get_or_insert_with(|| {
            zstd::bulk::Compressor::new(level).expect("zstd accepts every level")
        });
        compressor.set_compression_level(level).expect("zstd accepts every level");
        let compressed = compressor.compress(plain).expect("compressing into memory cannot fail");
        if compressor.context_mut().sizeof() > CONTEXT_BYTES_MAX {
            *kept = None;
        }
        compressed.into()
    })
}

fn gzip(level: Option<i32>) -> flate2::write::GzEncoder<Vec<u8>> {
    let level = level
        .and_then(|level| u32::try_from(level).ok())
        .map_or(flate2::Compression::default(), |l| flate2::Compression::new(l.min(9)));
    flate2::write::GzEncoder::new(Vec::new(), level)
}

fn lz4() -> lz4_flex::frame::FrameEncoder<Vec<u8>> {
    // As Kafka: blocks of 64 KiB, independent of each other, without block or content checksums.
    let frame = lz4_flex::frame::FrameInfo::new()
        .block_size(lz4_flex::frame::BlockSize::Max64KB)
        .block_mode(lz4_flex::frame::BlockMode::Independent);
    lz4_flex::frame::FrameEncoder::with_frame_info(frame, Vec::new())
}

/// Appends `plain` to `out` as blocks of the Java clients' framing.
fn put_snappy_blocks(plain: &[u8], out: &mut Vec<u8>) {
    let mut encoder = snap::raw::Encoder::new();
    for block in plain.chunks(XERIAL_BLOCK) {
        let start = out.len();
        out.resize(start + 4 + snap::raw::max_compress_len(block.len()), 0);
        let (prefix, room) = out[start..].split_at_mut(4);
        let len = encoder.compress(block, room).expect("a block is far below snappy's 4 GiB");
        prefix.copy_from_slice(&u32::try_from(len).expect("a block is small").to_be_bytes());
        out.truncate(start + 4 + len);
    }
}

/// Compresses records that arrive in pieces, holding at most [`PENDING_BYTES_MAX`] of them
/// uncompressed.
pub(super) struct Encoder {
    codec: Compression,
    level: Option<i32>,
    pending: Vec<u8>,
    /// Started only for records that do not fit `pending`.
    stream: Option<Stream>,
}

impl Encoder {
    pub(super) fn new(codec: Compression, level: Option<i32>) -> Self {
        Self { codec, level, pending: Vec::new(), stream: None }
    }

    pub(super) fn write(&mut self, piece: &[u8]) {
        for part in piece.chunks(PENDING_BYTES_MAX) {
            if self.pending.len() + part.len() > PENDING_BYTES_MAX {
                self.stream
                    .get_or_insert_with(|| Stream::new(self.codec, self.level))
                    .write(&self.pending);
                self.pending.clear();
            }
            self.pending.extend_from_slice(part);
        }
    }

    /// A lower bound of the final size.
    pub(super) fn written(&self) -> usize {
        self.stream.as_ref().map_or(0, Stream::written)
    }

    pub(super) fn finish(self) -> Bytes {
        match self.stream {
            Some(stream) => stream.finish(&self.pending),
            None => compress(self.codec, self.level, &self.pending.into()),
        }
    }
}

/// A streaming encoder that writes to memory.
enum Stream {
    Plain(Vec<u8>),
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Snappy(Vec<u8>),
    Lz4(Box<lz4_flex::frame::FrameEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Stream {
    fn new(codec: Compression, level: Option<i32>) -> Self {
        match codec {
            Compression::None => Self::Plain(Vec::new()),
            Compression::Gzip => Self::Gzip(Box::new(gzip(level))),
            Compression::Snappy => Self::Snappy(XERIAL_HEADER.to_vec()),
            Compression::Lz4 => Self::Lz4(Box::new(lz4())),
            Compression::Zstd => {
                let level = level.unwrap_or(ZSTD_LEVEL).min(ZSTD_STREAM_LEVEL_MAX);
                Self::Zstd(
                    zstd::stream::write::Encoder::new(Vec::new(), level)
                        .expect("zstd accepts every level"),
                )
            }
        }
    }

    fn write(&mut self, plain: &[u8]) {
        let written = match self {
            Self::Plain(out) => out.write_all(plain),
            Self::Gzip(encoder) => encoder.write_all(plain),
            Self::Snappy(out) => return put_snappy_blocks(plain, out),
            Self::Lz4(encoder) => encoder.write_all(plain),
            Self::Zstd(encoder) => encoder.write_all(plain),
        };
        written.expect("writing to a Vec cannot fail");
    }

    fn written(&self) -> usize {
        match self {
            Self::Plain(out) | Self::Snappy(out) => out.len(),
            Self::Gzip(encoder) => encoder.get_ref().len(),
            Self::Lz4(encoder) => encoder.get_ref().len(),
            Self::Zstd(encoder) => encoder.get_ref().len(),
        }
    }

    fn finish(mut self, last: &[u8]) -> Bytes {
        self.write(last);
        let out = match self {
            Self::Plain(out) | Self::Snappy(out) => Some(out),
            Self::Gzip(encoder) => encoder.finish().ok(),
            Self::Lz4(encoder) => encoder.finish().ok(),
            Self::Zstd(encoder) => encoder.finish().ok(),
        };
        out.expect("writing to a Vec cannot fail").into()
    }
}

/// Why Kafka's Java client cannot read this framing although our decoders can
/// (`Lz4BlockInputStream`, `SnappyInputStream`).
pub(super) fn unsupported_by_kafka(codec: Compression, compressed: &[u8]) -> Option<&'static str> {
    match codec {
        Compression::Lz4 if compressed.starts_with(LZ4_LEGACY_MAGIC) => {
            Some("the legacy LZ4 frame format is not supported")
        }
        Compression::Lz4 => {
            let flags = compressed.strip_prefix(LZ4_MAGIC)?.first()?;
            (flags & LZ4_INDEPENDENT_BLOCKS == 0).then_some(
                "LZ4 frames with linked blocks are not supported; use independent blocks",
            )
        }
        Compression::Snappy => {
            let version =
                compressed.strip_prefix(&XERIAL_HEADER[..XERIAL_MAGIC_BYTES])?.first_chunk()?;
            (i32::from_be_bytes(*version) < 1)
                .then_some("the version in the snappy stream header is below 1")
        }
        Compression::None | Compression::Gzip | Compression::Zstd => None,
    }
}

/// What a decoder may spend on one block before it yields a byte, in the units of
/// [`Work`](super::work::Work).
pub(super) fn block_cost(codec: Compression, compressed: &[u8]) -> u64 {
    let cost = match codec {
        Compression::Snappy => SnappyBlocks::of(compressed)
            .map_while(Result::ok)
            .map(|(_, length)| length)
            .max()
            .unwrap_or(0),
        // The decoder zeroes a buffer of the declared block size, which is much cheaper than
        // filling it.
        Compression::Lz4 => {
            compressed
                .get(LZ4_MAGIC.len() + 1)
                .map_or(0, |descriptor| 1 << (8 + 2 * (descriptor >> 4 & 7)))
                / 8
        }
        Compression::None | Compression::Gzip | Compression::Zstd => 0,
    };
    cost as u64
}

/// Decompresses a batch's records into at most `limit` bytes.
///
/// # Errors
/// `TooLarge` if there is more in them; `Corrupt` if the codec cannot read them.
pub fn decompress(
    codec: Compression,
    compressed: &Bytes,
    limit: usize,
) -> Result<Bytes, BadCompression> {
    match codec {
        Compression::None if compressed.len() > limit => Err(BadCompression::TooLarge),
        Compression::None => Ok(compressed.clone()),
        Compression::Gzip | Compression::Snappy | Compression::Lz4 | Compression::Zstd => {
            with_decoder(codec, compressed, limit, |plain| {
                let mut all = Vec::new();
                plain.read_to_end(&mut all).map_err(|_| BadCompression::Corrupt)?;
                if all.len() > limit { Err(BadCompression::TooLarge) } else { Ok(all.into()) }
            })
        }
    }
}

/// Passes a reader of a batch's decompressed records to `with`. It reads to the end, but never more
/// than one byte beyond the limit.
///
/// # Errors
/// The error of `with`, or `TooLarge` or `Corrupt` if that is known before anything is read.
pub(crate) fn with_decoder<T, E: From<BadCompression>>(
    codec: Compression,
    compressed: &[u8],
    limit: usize,
    with: impl FnOnce(&mut dyn std::io::Read) -> Result<T, E>,
) -> Result<T, E> {
    let most = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
    match codec {
        Compression::None => with(&mut compressed.take(most)),
        Compression::Gzip => with(&mut flate2::bufread::MultiGzDecoder::new(compressed).take(most)),
        Compression::Snappy => with(&mut SnappyReader::new(compressed, limit)?),
        Compression::Lz4 => {
            with(&mut lz4_flex::frame::FrameDecoder::new(compressed.chain(FailAtEnd)).take(most))
        }
        Compression::Zstd => DECOMPRESSOR.with_borrow_mut(|context| {
            let outcome = with(&mut zstd_decoder(context, compressed, limit)?.take(most));
            if context.sizeof() > CONTEXT_BYTES_MAX {
                *context = zstd::zstd_safe::DCtx::create();
            }
            outcome
        }),
    }
}

/// A reader that fails after the end of the input. The lz4 decoder would otherwise take the end of
/// the input for the end of the frame, with or without an end mark.
struct FailAtEnd;

impl std::io::Read for FailAtEnd {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        Err(std::io::ErrorKind::InvalidData.into())
    }
}

fn zstd_decoder<'a>(
    context: &'a mut zstd::zstd_safe::DCtx<'static>,
    compressed: &'a [u8],
    limit: usize,
) -> Result<impl std::io::Read + use<'a>, BadCompression> {
    context
        .reset(zstd::zstd_safe::ResetDirective::SessionAndParameters)
        .map_err(|_| BadCompression::Corrupt)?;
    let mut decoder = zstd::stream::read::Decoder::with_context(compressed, context);
    // A frame may ask for a window of up to 128 MiB in a few bytes. No window need be larger than
    // what it unpacks to; 8 MiB is what the ordinary levels use, whatever the size.
    let window = limit.max(1).next_power_of_two().ilog2().clamp(23, 27);
    decoder.window_log_max(window).map_err(|_| BadCompression::Corrupt)?;
    Ok(decoder)
}

/// The blocks of both snappy framings in use, each with its declared decompressed length: the Java
/// clients' many blocks, or one raw block as librdkafka and others write.
#[derive(Clone)]
struct SnappyBlocks<'a> {
    /// `None` after the last block, and after an error.
    rest: Option<&'a [u8]>,
    is_framed: bool,
}

impl<'a> SnappyBlocks<'a> {
    fn of(compressed: &'a [u8]) -> Self {
        match compressed.split_at_checked(XERIAL_HEADER.len()) {
            Some((header, rest)) if header.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_BYTES]) => {
                Self { rest: Some(rest), is_framed: true }
            }
            Some(_) | None => Self { rest: Some(compressed), is_framed: false },
        }
    }

    fn split(&mut self, bytes: &'a [u8]) -> Option<(&'a [u8], usize)> {
        let (block, rest) = if self.is_framed {
            let (length, after) = bytes.split_first_chunk()?;
            after.split_at_checked(u32::from_be_bytes(*length) as usize)?
        } else {
            (bytes, &[][..])
        };
        // The sender declares the length: do not allocate more than the block can hold.
        let length = snap::raw::decompress_len(block)
            .ok()
            .filter(|length| *length <= block.len().saturating_mul(SNAPPY_MAX_RATIO))?;
        self.rest = self.is_framed.then_some(rest);
        Some((block, length))
    }
}

impl<'a> Iterator for SnappyBlocks<'a> {
    type Item = Result<(&'a [u8], usize), BadCompression>;

    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.rest.take().filter(|rest| !(self.is_framed && rest.is_empty()))?;
        Some(self.split(bytes).ok_or(BadCompression::Corrupt))
    }
}

/// Decompresses snappy one block at a time.
struct SnappyReader<'a> {
    blocks: SnappyBlocks<'a>,
    block: std::io::Cursor<Vec<u8>>,
}

impl<'a> SnappyReader<'a> {
    fn new(compressed: &'a [u8], limit: usize) -> Result<Self, BadCompression> {
        let blocks = SnappyBlocks::of(compressed);
        blocks.clone().try_fold(limit, |left, block| {
            left.checked_sub(block?.1).ok_or(BadCompression::TooLarge)
        })?;
        Ok(Self { blocks, block: std::io::Cursor::default() })
    }
}

impl std::io::Read for SnappyReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        while self.block.position() == self.block.get_ref().len() as u64 {
            let Some(Ok((compressed, length))) = self.blocks.next() else { return Ok(0) };
            self.block.set_position(0);
            self.block.get_mut().resize(length, 0);
            if snap::raw::Decoder::new().decompress(compressed, self.block.get_mut())? != length {
                return Err(std::io::ErrorKind::InvalidData.into());
            }
        }
        self.block.read(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PACKED: [Compression; 4] =
        [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    fn text(bytes: usize) -> Bytes {
        b"every good log deserves a reader; "
            .iter()
            .copied()
            .cycle()
            .take(bytes)
            .collect::<Vec<u8>>()
            .into()
    }

    #[test]
    fn every_codec_round_trips() {
        for codec in PACKED {
            for bytes in [0, 1, 100, XERIAL_BLOCK, XERIAL_BLOCK + 1, 300_000] {
                let compressed = compress(codec, None, &text(bytes));
                assert_eq!(
                    decompress(codec, &compressed, bytes),
                    Ok(text(bytes)),
                    "{codec:?} {bytes}"
                );
                assert!(bytes < 100 || compressed.len() < bytes, "{codec:?} {bytes}");
            }
        }
    }

    #[test]
    fn compression_levels_are_applied_where_supported() {
        let plain: Bytes = (0..200_000u32)
            .flat_map(|i| (i.wrapping_mul(2_654_435_761) >> 20).to_le_bytes())
            .collect::<Vec<u8>>()
            .into();
        for codec in [Compression::Gzip, Compression::Zstd] {
            let [fast, best] = [1, 9].map(|level| compress(codec, Some(level), &plain));
            assert!(best.len() < fast.len(), "{codec:?}");
            assert_eq!(decompress(codec, &best, plain.len()), Ok(plain.clone()));
        }
    }

    #[test]
    fn a_bomb_stops_at_the_limit() {
        for codec in PACKED {
            let compressed = compress(codec, None, &Bytes::from(vec![0; 1 << 20]));
            assert_eq!(
                decompress(codec, &compressed, 1 << 16),
                Err(BadCompression::TooLarge),
                "{codec:?}"
            );
        }
    }

    #[test]
    fn a_raw_snappy_block_is_read_too() {
        let plain = text(100_000);
        let raw = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
        assert_eq!(decompress(Compression::Snappy, &raw.into(), 1 << 20), Ok(plain));
        // Five bytes that claim 4 GiB.
        let boast = Bytes::from_static(b"\xff\xff\xff\xff\x0f");
        assert_eq!(
            decompress(Compression::Snappy, &boast, usize::MAX),
            Err(BadCompression::Corrupt)
        );
        let zeros = snap::raw::Encoder::new().compress_vec(&[0; 1 << 20]).unwrap();
        assert_eq!(
            decompress(Compression::Snappy, &zeros.into(), 1 << 20).map(|b| b.len()),
            Ok(1 << 20),
            "the ratio bound admits the densest block"
        );
    }

    proptest! {
        #[test]
        fn corrupt_input_fails_or_stays_within_the_limit(flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8), cut in any::<prop::sample::Index>(), which in 0..4usize) {
            let mut compressed = compress(PACKED[which], None, &text(5000)).to_vec();
            for (at, value) in flips {
                let at = at.index(compressed.len());
                compressed[at] = value;
            }
            compressed.truncate(cut.index(compressed.len()) + 1);
            if let Ok(plain) = decompress(PACKED[which], &compressed.into(), 6000) {
                prop_assert!(plain.len() <= 6000);
            }
        }

        #[test]
        fn random_input_fails_or_stays_within_the_limit(noise in prop::collection::vec(any::<u8>(), 0..200), which in 0..4usize) {
            if let Ok(plain) = decompress(PACKED[which], &noise.into(), 1000) {
                prop_assert!(plain.len() <= 1000);
            }
        }
    }
}
