//! Checks that a batch's records match its header: they can be decoded, their count is right, and
//! none has a later timestamp.
//!
//! Runs for every produced batch, as Kafka's `LogValidator` does. So records that a consumer could
//! not read never enter a log, and no header says that its records are older than they are.

use super::batch::{BadBatch, Batch, Compression};
use super::record::Records;
use super::scan::{MALFORMED, Origin, ScanError, scan};
use super::work::Work;
use crate::mutant;
use crate::time::Timestamp;

/// Bytes that a batch's records may have when decompressed: a small batch must cost neither much
/// memory nor much time.
pub const PLAIN_BYTES_MAX: usize = 128 << 20;

/// Passes on a batch whose records have the structure that its header claims, with the largest of
/// their times in its header.
///
/// # Errors
/// `Records` if they do not, or `Codec` for an unknown codec.
pub fn checked(batch: Batch) -> Result<Batch, BadBatch> {
    batch.header().compression().ok_or(BadBatch::Codec)?;
    let summary = summarize(&batch, PLAIN_BYTES_MAX, &mut Work::unlimited())
        .map_err(|_| BadBatch::Records)?;
    Ok(summary.correct(batch))
}

/// What a topic's rules need to know of a batch's records, so that they need not be read again.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// Whether a record has no key.
    pub has_null_key: bool,
    /// The earliest create time other than `Timestamp::NONE`; `NONE` if there is none.
    pub earliest: Timestamp,
    /// The latest create time.
    pub latest: Timestamp,
    /// The decompressed size of the largest record.
    pub record_bytes_max: usize,
}

impl Summary {
    /// The summarized batch with the largest of its records' times in its header.
    pub fn correct(&self, batch: Batch) -> Batch {
        let header = batch.header();
        let latest = if header.is_log_append_time() { header.max_timestamp } else { self.latest };
        batch.create_time(latest)
    }
}

