//! Damage to bytes that Kafka's formats leave without a checksum is harmless or reported. It never
//! changes what the store returns.

use super::node::record;
use super::node::{LOG, Node, clean, create, load, save, segment, terms};
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::{HIGH_WATERMARKS_FILE, START_OFFSETS_FILE};
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreFault;
use klamm_log::store::{Cleaned, StoreOp, Stored};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Identity;
use klamm_store::{MetaProperties, Options, contract};

const OPTIONS: Options = Options {
    index_interval_bytes: 100,
    index_run: 1,
    open_files: 16,
    recoveries: 1,
    ..Options::DEFAULT
};
const EPOCHS: &str = "t-0/leader-epoch-checkpoint";
const COMPACTION: &str = "t-0/compaction-checkpoint";
/// The offsets of two segments of five batches with one record each.
type Offsets = [i64; 10];
const DENSE: Offsets = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9];
const SPARSE: Offsets = [0, 4, 5, 9, 12, 16, 21, 24, 26, 27];
const BATCH_EPOCHS: [i32; 10] = [2, 2, 3, 3, 4, 4, 4, 5, 5, 5];
const TIMES: [i64; 10] = [1000, 1010, 1020, 1050, 1005, 1060, 1070, 1080, 1090, 1101];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    Never,
    Clean,
    Kill,
}

fn path(base: i64, suffix: &str) -> String {
    format!("t-0/{base:020}.{suffix}")
}

fn batches(offsets: Offsets) -> Vec<Batch> {
    let batch = |n: usize| {
        let builder = record(TIMES[n], Some(n.to_string().into()), Some("v".into()));
        let stamped = builder
            .finish(Identity::NONE)
            .stamp(Offset(offsets[n]), klamm_protocol::id::LeaderEpoch(BATCH_EPOCHS[n]));
        Batch::first(&stamped.pieces().flatten().copied().collect()).expect("a valid batch")
    };
    (0..10).map(batch).collect()
}

fn empty() -> Node {
    let mut node = Node::new(1, OPTIONS);
    node.run(create(LOG, "t-0"));
    node
}

fn filled(offsets: Offsets, stop: Stop) -> Node {
    let (mut node, batches) = (empty(), batches(offsets));
    let epochs = format!("0\n4\n2 0\n3 {}\n4 {}\n5 {}\n", offsets[2], offsets[4], offsets[7]);
    node.run(save(EPOCHS, epochs));
    node.append(0, batches[..5].to_vec());
    node.roll(offsets[5]);
    node.run(save(&path(offsets[5], "snapshot"), Producers::default().encode()));
    node.append(offsets[5], batches[5..].to_vec());
    node.sync();
    node.stop(stop);
    node
}

impl Node {
    fn stop(&mut self, stop: Stop) {
        match stop {
            Stop::Never => return,
            Stop::Clean => _ = self.close(),
            Stop::Kill => {}
        }
        self.crash(false);
    }

    /// Leaves the files that an older release has.
    fn remove_checksums(&self) {
        let is_new =
            |path: &str| [".crc32c", ".crc.tmp", ".layout"].iter().any(|it| path.ends_with(it));
        for (path, _) in self.disk.files().iter().filter(|(path, _)| is_new(path)) {
            self.disk.remove_externally(path);
        }
    }

    fn compact(&mut self, until: i64) -> Cleaned {
        let Stored::Cleaned(cleaned) = self.run(clean(LOG, Offset(0), until, terms())) else {
            panic!("not the result of a compaction")
        };
        *cleaned
    }

