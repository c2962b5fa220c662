//! Corruption of synced data is reported and never truncated, and `repair` salvages the rest.

mod copies;

use super::node::{DIR, LOG, Node, TOPIC, create, load, save, segment};
use klamm_config::Durability;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::{EPOCH_FILE, encode_epoch};
use klamm_log::log::checkpoint::{
    HIGH_WATERMARKS_FILE, RECOVERY_FLOOR_FILE, START_OFFSETS_FILE, SYNCED_METADATA,
};
use klamm_log::store::{READ_ERROR, StoreFault, StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, LogId, Offset};
use klamm_protocol::passes;
use klamm_sim::world::disk::Disk;
use klamm_store::{BOUNDS_FILE, Options, contract};
use klamm_sys::fs::{File as _, Fs as _, Open};

const EPOCH: i32 = 7;

fn empty(folder: &str) -> Node {
    let mut node = Node::new(1, Options::default());
    node.run(create(LOG, folder));
    node
}

/// A node with one log of six batches of ten records, in segments that start at 0, 20 and 40.
fn filled(folder: &str) -> Node {
    let mut node = empty(folder);
    node.fill_three_segments();
    node
}

fn killed() -> Node {
    let mut node = filled("t-0");
    node.crash(false);
    node
}

fn locate(from: i64, until: i64, max_bytes: u32) -> StoreOp {
    StoreOp::Locate { log: LOG, from: Offset(from), until: Offset(until), max_bytes }
}

impl Node {
    fn fill_three_segments(&mut self) {
        for base in (0..60).step_by(10) {
            if base > 0 && base % 20 == 0 {
                self.roll(base);
            }
            self.append_ten(base);
            self.sync();
        }
    }

    fn append_ten(&mut self, base: i64) {
        self.append(base, [contract::batch(base, EPOCH, 10, 1000, 2)]);
    }

    fn assert_corrupt(&mut self, what: &str) {
        let segments = |disk: &Disk| {
            disk.contents("t-0")
                .into_iter()
                .filter(|(path, it)| path.ends_with(".log") && !it.is_empty())
        };
        let before: Vec<_> = segments(&self.disk).collect();
        for start in ["first", "second"] {
            let state = self.start().state;
            assert!(
                matches!(state, Err(StoreFault::Damaged { .. })),
                "{what}, {start} start: {state:?}"
            );
            self.crash(true);
        }
        assert_eq!(segments(&self.disk).collect::<Vec<_>>(), before, "{what}: the bytes are kept");
    }

    /// Repairs the log, starts, and returns the lost ranges and the base offsets of the batches
    /// that can be read.
    fn repaired(&mut self, folder: &str) -> (Vec<(i64, i64)>, Vec<i64>) {
        let dir = self.lock();
        let lost = self.slow.block_on(async {
            let damage = dir.check(folder).await.expect("readable").expect("corrupt");
            dir.repair(&damage).await.expect("repaired");
            assert!(dir.check(folder).await.expect("readable").is_none(), "still corrupt");
            damage.lost().iter().map(|lost| (lost.start.0, lost.end.0)).collect()
        });
        (lost, self.readable())
    }

    /// Starts, and returns the base offsets of the batches that can be read, and the log end
    /// offset.
    fn readable(&mut self) -> Vec<i64> {
        let found = self.restart(true).expect("the repaired log opens");
        let (mut from, mut bases) = (found.start, Vec::new());
        while let Stored::Loaded(batches) = self.run(load(from.0, found.end.0, 1 << 20))
            && let Some(last) = batches.last()
        {
            from = last.header().next_offset();
            bases.extend(batches.iter().map(|batch| batch.header().base_offset.0));
        }
        bases.push(found.end.0);
        bases
    }

    fn remove_folder(&self) {
        self.disk.contents("t-0").iter().for_each(|(path, _)| self.disk.remove_externally(path));
        self.slow.block_on(self.disk.remove_dir("t-0")).expect("empty");
    }
}

#[test]
fn any_flipped_byte_of_the_active_segment_is_corruption() {
    let mut node = killed();
    for at in 0..node.content(&segment(40)).len() {
        node.disk.edit(&segment(40), |bytes| bytes[at] ^= 0x10);
        node.assert_corrupt(&format!("byte {at}"));
        node.disk.edit(&segment(40), |bytes| bytes[at] ^= 0x10);
    }
    assert_eq!(node.start().state.expect("the bytes are restored").end, Offset(60));
}

