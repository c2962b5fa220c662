//! Validates a batch and its records against the topic's configuration (Kafka's `LogValidator`).
//! Does not access the log. Records are read only when the header is not enough: for keys in
//! compacted topics, for timestamps and sizes if those are limited, and for recompression.

use klamm_config::TopicConfig;
use klamm_config::topic::TimestampType;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::produce::BatchIndexAndErrorMessage;
use klamm_protocol::wire::batch::{self, BadBatch, Batch, BatchHeader, Compression};
use klamm_protocol::wire::compress::BadCompression;
use klamm_protocol::wire::record::BadRecords;
use klamm_protocol::wire::scan::{self, Body, Head, Origin, Output, ScanError, finished};
use klamm_protocol::wire::structure::{PLAIN_BYTES_MAX, Summary};
use klamm_protocol::wire::work::{OverBudget, Work};
use klamm_protocol::{guard, probe};

/// The rejection of one partition's batch.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) code: ErrorCode,
    pub(crate) why: Option<String>,
    /// The log start offset, or unknown if the batch was rejected before the log was consulted.
    pub(crate) start: Offset,
    pub(crate) faults: Option<Faults>,
}

impl From<ErrorCode> for Refused {
    fn from(code: ErrorCode) -> Self {
        Self { code, why: None, start: Offset::UNKNOWN, faults: None }
    }
}

pub(crate) fn refused(code: ErrorCode, why: impl Into<String>) -> Refused {
    Refused { why: Some(why.into()), ..code.into() }
}

/// The most record errors in a response. An error can be much larger than its record.
const RECORD_ERRORS_MAX: usize = 1_000;

/// The indexes of a batch's invalid records, and the reason that they share.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    records: Vec<i32>,
    why: &'static str,
}

impl Faults {
    pub(crate) fn into_errors(self) -> Vec<BatchIndexAndErrorMessage> {
        let error = |batch_index| BatchIndexAndErrorMessage {
            batch_index,
            batch_index_error_message: Some(self.why.to_owned()),
            ..Default::default()
        };
        self.records.into_iter().map(error).collect()
    }
}

/// Checks that a client may write a batch with this header.
pub(crate) fn header(header: &BatchHeader) -> Result<(), Refused> {
    if header.is_control() {
        return Err(refused(
            ErrorCode::INVALID_RECORD,
            "clients are not allowed to write control records",
        ));
    }
    if header.is_idempotent() && (header.base_sequence.0 < 0 || header.producer_epoch.0 < 0) {
        return Err(refused(
            ErrorCode::INVALID_RECORD,
            "an idempotent batch must have a non-negative sequence number and producer epoch",
        ));
    }
    if header.base_offset != Offset::ZERO {
        return Err(refused(
            ErrorCode::INVALID_RECORD,
            "the base offset of a produced batch must be 0",
        ));
    }
    Ok(())
}

/// A topic's rules for records at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Rules<'a> {
    pub(crate) config: &'a TopicConfig,
    pub(crate) wall: Timestamp,
}

