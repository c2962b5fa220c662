//! Producer state that a replay of the remaining segments cannot supply, or that a snapshot lacks.

use super::node::{LOG, Node, create, record, save, segment};
use bytes::Bytes;
use klamm_log::log::producers::{Producers, Verdict};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Identity;
use klamm_protocol::wire::records::marker::Marker;
use klamm_store::Options;

fn identity(producer: i64) -> Identity {
    Identity { id: ProducerId(producer), epoch: ProducerEpoch(0), sequence: Sequence(0) }
}

/// The only batch of the producer whose id is `offset`.
fn batch(offset: i64) -> Batch {
    record(1, None, None).finish(identity(offset)).stamp(Offset(offset), LeaderEpoch(0))
}

fn save_snapshot(store: &mut Node, at: i64, bytes: Bytes) {
    store.run(save(&format!("t-0/{at:020}.snapshot"), bytes));
}

/// Segments at 2 and 4, of which the first has no snapshot. The segment at 0 is deleted.
fn without_first_snapshot(snapshot: i64) -> Node {
    let (mut store, mut producers) = (Node::new(1, Options::default()), Producers::default());
    store.run(create(LOG, "t-0"));
    for at in [0, 2] {
        store.append(at, [batch(at), batch(at + 1)]);
        store.roll(at + 2);
    }
    store.sync();
    (0..snapshot).for_each(|at| producers.replay_batch(&batch(at)));
    save_snapshot(&mut store, snapshot, producers.encode());
    store.run(StoreOp::Discard { log: LOG, start: Offset(2), below: Offset(2) });
    store
}

fn duplicates(producers: &Producers) -> Vec<i64> {
    (0..6)
        .filter(|at| {
            matches!(producers.check_batch(batch(*at).header()), Ok(Verdict::Duplicate { .. }))
        })
        .collect()
}

#[test]
fn a_truncation_below_all_snapshots_keeps_the_producers_of_deleted_segments() {
    passes!("the producer snapshot of the first segment is derived from a later one");
    let mut store = without_first_snapshot(4);
    let Ok(Stored::Reopened(log)) = store.try_run(StoreOp::Truncate { log: LOG, to: Offset(3) })
    else {
        panic!("not truncated")
    };
    assert_eq!(duplicates(&log.producers), [0, 1, 2]);
    assert_eq!(duplicates(&store.restart(true).expect("it is intact").producers), [0, 1, 2]);
}

#[test]
fn a_truncation_without_space_for_the_first_snapshot_changes_nothing_and_can_be_repeated() {
    let mut store = without_first_snapshot(4);
    let truncate = StoreOp::Truncate { log: LOG, to: Offset(3) };
    store.assert_rejected(truncate.clone());
    let Ok(Stored::Reopened(log)) = store.run_on_full_disk(StoreOp::Reopen { log: LOG }) else {
        panic!("not reopened")
    };
    assert_eq!((log.end, duplicates(&log.producers)), (Offset(4), vec![0, 1, 2, 3]));
    store.run(truncate);
    assert_eq!(duplicates(&store.restart(true).expect("it is intact").producers), [0, 1, 2]);
}

#[test]
fn a_log_that_lost_its_tail_keeps_the_producers_of_deleted_segments() {
    let mut store = without_first_snapshot(6);
    store.run(StoreOp::Reopen { log: LOG });
    assert_eq!(duplicates(&store.restart(true).expect("it is intact").producers), [0, 1, 2, 3]);
}

/// Corrupts the batch at this position of the segment at `base`, repairs the log, and starts.
fn repaired(store: &mut Node, base: i64, position: u32) -> Producers {
    store.crash(false);
    store.flip(&segment(base), position as usize + 30, 1);
    let dir = store.lock();
    let repair = async { dir.repair(&dir.check("t-0").await?.expect("it is corrupt")).await };
    store.slow.block_on(repair).expect("it is repaired");
    drop(dir);
    store.restart(true).expect("it opens").producers
}

#[test]
fn a_repair_forgets_a_lost_batch_and_keeps_the_producers_of_deleted_segments() {
    assert_eq!(duplicates(&repaired(&mut without_first_snapshot(4), 2, 0)), [0, 1, 3]);
}

