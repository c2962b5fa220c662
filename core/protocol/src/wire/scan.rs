//! Reads the records of a batch as a stream, field by field, under a CPU budget.
//!
//! Memory use does not depend on the number or size of records, keys, values or headers: nothing is
//! kept but a small buffer and the codec's own state. This is how the broker reads records that
//! clients wrote; `record::Records` builds whole records, for consumers.

mod buffered;

use super::batch::{Batch, BatchHeader, Compression};
use super::compress::{self, BadCompression, Encoder};
use super::record::{BadRecords, put_varint};
use super::structure::PLAIN_BYTES_MAX;
use super::work::{self, OverBudget, Work};
use crate::id::Offset;
use crate::time::Timestamp;
use crate::{guard, required};
use bytes::{BufMut as _, Bytes, BytesMut};
use std::borrow::Cow;
use std::io::Read;

/// Bytes decompressed at a time.
const BUFFER_BYTES: usize = 16 << 10;
/// The longest encodings that Kafka's `ByteUtils` reads of a 32-bit and a 64-bit varint.
const VARINT_BYTES: u32 = 5;
const VARLONG_BYTES: u32 = 10;
/// The most that a stored batch is decompressed to.
const STORED_BYTES_MAX: usize = 1 << 30;

/// Where a batch comes from.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// A produce request: it must be readable by Kafka's Java client, and decompress to at most
    /// `limit` bytes.
    Producer {
        /// The maximum size of the decompressed records, in bytes.
        limit: usize,
    },
    /// A log: encodings that earlier versions accepted stay readable.
    Log,
}

/// Why a scan ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanError {
    /// The records cannot be decoded.
    Bad(BadRecords),
    /// They use an encoding that Kafka rejects, described for the producer.
    Unsupported(&'static str),
    /// The rewritten records exceed the caller's limit.
    OutputTooLarge,
    /// The CPU budget ran out.
    OverBudget,
}

pub(crate) const MALFORMED: ScanError = ScanError::Bad(BadRecords::Malformed);

impl From<BadCompression> for ScanError {
    fn from(bad: BadCompression) -> Self {
        Self::Bad(BadRecords::Compression(bad))
    }
}

impl From<OverBudget> for ScanError {
    fn from(_: OverBudget) -> Self {
        Self::OverBudget
    }
}

/// Separates running out of budget, which is retried, from a result, which is final.
pub fn finished<T>(scanned: Result<T, ScanError>) -> Result<Result<T, ScanError>, OverBudget> {
    if matches!(scanned, Err(ScanError::OverBudget)) { Err(OverBudget) } else { Ok(scanned) }
}

/// The fields of a record before its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Its position in the batch, from zero.
    pub index: i32,
    /// Its decompressed size, without its length prefix.
    pub bytes: usize,
    pub(crate) offset_delta: i32,
    /// The time encoded in the record.
    pub(crate) create_time: Timestamp,
}

impl Head {
    /// The record's offset.
    pub fn offset(&self, batch: &BatchHeader) -> Offset {
        batch.offset_at(i64::from(self.offset_delta))
    }

    /// The time that consumers see.
    pub fn timestamp(&self, batch: &BatchHeader) -> Timestamp {
        if batch.is_log_append_time() { batch.max_timestamp } else { self.create_time }
    }
}

/// Which of a record's key and value are not null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Body {
    /// Whether the key is not null.
    pub has_key: bool,
    /// Whether the value is not null.
    pub has_value: bool,
}

/// A position in the records of a batch.
pub struct Scanner<'a> {
    header: &'a BatchHeader,
    codec: Compression,
    /// All records if they are not compressed, else what the decoder yielded last.
    buffer: Cow<'a, [u8]>,
    decoder: Option<&'a mut dyn Read>,
    /// Bytes before `buffer`.
    passed: usize,
    /// The next byte in `buffer`.
    at: usize,
    /// Where the current record ends, counted from the first one's start.
    record_end: usize,
    next_index: i32,
    limit: usize,
    varint_bytes: u32,
    work: &'a mut Work,
}