impl Rules<'_> {
    /// Whether `apply` has to read the records. Without a summary only the header can rule that
    /// out.
    pub(crate) fn reads_records(self, header: &BatchHeader, summary: Option<&Summary>) -> bool {
        self.may_be_too_large(header, summary)
            || self.may_lack_keys(summary)
            || self.may_be_out_of_range(header, summary)
            || self.target_codec(header).is_some()
    }

    /// The batch as the topic stores it, or why the topic rejects it.
    pub(crate) fn apply(
        self,
        batch: &Batch,
        summary: Option<&Summary>,
        work: &mut Work,
    ) -> Result<Result<Batch, Refused>, OverBudget> {
        if self.may_be_too_large(batch.header(), summary) {
            let why = "a record decompresses to more than `max.decompressed.message.bytes`";
            let limit = self.config.max_decompressed_message_bytes as usize;
            if let Some(rejection) =
                reject_records(batch, ErrorCode::INVALID_RECORD, why, work, |head, _| {
                    head.bytes > limit
                })?
            {
                // Kafka names no record.
                return Ok(Err(Refused { faults: None, ..rejection }));
            }
        }
        if self.may_lack_keys(summary) {
            probe!("the keys of a batch for a compacted topic are checked");
            let why = "a record in a compacted topic must have a key";
            if let Some(rejection) =
                reject_records(batch, ErrorCode::INVALID_RECORD, why, work, |_, body| {
                    !body.has_key
                })?
            {
                return Ok(Err(rejection));
            }
        }
        if self.may_be_out_of_range(batch.header(), summary) {
            let why = "the timestamp is outside the range that the topic allows";
            let is_invalid = |head: Head, _| self.is_out_of_range(head.timestamp(batch.header()));
            if let Some(rejection) =
                reject_records(batch, ErrorCode::INVALID_TIMESTAMP, why, work, is_invalid)?
            {
                return Ok(Err(rejection));
            }
        }
        let Some(codec) = self.target_codec(batch.header()) else { return Ok(Ok(batch.clone())) };
        Ok(finished(self.recompress(batch, codec, work))?.map_err(unreadable))
    }

    fn may_be_too_large(self, header: &BatchHeader, summary: Option<&Summary>) -> bool {
        let largest = summary.map_or(PLAIN_BYTES_MAX, |summary| summary.record_bytes_max);
        largest > self.config.max_decompressed_message_bytes as usize
            && header.compression() != Some(Compression::None)
    }

    fn may_lack_keys(self, summary: Option<&Summary>) -> bool {
        self.config.cleanup.compact && summary.is_none_or(|summary| summary.has_null_key)
    }

    fn may_be_out_of_range(self, header: &BatchHeader, summary: Option<&Summary>) -> bool {
        let any_out_of_range =
            |times: [Timestamp; 2]| times.into_iter().any(|time| self.is_out_of_range(time));
        // The header has the latest timestamp, but not the earliest.
        self.config.timestamp_type == TimestampType::Create
            && (any_out_of_range([header.base_timestamp, header.max_timestamp])
                || self.config.timestamp_before_max_ms < i64::MAX)
            && summary.is_none_or(|summary| any_out_of_range([summary.earliest, summary.latest]))
    }

    fn is_out_of_range(self, time: Timestamp) -> bool {
        let early = self.wall.0.saturating_sub(time.0) > self.config.timestamp_before_max_ms;
        let late = time.0.saturating_sub(self.wall.0) > self.config.timestamp_after_max_ms;
        time != Timestamp::NONE && (early || late)
    }

    /// The topic's codec, if the batch uses a different one.
    fn target_codec(self, header: &BatchHeader) -> Option<Compression> {
        self.config.compression.filter(|codec| Some(*codec) != header.compression())
    }

    fn recompress(
        self,
        batch: &Batch,
        codec: Compression,
        work: &mut Work,
    ) -> Result<Batch, ScanError> {
        probe!("a batch is recompressed");
        let level = match codec {
            Compression::Gzip => Some(self.config.gzip_level),
            Compression::Lz4 => Some(self.config.lz4_level),
            Compression::Zstd => Some(self.config.zstd_level),
            Compression::None | Compression::Snappy => None,
        };
        let output = Output { codec, level, bytes_max: self.config.max_message_bytes as usize };
        let sent = batch.header();
        let attributes =
            codec.bits() | guard!(RecompressionEndsTxn, sent.attributes & batch::TRANSACTIONAL);
        let mut header = BatchHeader {
            attributes,
            leader_epoch: LeaderEpoch(-1),
            max_timestamp: Timestamp::NONE,
            ..*sent
        };
        let records = scan::rewrite(batch, output, work, |head| {
            let time = head.timestamp(sent);
            if head.index == 0 {
                header.base_timestamp = time;
            }
            header.max_timestamp = header.max_timestamp.max(time);
            Some((time.0.wrapping_sub(header.base_timestamp.0), head.index))
        })?;
        Ok(batch::build(header, &records))
    }
}

/// Returns a rejection that lists the records for which `is_invalid` holds, if there are any.
fn reject_records(
    batch: &Batch,
    code: ErrorCode,
    why: &'static str,
    work: &mut Work,
    is_invalid: impl Fn(Head, Body) -> bool,
) -> Result<Option<Refused>, OverBudget> {
    let found = finished(scan::scan(batch, Origin::Log, work, |scanner| {
        let mut records = Vec::new();
        while let Some(head) = scanner.next_record()?.filter(|_| records.len() < RECORD_ERRORS_MAX)
        {
            if is_invalid(head, scanner.body(|_| {})?) {
                records.push(head.index);
            }
        }
        Ok(records)
    }))?;
    Ok(match found {
        Ok(records) if records.is_empty() => None,
        Ok(records) => Some(Refused {
            faults: Some(Faults { records, why }),
            ..refused(code, format!("records were rejected: {why}"))
        }),
        Err(error) => Some(unreadable(error)),
    })
}