    /// Looks up each batch by offset and by time. Asserts that no result is wrong, and returns
    /// whether corruption was reported.
    fn finds_corruption(&mut self, offsets: Offsets, what: &str) -> bool {
        let all = batches(offsets);
        let until = Offset(offsets[9] + 1);
        let mut is_found = false;
        for n in 0..10 {
            let loads = [1, 1 << 20].map(|max_bytes| load(offsets[n], until.0, max_bytes));
            let first = all
                .iter()
                .map(Batch::header)
                .find(|it| it.max_timestamp.0 >= TIMES[n])
                .expect("batch n");
            let search =
                StoreOp::FindTime { log: LOG, time: Timestamp(TIMES[n]), from: Offset(0), until };
            for op in loads.into_iter().chain([search]) {
                match self.try_run(op) {
                    Ok(Stored::Loaded(read)) => assert!(
                        !read.is_empty() && all[n..].starts_with(&read),
                        "{what}: a read of batch {n}"
                    ),
                    Ok(Stored::Found(Some(it))) => assert_eq!(
                        (it.offset, it.epoch),
                        (first.base_offset, first.leader_epoch),
                        "{what}"
                    ),
                    Err(StoreFault::Damaged { .. }) => is_found = true,
                    other => panic!("{what}: batch {n}: {other:?}"),
                }
            }
        }
        is_found
    }
}

/// What retention, truncation and replication depend on.
fn summary(log: &Recovered) -> impl PartialEq + std::fmt::Debug + use<> {
    (
        log.start,
        log.end,
        log.epochs.clone(),
        log.segments.iter().map(|it| (it.base, it.bytes, it.max_timestamp)).collect::<Vec<_>>(),
    )
}

fn assert_header_flips_are_reported(offsets: Offsets, flips: &[(usize, u8)]) {
    let size = batches(offsets)[0].header().bytes as usize;
    let intact = filled(offsets, Stop::Clean).start().state.expect("intact");
    for stop in [Stop::Never, Stop::Clean, Stop::Kill] {
        for (n, (at, mask)) in (0..10).flat_map(|n| flips.iter().map(move |flip| (n, *flip))) {
            let what = format!("{stop:?}, batch {n}, byte {at} ^ {mask}");
            let mut node = filled(offsets, stop);
            let segment = path(offsets[n / 5 * 5], "log");
            node.flip(&segment, n % 5 * size + at, mask);
            if stop != Stop::Never
                && let Ok(log) = &node.start().state
            {
                assert_eq!(summary(log), summary(&intact), "{what}");
            }
            assert!(node.finds_corruption(offsets, &what), "{what}");
            assert_eq!(
                node.disk.content(&segment).map(|bytes| bytes.len()),
                Some(5 * size),
                "{what}"
            );
        }
    }
}

#[test]
fn a_flipped_base_offset_is_reported() {
    assert_header_flips_are_reported(DENSE, &[(7, 1), (0, 0x80)]);
    assert_header_flips_are_reported(SPARSE, &[(7, 1), (7, 2), (6, 0x10)]);
}

#[test]
fn a_flipped_leader_epoch_is_reported() {
    assert_header_flips_are_reported(DENSE, &[(15, 1)]);
}

#[test]
fn a_base_offset_or_leader_epoch_that_flips_during_a_load_is_not_returned() {
    let all = batches(SPARSE);
    let size = all[0].header().bytes as usize;
    for at in [7, 15] {
        let mut reports = 0;
        for completions in 0.. {
            let mut node = filled(SPARSE, Stop::Never);
            node.submit(load(0, SPARSE[5], 1 << 20));
            if node.completion_within(completions).is_some() {
                break;
            }
            node.flip(&segment(0), 3 * size + at, 1);
            match node.completion().1 {
                Ok(Stored::Loaded(read)) => assert!(
                    all.starts_with(&read),
                    "byte {at}, after {completions} disk operations"
                ),
                Err(StoreFault::Damaged { .. }) => reports += 1,
                other => panic!("byte {at}, after {completions} disk operations: {other:?}"),
            }
        }
        assert!(reports > 0, "byte {at} never flipped after its header was verified");
    }
}

#[test]
fn a_flipped_length_magic_or_timestamp_is_reported() {
    assert_header_flips_are_reported(SPARSE, &[(11, 1), (16, 1), (41, 4)]);
}

#[test]
fn without_checksums_a_batch_that_overlaps_its_successor_or_the_synced_end_is_reported() {
    let size = batches(SPARSE)[0].header().bytes as usize;
    for (n, stop) in (0..10).flat_map(|n| [(n, Stop::Clean), (n, Stop::Kill)]) {
        let mut node = filled(SPARSE, stop);
        node.remove_checksums();
        node.flip(&path(SPARSE[n / 5 * 5], "log"), n % 5 * size + 7, 0x20);
        node.start().state.iter().for_each(|log| assert_eq!(log.end, Offset(28), "batch {n}"));
        assert!(node.finds_corruption(SPARSE, &format!("{stop:?}, batch {n}")));
    }
}

