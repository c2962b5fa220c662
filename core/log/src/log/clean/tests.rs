use super::*;
use crate::log::segments::Segment;
use klamm_config::Properties;
use klamm_config::layers::Layers;
use klamm_protocol::id::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BadRecords, BatchBuilder, Identity, Payload, Record, Records};

const RETENTION: i64 = 1000;

fn records_of(batch: &Batch) -> Result<Vec<Record>, BadRecords> {
    Records::of(batch, 1 << 20)?.collect()
}

/// A batch at `base` with these keys and values. The timestamps are derived from the offsets.
fn batch(base: i64, records: &[(&str, Option<&str>)], producer: Identity) -> Batch {
    let mut builder = BatchBuilder::new(Compression::Lz4, None);
    for (at, (key, value)) in (base..).zip(records) {
        let some = |text: &str| Some(bytes::Bytes::copy_from_slice(text.as_bytes()));
        let key = if key.is_empty() { None } else { some(key) };
        builder.push(
            Timestamp(at),
            &Payload { key, value: value.and_then(some), headers: Vec::new() },
        );
    }
    builder.finish(producer).stamp(Offset(base), LeaderEpoch(1))
}

fn plain(base: i64, records: &[(&str, Option<&str>)]) -> Batch {
    batch(base, records, Identity::NONE)
}

fn options(wall: i64, producers: &[i64]) -> CleanOptions {
    let producers = producers.iter().copied().map(ProducerId).collect();
    CleanOptions {
        wall: Timestamp(wall),
        delete_retention_ms: RETENTION,
        keeps_tombstones: false,
        producers,
        segment_bytes: 1 << 20,
        key_bytes: 1 << 20,
    }
}

fn newest(batches: &[Batch]) -> CleanerState {
    let mut newest = CleanerState::new(1 << 20);
    batches.iter().for_each(|batch| newest.add_batch(batch));
    newest
}

/// The offsets and keys of the remaining records. `None` if the batch is removed.
fn left(left: &Retained, of: &Batch) -> Option<Vec<(i64, String)>> {
    let batch = match left {
        Retained::Nothing => return None,
        Retained::Whole => of,
        Retained::Some(batch) => batch,
    };
    let text = |record: &Record| {
        String::from_utf8(record.payload.key.clone().unwrap_or_default().to_vec()).expect("text")
    };
    Some(
        records_of(batch)
            .expect("readable")
            .iter()
            .map(|record| (record.offset.0, text(record)))
            .collect(),
    )
}

#[test]
fn the_newest_record_of_each_key_keeps_its_offset() {
    let batches = [
        plain(0, &[("a", Some("1")), ("b", Some("1")), ("a", Some("2"))]),
        plain(3, &[("b", Some("2"))]),
        plain(4, &[("c", Some("1")), ("b", Some("3")), ("", Some("no key"))]),
    ];
    let newest = newest(&batches);
    let of = |at: usize| left(&filter_batch(&batches[at], &newest, &options(0, &[])), &batches[at]);
    assert_eq!(of(0), Some(vec![(2, "a".to_owned())]));
    assert_eq!(of(1), None);
    assert_eq!(of(2), Some(vec![(4, "c".to_owned()), (5, "b".to_owned())]));
    let Retained::Some(first) = filter_batch(&batches[0], &newest, &options(0, &[])) else {
        panic!("two records were removed")
    };
    assert_eq!((first.header().base_offset, first.header().next_offset()), (Offset(0), Offset(3)));
}

#[test]
fn a_batch_with_more_records_than_one_lookup_takes_keeps_the_newest_of_each_key() {
    for count in [LOOKUP_RECORDS, LOOKUP_RECORDS + 1, 20 * LOOKUP_RECORDS + 7] {
        let keys: Vec<String> = (0..count)
            .map(|at| if at % 3 == 0 { "repeated".to_owned() } else { format!("key {at}") })
            .collect();
        let all =
            plain(0, &keys.iter().map(|key| (key.as_str(), Some("value"))).collect::<Vec<_>>());
        let expected = (0..count)
            .filter(|at| at % 3 != 0 || at + 3 >= count)
            .map(|at| (at as i64, keys[at].clone()));
        assert_eq!(
            left(&filter_batch(&all, &newest(std::slice::from_ref(&all)), &options(0, &[])), &all),
            Some(expected.collect()),
            "{count}"
        );
    }
}

