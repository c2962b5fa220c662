//! The record batch (magic 2): read its header, check it once at the edge, stamp it without
//! touching its records.
//!
//! The checksum starts at byte 21, so base offset, length and leader epoch are rewritten in 16
//! fresh bytes before the untouched network buffer. Source: Kafka's `DefaultRecordBatch`. Never
//! decodes a record: that is `record.rs`.

use crate::checksum::Checksum;
use crate::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::time::Timestamp;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes of a batch before its records.
pub const HEADER_BYTES: usize = 61;
/// Bytes of base offset and length: what must be read to know how long a batch is.
pub const PREFIX_BYTES: usize = 12;
/// The bytes that a stamp replaces: base offset, length, leader epoch.
const STAMP_BYTES: usize = 16;
/// The attributes that name the codec.
const CODEC_BITS: i16 = 7;
/// The attribute of a batch whose records have the time of its append (`LogAppendTime`).
const APPEND_TIME: i16 = 0x08;
/// The attribute of a batch that belongs to a transaction.
pub const TRANSACTIONAL: i16 = 0x10;
/// The attribute of a batch that holds transaction markers or other control records.
pub(super) const CONTROL: i16 = 0x20;
/// The attribute of a batch whose base timestamp is its delete horizon (KIP-534).
const HORIZON: i16 = 0x40;
/// Where the checksummed part begins.
pub const CRC_FROM: usize = 21;

/// How a batch's records are compressed: the low three bits of its attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// gzip
    Gzip,
    /// snappy
    Snappy,
    /// lz4 (frame format)
    Lz4,
    /// zstd
    Zstd,
}

impl Compression {
    /// The codec in the attributes. `None` for an unassigned number.
    #[must_use]
    pub fn of(attributes: i16) -> Option<Self> {
        Some(match attributes & CODEC_BITS {
            0 => Self::None,
            1 => Self::Gzip,
            2 => Self::Snappy,
            3 => Self::Lz4,
            4 => Self::Zstd,
            _ => return None,
        })
    }

    /// Its number in the attributes.
    #[must_use]
    pub fn bits(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }
}

/// A batch's fields before its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BatchHeader {
    /// The first record's offset.
    pub base_offset: Offset,
    /// Bytes of the whole batch, its prefix included.
    pub bytes: u32,
    /// The leader epoch in which it was appended.
    pub leader_epoch: LeaderEpoch,
    /// CRC-32C of everything from the attributes on.
    pub crc: u32,
    /// Compression, timestamp type, transactional, control, delete horizon.
    pub attributes: i16,
    /// The last record's offset minus the base offset.
    pub last_offset_delta: i32,
    /// The first record's time (or the delete horizon, where the attributes say so).
    pub base_timestamp: Timestamp,
    /// The largest time of its records, or the append time.
    pub max_timestamp: Timestamp,
    /// The producer id, or `ProducerId::NONE` if not idempotent.
    pub producer_id: ProducerId,
    /// The producer's incarnation.
    pub producer_epoch: ProducerEpoch,
    /// The first record's sequence; −1 if not idempotent.
    pub base_sequence: Sequence,
    /// How many records it holds; compaction may leave fewer than the offsets it spans.
    pub records: i32,
}

/// Why bytes are not a valid batch. The cause depends on their source: a client or the local disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BadBatch {
    /// Fewer bytes than the batch, or its header, needs.
    Short,
    /// A length that no batch can have.
    Length(i32),
    /// Not magic 2.
    Magic(i8),
    /// The checksum does not match.
    Crc {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the actual bytes.
        actual: u32,
    },
    /// More than one batch where exactly one is required, or trailing bytes.
    NotOne,
    /// No records, or a count or last offset delta that does not fit them.
    Count,
    /// An unknown compression codec.
    Codec,
    /// Records that do not have the structure which the header claims.
    Records,
}

impl std::fmt::Display for BadBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Short => f.write_str("it is incomplete"),
            Self::Length(length) => write!(f, "invalid length {length}"),
            Self::Magic(magic) => write!(f, "unsupported magic byte {magic}"),
            Self::Crc { stored, actual } => {
                write!(f, "checksum mismatch (stored {stored:#010x}, computed {actual:#010x})")
            }
            Self::NotOne => f.write_str("expected exactly one batch"),
            Self::Count => f.write_str("invalid record count"),
            Self::Codec => f.write_str("unknown compression codec"),
            Self::Records => f.write_str("malformed records"),
        }
    }
}