#[test]
fn compaction_records_its_gaps_and_does_not_copy_a_moved_batch() {
    let mut node = filled(SPARSE, Stop::Clean);
    node.remove_checksums();
    node.start().state.expect("intact");
    assert_eq!(node.compact(16).fault, None);
    node.flip(&segment(0), 3 * batches(SPARSE)[0].header().bytes as usize + 7, 1);
    assert!(matches!(node.compact(16).fault, Some(StoreFault::Damaged { .. })));
}

#[test]
fn a_truncation_removes_no_more_than_it_was_asked_to() {
    let size = batches(SPARSE)[0].header().bytes as usize;
    for (n, at) in (0..4).flat_map(|n| [(n, 6), (n, 16)]) {
        let mut node = filled(SPARSE, Stop::Never);
        node.flip(&segment(16), n * size + at, 1);
        let _ = node.try_run(StoreOp::Truncate { log: LOG, to: Offset(27) });
        assert!(node.content(&segment(16)).len() >= 4 * size, "batch {n}, byte {at}");
    }
}

#[test]
fn truncated_gaps_do_not_apply_to_new_batches() {
    let mut node = filled(SPARSE, Stop::Never);
    node.run(StoreOp::Truncate { log: LOG, to: Offset(1) });
    node.append(1, batches(DENSE)[1..].to_vec());
    assert!(!node.finds_corruption(DENSE, "after the truncation"));
}

fn assert_flips_are_harmless(offsets: Offsets, is_old: bool, suffixes: &[&str]) {
    let prepared = || {
        let mut node = filled(offsets, Stop::Never);
        node.run(save(START_OFFSETS_FILE, "0\n1\nt 0 0\n"));
        node.stop(Stop::Clean);
        if is_old {
            node.remove_checksums();
        }
        node
    };
    let intact = prepared().start().state.expect("intact");
    for (path, len) in prepared()
        .disk
        .files()
        .into_iter()
        .filter(|(path, _)| suffixes.iter().any(|it| path.ends_with(it)))
    {
        for at in 0..len as usize {
            let (mut node, what) = (prepared(), format!("{path}, byte {at}"));
            node.flip(&path, at, 1);
            let log = node.start().state.unwrap_or_else(|fault| panic!("{what}: {fault}"));
            assert_eq!((summary(&log), log.cleaned), (summary(&intact), intact.cleaned), "{what}");
            assert!(!node.finds_corruption(offsets, &what), "{what}");
        }
    }
}

#[test]
fn a_flipped_time_index_is_harmless() {
    assert_flips_are_harmless(DENSE, true, &[".timeindex"]);
}

#[test]
fn a_flipped_offset_index_or_layout_is_harmless() {
    assert_flips_are_harmless(SPARSE, false, &[".index", "16.layout"]);
}

#[test]
fn a_flipped_checkpoint_is_harmless() {
    assert_flips_are_harmless(DENSE, false, &["-checkpoint"]);
}

#[test]
fn a_flipped_epoch_checkpoint_of_an_older_release_is_harmless() {
    assert_flips_are_harmless(DENSE, true, &[EPOCHS]);
}

#[test]
fn a_flipped_compaction_checkpoint_does_not_raise_the_cleaned_offset() {
    assert_flips_are_harmless(SPARSE, false, &[COMPACTION]);
    let mut node = filled(SPARSE, Stop::Clean);
    node.remove_checksums();
    node.disk.edit(COMPACTION, |bytes| *bytes = b"0\n16 8\n".to_vec());
    assert_eq!(node.start().state.expect("intact").cleaned, Offset(0));
}