/// The error that a producer gets for a failed scan.
pub(crate) fn unreadable(error: ScanError) -> Refused {
    match error {
        ScanError::Bad(BadRecords::Compression(BadCompression::TooLarge)) => refused(
            ErrorCode::MESSAGE_TOO_LARGE,
            format!(
                "the batch decompresses to more than {PLAIN_BYTES_MAX} bytes, the limit for one \
                 batch"
            ),
        ),
        ScanError::OutputTooLarge => refused(
            ErrorCode::MESSAGE_TOO_LARGE,
            "the batch exceeds `max.message.bytes` when converted to the topic's \
             `compression.type`",
        ),
        ScanError::Unsupported(why) => refused(ErrorCode::INVALID_RECORD, why),
        ScanError::Bad(_) => refused(ErrorCode::INVALID_RECORD, MISMATCH),
        ScanError::OverBudget => unreachable!("an unfinished scan is repeated, not reported"),
    }
}

/// Uses Kafka's error codes, which distinguish a batch that cannot be framed from one that is
/// framed but invalid.
pub(crate) fn of_bad_batch(bad: BadBatch) -> Refused {
    match bad {
        BadBatch::Crc { stored, actual } => refused(
            ErrorCode::CORRUPT_MESSAGE,
            format!("CRC mismatch: stored {stored:#x}, computed {actual:#x}"),
        ),
        BadBatch::Length(length) => {
            refused(ErrorCode::CORRUPT_MESSAGE, format!("invalid batch length {length}"))
        }
        BadBatch::Short => refused(ErrorCode::INVALID_RECORD, "the batch is truncated"),
        BadBatch::Magic(magic) => {
            let code = if (0..2).contains(&magic) {
                ErrorCode::INVALID_RECORD
            } else {
                ErrorCode::CORRUPT_MESSAGE
            };
            refused(code, format!("record batches must have magic 2, this one has {magic}"))
        }
        BadBatch::NotOne => refused(
            ErrorCode::INVALID_RECORD,
            "a produce request must contain exactly one record batch per partition",
        ),
        BadBatch::Count => {
            refused(ErrorCode::INVALID_RECORD, "the record count does not match the batch")
        }
        BadBatch::Codec => refused(ErrorCode::INVALID_RECORD, "unknown compression codec"),
        BadBatch::Records => refused(ErrorCode::INVALID_RECORD, MISMATCH),
    }
}