#[test]
fn a_shortened_or_missing_segment_or_folder_is_corruption_and_can_be_repaired() {
    type Case = (&'static str, fn(&Node), &'static [(i64, i64)], &'static [i64]);
    let cases: [Case; 6] = [
        (
            "flipped byte",
            |node| node.disk.edit(&segment(40), |bytes| bytes[70] ^= 1),
            &[(40, 50)],
            &[0, 10, 20, 30, 50, 60],
        ),
        (
            "shorter by a byte",
            |node| node.disk.edit(&segment(40), |bytes| _ = bytes.pop()),
            &[(50, 60)],
            &[0, 10, 20, 30, 40, 59, 60],
        ),
        (
            "shorter by a batch",
            |node| node.disk.edit(&segment(40), |it| it.truncate(it.len() / 2)),
            &[(50, 60)],
            &[0, 10, 20, 30, 40, 59, 60],
        ),
        (
            "no last segment",
            |node| node.disk.remove_externally(&segment(40)),
            &[(40, 60)],
            &[0, 10, 20, 30, 59, 60],
        ),
        (
            "no first segment",
            |node| node.disk.remove_externally(&segment(0)),
            &[(0, 20)],
            &[20, 30, 40, 50, 60],
        ),
        ("no folder", Node::remove_folder, &[(0, 60)], &[59, 60]),
    ];
    for (what, damage, lost, left) in cases {
        let mut node = killed();
        damage(&node);
        node.assert_corrupt(what);
        assert_eq!(node.repaired("t-0"), (lost.to_vec(), left.to_vec()), "{what}");
        node.append_ten(60);
    }
}

#[test]
fn a_read_does_not_skip_a_shortened_or_missing_sealed_segment() {
    type Case = (fn(&Node), i64);
    let cases: [Case; 2] = [
        (|node| node.disk.remove_externally(&segment(20)), 20),
        (|node| node.disk.edit(&segment(20), |it| it.truncate(it.len() / 2)), 30),
    ];
    for (damage, from) in cases {
        let mut node = killed();
        damage(&node);
        node.start();
        let read = node.try_run(locate(from, 60, 1 << 20));
        assert!(
            matches!(read, Err(StoreFault::Damaged { at, .. }) if at == Offset(from)),
            "{read:?}"
        );
        node.crash(false);
        assert_eq!(node.repaired("t-0").0, [(from, 40)]);
    }
}

#[test]
fn a_missing_segment_is_not_taken_for_a_gap_of_compaction() {
    let mut node = filled("t-0");
    node.roll(70);
    node.crash(false);
    node.disk.remove_externally(&segment(20));
    node.assert_corrupt("a compacted segment");
    assert_eq!(node.repaired("t-0").1, [0, 10, 40, 50, 70]);
}

#[test]
fn without_bounds_the_checkpointed_high_watermark_protects_what_was_written_with_fsync() {
    for durability in ["Fsync", "PageCache"] {
        let mut node = filled("t-0");
        node.run(save(EPOCH_FILE, format!("5 {durability}\n")));
        node.run(save(HIGH_WATERMARKS_FILE, "0\n1\nt 0 60\n"));
        node.crash(false);
        node.disk.remove_externally(BOUNDS_FILE);
        node.disk.edit(&segment(40), |bytes| bytes[70] ^= 1);
        assert_eq!(
            node.start().state.ok().map(|log| log.end),
            (durability == "PageCache").then_some(Offset(40))
        );
    }
}

#[test]
fn without_bounds_a_missing_folder_makes_the_start_unclean() {
    for (highs, is_clean) in [("0\n1\nt 0 60\n", true), ("0\n2\nt 0 60\nlost 0 5\n", false)] {
        let mut node = filled("t-0");
        node.run(save(EPOCH_FILE, "5 Fsync\n"));
        node.run(save(HIGH_WATERMARKS_FILE, highs));
        node.crash(false);
        node.disk.remove_externally(BOUNDS_FILE);
        assert_eq!(!node.open().expect("it opens").saved[EPOCH_FILE].is_empty(), is_clean);
    }
}

#[test]
fn a_repair_keeps_the_original_bytes() {
    let mut node = killed();
    node.disk.edit(&segment(20), |bytes| bytes[70] ^= 1);
    let original = node.disk.content(&segment(20));
    assert_eq!(node.repaired("t-0"), (vec![(20, 30)], vec![0, 10, 30, 40, 50, 60]));
    assert_eq!(node.disk.content(&format!("{}.1.corrupt", segment(20))), original);
}

#[test]
fn a_repaired_metadata_log_ends_before_the_first_corrupt_batch() {
    let mut node = filled(METADATA_FOLDER);
    node.crash(true);
    node.disk.edit(&format!("{METADATA_FOLDER}/{:020}.log", 20), |bytes| bytes[70] ^= 1);
    assert_eq!(node.repaired(METADATA_FOLDER), (vec![(20, 30)], vec![0, 10, 20]));
}

#[test]
fn the_bound_survives_a_power_loss_after_the_periodic_flush() {
    let mut node = filled("t-0");
    node.run(StoreOp::Space { dir: DIR });
    node.crash(true);
    node.disk.edit(&segment(40), |bytes| _ = bytes.pop());
    node.assert_corrupt("last batch");
}

#[test]
fn an_unsynced_torn_tail_is_truncated() {
    let mut node = filled("t-0");
    node.append_ten(60);
    node.crash(false);
    node.disk.edit(&segment(40), |bytes| _ = bytes.pop());
    assert_eq!(node.start().state.expect("a torn tail").end, Offset(60));
}

#[test]
fn a_complete_batch_above_the_bound_is_truncated_only_if_acknowledgements_did_not_depend_on_syncs()
{
    passes!("recovery found corruption above the durable bound");
    for (durability, is_other_log_repaired) in [Durability::Fsync, Durability::PageCache]
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let mut node = filled("t-0");
        node.run(save(EPOCH_FILE, encode_epoch(1, durability)));
        let earlier = node.content(BOUNDS_FILE);
        node.append_ten(60);
        node.sync();
        node.crash(false);
        node.disk.edit(BOUNDS_FILE, |bytes| *bytes = earlier.to_vec());
        node.disk.edit(&segment(40), |bytes| *bytes.iter_mut().nth_back(5).expect("a batch") ^= 1);
        if is_other_log_repaired {
            node.slow.block_on(node.lock().forget_broker_epoch()).expect("the disk works");
        }
        if durability == Durability::Fsync {
            node.assert_corrupt("the last batch");
        } else {
            assert_eq!(node.start().state.expect("it opens").end, Offset(60));
        }
    }
}