#[test]
fn a_tombstone_stays_until_the_horizon_that_the_first_cleaning_sets() {
    let value = plain(0, &[("a", Some("1"))]);
    let tombstone = plain(1, &[("a", None), ("b", Some("1"))]);
    let keys = newest(&[value.clone(), tombstone.clone()]);
    assert_eq!(filter_batch(&value, &keys, &options(100, &[])), Retained::Nothing);
    let Retained::Some(stamped) = filter_batch(&tombstone, &keys, &options(100, &[])) else {
        panic!("it is stamped")
    };
    assert_eq!(stamped.header().delete_horizon(), Some(Timestamp(100 + RETENTION)));
    assert_eq!(records_of(&stamped), records_of(&tombstone), "and nothing else");
    assert_eq!(
        filter_batch(&stamped, &keys, &options(99 + RETENTION, &[])),
        Retained::Whole,
        "the horizon is not extended"
    );
    let Retained::Some(gone) = filter_batch(&stamped, &keys, &options(100 + RETENTION, &[])) else {
        panic!("its horizon has passed")
    };
    assert_eq!(left(&Retained::Whole, &gone), Some(vec![(2, "b".to_owned())]));
    assert_eq!(gone.header().delete_horizon(), Some(Timestamp(100 + RETENTION)));
}

#[test]
fn a_tombstone_beyond_the_offset_map_is_kept() {
    let Retained::Some(stamped) = filter_batch(
        &plain(5, &[("a", None)]),
        &newest(&[plain(5, &[("a", None)])]),
        &options(0, &[]),
    ) else {
        panic!("it is stamped");
    };
    let keys = newest(&[plain(0, &[("b", Some("1"))])]);
    assert_eq!(filter_batch(&stamped, &keys, &options(i64::MAX, &[])), Retained::Whole);
}

#[test]
fn an_empty_batch_is_kept_for_producer_state() {
    let producer = |sequence| Identity {
        id: ProducerId(4),
        epoch: ProducerEpoch(0),
        sequence: Sequence(sequence),
    };
    let old = batch(0, &[("a", Some("1")), ("a", Some("2"))], producer(0));
    let keys = newest(&[old.clone(), plain(2, &[("a", Some("3"))])]);
    assert_eq!(filter_batch(&old, &keys, &options(0, &[])), Retained::Nothing);
    let Retained::Some(empty) = filter_batch(&old, &keys, &options(0, &[4])) else {
        panic!("it holds its producer's state")
    };
    let (was, is) = (old.header(), empty.header());
    assert_eq!(
        (is.records, is.base_offset, is.last_offset(), is.last_sequence()),
        (0, was.base_offset, Offset(1), Sequence(1))
    );
    assert_eq!(
        (is.max_timestamp, is.producer_id, is.base_sequence),
        (was.max_timestamp, was.producer_id, was.base_sequence)
    );
    assert_eq!(filter_batch(&empty, &keys, &options(0, &[4])), Retained::Whole);
    assert_eq!(
        filter_batch(&empty, &keys, &options(0, &[])),
        Retained::Nothing,
        "until its producer is forgotten"
    );
    let mut later = newest(std::slice::from_ref(&old));
    for sequence in 2..7 {
        assert_eq!(filter_batch(&empty, &later, &options(0, &[4])), Retained::Whole);
        later.skip_header(
            batch(i64::from(sequence) * 10, &[("b", None)], producer(sequence)).header(),
        );
    }
    assert_eq!(
        filter_batch(&empty, &later, &options(0, &[4])),
        Retained::Nothing,
        "or has gone on"
    );
}

#[test]
fn an_empty_last_batch_is_kept_until_the_next_compaction() {
    let last = plain(0, &[("", Some("no key"))]);
    let Retained::Some(empty) =
        filter_batch(&last, &newest(std::slice::from_ref(&last)), &options(0, &[]))
    else {
        panic!("it ends the gap")
    };
    assert_eq!(
        (empty.header().records, empty.header().next_offset(), empty.header().leader_epoch),
        (0, Offset(1), LeaderEpoch(1))
    );
    assert_eq!(
        filter_batch(&empty, &newest(std::slice::from_ref(&empty)), &options(0, &[])),
        Retained::Whole
    );
    assert_eq!(
        filter_batch(&empty, &newest(&[empty.clone(), plain(1, &[("a", None)])]), &options(0, &[])),
        Retained::Nothing
    );
}

#[test]
fn undecided_and_undecodable_batches_are_kept() {
    let old = plain(0, &[("a", Some("1"))]);
    let keys = newest(&[old.clone(), plain(1, &[("a", Some("2"))])]);
    for attributes in [0x10, 0x20, 0x30, 7] {
        let batch = klamm_protocol::wire::batch::build(
            BatchHeader { attributes, ..*old.header() },
            &old.records(),
        );
        assert_eq!(filter_batch(&batch, &keys, &options(0, &[])), Retained::Whole, "{attributes}");
        let mut others = newest(&[]);
        others.add_batch(&batch);
        let mut key = Key::new(0);
        key.push(b"a");
        assert!(!others.has_newer(key.digest(), Offset(-1)), "{attributes}");
    }
}

