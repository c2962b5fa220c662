//! Random record batches with extreme sizes, header counts and compression ratios, in common and
//! unusual encodings.

use crate::consumer::RecordShape;
use bytes::{BufMut as _, Bytes};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{self, BatchHeader, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::structure::PLAIN_BYTES_MAX;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use rand::RngExt as _;
use std::io::Write as _;

/// The most copies of a batch in one request.
const COPIES_MAX: usize = 12;
/// What the copies of a valid batch may cost together, in bytes of LZ4. It keeps an unoptimized
/// build fast.
const COST_MAX: usize = 12 << 20;
/// Larger records are compressed only in pieces, because equal pieces need to be compressed only
/// once.
const WHOLE_BYTES_MAX: usize = 256 << 10;

/// A batch, and what a consumer must find in it if the broker accepts it.
pub(crate) struct Sample {
    pub(crate) bytes: Bytes,
    pub(crate) records: Vec<RecordShape>,
    /// How many partitions of a request get it.
    pub(crate) copies: usize,
    pub(crate) description: String,
}

/// The varints of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Length,
    TimestampDelta,
    OffsetDelta,
    KeyLength,
    ValueLength,
    HeaderCount,
}

/// A field of the first record, and the number of bytes that its varint is padded to.
type Padding = Option<(Field, usize)>;

/// A codec and one of the container formats in use for it.
#[derive(Clone, Debug)]
enum Framing {
    Uncompressed,
    GzipMembers {
        piece: usize,
    },
    SnappyRaw,
    SnappyStream {
        version: i32,
    },
    /// Independent blocks of 64 KiB, as Kafka writes them.
    Lz4Blocks,
    Lz4Frames {
        piece: usize,
        info: FrameInfo,
    },
    Lz4Legacy,
    ZstdFrames {
        piece: usize,
        has_skippable: bool,
    },
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

impl Sample {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        use Compression as C;
        let codec = pick(rng, &[C::None, C::Gzip, C::Snappy, C::Lz4, C::Lz4, C::Zstd]);
        let records = shapes(rng);
        Self::encode(rng, codec, records)
    }

    /// A batch that decompresses to more than the limit. Only two codecs are fast enough for that
    /// in an unoptimized build.
    pub(crate) fn oversized(rng: &mut Rng) -> Self {
        let codec = pick(rng, &[Compression::Lz4, Compression::Zstd]);
        Self::encode(
            rng,
            codec,
            vec![RecordShape { key: Some(1), value: Some(PLAIN_BYTES_MAX), headers: 0 }],
        )
    }

    fn encode(rng: &mut Rng, codec: Compression, records: Vec<RecordShape>) -> Self {
        use Field as F;
        let field = pick(
            rng,
            &[
                F::Length,
                F::TimestampDelta,
                F::OffsetDelta,
                F::KeyLength,
                F::ValueLength,
                F::HeaderCount,
            ],
        );
        let padding = rng.random_ratio(1, 4).then(|| (field, pick(rng, &[5, 6, 10, 11])));
        let mut plain = Vec::new();
        for (index, shape) in records.iter().enumerate() {
            put_record(&mut plain, index, shape, padding.filter(|_| index == 0));
        }
        let framing = Framing::random(rng, codec, plain.len());
        let count = i32::try_from(records.len()).expect("few records");
        let header = BatchHeader {
            attributes: codec.bits(),
            records: count,
            last_offset_delta: count - 1,
            ..ordinary_header()
        };
        let batch = batch::build(header, &framing.compress(&plain));
        // A broker stops at its limit for a request, so copies of a batch above that limit should
        // cost nothing.
        let cost = framing.cost(plain.len()) + 256 * records.len() + 64 * records[0].headers;
        let most = if plain.len() > PLAIN_BYTES_MAX {
            COPIES_MAX
        } else {
            (COST_MAX / cost).clamp(1, COPIES_MAX)
        };
        Self {
            bytes: batch.pieces().map(|piece| &piece[..]).collect::<Vec<_>>().concat().into(),
            description: format!(
                "{count} records, the first {:?} with padding {padding:?}, as {framing:?}",
                records[0]
            ),
            records,
            copies: pick(rng, &[1, most, most]),
        }
    }
}

/// The first record may have a huge value or very many headers. The others are as small as
/// possible.
fn shapes(rng: &mut Rng) -> Vec<RecordShape> {
    let small = [
        (None, 0),
        (Some(0), 1),
        (Some(100), 3),
        (Some(100), 65),
        (Some(70_000), 0),
        (Some(200_000), 0),
    ];
    let (value, headers) = if rng.random_ratio(1, 3) {
        pick(rng, &[(Some(4 << 20), 0), (None, 400_000)])
    } else {
        pick(rng, &small)
    };
    let key = pick(rng, &[None, Some(0), Some(10)]);
    let mut records =
        vec![RecordShape { key, value: None, headers: 0 }; pick(rng, &[1, 1, 3, 2_000])];
    records[0] = RecordShape { key, value, headers };
    records
}

fn ordinary_header() -> BatchHeader {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(1_000_000), &Payload::default());
    *builder.finish(Identity::NONE).header()
}