impl BatchHeader {
    /// Reads the header at the start of `bytes`, which may end anywhere after it. Does not check
    /// the checksum.
    ///
    /// # Errors
    /// `Short`, `Length` or `Magic`.
    pub fn read(mut bytes: &[u8]) -> Result<Self, BadBatch> {
        if bytes.len() < CRC_FROM - 4 {
            return Err(BadBatch::Short);
        }
        let base_offset = Offset(bytes.get_i64());
        let length = bytes.get_i32();
        let leader_epoch = LeaderEpoch(bytes.get_i32());
        let magic = bytes.get_i8();
        if magic != 2 {
            return Err(BadBatch::Magic(magic));
        }
        if length < (HEADER_BYTES - PREFIX_BYTES) as i32 {
            return Err(BadBatch::Length(length));
        }
        if bytes.len() < HEADER_BYTES - 17 {
            return Err(BadBatch::Short);
        }
        Ok(Self {
            base_offset,
            bytes: length as u32 + PREFIX_BYTES as u32,
            leader_epoch,
            crc: bytes.get_u32(),
            attributes: bytes.get_i16(),
            last_offset_delta: bytes.get_i32(),
            base_timestamp: Timestamp(bytes.get_i64()),
            max_timestamp: Timestamp(bytes.get_i64()),
            producer_id: ProducerId(bytes.get_i64()),
            producer_epoch: ProducerEpoch(bytes.get_i16()),
            base_sequence: Sequence(bytes.get_i32()),
            records: bytes.get_i32(),
        })
    }

    /// The last record's offset.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        self.offset_at(i64::from(self.last_offset_delta))
    }

    /// The offset `delta` records into the batch. Saturates: no checksum covers the base offset, so
    /// it may be anything.
    pub(super) fn offset_at(&self, delta: i64) -> Offset {
        Offset(self.base_offset.0.saturating_add(delta))
    }

    /// The offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.offset_at(i64::from(self.last_offset_delta) + 1)
    }

    /// The last record's sequence.
    #[must_use]
    pub fn last_sequence(&self) -> Sequence {
        self.base_sequence.plus(self.last_offset_delta)
    }

    /// The codec of its records. `None` for an unassigned number.
    #[must_use]
    pub fn compression(&self) -> Option<Compression> {
        Compression::of(self.attributes)
    }

    /// Whether its times are append times.
    #[must_use]
    pub fn is_log_append_time(&self) -> bool {
        self.attributes & APPEND_TIME != 0
    }

    /// Whether it belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether it holds a marker or another control record, which consumers are not shown.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// The time after which its tombstones may be removed, if compaction has set one (KIP-534).
    #[must_use]
    pub fn delete_horizon(&self) -> Option<Timestamp> {
        (self.attributes & HORIZON != 0).then_some(self.base_timestamp)
    }

    /// The header with that delete horizon. The records' timestamps are relative to it.
    #[must_use]
    pub(super) fn with_delete_horizon(self, horizon: Timestamp) -> Self {
        Self { attributes: self.attributes | HORIZON, base_timestamp: horizon, ..self }
    }

    /// The header for an empty batch, without a codec or a delete horizon.
    #[must_use]
    pub(super) fn without_records(self) -> Self {
        let attributes = self.attributes & !(HORIZON | CODEC_BITS);
        Self { attributes, base_timestamp: self.max_timestamp, records: 0, ..self }
    }

    /// Whether an idempotent producer made it.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.producer_id != ProducerId::NONE
    }

    /// Adds all bytes of a verified batch to `checksum`, without reading its records again.
    pub fn add_batch_to(&self, checksum: &mut Checksum) {
        checksum.update(&self.encode()[..CRC_FROM]);
        checksum.join(self.crc, self.bytes - CRC_FROM as u32);
    }
}

/// A complete batch whose checksum was valid when it was created. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Batch {
    header: BatchHeader,
    /// The new bytes of a stamp. Empty while the original ones apply.
    head: Bytes,
    /// The rest, as it was received.
    body: Bytes,
}

