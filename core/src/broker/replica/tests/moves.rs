//! Moves between log directories.

use crate::broker::RecoveredNode;
use crate::broker::fixture::{Fixture, ME, T0, TOPIC, batch, config_with_dirs, partition, topic};
use crate::broker::replica::state::LogState;
use crate::broker::storage::StaleLog;
use klamm_log::files::PENDING_MOVES_FILE;
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_protocol::Request;
use klamm_protocol::id::{DirId, Offset};
use klamm_protocol::testing::panics;

/// The leader of `t-0`, which has one record, has begun to move it from directory 0 to directory 1.
fn moving() -> Fixture {
    let mut f = Fixture::new(config_with_dirs(2, &[]), RecoveredNode::default()).running();
    f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
    f.flush();
    f.replicas.append(&mut f.cx, T0, &batch(0, 0)).unwrap();
    f.flush();
    f.replicas.move_replica(&mut f.cx, &f.image, "t", T0.index, DirId(1)).unwrap();
    f
}

fn run_until_switching(f: &mut Fixture) {
    while f.replicas.moves.switching_to(DirId(1)).next().is_none() {
        assert!(f.flush_one(), "the move is stuck");
        f.check();
    }
}

#[test]
fn a_move_copies_the_log_switches_to_it_and_reports_the_new_directory() {
    let mut f = moving();
    run_until_switching(&mut f);
    assert_eq!(*f.replicas.states.get(T0), LogState::Moving);
    f.flush();
    f.check();
    assert_eq!(
        (f.replicas.get(T0).unwrap().dir, f.replicas.leader(T0).unwrap().log.end()),
        (DirId(1), Offset(1))
    );
    let [(_, Request::AssignReplicasToDirs(report))] = &f.calls()[..] else {
        panic!("the directory is not reported")
    };
    assert_eq!(report.directories[0].id, f.cx.dir(DirId(1)).id);
}

#[test]
fn a_shutdown_during_the_switch_saves_the_files_of_the_current_log() {
    let mut f = moving();
    run_until_switching(&mut f);
    f.replicas.save_for_shutdown(&mut f.cx);
    assert!(f.op(|op| matches!(op, StoreOp::Save { dir: DirId(0), name, .. } if name.ends_with("1.snapshot"))).is_some());
}

#[test]
fn a_failed_write_of_the_pending_moves_is_repeated() {
    let is_save =
        |op: &StoreOp| matches!(op, StoreOp::Save { name, .. } if name == PENDING_MOVES_FILE);
    let mut f = moving();
    for outcome in [Err(StoreFault::Full), Ok(Stored::Done)] {
        f.replicas.on_pending_moves_timer(&mut f.cx, &f.image);
        f.complete(is_save, outcome);
    }
    f.replicas.on_pending_moves_timer(&mut f.cx, &f.image);
    assert_eq!(f.op(is_save), None);
}

#[test]
fn a_failed_move_leaves_the_replica_in_place() {
    let mut f = moving();
    f.flush_one();
    f.complete(|op| matches!(op, StoreOp::Create { dir: DirId(1), .. }), Err(StoreFault::Full));
    f.flush();
    assert_eq!(
        (f.replicas.get(T0).unwrap().dir, f.replicas.moves.targets().count()),
        (DirId(0), 0)
    );
    assert!(f.replicas.leader(T0).is_some() && f.replicas.storage.stale().iter().next().is_none());
}

#[test]
fn a_stalled_target_does_not_keep_the_replica_suspended() {
    let mut f = moving();
    while *f.replicas.states.get(T0) != LogState::Moving {
        assert!(f.flush_one(), "the move is stuck");
    }
    f.stall();
    f.replicas.restart_stalled_moves(&mut f.cx, &f.image);
    f.check();
    assert!(f.replicas.leader(T0).is_some());
    f.flush();
    assert_eq!(f.replicas.get(T0).unwrap().dir, DirId(1), "the move ends when the disk recovers");
}

#[test]
fn exactly_one_of_the_current_and_the_future_log_is_stale() {
    let check = |is_switching, stale_dirs: &[u16]| {
        let mut f = moving();
        if is_switching {
            run_until_switching(&mut f);
        }
        for dir in 0..2 {
            let (log, stale) =
                (StaleLog::new(&f.cx, "t-0", TOPIC, DirId(dir)), f.replicas.storage.stale_mut());
            if stale_dirs.contains(&dir) { stale.insert(log) } else { stale.remove(&log) }
        }
        f.check();
    };
    check(false, &[1]);
    check(true, &[0]);
    panics("the current log of t-0 must be stale exactly during a switch", || {
        check(false, &[0, 1])
    });
    panics("the current log of t-0 must be stale exactly during a switch", || check(true, &[]));
    panics("the future log of t-0 must be stale until the switch", || check(false, &[]));
    panics("the future log of t-0 must be stale until the switch", || check(true, &[0, 1]));
}