#[test]
fn keys_take_memory_once() {
    let mut newest = CleanerState::new(2 * offset_map::KEY_BYTES);
    newest.add_batch(&plain(0, &[("a", None), ("a", None), ("a", None)]));
    assert!(newest.has_room());
    newest.add_batch(&plain(3, &[("b", None)]));
    assert!(!newest.has_room());
}

/// Segments of 100 bytes that start every ten offsets, with timestamps equal to their offsets. The
/// last one is active.
fn log(segments: i64) -> Segments {
    let segment = |at: i64| {
        let base = at * 10;
        let (first_timestamp, max_timestamp) = (Timestamp(base), Timestamp(base + 9));
        Segment {
            base: Offset(base),
            bytes: 100,
            first_timestamp,
            max_timestamp,
            max_timestamp_offset: Offset(base + 9),
        }
    };
    Segments::new((0..segments).map(segment).collect())
}

fn config(own: &[(&str, &str)]) -> TopicConfig {
    let none = Properties::new();
    let own = own.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    TopicConfig::new(&own, Layers::of_static(&none))
}

fn section(cleaned: i64, limit: i64, wall: i64, own: &[(&str, &str)]) -> Option<DirtySection> {
    DirtySection::of(
        &log(5),
        Offset(0),
        Offset(cleaned),
        Offset(limit),
        &config(own),
        Timestamp(wall),
    )
}

#[test]
fn active_and_uncommitted_segments_are_not_cleaned() {
    let until = |limit| section(0, limit, 100, &[]).map(|section| section.until.0);
    assert_eq!(
        [9, 10, 39, 40, 45, 1000].map(until),
        [None, Some(10), Some(30), Some(40), Some(40), Some(40)]
    );
}

#[test]
fn the_last_batch_is_not_cleaned_where_the_active_segment_is_empty() {
    let mut segments = log(3);
    segments.roll(Offset(30));
    let section = DirtySection::of(
        &segments,
        Offset(0),
        Offset(0),
        Offset(100),
        &config(&[]),
        Timestamp(100),
    );
    assert_eq!(section.map(|section| section.until), Some(Offset(20)));
}

#[test]
fn records_within_the_min_compaction_lag_are_not_cleaned() {
    let lag = &[("min.compaction.lag.ms", "50")];
    let until = |wall| section(0, 1000, wall, lag).map(|section| section.until.0);
    assert_eq!([58, 59, 68, 69, 1000].map(until), [None, Some(10), Some(10), Some(20), Some(40)]);
    assert_eq!(section(20, 1000, 59, lag), None, "cleaned segments do not count for the lag");
}

#[test]
fn compaction_is_due_by_dirty_ratio_or_max_lag() {
    assert_eq!(section(40, 1000, 100, &[]), None);
    let shares = [0, 10, 20, 30]
        .map(|cleaned| section(cleaned, 1000, 100, &[]).map(|section| section.dirty_ppm()));
    assert_eq!(shares, [1_000_000, 750_000, 500_000, 250_000].map(Some));
    let is_due = |cleaned, wall, own: &[(&str, &str)]| {
        section(cleaned, 1000, wall, own).is_some_and(|section| section.is_due(&config(own)))
    };
    assert!(
        is_due(10, 100, &[]) && !is_due(20, 100, &[]),
        "the ratio must be exceeded, as in Kafka"
    );
    assert!(is_due(20, 100, &[("min.cleanable.dirty.ratio", "0.4")]));
    let lag = &[("max.compaction.lag.ms", "70")];
    assert!(!is_due(30, 100, lag) && is_due(30, 101, lag));
}

#[test]
fn records_below_the_log_start_are_not_dirty() {
    let section = DirtySection::of(
        &log(5),
        Offset(20),
        Offset(0),
        Offset(1000),
        &config(&[]),
        Timestamp(100),
    )
    .expect("two segments");
    assert_eq!(
        (section.from, section.until, section.clean_bytes, section.dirty_bytes),
        (Offset(20), Offset(40), 200, 200)
    );
}

