//! The journal: what a commit costs, and what happens when the journal is corrupt, stale or does
//! not fit the disk. `crash` covers random crashes.

use super::node::{DIR, Node, create};
use bytes::Bytes;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::passes;
use klamm_store::repair::Directory;
use klamm_store::takeover::take_over;
use klamm_store::{BOUNDS_FILE, JOURNAL_FILES, OpenError, Options, contract};
use klamm_sys::fs::{Fs as _, Open};
use std::ops::{Deref, DerefMut};

const JOURNAL_BYTES: u64 = 64 << 10;

/// A node with a journal, whose logs all get the same appends.
struct Logs {
    node: Node,
    /// The end offset of each log.
    ends: Vec<i64>,
}

impl Deref for Logs {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Logs {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

fn segment(log: usize) -> String {
    format!("t-{log}/{:020}.log", 0)
}

impl Logs {
    fn new(seed: u64, logs: u64) -> Self {
        let options = Options { journal_bytes: JOURNAL_BYTES, salt: 7, ..Options::DEFAULT };
        let mut node = Node::new(seed, options);
        node.run_all((0..logs).map(|log| create(LogId(log), &format!("t-{log}"))));
        Self { node, ends: vec![0; logs as usize] }
    }

    /// Returns the end offset of each log, or why it is offline.
    fn start(&mut self) -> Result<Vec<Result<i64, StoreFault>>, OpenError> {
        Ok(self.open()?.logs.into_iter().map(|log| log.state.map(|found| found.end.0)).collect())
    }

    fn take_over(&self) {
        self.slow
            .block_on(take_over(&[self.fs()], DIR, &|_| false))
            .expect("the takeover succeeds");
    }

    fn has_damage(&self) -> bool {
        self.slow.block_on(self.lock().check("t-0")).expect("the log is readable").is_some()
    }

    /// Appends a record to each log.
    fn append(&mut self, value_bytes: usize) {
        let append = |(log, end): (u64, &i64)| StoreOp::Append {
            log: LogId(log),
            at: Offset(*end),
            batches: vec![contract::batch(*end, 1, 1, 1000, value_bytes)],
        };
        self.node.run_all((0..).zip(&self.ends).map(append));
        self.ends.iter_mut().for_each(|end| *end += 1);
    }

    fn sync(&mut self) {
        self.node.run_all((0..self.ends.len() as u64).map(|log| StoreOp::Sync { log: LogId(log) }));
    }

    fn commit(&mut self, value_bytes: usize) {
        self.append(value_bytes);
        self.sync();
    }

    fn unsynced_segments(&self) -> usize {
        (0..self.ends.len()).filter(|log| self.disk.has_unsynced(&format!("t-{log}"))).count()
    }

    fn assert_recovers(&mut self) {
        assert_eq!(self.start(), Ok(self.ends.iter().copied().map(Ok).collect()));
    }

