//! Cases that random tests rarely reach: files that were changed externally, and a read or a
//! compaction that another operation overtakes.

use super::latency::Slow;
use super::node::{LOG, Node, append, clean, create, load, save, segment, terms};
use klamm_log::log::Recovered;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreFault;
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, LogId, Offset, Ticket};
use klamm_protocol::passes;
use klamm_sim::world::disk::{Cost, Latency};
use klamm_store::Options;
use klamm_sys::fs::{File as _, Fs as _, Open};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

const POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// No file is kept open, so an unlinked file is gone.
const OPTIONS: Options = Options {
    index_interval_bytes: 4096,
    index_run: 64,
    open_files: 0,
    recoveries: 1,
    ..Options::DEFAULT
};

/// A disk on which one read takes longer than all the syncs of a truncation.
struct SlowReads(Slow);

impl Latency for SlowReads {
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let slow = self.0.clone();
        let times = if matches!(cost, Cost::Read(_)) { 1000 } else { 1 };
        Box::pin(async move {
            for _ in 0..times {
                slow.delay(cost).await;
            }
        })
    }
}

/// A checkpoint file with this offset for the log.
fn checkpoint_at(offset: i64) -> String {
    checkpoint::encode(&BTreeMap::from([("t-0".to_owned(), Offset(offset))]))
}

/// Where a log begins and ends, and where its segments begin.
fn shape(log: &Recovered) -> (i64, i64, Vec<i64>) {
    (log.start.0, log.end.0, log.segments.iter().map(|segment| segment.base.0).collect())
}

/// A store with one log of six batches of ten records, in segments that begin at 0, 20 and 40; all
/// of it durable.
fn filled() -> Node {
    let slow = Slow::new(0);
    let mut node = Node::formatted_on(Arc::new(SlowReads(slow.clone())), slow, 0, OPTIONS).opened();
    node.run(create(LOG, "t-0"));
    for base in (0..60).step_by(10) {
        if [20, 40].contains(&base) {
            node.roll(base);
        }
        node.run(append(LOG, base));
    }
    node.sync();
    node
}

impl Node {
    /// The outcome of `first`, if `second` is issued during its first read.
    fn overtaken(&mut self, first: StoreOp, second: StoreOp) -> Outcome {
        let first = self.submit(first);
        assert_eq!(self.completion_within(100), None, "it has read nothing yet");
        let second = self.submit(second);
        let mut outcomes: BTreeMap<Ticket, Outcome> = (0..2).map(|_| self.completion()).collect();
        assert!(outcomes[&second].is_ok(), "{outcomes:?}");
        outcomes.remove(&first).expect("each operation completes")
    }
}

#[test]
fn an_invalid_checkpoint_causes_a_scan_and_loses_no_record() {
    passes!("a checkpoint file was no good");
    let mut node = filled();
    for file in [POINTS_FILE, START_OFFSETS_FILE] {
        node.overwrite(file, "0\n2\nt 0 100\n");
    }
    assert_eq!(node.restart(false).as_ref().map(shape), Ok((0, 60, vec![0, 20, 40])));
    assert_eq!(node.content(POINTS_FILE), checkpoint_at(60));
}

/// The leader's log start offset, which a follower has saved, may outlive records that were not
/// synced.
#[test]
fn a_log_that_ends_below_its_start_offset_restarts_there() {
    passes!("a log ended below its start");
    let mut node = filled();
    node.run(save(START_OFFSETS_FILE, checkpoint_at(100)));
    assert_eq!(node.restart(false).as_ref().map(shape), Ok((100, 100, vec![100])));
    assert_eq!([0, 20, 40].map(|base| node.disk.content(&segment(base))), [None, None, None]);
    node.run(append(LOG, 100));
    assert_eq!(node.restart(false).as_ref().map(shape), Ok((100, 110, vec![100])));
}

/// Each remaining batch is complete, and above the recovery point the following segments would be
/// dropped.
#[test]
fn a_missing_last_batch_below_the_recovery_point_is_corruption() {
    passes!("a segment ended below the recovery point");
    let mut node = filled();
    node.overwrite(POINTS_FILE, checkpoint_at(35));
    let short = node.content(&segment(20));
    let next = node.content(&segment(40));
    node.overwrite(&segment(20), short.slice(..short.len() / 2));
    let found = node.restart(false);
    assert!(matches!(found, Err(StoreFault::Damaged { at: Offset(30), .. })), "{found:?}");
    assert_eq!(node.content(&segment(40)), next, "nothing is cut");
}

#[test]
fn a_partial_batch_after_a_cleanly_closed_log_is_truncated() {
    passes!("a tail was cut that had not been scanned");
    let mut node = filled();
    assert_eq!(node.close(), Ok(()));
    let whole = node.content(&segment(40));
    node.slow.block_on(async {
        let file = node.disk.open(&segment(40), Open::Existing).await.expect("it is there");
        file.write_at(whole.len() as u64, &[whole.slice(..30)]).await.expect("there is room");
    });
    assert_eq!(node.start().state.as_ref().map(shape), Ok((0, 60, vec![0, 20, 40])));
    assert_eq!(node.disk.durable_content(&segment(40)), Some(whole));
}