/// Keys and values are zeros. Headers have an empty name and an empty value.
fn put_record(out: &mut Vec<u8>, index: usize, shape: &RecordShape, padding: Padding) {
    let varint = |field, value| {
        varint(value, padding.filter(|(padded, _)| *padded == field).map_or(1, |(_, bytes)| bytes))
    };
    let zeros = |count: Option<usize>| vec![0; count.unwrap_or(0)];
    let parts = [
        vec![0],
        varint(Field::TimestampDelta, Some(0)),
        varint(Field::OffsetDelta, Some(index)),
        varint(Field::KeyLength, shape.key),
        zeros(shape.key),
        varint(Field::ValueLength, shape.value),
        zeros(shape.value),
        varint(Field::HeaderCount, Some(shape.headers)),
        zeros(Some(2 * shape.headers)),
    ];
    let length = parts.iter().map(Vec::len).sum();
    out.reserve(length + 64);
    out.put_slice(&varint(Field::Length, Some(length)));
    parts.iter().for_each(|part| out.put_slice(part));
}

/// A zigzag varint of at least `bytes_min` bytes. `None` is -1.
fn varint(value: Option<usize>, bytes_min: usize) -> Vec<u8> {
    let (mut out, mut rest) = (Vec::new(), value.map_or(1, |value| value << 1));
    while rest >= 0x80 || out.len() + 1 < bytes_min {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out
}

impl Framing {
    fn random(rng: &mut Rng, codec: Compression, bytes: usize) -> Self {
        let is_small = bytes <= WHOLE_BYTES_MAX;
        let piece =
            if is_small { pick(rng, &[bytes, bytes, bytes.div_ceil(3)]) } else { 128 << 10 };
        match codec {
            Compression::None => Self::Uncompressed,
            Compression::Gzip => Self::GzipMembers { piece },
            Compression::Snappy if is_small && rng.random() => Self::SnappyRaw,
            Compression::Snappy => {
                Self::SnappyStream { version: pick(rng, &[1, 1, 1, 2, 0, i32::MIN]) }
            }
            Compression::Lz4 if !is_small => Self::Lz4Blocks,
            Compression::Lz4 if rng.random_ratio(1, 6) => Self::Lz4Legacy,
            Compression::Lz4 => {
                let info = FrameInfo::new()
                    .block_mode(pick(rng, &[BlockMode::Independent, BlockMode::Linked]))
                    .block_size(pick(
                        rng,
                        &[
                            BlockSize::Max64KB,
                            BlockSize::Max64KB,
                            BlockSize::Max256KB,
                            BlockSize::Max4MB,
                        ],
                    ))
                    .block_checksums(rng.random())
                    .content_checksum(rng.random());
                Self::Lz4Frames { piece, info }
            }
            Compression::Zstd => Self::ZstdFrames { piece, has_skippable: rng.random_ratio(1, 4) },
        }
    }

    /// Roughly how long it takes to decompress `bytes`, in the unit of `COST_MAX`.
    fn cost(&self, bytes: usize) -> usize {
        if let Self::Lz4Frames { info, .. } = self
            && info.block_size == BlockSize::Max4MB
        {
            return COST_MAX;
        }
        if matches!(self, Self::GzipMembers { .. }) { 8 * bytes } else { bytes }
    }

    fn compress(&self, plain: &[u8]) -> Vec<u8> {
        let snappy =
            |piece: &[u8]| snap::raw::Encoder::new().compress_vec(piece).expect("a small piece");
        let lz4_block =
            |piece: &[u8]| prefixed(u32::to_le_bytes, &lz4_flex::block::compress(piece));
        match self {
            Self::Uncompressed => plain.to_vec(),
            Self::GzipMembers { piece } => in_pieces(plain, *piece, |piece| {
                let mut encoder =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder
                    .write_all(piece)
                    .and_then(|()| encoder.finish())
                    .expect("it writes to memory")
            }),
            Self::SnappyRaw => snappy(plain),
            Self::SnappyStream { version } => {
                let blocks =
                    in_pieces(plain, 32 << 10, |piece| prefixed(u32::to_be_bytes, &snappy(piece)));
                [&b"\x82SNAPPY\0"[..], &version.to_be_bytes(), &1i32.to_be_bytes(), &blocks]
                    .concat()
            }
            Self::Lz4Blocks => [
                &b"\x04\x22\x4d\x18\x60\x40\x82"[..],
                &in_pieces(plain, 64 << 10, lz4_block),
                &[0; 4],
            ]
            .concat(),
            Self::Lz4Frames { piece, info } => in_pieces(plain, *piece, |piece| {
                let mut encoder = FrameEncoder::with_frame_info(info.clone(), Vec::new());
                encoder.write_all(piece).expect("it writes to memory");
                encoder.finish().expect("it writes to memory")
            }),
            Self::Lz4Legacy => [&b"\x02\x21\x4c\x18"[..], &lz4_block(plain), &[0; 4]].concat(),
            Self::ZstdFrames { piece, has_skippable } => {
                let skippable: &[u8] =
                    if *has_skippable { b"\x50\x2a\x4d\x18\x01\0\0\0x" } else { b"" };
                [
                    skippable,
                    &in_pieces(plain, *piece, |piece| {
                        zstd::bulk::compress(piece, 1).expect("it writes to memory")
                    }),
                ]
                .concat()
            }
        }
    }
}

/// Compresses each piece by itself. A run of equal pieces is compressed once.
fn in_pieces(plain: &[u8], piece: usize, compress: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
    let pieces: Vec<_> = plain.chunks(piece).collect();
    pieces
        .chunk_by(|a, b| a == b)
        .map(|run| compress(run[0]).repeat(run.len()))
        .collect::<Vec<_>>()
        .concat()
}

fn prefixed(encode: fn(u32) -> [u8; 4], block: &[u8]) -> Vec<u8> {
    [&encode(u32::try_from(block.len()).expect("a small block")), block].concat()
}
