//! Logs that are rolled and compacted right after recovery. Their content is already durable, so a
//! segment may be replaced before its turn to be synced again.

use super::node::{LOG, Node, append, clean, create, segment, terms};
use klamm_log::log::checkpoint;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::passes;
use klamm_store::Options;

const LOGS: u64 = 4;
const END: i64 = 40;
/// No file is kept open until its sync.
const OPTIONS: Options = Options {
    index_interval_bytes: 150,
    index_run: 64,
    open_files: 0,
    recoveries: 1,
    ..Options::DEFAULT
};

/// Logs of four segments for which no sync was requested.
fn filled(seed: u64) -> Node {
    let mut node = Node::new(seed, OPTIONS);
    for log in (0..LOGS).map(LogId) {
        node.run(create(log, &format!("t-{log}")));
        for base in (0..END).step_by(10) {
            if base > 0 {
                node.run(StoreOp::Roll { log, at: Offset(base) });
            }
            node.run(append(log, base));
        }
    }
    node
}

/// Seed 8204: a follower caught up by many segments and lost power. One of them became corrupt, and
/// was truncated as a torn tail.
#[test]
fn sealed_segments_are_below_the_recovery_point_after_a_sync() {
    for seed in 0..50 {
        let (mut node, log) = (filled(seed), LogId(LOGS - 1));
        node.run(StoreOp::Sync { log });
        node.crash(true);
        let file = node.content("recovery-point-offset-checkpoint");
        let points =
            checkpoint::decode(&String::from_utf8_lossy(&file)).expect("it is replaced whole");
        assert_eq!(points.get(&format!("t-{log}")), Some(&Offset(END - 10)), "seed {seed}");
    }
}

/// Seed 691: a follower rolled many segments after its last sync and was killed. The segment in
/// which that sync had ended became corrupt, and was truncated as a torn tail.
#[test]
fn corrupt_synced_data_is_not_truncated_once_three_segments_follow() {
    const RECORDS_AT: u64 = 70;
    for (seed, waits_for_sync) in (0..50).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut node = filled(seed);
        node.submit(StoreOp::Sync { log: LOG });
        if waits_for_sync {
            node.completion().1.expect("a disk without faults");
        }
        for base in [END, END + 10, END + 20] {
            node.submit(StoreOp::Roll { log: LOG, at: Offset(base) });
            node.submit(append(LOG, base));
        }
        for _ in 0..6 + u32::from(!waits_for_sync) {
            node.completion().1.expect("a disk without faults");
        }
        node.crash(false);
        node.disk.rot(&segment(END - 10), RECORDS_AT);
        // Below the recovery point, recovery reads only headers. A read or the scrubber finds the
        // corruption.
        let state = node.open().expect("it opens").logs.remove(0).state;
        assert_eq!(
            state.map(|state| state.end),
            Ok(Offset(END + 30)),
            "seed {seed}, waiting for the sync: {waits_for_sync}"
        );
    }
}

/// Seed 3092: a corrupt epoch that was far too high was used as the epoch of all later batches.
#[test]
fn a_log_with_a_decreasing_epoch_is_corrupt() {
    const EPOCH_AT: u64 = 13;
    let mut node = filled(0);
    node.crash(false);
    node.disk.rot(&segment(10), EPOCH_AT);
    let logs = node.open().expect("it opens").logs.into_iter();
    let damaged = logs.filter(|log| matches!(log.state, Err(StoreFault::Damaged { .. })));
    assert_eq!(damaged.map(|log| log.name).collect::<Vec<_>>(), ["t-0"]);
}

/// Seed 36774: the new time index did not fit, and the torn offset index stayed in use.
#[test]
fn an_index_that_cannot_be_rebuilt_on_a_full_disk_is_removed() {
    let mut node = filled(0);
    node.crash(false);
    node.overwrite("t-0/00000000000000000030.index", vec![7; 16]);
    assert_eq!(klamm_sim::check::derived::violations(&node.disk).len(), 1);
    node.disk.faults(|faults| faults.capacity = Some(0));
    _ = node.open();
    assert_eq!(klamm_sim::check::derived::violations(&node.disk), [""; 0]);
}

/// Found through a mutant's timing (seed 22): the directory went offline, because a file that it
/// was about to sync was gone.
#[test]
fn compacting_a_segment_before_its_sync_is_harmless() {
    passes!("a segment was replaced before its sync");
    passes!("a segment was deleted before its sync");
    for seed in 0..200 {
        let mut node = filled(seed);
        node.crash(false);
        node.open().expect("it opens");
        for log in (0..LOGS).map(LogId) {
            node.submit(StoreOp::Roll { log, at: Offset(END) });
            node.submit(clean(log, Offset(0), END, terms()));
        }
        for _ in 0..2 * LOGS {
            match node.completion().1 {
                Ok(Stored::Cleaned(cleaned)) => assert_eq!(cleaned.fault, None, "seed {seed}"),
                outcome => assert!(outcome.is_ok(), "seed {seed}: {outcome:?}"),
            }
        }
        for log in (0..LOGS).map(LogId) {
            assert_eq!(node.try_run(StoreOp::Sync { log }).err(), None, "seed {seed}");
        }
    }
}