/// Checks all records of a produced batch, which may decompress to `limit` bytes.
pub fn summarize(batch: &Batch, limit: usize, work: &mut Work) -> Result<Summary, ScanError> {
    mutant!(HeadersInMemory, drop(Vec::from_iter(Records::of(batch, limit).into_iter().flatten())));
    let is_compressed = batch.header().compression() != Some(Compression::None);
    scan(batch, Origin::Producer { limit }, work, |scanner| {
        let mut summary = Summary {
            has_null_key: false,
            earliest: Timestamp::NONE,
            latest: Timestamp(i64::MIN),
            record_bytes_max: 0,
        };
        while let Some((head, body)) = scanner.next_checked_record()? {
            // Kafka requires consecutive offsets only in compressed batches.
            if is_compressed && head.offset_delta != head.index {
                return Err(MALFORMED);
            }
            let time = head.create_time;
            if time != Timestamp::NONE
                && (summary.earliest == Timestamp::NONE || time < summary.earliest)
            {
                summary.earliest = time;
            }
            summary.latest = summary.latest.max(time);
            summary.record_bytes_max = summary.record_bytes_max.max(head.bytes);
            summary.has_null_key |= !body.has_key;
        }
        Ok(summary)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;
    use crate::wire::batch::{self, BatchHeader};
    use crate::wire::compress;
    use crate::wire::record::{BatchBuilder, Header, Identity, Payload};
    use bytes::Bytes;
    use proptest::prelude::*;

    const CODECS: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    fn built(codec: Compression, records: usize, size: usize) -> Batch {
        let mut builder = BatchBuilder::new(codec, None);
        for n in 0..records {
            let value: Vec<u8> =
                (0..size).map(|at| ((at * n * 2_654_435_761) >> 7) as u8).collect();
            let headers =
                vec![
                    Header { name: Bytes::from_static(b"h"), value: (n % 2 == 0).then(Bytes::new) };
                    n % 3
                ];
            builder.push(Timestamp(1), &Payload { key: None, value: Some(value.into()), headers });
        }
        builder.finish(Identity::NONE)
    }

    fn with_records(batch: &Batch, records: &[u8]) -> Batch {
        batch::build(*batch.header(), records)
    }

    #[test]
    fn batches_of_every_codec_are_valid() {
        for codec in CODECS {
            for (records, size) in [(1, 0), (3, 10), (50, 4000), (2, 500_000)] {
                let batch = built(codec, records, size);
                assert_eq!(
                    checked(batch).map(drop),
                    Ok(()),
                    "{codec:?}, {records} of {size} bytes"
                );
            }
        }
    }

    #[test]
    fn a_codec_mismatch_is_detected() {
        for written in CODECS {
            for named in CODECS.into_iter().filter(|named| *named != written) {
                let batch = built(written, 40, 400);
                let header = BatchHeader { attributes: named.bits(), ..*batch.header() };
                let outcome = checked(batch::build(header, &batch.records())).map(drop);
                assert_eq!(outcome, Err(BadBatch::Records), "{written:?} as {named:?}");
            }
        }
    }

    #[test]
    fn truncation_is_detected_if_the_codec_has_a_length() {
        for codec in [Compression::None, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let batch = built(codec, 40, 400);
            let bytes = batch.records();
            for at in 0..bytes.len() {
                assert_eq!(
                    checked(with_records(&batch, &bytes[..at])).map(drop),
                    Err(BadBatch::Records),
                    "{codec:?} cut at {at}"
                );
            }
        }
    }

    #[test]
    fn a_snappy_version_that_only_our_decoder_accepts_is_rejected() {
        let batch = built(Compression::Snappy, 3, 10);
        let mut bytes = batch.records().to_vec();
        // The version follows the 8 bytes of the magic. This makes it negative.
        bytes[8] ^= 0x80;
        let damaged = with_records(&batch, &bytes);
        assert_eq!(Records::of(&damaged, 1 << 20).into_iter().flatten().flatten().count(), 3);
        assert_eq!(checked(damaged).map(drop), Err(BadBatch::Records));
    }

    #[test]
    fn a_wrong_record_count_is_detected() {
        for codec in CODECS {
            let batch = built(codec, 3, 10);
            for records in [1, 2, 4, i32::MAX] {
                let header =
                    BatchHeader { records, last_offset_delta: records - 1, ..*batch.header() };
                assert_eq!(
                    checked(batch::build(header, &batch.records())).map(drop),
                    Err(BadBatch::Records),
                    "{codec:?}: {records}"
                );
            }
        }
    }

    #[test]
    fn a_header_gets_the_largest_time_of_the_records() {
        for codec in CODECS {
            let mut builder = BatchBuilder::new(codec, None);
            for time in [700, 900, 800] {
                builder.push(
                    Timestamp(time),
                    &Payload {
                        key: None,
                        value: Some(Bytes::from_static(b"v")),
                        headers: Vec::new(),
                    },
                );
            }
            let honest = builder.finish(Identity::NONE);
            for (attributes, max_timestamp) in
                [(0, Timestamp(700)), (0, Timestamp(5000)), (0, Timestamp::NONE)]
            {
                let header = BatchHeader {
                    attributes: honest.header().attributes | attributes,
                    max_timestamp,
                    ..*honest.header()
                };
                let lying = batch::build(header, &honest.records());
                let mended = checked(lying).expect("its records can be read");
                assert_eq!(mended.header(), honest.header(), "{codec:?}");
            }
            let appended =
                checked(honest.append_time(Timestamp(4))).expect("its records can be read");
            assert_eq!(
                (appended.header().max_timestamp, appended.header().is_log_append_time()),
                (Timestamp(4), false),
                "{codec:?}"
            );
        }
    }

    #[test]
    fn offsets_within_a_compressed_batch_are_dense() {
        let plain = |deltas: [u8; 2]| {
            deltas
                .iter()
                .flat_map(|delta| [14, 0, 0, delta << 1, 1, 2, b'v', 0])
                .collect::<Vec<u8>>()
        };
        for codec in CODECS {
            let header = BatchHeader {
                attributes: codec.bits(),
                records: 2,
                last_offset_delta: 1,
                ..*built(codec, 1, 0).header()
            };
            let batch = |deltas| {
                batch::build(header, &compress::compress(codec, None, &plain(deltas).into()))
            };
            assert_eq!(checked(batch([0, 1])).map(drop), Ok(()), "{codec:?}");
            let compressed = codec != Compression::None;
            assert_eq!(checked(batch([1, 1])).is_err(), compressed, "{codec:?}");
        }
    }

    #[test]
    fn a_bomb_costs_no_more_than_the_limit() {
        for codec in [Compression::Gzip, Compression::Lz4, Compression::Zstd] {
            // One record of 200 MB, in less than 1 MB.
            let mut plain = vec![0; 200_000_000];
            plain[..8].copy_from_slice(&[0xfe, 0xcf, 0xde, 0xbe, 0x01, 0, 0, 0]);
            let header = BatchHeader { attributes: codec.bits(), ..*built(codec, 1, 0).header() };
            let batch = batch::build(header, &compress::compress(codec, None, &plain.into()));
            assert_eq!(checked(batch).map(drop), Err(BadBatch::Records), "{codec:?}");
        }
    }

    proptest! {
        #[test]
        fn plain_records_pass_exactly_if_they_can_be_read(noise in prop::collection::vec(0..24u8, 0..120), records in 1..6i32) {
            let header = BatchHeader { records, last_offset_delta: records - 1, ..*built(Compression::None, 1, 0).header() };
            let batch = batch::build(header, &noise);
            let readable = Records::of(&batch, 1 << 20).is_ok_and(|records| records.into_iter().all(|record| record.is_ok()));
            prop_assert_eq!(checked(batch).is_ok(), readable);
        }

        #[test]
        fn corrupt_compressed_data_passes_only_if_it_decodes(which in 1..5usize, at in any::<prop::sample::Index>(), flip in 1..=255u8) {
            let batch = built(CODECS[which], 40, 400);
            let mut bytes = batch.records().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let damaged = with_records(&batch, &bytes);
            let readable = Records::of(&damaged, 1 << 20).is_ok_and(|records| {
                (0..40).zip(records).all(|(at, record)| record.is_ok_and(|record| record.offset.0 == at))
            });
            let java_can_read = compress::unsupported_by_kafka(CODECS[which], &bytes).is_none();
            prop_assert_eq!(checked(damaged).is_ok(), readable && java_can_read);
        }

        #[test]
        fn random_input_never_panics(noise in prop::collection::vec(any::<u8>(), 0..200), which in 0..5usize) {
            let header = BatchHeader { attributes: CODECS[which].bits(), ..*built(Compression::None, 1, 0).header() };
            drop(checked(batch::build(header, &noise)));
        }
    }
}
