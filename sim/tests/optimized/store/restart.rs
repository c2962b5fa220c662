//! Interrupts a log restart with a crash at each disk completion. Either the complete old log or
//! the new one must remain.

use super::node::{LOG, Node, create};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::Offset;
use klamm_store::{Options, contract};
use std::collections::BTreeSet;

const OLD_END: i64 = 60;
const NEW: i64 = 1000;

/// How a crash during a restart ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Left {
    /// All of the old log.
    Old,
    /// The new log: the restart may have been acknowledged.
    New,
}

/// Crashes after `completions` disk completions. Returns what remains, and whether the restart was
/// acknowledged before the crash.
fn run(seed: u64, completions: u64, power: bool) -> (Left, bool) {
    let mut node = Node::new(seed, Options::default());
    node.run(create(LOG, "t-0"));
    for base in (0..OLD_END).step_by(10) {
        let epoch = i32::try_from(base).expect("small");
        node.append(base, [contract::batch(base, epoch, 10, 1000 + base, 20)]);
        node.sync();
        if base == 20 || base == 40 {
            node.roll(base + 10);
        }
    }
    node.submit(StoreOp::Restart { log: LOG, at: Offset(NEW) });
    let acknowledged =
        matches!(node.completion_within(completions), Some((_, Ok(Stored::Reopened(_)))));
    let log = node
        .restart(power)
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

#[test]
fn an_interrupted_restart_leaves_the_old_log_or_the_new_one() {
    let mut stats = BTreeSet::new();
    for (seed, power) in (0..20).flat_map(|seed| [(seed, false), (seed, true)]) {
        for completions in 0.. {
            let (left, acknowledged) = run(seed, completions, power);
            stats.insert(left);
            if acknowledged {
                assert_eq!(left, Left::New, "seed {seed}");
                break;
            }
        }
    }
    assert_eq!(stats.len(), 2, "{stats:?}");
}