#[test]
fn a_shortened_time_index_does_not_age_a_segment() {
    for value_bytes in [200, 600_000] {
        let mut node = empty();
        let times = [20, 10, 10, 10, 9000, 10, 10, 10];
        node.append(
            0,
            (0..).zip(times).map(|(at, time)| contract::batch(at, 1, 1, time, value_bytes)),
        );
        node.roll(8);
        node.stop(Stop::Clean);
        node.disk.edit(&path(0, "timeindex"), |bytes| bytes.truncate(12));
        assert_eq!(node.start().state.expect("intact").segments[0].max_timestamp, Timestamp(9000));
    }
}

#[test]
fn a_lowered_log_start_checkpoint_exposes_no_deleted_records() {
    let mut node = filled(DENSE, Stop::Never);
    node.run(save(START_OFFSETS_FILE, "0\n1\nt 0 3\n"));
    node.stop(Stop::Kill);
    node.flip(START_OFFSETS_FILE, 8, 2);
    for _ in 0..2 {
        assert_eq!(node.start().state.expect("intact").start, Offset(3));
        node.stop(Stop::Kill);
    }
}

#[test]
fn a_flipped_state_file_never_reaches_the_broker() {
    let optional = [HIGH_WATERMARKS_FILE, "broker-epoch"].map(|name| (name, true));
    for (name, opens) in optional
        .into_iter()
        .chain(["void-logs", "t-0/quorum-state", "t-0/recovery-floor"].map(|name| (name, false)))
    {
        let mut node = empty();
        ["4", "5"].into_iter().for_each(|text| _ = node.run(save(name, text)));
        node.stop(Stop::Kill);
        node.flip(name, node.content(name).len() - 1, 1);
        assert_eq!(
            node.open().ok().map(|dir| dir.saved.contains_key(name)),
            opens.then_some(false),
            "{name}"
        );
    }
}

#[test]
fn a_flipped_or_lost_catch_up_checkpoint_or_directory_id_file_reaches_the_broker_without_its_content()
 {
    use klamm_log::files::{CATCH_UP_FILE, DIR_IDS_FILE};
    for (name, is_lost) in
        [CATCH_UP_FILE, DIR_IDS_FILE].into_iter().flat_map(|name| [(name, false), (name, true)])
    {
        let mut node = empty();
        node.run(save(name, "0\nt-0 unknown\n"));
        node.stop(Stop::Kill);
        if is_lost {
            node.disk.remove_externally(name);
        } else {
            node.flip(name, node.content(name).len() - 10, 1);
        }
        let checksum = if name == DIR_IDS_FILE && !is_lost {
            format!("{:08x}", crc32c::crc32c(b"0\nt-0 unknown\n"))
        } else {
            String::new()
        };
        assert_eq!(node.open().expect("the file is not essential").saved[name], checksum);
    }
}

#[test]
fn a_flipped_directory_id_is_refused() {
    let mut node = filled(DENSE, Stop::Clean);
    node.flip(MetaProperties::FILE, node.content(MetaProperties::FILE).len() - 23, 2);
    assert!(node.open().is_err());
}

#[test]
fn a_misnamed_segment_is_kept() {
    use klamm_sys::fs::Fs as _;
    let mut node = filled(DENSE, Stop::Clean);
    let bytes = node.disk.content(&segment(5));
    node.slow.block_on(node.disk.rename(&segment(5), &segment(15))).expect("it is there");
    assert!(matches!(node.start().state, Err(StoreFault::Damaged { .. })));
    assert_eq!(node.disk.content(&segment(15)), bytes);
}

/// A killed node with one segment of 40 batches and a producer snapshot at offset 30. The batch at
/// offset 24 has the largest timestamp.
fn crashed_after_a_snapshot() -> Node {
    let mut node = empty();
    node.run(save(EPOCHS, "0\n1\n1 0\n"));
    for at in 0..40 {
        let batch = contract::batch(at, 1, 1, if at <= 24 { 1000 + at } else { 1000 }, 10);
        node.append(at, [batch]);
    }
    node.run(save(&path(30, "snapshot"), Producers::default().encode()));
    node.sync();
    node.stop(Stop::Kill);
    node
}