#[test]
fn a_repair_ends_a_transaction_of_a_deleted_segment_whose_marker_is_lost() {
    let (id, epoch) = (ProducerId(7), ProducerEpoch(0));
    let first = record(1, None, None).finish_transactional(identity(7));
    let marker = Marker { producer: id, epoch, is_commit: true, coordinator_epoch: 0 };
    let (mut store, mut producers) = (Node::new(1, Options::default()), Producers::default());
    store.run(create(LOG, "t-0"));
    store.append(0, [first.stamp(Offset(0), LeaderEpoch(0))]);
    store.roll(1);
    store.append(1, [batch(1), marker.batch(Timestamp(1)).stamp(Offset(2), LeaderEpoch(0))]);
    store.append(3, [batch(3)]);
    store.roll(4);
    store.sync();
    producers.replay_batch(&first.stamp(Offset(0), LeaderEpoch(0)));
    save_snapshot(&mut store, 1, producers.encode());
    store.run(StoreOp::Discard { log: LOG, start: Offset(1), below: Offset(1) });
    let producers = repaired(&mut store, 1, batch(1).header().bytes);
    assert_eq!((producers.transactions().oldest(), duplicates(&producers)), (None, vec![1, 3]));
}

/// The snapshot of format version 5 after one aborted transaction of producer 7, which compaction
/// has removed from its list.
const SHORTENED: &[u8] = include_bytes!("shortened.snapshot");

#[test]
fn aborts_that_an_earlier_release_lost_in_a_move_are_found_again() {
    assert_eq!(recovered_aborts(SHORTENED.into(), &[]), [(0, 1)]);
}

#[test]
fn lost_aborts_are_found_again_after_their_producer_has_expired() {
    let moved = ("void-logs", "");
    let upgraded = ("t-0/leader-epoch-checkpoint", "0\n1\n0 0\n");
    assert_eq!(recovered_aborts(Producers::default().encode(), &[moved]), [(0, 1)]);
    for files in [&[][..], &[moved, upgraded]] {
        assert_eq!(
            recovered_aborts(Producers::default().encode(), files),
            [],
            "the log is not searched with {files:?}"
        );
    }
}

/// What recovery finds in a log with one aborted transaction, this snapshot at its end, and these
/// small files.
fn recovered_aborts(snapshot: Bytes, files: &[(&str, &'static str)]) -> Vec<(i64, i64)> {
    let mut store = Node::new(1, Options::default());
    store.run(create(LOG, "t-0"));
    let marker = Marker {
        producer: ProducerId(7),
        epoch: ProducerEpoch(0),
        is_commit: false,
        coordinator_epoch: 0,
    };
    let batches =
        [record(1, None, None).finish_transactional(identity(7)), marker.batch(Timestamp(1))];
    store.append(0, batches.iter().zip(0..).map(|(it, at)| it.stamp(Offset(at), LeaderEpoch(0))));
    store.sync();
    save_snapshot(&mut store, 2, snapshot);
    files.iter().for_each(|(name, text)| _ = store.run(save(name, *text)));
    let log = store.restart(false).expect("it is intact");
    assert_eq!(log.snapshot, Some(Offset(2)));
    log.producers
        .transactions()
        .aborted()
        .iter()
        .map(|entry| (entry.first.0, entry.last.0))
        .collect()
}

#[test]
fn a_log_that_has_lost_its_only_snapshot_opens_only_at_the_second_attempt() {
    passes!("a log has lost the producers of its deleted segments");
    let without_snapshots = || {
        let store = without_first_snapshot(4);
        store.disk.remove_externally(&format!("t-0/{:020}.snapshot", 4));
        store
    };
    assert!(without_snapshots().restart(true).is_err_and(|fault| fault.is_loss_of_snapshots()));
    let mut store = without_snapshots();
    assert!(
        store
            .try_run(StoreOp::Reopen { log: LOG })
            .is_err_and(|fault| fault.is_loss_of_snapshots())
    );
    let Ok(Stored::Reopened(log)) = store.try_run(StoreOp::Reopen { log: LOG }) else {
        panic!("not reopened")
    };
    assert_eq!((log.end, duplicates(&log.producers)), (Offset(4), vec![2, 3]));
    assert!(store.restart(true).is_ok());
}