/// Seed 4355: a replica came back when the tombstones of a member were gone, and its coordinator
/// loaded two owners of a partition.
#[test]
fn an_expired_tombstone_is_kept_until_replicas_fetch_it() {
    let batches = [plain(0, &[("a", None)]), plain(1, &[("b", Some("1"))])];
    let newest = newest(&batches);
    let Retained::Some(dated) = filter_batch(&batches[0], &newest, &options(0, &[])) else {
        panic!("it gets a horizon")
    };
    assert_eq!(
        filter_batch(
            &dated,
            &newest,
            &CleanOptions { keeps_tombstones: true, ..options(RETENTION, &[]) }
        ),
        Retained::Whole
    );
    assert_eq!(filter_batch(&dated, &newest, &options(RETENTION, &[])), Retained::Nothing);
}

/// A transactional batch of one record.
fn written(base: i64, producer: i64, key: &str) -> Batch {
    let identity =
        Identity { id: ProducerId(producer), epoch: ProducerEpoch(0), sequence: Sequence(0) };
    klamm_protocol::wire::record::into_transaction(&batch(base, &[(key, Some("v"))], identity))
}

fn marker(base: i64, producer: i64, is_commit: bool) -> Batch {
    let marker = klamm_protocol::wire::records::marker::Marker {
        producer: ProducerId(producer),
        epoch: ProducerEpoch(0),
        is_commit,
        coordinator_epoch: 0,
    };
    marker.batch(Timestamp(base)).stamp(Offset(base), LeaderEpoch(1))
}

/// Compacts a log whose part below `clean_end` was compacted before, as the store does.
fn compacted(log: &[Batch], clean_end: i64, options: &CleanOptions) -> Vec<Batch> {
    let (mut newest, mut outcomes) = (CleanerState::new(1 << 20), Outcomes::new(Offset(i64::MAX)));
    let (clean, dirty) =
        log.split_at(log.partition_point(|batch| batch.header().base_offset.0 < clean_end));
    clean.iter().for_each(|batch| newest.skip_batch(batch));
    dirty.iter().for_each(|batch| outcomes.read(batch));
    newest.set_outcomes(outcomes);
    for batch in dirty {
        if !newest.is_decided(batch.header()) {
            break;
        }
        newest.add_batch(batch);
    }
    let left = log.iter().filter_map(|batch| match filter_batch(batch, &newest, options) {
        Retained::Nothing => None,
        Retained::Whole => Some(batch.clone()),
        Retained::Some(rest) => Some(rest),
    });
    left.collect()
}

fn bases(log: &[Batch]) -> Vec<i64> {
    log.iter().map(|batch| batch.header().base_offset.0).collect()
}

#[test]
fn only_committed_records_supersede_others() {
    let old = plain(0, &[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]);
    let log = [
        old,
        written(3, 1, "a"),
        written(4, 2, "b"),
        marker(5, 1, true),
        marker(6, 2, false),
        written(7, 3, "c"),
    ];
    let log = compacted(&log, 0, &options(0, &[]));
    assert_eq!(bases(&log), [0, 3, 5, 6, 7]);
    assert_eq!(
        left(&Retained::Whole, &log[0]),
        Some(vec![(1, "b".to_owned()), (2, "c".to_owned())])
    );
}

#[test]
fn a_marker_outlives_the_records_of_its_transaction_by_the_retention_of_tombstones() {
    klamm_protocol::passes!("compaction removes a transaction marker");
    let log = [
        written(0, 1, "a"),
        marker(1, 1, true),
        written(2, 2, "b"),
        marker(3, 2, false),
        plain(4, &[("c", Some("1"))]),
    ];
    let log = compacted(&compacted(&log, 0, &options(0, &[])), 5, &options(10, &[]));
    assert_eq!(bases(&compacted(&log, 5, &options(9 + RETENTION, &[]))), [0, 1, 3, 4]);
    assert_eq!(bases(&compacted(&log, 5, &options(10 + RETENTION, &[]))), [0, 1, 4]);
    assert_eq!(
        bases(&compacted(&log, 5, &options(10 + RETENTION, &[2]))),
        [0, 1, 3, 4],
        "it has the epoch of a known producer"
    );
}

#[test]
fn a_tombstone_gets_its_horizon_only_when_the_other_replicas_have_compacted_it() {
    let batches = [plain(0, &[("a", Some("1"))]), plain(1, &[("a", None)])];
    for (peers_cleaned, is_dated) in [(1, false), (2, true)] {
        let mut newest = newest(&batches);
        newest.set_peers_cleaned(Offset(peers_cleaned));
        assert_eq!(filter_batch(&batches[0], &newest, &options(0, &[])), Retained::Nothing);
        assert_eq!(
            filter_batch(&batches[1], &newest, &options(0, &[])) != Retained::Whole,
            is_dated
        );
    }
}