/// The message for records that cannot be decoded.
const MISMATCH: &str =
    "the records do not match the batch header: wrong codec, truncated data or wrong record count";

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use klamm_config::Properties;
    use klamm_config::layers::Layers;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
    use klamm_protocol::wire::structure::summarize;

    const NOW: Timestamp = Timestamp(1_700_000_000_000);

    fn config(own: &[(&'static str, &str)]) -> TopicConfig {
        let own: Properties = own.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let none = Properties::new();
        TopicConfig::new(&own, Layers::of_static(&none))
    }

    fn batch(codec: Compression, records: &[(i64, Option<&'static str>)]) -> Batch {
        let mut builder = BatchBuilder::new(codec, None);
        for (later, key) in records {
            let key = key.map(|key| Bytes::from_static(key.as_bytes()));
            builder.push(
                Timestamp(NOW.0 + later),
                &Payload { key, value: Some(Bytes::from_static(b"v")), headers: Vec::new() },
            );
        }
        builder.finish(Identity::NONE)
    }

    /// The outcome must not depend on whether the records were summarized before.
    fn records(batch: &Batch, config: &TopicConfig, wall: Timestamp) -> Result<Batch, Refused> {
        let summary =
            summarize(batch, PLAIN_BYTES_MAX, &mut Work::unlimited()).expect("a valid batch");
        let apply = |summary| {
            Rules { config, wall }
                .apply(batch, summary, &mut Work::unlimited())
                .expect("the budget is unlimited")
        };
        assert_eq!(apply(Some(&summary)).map_err(|r| r.code), apply(None).map_err(|r| r.code));
        apply(None)
    }

    fn recompressed(batch: Batch, config: &TopicConfig) -> Result<Batch, Refused> {
        records(&batch, config, NOW)
    }

    fn rejection(batch: &Batch, config: &TopicConfig) -> (ErrorCode, Vec<i32>) {
        let refused = records(batch, config, NOW).expect_err("the batch is invalid");
        (refused.code, refused.faults.map(|f| f.records).unwrap_or_default())
    }

    #[test]
    fn a_compressed_record_may_not_exceed_the_decompressed_limit() {
        let limit = |bytes| config(&[("max.decompressed.message.bytes", bytes)]);
        // The second record has 7 bytes and its key.
        let of = |codec| batch(codec, &[(0, None), (0, Some("key"))]);
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            assert!(records(&of(codec), &limit("10"), NOW).is_ok());
            assert_eq!(rejection(&of(codec), &limit("9")), (ErrorCode::INVALID_RECORD, vec![]));
        }
        assert!(records(&of(Compression::None), &limit("1"), NOW).is_ok());
    }

    #[test]
    fn a_compacted_topic_reports_records_without_keys() {
        let keyless =
            batch(Compression::Lz4, &[(0, Some("k")), (0, None), (0, Some("l")), (0, None)]);
        assert!(records(&keyless, &config(&[]), NOW).is_ok());
        assert_eq!(
            rejection(&keyless, &config(&[("cleanup.policy", "compact")])),
            (ErrorCode::INVALID_RECORD, vec![1, 3])
        );
        let keyed = batch(Compression::None, &[(0, Some("k"))]);
        assert!(records(&keyed, &config(&[("cleanup.policy", "compact,delete")]), NOW).is_ok());
    }

    #[test]
    fn out_of_range_timestamps_are_reported_anywhere_in_the_batch() {
        let late = batch(Compression::None, &[(0, None), (3_600_001, None)]);
        assert_eq!(rejection(&late, &config(&[])), (ErrorCode::INVALID_TIMESTAMP, vec![1]));
        assert!(
            records(&late, &config(&[("message.timestamp.type", "LogAppendTime")]), NOW).is_ok()
        );
        let early = batch(Compression::Gzip, &[(0, None), (-2000, None), (0, None)]);
        assert!(records(&early, &config(&[]), NOW).is_ok());
        assert_eq!(
            rejection(&early, &config(&[("message.timestamp.before.max.ms", "1000")])),
            (ErrorCode::INVALID_TIMESTAMP, vec![1])
        );
    }

    #[test]
    fn a_recompressed_batch_stays_transactional() {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(NOW, &Payload::default());
        let sent = builder.finish_transactional(Identity {
            id: Default::default(),
            epoch: Default::default(),
            sequence: Default::default(),
        });
        let stored =
            *recompressed(sent, &config(&[("compression.type", "gzip")])).unwrap().header();
        assert_eq!(
            (stored.compression(), stored.is_transactional()),
            (Some(Compression::Gzip), true)
        );
    }

    #[test]
    fn batches_are_recompressed_to_the_topics_codec() {
        let sent = batch(Compression::Gzip, &[(0, Some("k")), (5, None)]);
        for (configured, codec) in [
            ("uncompressed", Compression::None),
            ("snappy", Compression::Snappy),
            ("zstd", Compression::Zstd),
        ] {
            let stored = recompressed(sent.clone(), &config(&[("compression.type", configured)]))
                .unwrap_or_else(|r| panic!("{:?}", r.code));
            assert_eq!(stored.header().compression(), Some(codec));
            let read = |batch: &Batch| {
                Records::of(batch, 1000)
                    .expect("a codec")
                    .collect::<Result<Vec<_>, _>>()
                    .expect("records")
            };
            assert_eq!(read(&stored), read(&sent));
            assert_eq!(stored.header().max_timestamp, sent.header().max_timestamp);
        }
        assert_eq!(recompressed(sent.clone(), &config(&[])).map_err(|r| r.code), Ok(sent.clone()));
        assert_eq!(
            recompressed(sent.clone(), &config(&[("compression.type", "gzip")]))
                .map_err(|r| r.code),
            Ok(sent)
        );
    }
}