impl Batch {
    /// A copy with its own bytes, so that it does not keep the buffer it was sliced from alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self {
            header: self.header,
            head: Bytes::copy_from_slice(&self.head),
            body: Bytes::copy_from_slice(&self.body),
        }
    }

    /// Takes the batch at the start of `bytes`, checking its checksum; what follows it is left
    /// alone.
    ///
    /// # Errors
    /// Any `BadBatch` but `NotOne`.
    pub fn first(bytes: &Bytes) -> Result<Self, BadBatch> {
        let header = BatchHeader::read(bytes)?;
        let length = header.bytes as usize;
        if bytes.len() < length {
            return Err(BadBatch::Short);
        }
        let actual = Checksum::of(&bytes[CRC_FROM..length]).value();
        if actual != header.crc {
            return Err(BadBatch::Crc { stored: header.crc, actual });
        }
        if header.records < 0 || header.last_offset_delta < 0 {
            return Err(BadBatch::Count);
        }
        Ok(Self { header, head: Bytes::new(), body: bytes.slice(..length) })
    }

    /// Takes all batches of `bytes`; a batch cut off at the end is left out, as a fetch may cut
    /// one.
    ///
    /// # Errors
    /// Any `BadBatch` but `NotOne`.
    pub fn all(bytes: &Bytes) -> Result<Vec<Self>, BadBatch> {
        match Self::readable(bytes) {
            (batches, BadBatch::Short) => Ok(batches),
            (_, bad) => Err(bad),
        }
    }

    /// Reads the batches at the start of `bytes` up to the first invalid one, and returns that
    /// one's error. The error is `Short` if nothing or only part of a batch remains.
    #[must_use]
    pub fn readable(bytes: &Bytes) -> (Vec<Self>, BadBatch) {
        let mut rest = bytes.clone();
        let mut batches = Vec::new();
        loop {
            match Self::first(&rest) {
                Ok(batch) => {
                    rest.advance(batch.header.bytes as usize);
                    batches.push(batch);
                }
                Err(bad) => return (batches, bad),
            }
        }
    }

    /// Validates what a producer sent for one partition: exactly one batch of at least one record,
    /// with consecutive offset deltas (Kafka's `LogValidator`).
    ///
    /// # Errors
    /// Any `BadBatch`.
    pub fn produced(bytes: &Bytes) -> Result<Self, BadBatch> {
        let batch = Self::first(bytes)?;
        if batch.header.bytes as usize != bytes.len() {
            return Err(BadBatch::NotOne);
        }
        if batch.header.records == 0 || batch.header.last_offset_delta != batch.header.records - 1 {
            return Err(BadBatch::Count);
        }
        if batch.header.compression().is_none() {
            return Err(BadBatch::Codec);
        }
        Ok(batch)
    }

    /// Its header, as stamped.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The same batch at another offset and leader epoch: 16 fresh bytes, the rest shared.
    #[must_use]
    pub fn stamp(&self, base_offset: Offset, leader_epoch: LeaderEpoch) -> Self {
        let header = BatchHeader { base_offset, leader_epoch, ..self.header };
        let mut head = BytesMut::with_capacity(self.head.len().max(STAMP_BYTES));
        head.put_i64(base_offset.0);
        head.put_u32(header.bytes - PREFIX_BYTES as u32);
        head.put_i32(leader_epoch.0);
        if self.head.len() > STAMP_BYTES {
            head.put_slice(&self.head[STAMP_BYTES..]);
        }
        let body =
            if self.head.is_empty() { self.body.slice(STAMP_BYTES..) } else { self.body.clone() };
        Self { header, head: head.freeze(), body }
    }

    /// The same batch with `time` as the time of all its records (`LogAppendTime`): a fresh header
    /// and a new checksum.
    #[must_use]
    pub fn append_time(&self, time: Timestamp) -> Self {
        self.with_header(BatchHeader {
            attributes: self.header.attributes | APPEND_TIME,
            max_timestamp: time,
            ..self.header
        })
    }

    /// The batch with create time timestamps, of which `latest` is the largest. It is returned
    /// unchanged if its header already says so.
    #[must_use]
    pub(crate) fn create_time(self, latest: Timestamp) -> Self {
        if self.header.max_timestamp == latest && !self.header.is_log_append_time() {
            return self;
        }
        self.with_header(BatchHeader {
            attributes: self.header.attributes & !APPEND_TIME,
            max_timestamp: latest,
            ..self.header
        })
    }

    /// The same records under another header, whose checksum is filled in. The records are neither
    /// copied nor read.
    pub(super) fn with_header(&self, mut header: BatchHeader) -> Self {
        let records = self.records();
        // A CRC is linear: that of the batch changes by the difference of the headers' CRCs,
        // shifted past the records.
        let difference = self.header.checksum().value() ^ header.checksum().value();
        let mut checksum = Checksum::from_value(difference);
        checksum.join(self.header.crc, self.header.bytes - HEADER_BYTES as u32);
        header.crc = checksum.value();
        Self { header, head: Bytes::copy_from_slice(&header.encode()), body: records }
    }

    /// Its bytes in order, in at most two pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        [&self.head, &self.body].into_iter().filter(|piece| !piece.is_empty())
    }

    /// The bytes of its records (compressed, where the header says so), without the header.
    #[must_use]
    pub fn records(&self) -> Bytes {
        self.body.slice(HEADER_BYTES - self.head.len()..)
    }
}