/// Lets `read` scan the records of `batch`.
pub fn scan<T>(
    batch: &Batch,
    origin: Origin,
    work: &mut Work,
    read: impl FnOnce(&mut Scanner<'_>) -> Result<T, ScanError>,
) -> Result<T, ScanError> {
    let (header, records) = (batch.header(), batch.records());
    let codec = header.compression().ok_or(ScanError::Bad(BadRecords::Codec))?;
    if codec == Compression::None {
        return read(&mut Scanner::new(header, codec, origin, &records, work));
    }
    if guard!(UnreadableBatchStored, matches!(origin, Origin::Producer { .. }))
        && let Some(why) = compress::unsupported_by_kafka(codec, &records)
    {
        return Err(ScanError::Unsupported(why));
    }
    work.start_decoder(codec, records.len())?;
    work.spend(compress::block_cost(codec, &records))?;
    // The limit also selects the largest zstd window, which must not depend on how much the rest of
    // a request has used.
    compress::with_decoder(codec, &records, origin.limit().max(PLAIN_BYTES_MAX), |decoder| {
        let mut scanner = Scanner::new(header, codec, origin, &[], work);
        scanner.decoder = Some(decoder);
        read(&mut scanner)
    })
}

impl Origin {
    fn limit(self) -> usize {
        match self {
            Self::Producer { limit } => limit,
            Self::Log => STORED_BYTES_MAX,
        }
    }
}

impl<'a> Scanner<'a> {
    fn new(
        header: &'a BatchHeader,
        codec: Compression,
        origin: Origin,
        records: &'a [u8],
        work: &'a mut Work,
    ) -> Self {
        let is_lenient = required!(UnreadableBatchStored, matches!(origin, Origin::Log));
        let varint_bytes = if is_lenient { VARLONG_BYTES } else { VARINT_BYTES };
        let (buffer, limit) = (Cow::Borrowed(records), origin.limit());
        Self {
            header,
            codec,
            buffer,
            decoder: None,
            passed: 0,
            at: 0,
            record_end: 0,
            next_index: 0,
            limit,
            varint_bytes,
            work,
        }
    }

    /// The next record; what is unread of the previous one is skipped unchecked. `None` after the
    /// last, if no bytes follow it.
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<Head>, ScanError> {
        self.bytes(self.rest()?, |_| Ok(()))?;
        let index = self.next_index;
        if index >= self.header.records {
            return if self.at < self.buffer.len() || self.refill()? {
                Err(MALFORMED)
            } else {
                Ok(None)
            };
        }
        self.next_index += 1;
        self.work.spend(work::RECORD)?;
        let length = self.length()?.ok_or(MALFORMED)?;
        self.record_end = self.position().checked_add(length).ok_or(MALFORMED)?;
        // The record's attributes are unused.
        self.byte()?;
        let create_time =
            Timestamp(self.header.base_timestamp.0.wrapping_add(self.varint(VARLONG_BYTES)?));
        let offset_delta = i32::try_from(self.varint(self.varint_bytes)?).map_err(|_| MALFORMED)?;
        if !(0..=self.header.last_offset_delta).contains(&offset_delta) {
            return Err(MALFORMED);
        }
        Ok(Some(Head { index, bytes: length, offset_delta, create_time }))
    }

    /// `next_record` and `body` in one step. The previous record must have been read completely.
    #[inline]
    pub fn next_checked_record(&mut self) -> Result<Option<(Head, Body)>, ScanError> {
        self.next_keyed_record(|_| {})
    }

    /// As `next_checked_record`. `key` receives the key in pieces.
    #[inline]
    pub fn next_keyed_record(
        &mut self,
        mut key: impl FnMut(&[u8]),
    ) -> Result<Option<(Head, Body)>, ScanError> {
        if self.next_index < self.header.records
            && let Some(record) =
                buffered::parse(&self.buffer[self.at..], self.header, self.next_index)
        {
            self.work.spend(work::RECORD + record.headers * work::HEADER)?;
            key(record.key);
            self.next_index += 1;
            self.at += record.bytes;
            self.record_end = self.position();
            return Ok(Some((record.head, record.body)));
        }
        self.next_streamed_record(key)
    }

    #[inline(never)]
    fn next_streamed_record(
        &mut self,
        key: impl FnMut(&[u8]),
    ) -> Result<Option<(Head, Body)>, ScanError> {
        let Some(head) = self.next_record()? else { return Ok(None) };
        Ok(Some((head, self.body(key)?)))
    }

    /// Reads and checks the rest of the current record. `key` receives the key in pieces.
    #[inline]
    pub fn body(&mut self, key: impl FnMut(&[u8])) -> Result<Body, ScanError> {
        let body = Body { has_key: self.field(key)?, has_value: self.field(|_| {})? };
        for _ in 0..self.length()?.ok_or(MALFORMED)? {
            self.work.spend(work::HEADER)?;
            if !self.field(|_| {})? {
                return Err(MALFORMED);
            }
            self.field(|_| {})?;
        }
        if self.position() == self.record_end { Ok(body) } else { Err(MALFORMED) }
    }

    /// A length and that many bytes; returns whether the field is not null.
    #[inline]
    fn field(&mut self, mut sink: impl FnMut(&[u8])) -> Result<bool, ScanError> {
        let Some(length) = self.length()? else { return Ok(false) };
        if length > self.rest()? {
            return Err(MALFORMED);
        }
        self.bytes(length, |piece| {
            sink(piece);
            Ok(())
        })?;
        Ok(true)
    }

    #[inline]
    fn position(&self) -> usize {
        self.passed + self.at
    }

    /// Unread bytes of the current record.
    #[inline]
    fn rest(&self) -> Result<usize, ScanError> {
        self.record_end.checked_sub(self.position()).ok_or(MALFORMED)
    }

    #[inline]
    fn length(&mut self) -> Result<Option<usize>, ScanError> {
        match self.varint(self.varint_bytes)? {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| MALFORMED),
        }
    }

    #[inline]
    fn varint(&mut self, bytes_max: u32) -> Result<i64, ScanError> {
        let mut value = 0;
        for index in 0..bytes_max {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
            }
        }
        Err(ScanError::Unsupported("a varint is longer than 5 bytes, or a varlong longer than 10"))
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, ScanError> {
        loop {
            if let Some(&byte) = self.buffer.get(self.at) {
                self.at += 1;
                return Ok(byte);
            }
            if !self.refill()? {
                return Err(MALFORMED);
            }
        }
    }

    #[inline]
    fn bytes(
        &mut self,
        mut count: usize,
        mut sink: impl FnMut(&[u8]) -> Result<(), ScanError>,
    ) -> Result<(), ScanError> {
        while count > 0 {
            if self.at == self.buffer.len() && !self.refill()? {
                return Err(MALFORMED);
            }
            let taken = count.min(self.buffer.len() - self.at);
            sink(&self.buffer[self.at..self.at + taken])?;
            self.at += taken;
            count -= taken;
        }
        Ok(())
    }

    /// Replaces the consumed buffer with the decoder's next bytes; returns whether there are any.
    #[inline(never)]
    fn refill(&mut self) -> Result<bool, ScanError> {
        let Some(decoder) = &mut self.decoder else { return Ok(false) };
        let buffer = self.buffer.to_mut();
        self.passed += buffer.len();
        self.at = 0;
        if buffer.len() < BUFFER_BYTES {
            buffer.extend_from_slice(&[0; BUFFER_BYTES][buffer.len()..]);
        }
        let got = decoder.read(buffer).map_err(|_| BadCompression::Corrupt)?;
        buffer.truncate(got);
        self.work.decompress(self.codec, got)?;
        if self.passed + got > self.limit {
            return Err(BadCompression::TooLarge.into());
        }
        Ok(got > 0)
    }
}

