//! Logs that are rolled and compacted right after recovery. Their content is already durable, so a
//! segment may be replaced before its turn to be synced again.

use super::latency::Slow;
use klamm_log::log::checkpoint;
use klamm_log::log::clean::CleanOptions;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::{Identity, MetaProperties, Options, Store, contract, format, open};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
use std::collections::BTreeSet;

const DIR: DirId = DirId(0);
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

fn identity() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

fn started(slow: &Slow, disk: &Disk) -> Store {
    slow.block_on(open(vec![(DIR, AnyFs::new(disk.clone()))], &identity(), OPTIONS)).store
}

/// Logs of four segments for which no sync was requested.
fn filled(slow: &Slow, seed: u64) -> (Disk, Store) {
    let disk = Disk::new(Decider::of_seed(seed), 1, 0, slow.latency());
    slow.block_on(format(
        &AnyFs::new(disk.clone()),
        &MetaProperties { owner: identity(), directory: Uuid([1; 16]) },
    ))
    .expect("a fresh disk");
    let mut store = started(slow, &disk);
    for log in (0..LOGS).map(LogId) {
        let mut ops =
            vec![StoreOp::Create { log, dir: DIR, name: format!("t-{log}"), topic: Uuid([2; 16]) }];
        for base in (0..END).step_by(10) {
            ops.extend((base > 0).then_some(StoreOp::Roll { log, at: Offset(base) }));
            ops.push(StoreOp::Append {
                log,
                at: Offset(base),
                batches: vec![contract::batch(base, 7, 10, 1000 + base, 20)],
            });
        }
        for op in ops {
            store.start(Ticket(0), op);
            slow.block_on(store.completion()).1.expect("a disk without faults");
        }
    }
    (disk, store)
}

/// Seed 8204: a follower caught up by many segments and lost power. One of them became corrupt, and
/// was truncated as a torn tail.
#[test]
fn sealed_segments_are_below_the_recovery_point_after_a_sync() {
    for seed in 0..50 {
        let (slow, log) = (Slow::new(seed), LogId(LOGS - 1));
        let (disk, mut store) = filled(&slow, seed);
        store.start(Ticket(0), StoreOp::Sync { log });
        slow.block_on(store.completion()).1.expect("a disk without faults");
        let file = disk
            .crash(true)
            .content("recovery-point-offset-checkpoint")
            .expect("a start writes it");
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
        let (slow, log) = (Slow::new(seed), LogId(0));
        let (disk, mut store) = filled(&slow, seed);
        store.start(Ticket(0), StoreOp::Sync { log });
        if waits_for_sync {
            slow.block_on(store.completion()).1.expect("a disk without faults");
        }
        for base in [END, END + 10, END + 20] {
            store.start(Ticket(0), StoreOp::Roll { log, at: Offset(base) });
            let batches = vec![contract::batch(base, 7, 10, 1000 + base, 20)];
            store.start(Ticket(0), StoreOp::Append { log, at: Offset(base), batches });
        }
        for _ in 0..6 + u32::from(!waits_for_sync) {
            slow.block_on(store.completion()).1.expect("a disk without faults");
        }
        let disk = disk.crash(false);
        disk.rot(&format!("t-0/{:020}.log", END - 10), RECORDS_AT);
        let (_, found) =
            slow.block_on(open(vec![(DIR, AnyFs::new(disk))], &identity(), OPTIONS)).dirs.remove(0);
        // Below the recovery point, recovery reads only headers. A read or the scrubber finds the
        // corruption.
        let state = found.expect("it opens").logs.remove(0).state;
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
    let slow = Slow::new(0);
    let (disk, _) = filled(&slow, 0);
    disk.rot("t-0/00000000000000000010.log", EPOCH_AT);
    let (_, found) = slow
        .block_on(open(vec![(DIR, AnyFs::new(disk.crash(false)))], &identity(), OPTIONS))
        .dirs
        .remove(0);
    let damaged = found
        .expect("it opens")
        .logs
        .into_iter()
        .filter(|log| matches!(log.state, Err(StoreFault::Damaged { .. })));
    assert_eq!(damaged.map(|log| log.name).collect::<Vec<_>>(), ["t-0"]);
}

/// Seed 36774: the new time index did not fit, and the torn offset index stayed in use.
#[test]
fn an_index_that_cannot_be_rebuilt_on_a_full_disk_is_removed() {
    let slow = Slow::new(0);
    let (disk, _) = filled(&slow, 0);
    let disk = disk.crash(false);
    slow.block_on(async {
        let index =
            disk.open("t-0/00000000000000000030.index", Open::Empty).await.expect("there is room");
        index.write_at(0, &[vec![7; 16].into()]).await.expect("there is room");
    });
    assert_eq!(klamm_sim::check::derived::violations(&disk).len(), 1);
    disk.faults(|faults| faults.capacity = Some(0));
    let _store = started(&slow, &disk);
    assert_eq!(klamm_sim::check::derived::violations(&disk), [""; 0]);
}

/// Issues all operations at once after a start, and returns the first failure.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let slow = Slow::new(seed);
    let (disk, _) = filled(&slow, seed);
    let mut store = started(&slow, &disk.crash(false));
    let terms = CleanOptions {
        wall: Timestamp(2000),
        delete_retention_ms: 0,
        keeps_tombstones: false,
        producers: BTreeSet::new(),
        segment_bytes: 1 << 20,
        key_bytes: 1 << 20,
    };
    for log in (0..LOGS).map(LogId) {
        store.start(Ticket(log.0), StoreOp::Roll { log, at: Offset(END) });
        store.start(
            Ticket(log.0),
            StoreOp::Clean {
                log,
                dirty: Offset(0),
                until: Offset(END),
                peers_cleaned: Offset(i64::MAX),
                terms: Box::new(terms.clone()),
            },
        );
    }
    for _ in 0..2 * LOGS {
        let (log, outcome) = slow.block_on(store.completion());
        if let Stored::Cleaned(cleaned) = outcome.map_err(|fault| format!("{log:?}: {fault:?}"))? {
            cleaned
                .fault
                .map_or(Ok(()), |fault| Err(format!("{log:?} cannot be cleaned: {fault:?}")))?;
        }
    }
    for log in (0..LOGS).map(LogId) {
        store.start(Ticket(log.0), StoreOp::Sync { log });
        slow.block_on(store.completion()).1.map_err(|fault| format!("{log:?}: {fault:?}"))?;
    }
    Ok(())
}