    /// As after a power loss that has taken all unsynced records.
    fn lose_segments(&mut self) {
        self.crash(false);
        (0..self.ends.len()).for_each(|log| self.disk.edit(&segment(log), Vec::clear));
    }
}

#[test]
fn small_appends_sync_no_segment_and_large_ones_bypass_the_journal() {
    let mut node = Logs::new(1, 50);
    node.commit(10);
    assert_eq!(node.unsynced_segments(), 50);
    let journal = node.disk.content(JOURNAL_FILES[0]);
    node.commit(JOURNAL_BYTES as usize / 4);
    assert_eq!((node.unsynced_segments(), node.disk.content(JOURNAL_FILES[0])), (0, journal));
}

#[test]
fn the_journal_stays_within_its_size_and_its_reused_files_lose_nothing() {
    for seed in 0..10 {
        let mut node = Logs::new(seed, 8);
        for round in 0..20 + 7 * seed {
            node.commit(50 * (round as usize % 11));
            let bytes: usize = JOURNAL_FILES
                .iter()
                .filter_map(|name| node.disk.content(name))
                .map(|file| file.len())
                .sum();
            assert!(bytes as u64 <= JOURNAL_BYTES, "{bytes}");
        }
        assert!(node.disk.content(JOURNAL_FILES[1]).is_some(), "there was no checkpoint");
        node.crash(true);
        node.assert_recovers();
    }
}

#[test]
fn a_corrupt_journal_is_harmless_if_the_segments_are_intact_and_is_reported_otherwise() {
    for (at, are_segments_lost) in (0..200).step_by(7).flat_map(|at| [(at, false), (at, true)]) {
        let mut node = Logs::new(1, 1);
        (0..3).for_each(|_| node.commit(10));
        if are_segments_lost {
            node.lose_segments()
        } else {
            node.crash(false)
        }
        node.disk.edit(JOURNAL_FILES[0], |bytes| bytes[at] ^= 1);
        let end = node.start().expect("the directory opens").remove(0);
        assert!(
            if are_segments_lost {
                matches!(end, Err(StoreFault::Damaged { .. }))
            } else {
                end == Ok(3)
            },
            "byte {at}: {end:?}"
        );
    }
}

#[test]
fn on_a_full_disk_a_sync_falls_back_to_the_segment_and_logs_can_be_deleted() {
    passes!("a commit of the journal does not fit the disk");
    passes!("a journal file is emptied on a full disk");
    let mut node = Logs::new(1, 2);
    node.append(10);
    node.disk.faults(|faults| faults.capacity = Some(0));
    node.sync();
    assert_eq!(node.unsynced_segments(), 0);
    node.run_all([StoreOp::Delete { log: LogId(1), aside: false }]);
    node.ends.pop();
    node.crash(true);
    node.disk.faults(|faults| faults.make_room());
    node.assert_recovers();
}

#[test]
fn a_replay_that_does_not_fit_the_disk_keeps_the_journal_for_the_next_start() {
    let mut node = Logs::new(1, 2);
    node.commit(10);
    node.lose_segments();
    node.disk.faults(|faults| faults.capacity = Some(0));
    assert!(
        matches!(node.start(), Err(OpenError::Disk(why)) if why.contains(&segment(0)) && why.contains("keep journal-*.wal"))
    );
    node.crash(true);
    node.disk.faults(|faults| faults.make_room());
    node.assert_recovers();
}

#[test]
fn a_quiet_journal_is_checkpointed_after_a_minute() {
    let mut node = Logs::new(1, 3);
    node.commit(10);
    let mut wait = |seconds| {
        (0..seconds).for_each(|_| node.run_all([StoreOp::Space { dir: DIR }]));
        node.unsynced_segments()
    };
    assert_eq!(wait(59), 3);
    assert!((0..1000).any(|_| wait(1) == 0));
}

#[test]
fn replay_rewrites_what_a_failed_sync_has_left_only_in_the_page_cache() {
    let mut node = Logs::new(1, 1);
    node.commit(10);
    node.crash(false);
    node.disk.forget_writes(&segment(0));
    node.assert_recovers();
    node.crash(true);
    node.assert_recovers();
}

#[test]
fn a_corrupt_compaction_checkpoint_does_not_keep_a_sealed_segment_from_being_restored() {
    for kept_batches in 0..2 {
        let mut node = Logs::new(1, 1);
        (0..2).for_each(|_| node.commit(10));
        node.crash(false);
        node.disk.edit(&segment(0), |bytes| bytes.truncate(bytes.len() / 2 * kept_batches));
        for name in ["t-0/00000000000000000002.log", "t-0/compaction-checkpoint"] {
            node.slow.block_on(node.disk.open(name, Open::Empty)).expect("there is room");
        }
        node.assert_recovers();
        let batch_bytes = contract::batch(0, 1, 1, 1000, 10).header().bytes as usize;
        assert_eq!(node.disk.content(&segment(0)).map(|bytes| bytes.len()), Some(2 * batch_bytes));
    }
}

#[test]
fn a_repair_sees_the_records_that_only_the_journal_has() {
    let mut node = Logs::new(1, 1);
    node.commit(10);
    node.lose_segments();
    assert!(!node.has_damage());
    node.assert_recovers();
}

#[test]
fn a_journal_is_not_replayed_over_what_kafka_has_written_since() {
    let mut node = Logs::new(1, 1);
    node.commit(10);
    node.crash(false);
    let kafkas: Vec<u8> = contract::batch(0, 2, 5, 2000, 10).pieces().flatten().copied().collect();
    node.disk.edit(&segment(0), |bytes| bytes.clone_from(&kafkas));
    node.take_over();
    assert_eq!(
        (node.start(), node.disk.content(&segment(0))),
        (Ok(vec![Ok(5)]), Some(kafkas.into()))
    );
}

impl Logs {
    /// The first log has one synced record, and two that only the journal has. Then its files
    /// disappear, and are returned.
    fn unmounted() -> (Self, Vec<(String, Bytes)>) {
        let mut node = Self::new(1, 2);
        node.commit(JOURNAL_BYTES as usize / 4);
        let synced = node.disk.content(&segment(0)).expect("it is there").len();
        (0..2).for_each(|_| node.commit(10));
        node.crash(false);
        node.disk.edit(&segment(0), |bytes| bytes.truncate(synced));
        let files = node.mount(&[]);
        (node, files)
    }