/// How rewritten records are stored.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// The compression codec.
    pub codec: Compression,
    /// The compression level, or `None` for the codec's default.
    pub level: Option<i32>,
    /// Rewriting stops early once the output is known to exceed this. The caller checks the final
    /// size.
    pub bytes_max: usize,
}

/// Encodes the records of an already validated batch again. `select` returns the new timestamp
/// delta and offset delta of each record to keep; keys, values and headers are copied as bytes.
pub fn rewrite(
    batch: &Batch,
    output: Output,
    work: &mut Work,
    mut select: impl FnMut(Head) -> Option<(i64, i32)>,
) -> Result<Bytes, ScanError> {
    let mut encoder = Encoder::new(output.codec, output.level);
    let (mut prefix, mut fields) = (BytesMut::new(), BytesMut::new());
    scan(batch, Origin::Log, work, |scanner| {
        while let Some(head) = scanner.next_record()? {
            let Some((timestamp_delta, offset_delta)) = select(head) else { continue };
            let rest = scanner.rest()?;
            fields.clear();
            fields.put_i8(0);
            put_varint(&mut fields, timestamp_delta);
            put_varint(&mut fields, i64::from(offset_delta));
            prefix.clear();
            put_varint(&mut prefix, i64::try_from(fields.len() + rest).map_err(|_| MALFORMED)?);
            prefix.put_slice(&fields);
            scanner.work.compress(output.codec, output.level, prefix.len() + rest)?;
            let mut write = |piece: &[u8]| {
                encoder.write(piece);
                if encoder.written() > output.bytes_max {
                    Err(ScanError::OutputTooLarge)
                } else {
                    Ok(())
                }
            };
            write(&prefix)?;
            scanner.bytes(rest, write)?;
        }
        Ok(())
    })?;
    Ok(encoder.finish())
}

/// The offset and timestamp of the first record in a stored batch that is at or after both `from`
/// and `time`.
///
/// # Errors
/// `OverBudget` if `work` runs out. The inner error if the records before that one cannot be
/// decoded.
pub fn find_time(
    batch: &Batch,
    time: Timestamp,
    from: Offset,
    work: &mut Work,
) -> Result<Result<Option<(Offset, Timestamp)>, BadRecords>, OverBudget> {
    let header = batch.header();
    let found = finished(scan(batch, Origin::Log, work, |scanner| {
        while let Some(head) = scanner.next_record()? {
            if head.timestamp(header) >= time && head.offset(header) >= from {
                return Ok(Some((head.offset(header), head.timestamp(header))));
            }
        }
        Ok(None)
    }))?;
    Ok(found
        .map_err(|error| if let ScanError::Bad(bad) = error { bad } else { BadRecords::Malformed }))
}

#[cfg(test)]
mod tests;