#[test]
fn a_log_truncated_below_its_first_segment_restarts_there() {
    passes!("a truncation removed the whole log");
    let mut node = filled();
    node.run(StoreOp::Discard { log: LOG, start: Offset(20), below: Offset(20) });
    let Stored::Reopened(cut) = node.run(StoreOp::Truncate { log: LOG, to: Offset(10) }) else {
        panic!("another answer")
    };
    assert_eq!(shape(&cut), (10, 10, vec![10]));
    node.run(append(LOG, 10));
    assert_eq!(node.restart(false).as_ref().map(shape), Ok((10, 20, vec![10])));
}

/// Recovery would trust the old leader epoch checkpoint up to the snapshot's offset.
#[test]
fn a_producer_snapshot_waits_for_the_epoch_checkpoint_on_a_full_disk() {
    passes!("a snapshot shares the fate of the epochs before it");
    const SNAPSHOT: &str = "t-0/00000000000000000060.snapshot";
    let mut node = filled();
    let epochs = save("t-0/leader-epoch-checkpoint", "0\n1\n7 0\n");
    let snapshot = save(SNAPSHOT, Producers::default().encode());
    node.assert_rejected(epochs.clone());
    assert_eq!(node.try_run(snapshot.clone()), Err(StoreFault::Full));
    assert_eq!(node.disk.content(SNAPSHOT), None);
    node.run(epochs);
    node.run(snapshot);
    assert!(node.disk.durable_content(SNAPSHOT).is_some());
}

/// The checkpoint is from before a truncation to offset 10, because a full disk refused the newer
/// one.
#[test]
fn replayed_batches_correct_an_outdated_epoch_checkpoint() {
    let mut node = filled();
    node.run(save("t-0/leader-epoch-checkpoint", "0\n2\n7 0\n8 10\n"));
    node.overwrite(POINTS_FILE, checkpoint_at(40));
    assert_eq!(
        node.restart(false).expect("the log is intact").epochs.entries(),
        [(LeaderEpoch(7), Offset(0))]
    );
}

#[test]
fn saving_into_a_moved_folder_takes_no_directory_offline() {
    passes!("a small file's folder is gone");
    let mut node = filled();
    node.slow.block_on(node.disk.rename("t-0", "elsewhere")).expect("it is there");
    assert_eq!(node.try_run(save("t-0/small", "x")), Err(StoreFault::Gone));
    assert_eq!(node.try_run(save("small", "x")), Ok(Stored::Done));
}

/// A log that is reported as corrupt is given up.
#[test]
fn a_read_overtaken_by_a_truncation_reports_no_corruption() {
    passes!("a read saw both sides of a cut");
    let truncate = StoreOp::Truncate { log: LOG, to: Offset(40) };
    assert_eq!(filled().overtaken(load(50, 60, 1), truncate), Err(StoreFault::Gone));
}

/// A compaction of both sealed segments that `other` overtakes ends without any effect. Returns the
/// log as the next start recovers it.
fn compaction_overtaken_by(other: StoreOp) -> Recovered {
    let mut node = filled();
    let outcome = node.overtaken(clean(LOG, Offset(0), 40, terms()), other);
    let Ok(Stored::Cleaned(cleaned)) = outcome else { panic!("{outcome:?}") };
    assert_eq!((cleaned.dirty, cleaned.fault), (Offset(0), Some(StoreFault::Gone)));
    assert_eq!(node.try_run(save("small", "x")), Ok(Stored::Done), "the directory is online");
    node.restart(false).expect("it is whole")
}

#[test]
fn compaction_ends_harmlessly_when_its_next_segment_is_deleted() {
    passes!("a segment goes while it is cleaned");
    let found = compaction_overtaken_by(StoreOp::Discard {
        log: LOG,
        start: Offset(40),
        below: Offset(40),
    });
    assert_eq!(shape(&found), (40, 60, vec![40]));
}

#[test]
fn compaction_yields_to_a_truncation() {
    passes!("a cleaning is ended early");
    let found = compaction_overtaken_by(StoreOp::Truncate { log: LOG, to: Offset(50) });
    assert_eq!(shape(&found), (0, 50, vec![0, 20, 40]));
}

#[test]
fn a_log_that_is_set_aside_is_durable() {
    let mut node = filled();
    node.run(append(LOG, 60));
    node.run(StoreOp::Delete { log: LOG, aside: true });
    let paths: Vec<String> = node
        .disk
        .files()
        .into_iter()
        .map(|(path, _)| path)
        .filter(|path| path.contains("-stray/"))
        .collect();
    assert_eq!(paths.iter().filter(|path| path.contains(".log")).count(), 3, "{paths:?}");
    paths.iter().for_each(|path| assert!(node.disk.durable_content(path).is_some(), "{path}"));
}

#[test]
fn setting_many_logs_aside_keeps_few_files_open() {
    let (mut node, logs) = (filled(), (1..=200).map(LogId));
    for log in logs.clone() {
        node.run(create(log, &format!("u-{log}")));
    }
    for log in logs.clone() {
        node.submit(StoreOp::Delete { log, aside: true });
    }
    for _ in logs {
        assert_eq!(node.completion().1, Ok(Stored::Done));
    }
    let (peak, path) = node.disk.peak_descriptors();
    assert!(peak < 20, "{peak} files were open, the last of them {path}");
}
