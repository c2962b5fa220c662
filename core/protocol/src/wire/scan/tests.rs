use super::*;
use crate::wire::batch::{self, BadBatch};
use crate::wire::record::{BatchBuilder, Header, Identity, Payload, Record, Records};
use crate::wire::reduce::{reduce, retain};
use crate::wire::structure::checked;
use proptest::prelude::*;
use std::io::Write as _;

const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// A record for each size, at the times 10, 20, ...
fn built(codec: Compression, sizes: &[usize]) -> Batch {
    let mut builder = BatchBuilder::new(codec, None);
    for (at, size) in (1..).zip(sizes) {
        let headers = vec![Header { name: "h".into(), value: None }; size % 3];
        builder.push(
            Timestamp(at * 10),
            &Payload { key: Some("k".into()), value: Some(vec![at as u8; *size].into()), headers },
        );
    }
    builder.finish(Identity::NONE)
}

fn records(batch: &Batch) -> Vec<Record> {
    Records::of(batch, 1 << 30).expect("readable").collect::<Result<_, _>>().expect("readable")
}

#[test]
fn encodings_that_kafka_cannot_read_are_rejected_from_producers_and_read_from_logs() {
    let plain = built(Compression::None, &[3]);
    let bytes = plain.records();
    let linked = lz4_flex::frame::FrameInfo::new().block_mode(lz4_flex::frame::BlockMode::Linked);
    let mut linked = lz4_flex::frame::FrameEncoder::with_frame_info(linked, Vec::new());
    linked.write_all(&bytes).expect("in memory");
    let block = lz4_flex::block::compress(&bytes);
    let legacy =
        [b"\x02\x21\x4c\x18", &(block.len() as u32).to_le_bytes()[..], &block, &[0; 4]].concat();
    let mut snappy_version_0 = compress::compress(Compression::Snappy, None, &bytes).to_vec();
    snappy_version_0[11] = 0;
    let padded = |length: usize| {
        [&[bytes[0] | 0x80], &vec![0x80; length - 2][..], &[0], &bytes[1..]].concat()
    };
    let with = |codec: Compression, bytes: &[u8]| {
        batch::build(BatchHeader { attributes: codec.bits(), ..*plain.header() }, bytes)
    };
    assert!(checked(with(Compression::None, &padded(5))).is_ok());
    for batch in [
        with(Compression::Lz4, &linked.finish().expect("in memory")),
        with(Compression::Lz4, &legacy),
        with(Compression::Snappy, &snappy_version_0),
        with(Compression::None, &padded(6)),
    ] {
        assert_eq!(checked(batch.clone()), Err(BadBatch::Records));
        assert_eq!(
            find_time(&batch, Timestamp(0), Offset(0), &mut Work::unlimited()),
            Ok(Ok(Some((Offset(0), Timestamp(10)))))
        );
        assert_eq!(
            records(
                &retain(&batch, &[true], None, None, &mut Work::unlimited()).expect("readable")
            ),
            records(&plain)
        );
    }
}

#[test]
fn a_scan_stops_at_its_budget() {
    for codec in [Compression::Gzip, Compression::Lz4, Compression::Zstd] {
        let (batch, mut work) = (built(codec, &[1 << 20, 1]), Work::new(300_000));
        assert_eq!(
            find_time(&batch, Timestamp(20), Offset(0), &mut work),
            Err(OverBudget),
            "{codec:?}"
        );
        assert!(work.decompressed() <= 300_000 + BUFFER_BYTES, "{codec:?}");
    }
}

#[test]
fn records_larger_than_the_encoder_buffers_are_rewritten_as_a_stream() {
    let batch = built(Compression::None, &[3 << 20, 5, 2 << 20]);
    for codec in CODECS {
        let keep = |head: Head| Some((head.create_time.0 - 10, head.offset_delta));
        let rewritten = |bytes_max| {
            rewrite(
                &batch,
                Output { codec, level: Some(1), bytes_max },
                &mut Work::unlimited(),
                keep,
            )
        };
        let bytes = rewritten(usize::MAX).expect("readable");
        assert!(compress::decompress(codec, &bytes, 1 << 30) == Ok(batch.records()), "{codec:?}");
        if codec == Compression::None {
            assert_eq!(rewritten(1000), Err(ScanError::OutputTooLarge));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn the_fast_path_agrees_with_the_streaming_path(
        sizes in prop::collection::vec(0..300_usize, 1..6),
        changes in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..4_u8, any::<u8>()]), 0..3),
    ) {
        let valid = built(Compression::None, &sizes);
        let mut bytes = valid.records().to_vec();
        prop_assert!(buffered::parse(&bytes, valid.header(), 0).is_some());
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        let batch = batch::build(*valid.header(), &bytes);
        type Next = fn(&mut Scanner<'_>, &mut Vec<u8>) -> Result<Option<(Head, Body)>, ScanError>;
        let read = |next: Next| {
            let mut work = Work::unlimited();
            let all = scan(&batch, Origin::Producer { limit: PLAIN_BYTES_MAX }, &mut work, |scanner| {
                let next_with_key = || {
                    let mut key = Vec::new();
                    next(scanner, &mut key).map(|record| record.map(|record| (record, key))).transpose()
                };
                std::iter::from_fn(next_with_key).collect::<Result<Vec<_>, _>>()
            });
            (all, work.spent())
        };
        let streamed = read(|scanner, key| scanner.next_streamed_record(|piece| key.extend(piece)));
        prop_assert_eq!(read(|scanner, key| scanner.next_keyed_record(|piece| key.extend(piece))), streamed);
    }

    #[test]
    fn streaming_compaction_writes_the_same_batch_as_whole_records_do(
        which in 0..5usize,
        chosen in prop::collection::vec((0..20_000usize, any::<bool>()), 1..5),
        horizon in prop::option::of(0..1000i64),
    ) {
        let (sizes, kept): (Vec<usize>, Vec<bool>) = chosen.into_iter().unzip();
        let (batch, horizon) = (built(CODECS[which], &sizes), horizon.map(Timestamp));
        let whole: Vec<Record> = records(&batch).into_iter().zip(&kept).filter(|(_, kept)| **kept).map(|(record, _)| record).collect();
        let latest = whole.iter().map(|record| record.timestamp).max();
        prop_assert_eq!(retain(&batch, &kept, latest, horizon, &mut Work::unlimited()), Ok(reduce(&batch, &whole, horizon, false)));
    }
}
