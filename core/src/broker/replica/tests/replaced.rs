//! When replaced segments are deleted.

use crate::broker::fixture::{
    Fixture, ME, PEER, T0, config, found_log, partition, recovered, reopened, topic,
};
use klamm_log::log::{Recovered, replaced};
use klamm_log::store::StoreOp;
use klamm_protocol::id::{DirId, Offset};

/// The offset below which the next check deletes replaced segments.
fn deleted_below(f: &mut Fixture) -> Option<Offset> {
    f.replicas.delete_replaced_segments(&mut f.cx, &f.image);
    let below = |op: &StoreOp| {
        if let StoreOp::Remove { name, .. } = op {
            replaced::parse(name).map(|(_, below)| below)
        } else {
            None
        }
    };
    f.op(|op| below(op).is_some()).and_then(|(_, op)| below(&op))
}

fn ending_at(end: i64) -> Recovered {
    Recovered { end: Offset(end), ..Recovered::empty() }
}

#[test]
fn those_of_an_earlier_process_stay_until_they_are_replicated_or_the_replica_is_in_sync() {
    let found = recovered(
        vec![found_log("t-0", Ok(ending_at(5)))],
        &[(&replaced::path("t-0", replaced::ALL), b"")],
    );
    let mut f = Fixture::new(config(&[]), found).running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER], 0)]);
    assert_eq!([deleted_below(&mut f), deleted_below(&mut f)], [Some(Offset(4)), None]);
    f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 1)]);
    assert_eq!([deleted_below(&mut f), deleted_below(&mut f)], [Some(replaced::ALL), None]);
}

/// A follower in the ISR, whose log had five committed records and has just restarted.
fn restarted() -> Fixture {
    let mut f = Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(ending_at(5)))], &[]))
        .running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER, ME], 0)]);
    f.replicas.follow_high_watermark(T0, Offset(5));
    f.replicas.restart_at(&mut f.cx, T0, Offset(0));
    f.complete(|op| matches!(op, StoreOp::Restart { .. }), reopened(Recovered::empty()));
    f
}

#[test]
fn the_isr_counts_only_once_the_log_has_reached_its_old_high_watermark_or_the_leaders() {
    let mut f = restarted();
    assert_eq!(deleted_below(&mut f), None);
    f.replicas.follow_high_watermark(T0, Offset(0));
    assert_eq!(deleted_below(&mut f), Some(replaced::ALL));
}

#[test]
fn they_give_way_to_the_new_log_on_a_full_disk() {
    let mut f = restarted();
    f.replicas.on_disk_full(&mut f.cx, DirId(0));
    assert_eq!(deleted_below(&mut f), Some(replaced::ALL));
}