#[test]
fn after_a_crash_a_read_finds_the_corruption_that_recovery_has_skipped() {
    for (offset, is_skipped) in [(3, true), (30, false), (39, false)] {
        let mut node = crashed_after_a_snapshot();
        node.disk.edit(&segment(0), |bytes| {
            let last_byte = bytes.len() / 40 * (offset + 1) - 1;
            bytes[last_byte] ^= 1;
        });
        assert_eq!(node.start().state.is_ok(), is_skipped, "{offset}");
        let read = node.try_run(load(offset as i64, 40, 1));
        assert!(matches!(read, Err(StoreFault::Damaged { .. })), "{offset}: {read:?}");
    }
}

#[test]
fn a_misdirected_read_that_begins_at_a_batch_does_not_truncate_a_compacted_log() {
    let sized = |at: i64| {
        (1..128)
            .map(|bytes| contract::batch(at, 1, 1, 1000 + at, bytes))
            .find(|batch| batch.header().bytes == 128)
    };
    for reads in 1..6 {
        let mut node = empty();
        node.run(save(EPOCHS, "0\n1\n1 0\n"));
        node.run(save(COMPACTION, "0\n0 0\n"));
        node.append(0, (0..8).map(|at| sized(at).expect("a size fits")));
        node.sync();
        node.stop(Stop::Kill);
        let before = node.disk.content(&segment(0));
        node.disk.misdirect(&segment(0), reads);
        if let Ok(log) = &node.start().state {
            assert_eq!(log.segments[0].bytes, 1024, "{reads} reads");
        }
        assert_eq!(node.disk.content(&segment(0)), before, "{reads} reads");
    }
}

#[test]
fn the_rest_of_an_indexed_batch_whose_length_is_too_small_is_no_torn_write() {
    let mut node = empty();
    node.run(save(EPOCHS, "0\n1\n1 0\n"));
    node.append(0, (0..40).map(|at| contract::batch(at, 1, 1, 1000 + at, 50)));
    node.run(save(&path(40, "snapshot"), Producers::default().encode()));
    node.sync();
    node.stop(Stop::Kill);
    let size = node.content(&segment(0)).len();
    node.flip(&segment(0), size / 40 * 39 + 11, 0x20);
    assert!(matches!(node.start().state, Err(StoreFault::Damaged { .. })));
    assert_eq!(node.content(&segment(0)).len(), size);
}

/// The first damage to an index that changes what is recovered.
fn misleading_index_damage() -> Option<String> {
    let intact = crashed_after_a_snapshot().start().state.expect("it is intact");
    assert_eq!((intact.end, intact.segments[0].max_timestamp), (Offset(40), Timestamp(1024)));
    let files = crashed_after_a_snapshot().disk.files();
    let lengths = files
        .iter()
        .filter(|(path, _)| path.ends_with("index"))
        .map(|(path, len)| (path, *len as usize));
    let damages: [fn(&mut Vec<u8>, usize); 3] =
        [Vec::truncate, |bytes, at| bytes[at..].fill(0), |bytes, at| bytes[at] ^= 4];
    let mut cases = lengths.flat_map(|(path, len)| {
        (0..len).step_by(5).flat_map(move |at| (0..damages.len()).map(move |kind| (path, at, kind)))
    });
    let found = cases.find(|(path, at, kind)| {
        let mut node = crashed_after_a_snapshot();
        node.disk.edit(path, |bytes| damages[*kind](bytes, *at));
        node.start().state.as_ref() != Ok(&intact)
    });
    found.map(|case| format!("{case:?}"))
}

#[test]
fn torn_or_corrupt_indexes_do_not_mislead_the_recovery_that_they_shorten() {
    use klamm_protocol::probe::{Mutation, activate};
    assert_eq!(misleading_index_damage(), None);
    activate(Some(Mutation::TornTimeIndexTrusted));
    let found = misleading_index_damage();
    activate(None);
    assert!(found.is_some_and(|case| case.contains("timeindex")));
}

#[test]
fn a_segment_that_compaction_does_not_change_is_not_copied() {
    let mut node = filled(DENSE, Stop::Never);
    let bytes: u64 = batches(DENSE)[..5].iter().map(|batch| u64::from(batch.header().bytes)).sum();
    let cleaned = node.compact(5);
    assert_eq!(
        (cleaned.dirty, cleaned.bytes),
        (Offset(5), 2 * bytes),
        "it is read for its keys, and compared with them"
    );
}