    /// Replaces the files of the first log, and returns those that it had.
    fn mount(&self, files: &[(String, Bytes)]) -> Vec<(String, Bytes)> {
        let before = self.disk.contents("t-0");
        before.iter().for_each(|(path, _)| self.disk.remove_externally(path));
        for (path, content) in files {
            self.slow.block_on(self.disk.open(path, Open::New)).expect("the folder is empty");
            self.disk.edit(path, |bytes| *bytes = content.to_vec());
        }
        self.slow.block_on(self.disk.sync_dir("t-0")).expect("a healthy disk");
        before
    }

    fn files(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Bytes> {
        self.disk
            .files()
            .iter()
            .filter(|(path, _)| is_wanted(path))
            .filter_map(|(path, _)| self.disk.content(path))
            .collect()
    }
}

#[test]
fn a_check_changes_no_file() {
    let (mut node, files) = Logs::unmounted();
    let before = node.files(|_| true);
    assert!(node.has_damage());
    assert!(node.files(|_| true) == before);
    node.mount(&files);
    node.assert_recovers();
}

#[test]
fn the_entries_of_a_log_whose_files_are_missing_wait_for_them_while_other_logs_are_served() {
    // An earlier start on the bare mount point can have left an empty segment.
    for left in [vec![], vec![(segment(0), Bytes::new())]] {
        let (mut node, files) = Logs::unmounted();
        node.mount(&left);
        for _ in 0..3 {
            let ends = node.start().expect("the directory opens");
            assert!(matches!(ends[..], [Err(StoreFault::Damaged { .. }), Ok(3)]), "{ends:?}");
            node.crash(true);
        }
        node.mount(&files);
        node.assert_recovers();
        assert_eq!(node.files(|path| path.starts_with("journal-")).len(), 0);
    }
}

#[test]
fn waiting_entries_are_not_replayed_into_a_log_that_has_been_replaced() {
    let replacements: [fn(&mut Logs); 3] = [
        |node| node.run_all([StoreOp::Restart { log: LogId(0), at: Offset(0) }]),
        |node| node.run_all([StoreOp::Delete { log: LogId(0), aside: false }]),
        |node| {
            node.crash(false);
            node.take_over();
        },
    ];
    for replace in replacements {
        let (mut node, _) = Logs::unmounted();
        node.start().expect("the directory opens");
        assert_eq!(node.files(|path| path.starts_with("journal-")).len(), 1);
        replace(&mut node);
        node.crash(true);
        assert_eq!(node.files(|path| path.starts_with("journal-")).len(), 0);
    }
}

#[test]
fn a_repair_sets_waiting_entries_aside() {
    let (mut node, _) = Logs::unmounted();
    let kept = node.slow.block_on(async {
        let dir = Directory::lock(node.fs()).await?;
        dir.repair(&dir.check("t-0").await?.expect("the records are missing")).await
    });
    assert_eq!(kept.expect("the repair succeeds"), ["journal-0.corrupt"]);
    node.assert_recovers();
}

#[test]
fn a_corrupt_journal_is_kept_whichever_byte_is_wrong() {
    for at in (0..380).step_by(4) {
        let mut node = Logs::new(1, 1);
        (0..3).for_each(|_| node.commit(20));
        node.lose_segments();
        node.disk.edit(JOURNAL_FILES[0], |bytes| bytes[at] ^= 1);
        let corrupt = node.files(|path| path == JOURNAL_FILES[0]);
        for _ in 0..2 {
            node.start().expect("the directory opens");
            node.crash(true);
            assert!(node.files(|path| path.ends_with(".corrupt")) == corrupt, "byte {at}");
        }
    }
}

#[test]
fn the_frames_after_a_corrupt_one_are_replayed() {
    passes!("a journal has a corrupt frame");
    for frame in 0..2 {
        let mut node = Logs::new(1, 1);
        (0..3).for_each(|_| node.commit(1000));
        node.crash(false);
        node.disk.edit(&segment(0), |bytes| bytes.truncate(bytes.len() / 3 * 2));
        node.disk.edit(JOURNAL_FILES[0], |bytes| bytes[1100 * frame + 500] ^= 1);
        node.assert_recovers();
        assert_eq!(node.files(|path| path.ends_with(".corrupt")).len(), 1);
    }
}

#[test]
fn a_checkpoint_that_erases_part_of_a_header_leaves_no_corrupt_journal() {
    for seed in 0..40 {
        let mut node = Logs::new(seed, 1);
        (0..2).for_each(|_| node.commit(10));
        node.disk.faults(|faults| faults.failing_writes = 1);
        let closed = node.close();
        assert!(format!("{closed:?}").contains("resetting journal-0"), "{closed:?}");
        node.crash(false);
        node.assert_recovers();
        assert_eq!(node.files(|path| path.starts_with("journal-")).len(), 0, "seed {seed}");
    }
}

#[test]
fn a_torn_journal_is_not_kept() {
    let mut node = Logs::new(1, 1);
    (0..2).for_each(|_| node.commit(1000));
    node.crash(false);
    node.disk.edit(JOURNAL_FILES[0], |bytes| bytes.truncate(1536));
    node.assert_recovers();
    assert_eq!(node.files(|path| path.starts_with("journal-")).len(), 0);
}

#[test]
fn a_corrupt_frame_is_reported_even_if_a_power_loss_has_taken_the_bound() {
    for (frame, is_bound_flushed) in [(0, false), (1, false), (1, true)] {
        let mut node = Logs::new(1, 1);
        node.commit(1000);
        let bounds =
            node.disk.content(BOUNDS_FILE).filter(|_| is_bound_flushed).unwrap_or_default();
        (0..2).for_each(|_| node.commit(1000));
        node.lose_segments();
        node.disk.edit(BOUNDS_FILE, |bytes| *bytes = bounds.to_vec());
        node.disk.edit(JOURNAL_FILES[0], |bytes| bytes[1100 * frame + 500] ^= 1);
        for _ in 0..2 {
            let end = node.start().expect("the directory opens").remove(0);
            assert!(
                matches!(end, Err(StoreFault::Damaged { at, .. }) if at == Offset(frame as i64)),
                "frame {frame}: {end:?}"
            );
            node.crash(true);
        }
    }
}