impl BatchHeader {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_i64(self.base_offset.0);
        out.put_u32(self.bytes - PREFIX_BYTES as u32);
        out.put_i32(self.leader_epoch.0);
        out.put_i8(2);
        out.put_u32(self.crc);
        out.put_i16(self.attributes);
        out.put_i32(self.last_offset_delta);
        out.put_i64(self.base_timestamp.0);
        out.put_i64(self.max_timestamp.0);
        out.put_i64(self.producer_id.0);
        out.put_i16(self.producer_epoch.0);
        out.put_i32(self.base_sequence.0);
        out.put_i32(self.records);
        bytes
    }

    /// The checksum of its fields that the batch's checksum covers.
    fn checksum(&self) -> Checksum {
        Checksum::of(&self.encode()[CRC_FROM..])
    }
}

/// Builds a batch of `records` (already encoded, and compressed as the attributes say): fills in
/// length and checksum.
#[must_use]
pub fn build(header: BatchHeader, records: &[u8]) -> Batch {
    let mut header = BatchHeader {
        bytes: u32::try_from(HEADER_BYTES + records.len()).expect("a batch is below 4 GiB"),
        ..header
    };
    let mut checksum = header.checksum();
    checksum.update(records);
    header.crc = checksum.value();
    Batch { header, head: Bytes::new(), body: [&header.encode(), records].concat().into() }
}

/// How many batches of each producer are retained. A client has at most this many in flight.
pub const BATCHES_REMEMBERED: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Batch {
        build(
            BatchHeader {
                base_offset: Offset(0),
                bytes: 0,
                leader_epoch: LeaderEpoch(-1),
                crc: 0,
                attributes: 0,
                last_offset_delta: 1,
                base_timestamp: Timestamp(1000),
                max_timestamp: Timestamp(1001),
                producer_id: ProducerId(7),
                producer_epoch: ProducerEpoch(0),
                base_sequence: Sequence(i32::MAX),
                records: 2,
            },
            b"two records",
        )
    }

    fn whole(batch: &Batch) -> Bytes {
        batch.pieces().flat_map(|p| p.to_vec()).collect::<Vec<u8>>().into()
    }

    #[test]
    fn a_stamp_changes_only_offset_and_epoch() {
        let stamped = sample().stamp(Offset(40), LeaderEpoch(3)).stamp(Offset(42), LeaderEpoch(5));
        let read = Batch::produced(&whole(&stamped)).expect("still a batch");
        assert_eq!(read.header().base_offset, Offset(42));
        assert_eq!(read.header().next_offset(), Offset(44));
        assert_eq!(read.header().last_sequence(), Sequence(0));
        assert_eq!(read.records(), Bytes::from_static(b"two records"));
        assert_eq!(stamped.records(), Bytes::from_static(b"two records"));
    }

    #[test]
    fn append_time_updates_the_checksum() {
        for batch in [
            sample().append_time(Timestamp(5)),
            sample().stamp(Offset(9), LeaderEpoch(1)).append_time(Timestamp(5)),
        ] {
            let stamped = batch.stamp(Offset(10), LeaderEpoch(2));
            let read = Batch::produced(&whole(&stamped)).expect("a valid checksum");
            assert!(read.header().is_log_append_time());
            assert_eq!(read.header().max_timestamp, Timestamp(5));
            assert_eq!(read.header().base_offset, Offset(10));
            assert_eq!(stamped.records(), read.records());
        }
    }

    #[test]
    fn the_checksum_of_batches_follows_from_their_headers() {
        let batches = [
            sample(),
            sample().stamp(Offset(2), LeaderEpoch(1)),
            sample().append_time(Timestamp(5)),
        ];
        let mut checksum = Checksum::default();
        batches.iter().for_each(|batch| batch.header().add_batch_to(&mut checksum));
        assert_eq!(checksum.value(), crc32c::crc32c(&batches.each_ref().map(whole).concat()));
    }

    #[test]
    fn corruption_and_truncation_are_detected_at_every_byte() {
        let good = whole(&sample());
        for at in 0..good.len() {
            assert_eq!(Batch::first(&good.slice(..at)), Err(BadBatch::Short), "cut at {at}");
            let mut bad = good.to_vec();
            bad[at] ^= 0x40;
            // The checksum does not cover the base offset and the leader epoch, which the broker
            // sets.
            assert_eq!(
                Batch::produced(&bad.into()).is_ok(),
                at < 8 || (12..16).contains(&at),
                "flip at {at}"
            );
        }
        let mut two = good.to_vec();
        two.extend_from_slice(&good);
        assert_eq!(Batch::produced(&two.clone().into()), Err(BadBatch::NotOne));
        two.truncate(two.len() - 1);
        assert_eq!(Batch::all(&two.into()).expect("one whole batch").len(), 1);
    }
}
