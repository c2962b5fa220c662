//! Interrupts a log restart with a crash at each disk completion. Either the complete old log or
//! the new one must remain.

use super::latency::Slow;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::{Identity, MetaProperties, Opened, Options, format, open};
use klamm_sys::fs::AnyFs;

const DIR: DirId = DirId(0);
const LOG: LogId = LogId(1);
const OLD_END: i64 = 60;
const NEW: i64 = 1000;

/// How a crash during a restart ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Left {
    /// All of the old log.
    Old,
    /// The new log: the restart may have been acknowledged.
    New,
}

/// Crashes after `completions` disk completions. Returns what remains, and whether the restart was
/// acknowledged before the crash.
pub(crate) fn run(seed: u64, completions: u64, power: bool) -> (Left, bool) {
    let slow = Slow::new(seed);
    let disk = Disk::new(Decider::of_seed(seed), 1, 0, slow.latency());
    let identity = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
    slow.block_on(format(
        &AnyFs::new(disk.clone()),
        &MetaProperties { owner: identity.clone(), directory: Uuid([1; 16]) },
    ))
    .expect("a fresh disk");
    let Opened { mut store, .. } =
        slow.block_on(open(vec![(DIR, AnyFs::new(disk.clone()))], &identity, Options::default()));
    let mut ops =
        vec![StoreOp::Create { log: LOG, dir: DIR, name: "t-0".to_owned(), topic: Uuid([2; 16]) }];
    for base in (0..OLD_END).step_by(10) {
        let batches = vec![klamm_store::contract::batch(
            base,
            i32::try_from(base).expect("small"),
            10,
            1000 + base,
            20,
        )];
        ops.push(StoreOp::Append { log: LOG, at: Offset(base), batches });
        ops.push(StoreOp::Sync { log: LOG });
        if base == 20 || base == 40 {
            ops.push(StoreOp::Roll { log: LOG, at: Offset(base + 10) });
        }
    }
    for (ticket, op) in (1..).zip(ops) {
        store.start(Ticket(ticket), op);
        slow.block_on(store.completion()).1.expect("a healthy disk");
    }
    store.start(Ticket(99), StoreOp::Restart { log: LOG, at: Offset(NEW) });
    let acknowledged = slow
        .run(store.completion(), completions)
        .is_some_and(|(_, outcome)| matches!(outcome, Ok(Stored::Reopened(_))));
    drop(store);
    let disk = disk.crash(power);
    let Opened { mut dirs, .. } =
        slow.block_on(open(vec![(DIR, AnyFs::new(disk))], &identity, Options::default()));
    let found = dirs.remove(0).1.expect("the directory opens");
    let log = found.logs[0]
        .state
        .as_ref()
        .unwrap_or_else(|fault| panic!("after {completions} completions: {fault:?}"));
    let left = match (log.start.0, log.end.0) {
        (NEW, NEW) => Left::New,
        (0, OLD_END) => Left::Old,
        other => panic!("after {completions} completions the log is {other:?}"),
    };
    assert!(
        log.epochs.entries().iter().all(|(_, start)| *start < log.end),
        "epochs of records that are gone: {:?}",
        log.epochs
    );
    (left, acknowledged)
}