#[test]
fn two_corrupt_base_offsets_in_a_row_are_not_taken_for_gaps() {
    let mut node = empty("t-0");
    [0, 10, 20, 30].into_iter().for_each(|base| node.append_ten(base));
    node.roll(100);
    let size = node.content(&segment(0)).len() as u64 / 4;
    [7, size + 7].into_iter().for_each(|at| node.disk.rot(&segment(0), at));
    let located = node.try_run(locate(0, 40, 1));
    assert!(matches!(located, Err(StoreFault::Damaged { .. })), "{located:?}");
}

#[test]
fn a_truncated_log_is_protected_up_to_its_new_end() {
    let mut node = filled("t-0");
    node.run(StoreOp::Truncate { log: LOG, to: Offset(55) });
    assert_eq!(node.restart(true).expect("a truncation is not corruption").end, Offset(50));
    node.crash(true);
    node.disk.edit(&segment(40), |bytes| _ = bytes.pop());
    node.assert_corrupt("last batch");
}

#[test]
fn corrupt_checkpoints_and_topic_ids_lose_nothing() {
    let mut node = filled("t-0");
    node.run(save(START_OFFSETS_FILE, "0\n1\nt 0 10\n"));
    node.run(save("t-0/leader-epoch-checkpoint", "0\n1\n9 0\n"));
    node.crash(false);
    node.disk.edit(START_OFFSETS_FILE, |bytes| bytes[8] = b'9');
    node.disk.edit("t-0/partition.metadata", |bytes| bytes[25] = b'x');
    let found = node.start();
    let log = found.state.expect("the segments are intact");
    assert_eq!(
        (found.topic, log.start, log.end, log.epochs.latest()),
        (TOPIC, Offset(10), Offset(60), Some(LeaderEpoch(EPOCH)))
    );
}

#[test]
fn a_log_that_was_never_synced_keeps_its_topic_id() {
    for power in [false, true] {
        let mut node = empty("t-0");
        node.append_ten(0);
        node.crash(power);
        node.disk.edit("t-0/partition.metadata", |bytes| bytes[25] = b'x');
        assert_eq!(node.start().topic, TOPIC, "power loss: {power}");
    }
}

#[test]
fn a_full_disk_only_delays_the_bound() {
    passes!("a durable bound does not fit the disk");
    let mut node = Node::new(1, Options::default());
    node.run(create(LogId(1), "u-0"));
    // There is room for a topic id, but not for a bound.
    let used = node.disk.used();
    node.disk.faults(|faults| faults.capacity = Some(used + 100));
    node.run(create(LOG, "t-0"));
    node.disk.faults(|faults| faults.capacity = None);
    node.append_ten(0);
    node.disk.faults(|faults| faults.capacity = Some(0));
    assert_eq!(node.sync(), Stored::Synced { end: Offset(10) });
    node.disk.faults(|faults| faults.capacity = None);
    node.append_ten(10);
    node.sync();
    node.crash(false);
    node.disk.edit(&segment(0), |bytes| _ = bytes.pop());
    node.assert_corrupt("last batch");
}

