//! Producer state that a replay of the remaining segments cannot supply, or that a snapshot lacks.

use super::full::{Full, create};
use bytes::Bytes;
use klamm_log::log::producers::{Producers, Verdict};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{DirId, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::marker::Marker;

const LOG: LogId = LogId(1);

fn record() -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(1), &Payload { key: None, value: None, headers: Vec::new() });
    builder
}

fn identity(producer: i64) -> Identity {
    Identity { id: ProducerId(producer), epoch: ProducerEpoch(0), sequence: Sequence(0) }
}

/// The only batch of the producer whose id is `offset`.
fn batch(offset: i64) -> Batch {
    record().finish(identity(offset)).stamp(Offset(offset), LeaderEpoch(0))
}

fn save_snapshot(store: &mut Full, at: i64, bytes: Bytes) {
    store.execute_ok(StoreOp::Save {
        dir: DirId(0),
        name: format!("t-0/{at:020}.snapshot"),
        bytes,
    });
}

/// Segments at 2 and 4, of which the first has no snapshot. The segment at 0 is deleted.
fn without_first_snapshot(snapshot: i64) -> Full {
    let (mut store, mut producers) = (Full::new(1), Producers::default());
    store.execute_ok(create(LOG));
    for at in [0, 2] {
        store.execute_ok(StoreOp::Append {
            log: LOG,
            at: Offset(at),
            batches: vec![batch(at), batch(at + 1)],
        });
        store.execute_ok(StoreOp::Roll { log: LOG, at: Offset(at + 2) });
    }
    store.execute_ok(StoreOp::Sync { log: LOG });
    (0..snapshot).for_each(|at| producers.replay_batch(&batch(at)));
    save_snapshot(&mut store, snapshot, producers.encode());
    store.execute_ok(StoreOp::Discard { log: LOG, start: Offset(2), below: Offset(2) });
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
    let Ok(Stored::Reopened(log)) = store.execute(StoreOp::Truncate { log: LOG, to: Offset(3) })
    else {
        panic!("not truncated")
    };
    assert_eq!(duplicates(&log.producers), [0, 1, 2]);
    assert_eq!(duplicates(&store.found(true).state.expect("it is intact").producers), [0, 1, 2]);
}

#[test]
fn a_truncation_without_space_for_the_first_snapshot_changes_nothing_and_can_be_repeated() {
    let mut store = without_first_snapshot(4);
    let truncate = StoreOp::Truncate { log: LOG, to: Offset(3) };
    store.assert_rejected(truncate.clone());
    let Ok(Stored::Reopened(log)) = store.execute_on_full_disk(StoreOp::Reopen { log: LOG }) else {
        panic!("not reopened")
    };
    assert_eq!((log.end, duplicates(&log.producers)), (Offset(4), vec![0, 1, 2, 3]));
    store.execute_ok(truncate);
    assert_eq!(duplicates(&store.found(true).state.expect("it is intact").producers), [0, 1, 2]);
}

#[test]
fn a_log_that_lost_its_tail_keeps_the_producers_of_deleted_segments() {
    let mut store = without_first_snapshot(6);
    store.execute_ok(StoreOp::Reopen { log: LOG });
    assert_eq!(duplicates(&store.found(true).state.expect("it is intact").producers), [0, 1, 2, 3]);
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
    let mut store = Full::new(1);
    store.execute_ok(create(LOG));
    let marker = Marker {
        producer: ProducerId(7),
        epoch: ProducerEpoch(0),
        is_commit: false,
        coordinator_epoch: 0,
    };
    let batches = [record().finish_transactional(identity(7)), marker.batch(Timestamp(1))];
    let batches = batches
        .iter()
        .zip(0..)
        .map(|(batch, at)| batch.stamp(Offset(at), LeaderEpoch(0)))
        .collect();
    store.execute_ok(StoreOp::Append { log: LOG, at: Offset(0), batches });
    store.execute_ok(StoreOp::Sync { log: LOG });
    save_snapshot(&mut store, 2, snapshot);
    for (name, text) in files.iter() {
        store.execute_ok(StoreOp::Save {
            dir: DirId(0),
            name: (*name).to_owned(),
            bytes: (*text).into(),
        });
    }
    let log = store.found(false).state.expect("it is intact");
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
    assert!(without_snapshots().found(true).state.is_err_and(|fault| fault.is_loss_of_snapshots()));
    let mut store = without_snapshots();
    assert!(
        store
            .execute(StoreOp::Reopen { log: LOG })
            .is_err_and(|fault| fault.is_loss_of_snapshots())
    );
    let Ok(Stored::Reopened(log)) = store.execute(StoreOp::Reopen { log: LOG }) else {
        panic!("not reopened")
    };
    assert_eq!((log.end, duplicates(&log.producers)), (Offset(4), vec![2, 3]));
    assert!(store.found(true).state.is_ok());
}
