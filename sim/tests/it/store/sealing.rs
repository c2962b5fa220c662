//! Logs that are rolled and cleaned as soon as a start has found them: what they held is durable already, so that a segment may be replaced before its turn has
//! come to be synced once more.

use super::pace::Slow;
use klamm::store::{Identity, MetaProperties, Opened, Options, contract, format, open};
use klamm_core::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_core::log::clean::Terms;
use klamm_core::store::{StoreOp, Stored};
use klamm_core::time::Timestamp;
use klamm_sim::chance::Chance;
use klamm_sim::disk::Disk;
use std::collections::BTreeSet;

const DIR: DirId = DirId(0);
const LOGS: u64 = 4;
const END: i64 = 40;
/// No file is kept open until its sync.
const OPTIONS: Options = Options { index_interval_bytes: 150, index_run: 64, open_files: 0, recoveries: 1 };

/// The first thing that fails of all that is asked at once after a start.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let slow = Slow::new(seed);
    let disk = Disk::new(Chance::of_seed(seed), 1, 0, slow.pace());
    let identity = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
    slow.block_on(format(&disk, &MetaProperties { owner: identity.clone(), directory: Uuid([1; 16]) })).expect("a fresh disk");
    let started = |disk: &Disk| slow.block_on(open(vec![(DIR, disk.clone())], &identity, OPTIONS));
    let Opened { mut store, .. } = started(&disk);
    for log in (0..LOGS).map(LogId) {
        let mut ops = vec![StoreOp::Create { log, dir: DIR, name: format!("t-{log}"), topic: Uuid([2; 16]) }];
        for base in (0..END).step_by(10) {
            ops.extend((base > 0).then_some(StoreOp::Roll { log, at: Offset(base) }));
            ops.push(StoreOp::Append { log, at: Offset(base), batches: vec![contract::batch(base, 7, 10, 1000 + base, 20)] });
        }
        for op in ops {
            store.submit(Ticket(0), op);
            slow.block_on(store.done()).1.map_err(|fault| format!("{fault:?}"))?;
        }
    }
    drop(store);
    let Opened { mut store, .. } = started(&disk.crash(false));
    let terms = Terms {
        wall: Timestamp(2000),
        delete_retention_ms: 0,
        keeps_tombstones: false,
        producers: BTreeSet::new(),
        segment_bytes: 1 << 20,
        key_bytes: 1 << 20,
    };
    for log in (0..LOGS).map(LogId) {
        store.submit(Ticket(log.0), StoreOp::Roll { log, at: Offset(END) });
        store.submit(Ticket(log.0), StoreOp::Clean { log, dirty: Offset(0), until: Offset(END), terms: Box::new(terms.clone()) });
    }
    for _ in 0..2 * LOGS {
        let (log, outcome) = slow.block_on(store.done());
        if let Stored::Cleaned(cleaned) = outcome.map_err(|fault| format!("{log:?}: {fault:?}"))? {
            cleaned.fault.map_or(Ok(()), |fault| Err(format!("{log:?} cannot be cleaned: {fault:?}")))?;
        }
    }
    for log in (0..LOGS).map(LogId) {
        store.submit(Ticket(log.0), StoreOp::Sync { log });
        slow.block_on(store.done()).1.map_err(|fault| format!("{log:?}: {fault:?}"))?;
    }
    Ok(())
}