#[test]
fn the_segments_of_a_dropped_metadata_log_are_kept() {
    passes!("a segment of a corrupt metadata log is kept");
    let mut node = filled(METADATA_FOLDER);
    let path = format!("{METADATA_FOLDER}/{:020}.log", 0);
    let original = node.disk.content(&path);
    node.run(save(RECOVERY_FLOOR_FILE, "0\n7 60\n"));
    node.run(StoreOp::Restart { log: LOG, at: Offset(0) });
    assert_eq!(node.restart(true).expect("it is empty").end, Offset(0));
    assert_eq!(node.disk.content(&format!("{path}.1.corrupt")), original);
}

impl Node {
    /// Runs an operation whose sync fails, and restarts the process without a reboot.
    fn fail_sync_and_restart(&mut self, op: StoreOp) -> Offset {
        self.disk.faults(|faults| faults.failing_syncs = 1);
        assert!(matches!(self.try_run(op), Err(StoreFault::Offline { .. })));
        self.crash(false);
        self.start().state.expect("the page cache has the log").end
    }
}

#[test]
fn records_that_are_recovered_after_a_failed_sync_survive_a_power_loss() {
    let mut node = filled("t-0");
    node.append_ten(60);
    assert_eq!(node.fail_sync_and_restart(StoreOp::Sync { log: LOG }), Offset(70));
    assert_eq!(node.restart(true).expect("recovery has made the records durable").end, Offset(70));
}

#[test]
fn a_truncation_that_is_recovered_after_a_failed_sync_survives_a_power_loss() {
    let mut node = filled("t-0");
    let synced = node.content(&segment(40)).len();
    node.append_ten(60);
    // The bound stays at offset 60, so the truncation syncs only the segment.
    node.slow
        .block_on(async { node.disk.open(&segment(40), Open::Existing).await?.sync().await })
        .expect("a healthy disk");
    node.run(StoreOp::Space { dir: DIR });
    assert_eq!(
        node.fail_sync_and_restart(StoreOp::Truncate { log: LOG, to: Offset(60) }),
        Offset(60)
    );
    node.crash(true);
    assert_eq!(node.disk.content(&segment(40)).map(|bytes| bytes.len()), Some(synced));
}

#[test]
fn a_log_whose_bound_is_corrupt_is_not_truncated() {
    let mut node = killed();
    node.disk.edit(BOUNDS_FILE, |bytes| bytes[30] ^= 1);
    node.disk.edit(&segment(40), |bytes| bytes[70] ^= 1);
    node.assert_corrupt("a corrupt bound and batch");
    assert_eq!(node.repaired("t-0"), (vec![(40, 50)], vec![0, 10, 20, 30, 50, 60]));
}

#[test]
fn a_corrupt_bound_of_an_intact_log_is_replaced() {
    let mut node = killed();
    node.disk.edit(BOUNDS_FILE, |bytes| bytes[30] ^= 1);
    assert_eq!(node.start().state.expect("the segments are intact").end, Offset(60));
    node.append_ten(60);
    node.crash(false);
    node.disk.edit(&segment(40), |bytes| _ = bytes.pop());
    assert_eq!(node.start().state.expect("a torn tail").end, Offset(60));
}

#[test]
fn a_corrupt_bound_makes_the_start_unclean() {
    let mut node = filled("t-0");
    node.run(save(EPOCH_FILE, encode_epoch(1, Durability::Fsync)));
    node.crash(false);
    node.disk.edit(BOUNDS_FILE, |bytes| bytes[30] ^= 1);
    assert_eq!(node.start().state.expect("the segments are intact").end, Offset(60));
    node.crash(true);
    assert_eq!(node.disk.content(EPOCH_FILE), None);
}

#[test]
fn a_corrupt_bound_gives_a_voter_no_recovery_floor() {
    let mut node = filled(METADATA_FOLDER);
    node.crash(false);
    node.disk.edit(BOUNDS_FILE, |bytes| bytes[30] ^= 1);
    node.disk.edit(&format!("{METADATA_FOLDER}/{:020}.log", 40), |bytes| bytes[70] ^= 1);
    for _ in 0..2 {
        let dir = node.open().expect("it opens");
        assert!(dir.logs[0].state.is_err() && !dir.saved.contains_key(SYNCED_METADATA));
        node.crash(true);
    }
}

#[test]
fn a_read_reports_corruption_only_if_it_keeps_failing() {
    let mut node = filled("t-0");
    for (failures, is_corrupt) in [(2, false), (3, true)] {
        node.disk.faults(|faults| faults.failing_reads = failures);
        let read = node.try_run(load(0, 60, 1 << 20));
        let is_read_error =
            matches!(&read, Err(StoreFault::Damaged { why, .. }) if why.contains(READ_ERROR));
        assert!(if is_corrupt { is_read_error } else { read.is_ok() }, "{read:?}");
    }
}
