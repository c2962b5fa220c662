//! Each invariant check fails on a state that violates it.

use crate::broker::fixture::{Fixture, ME, T0, batch, registration};
use crate::broker::replica::Timer;
use klamm_log::partition::Role;
use klamm_log::partition::leader::{Commit, Leader};
use klamm_log::store::{Cleaned, Ops};
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::testing::panics;
use klamm_protocol::time::Timestamp;

fn leader(f: &mut Fixture) -> &mut Leader {
    f.replicas.table.leader_mut(T0).unwrap()
}

/// The only replica of `t-0`, with one record that is written but not synced.
fn with_written_record() -> Fixture {
    let mut f = Fixture::hosting(&[ME], &[ME]);
    let config = f.cx.config().topic_defaults();
    let log = &mut leader(&mut f).log;
    log.append_as_leader(
        &batch(0, 0),
        LeaderEpoch(0),
        &config,
        Timestamp(1000),
        &mut Ops::default(),
    );
    log.on_written(Offset(1));
    f.check();
    f
}

#[test]
fn only_the_registered_incarnation_leads() {
    let mut f = with_written_record();
    f.image.replay(&registration(ME, Uuid::ZERO)).unwrap();
    panics("t-0 is led on behalf of an earlier incarnation", || f.check());
}

#[test]
fn the_high_watermark_is_neither_above_the_durable_end_nor_behind_the_isr() {
    let mut f = with_written_record();
    let mut ahead = f.clone();
    let commit = std::mem::replace(&mut leader(&mut ahead).commit, Commit::Quorum);
    leader(&mut ahead).advance_to(Offset(1));
    leader(&mut ahead).commit = commit;
    panics("the high watermark 1 of t-0 is above the durable end", || ahead.check());
    leader(&mut f).log.on_synced(Offset(1));
    panics("the high watermark 0 of t-0 lags behind its ISR", || f.check());
    leader(&mut f).advance();
    f.check();
}

#[test]
fn no_compacted_batch_stays_cached() {
    let mut f = with_written_record();
    let log = leader(&mut f).log.id();
    f.replicas.tails.push(log, batch(0, 0));
    f.check();
    let cleaned = Cleaned {
        dirty: Offset(1),
        until: Offset(0),
        segments: Vec::new(),
        has_gaps: true,
        bytes: 0,
        fault: None,
    };
    leader(&mut f).log.on_cleaned(&cleaned);
    panics("t-0 is compacted below 1, but older batches are still cached", || f.check());
    f.replicas.tails.forget_below(log, Offset(1));
    f.check();
}

#[test]
fn the_role_matches_the_log_state() {
    let mut f = with_written_record();
    f.replicas.table.get_mut(T0).unwrap().role = Role::Opening;
    panics("the role of t-0 does not match the state of its log, Online", || f.check());
}

#[test]
fn the_checkpoint_task_is_always_scheduled() {
    let mut f = Fixture::loading().running();
    f.replicas.start(&mut f.cx, &f.image, false);
    f.replicas.check_timers();
    f.replicas.timers.cancel_all(Timer::Checkpoint);
    panics("a periodic task is not scheduled: offset checkpoints", || f.replicas.check_timers());
}
