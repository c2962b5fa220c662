//! A follower whose leader has compacted offsets that it still has to fetch. Any of them may have held a tombstone or a transaction marker.

use super::*;
use crate::wire::batch::{BatchHeader, build};

impl Follower {
    /// Whether the log is deleted after a response with these batches.
    fn restarts_on(&mut self, high: i64, batches: Vec<Batch>) -> bool {
        self.f.flush();
        self.respond(PartitionData { high_watermark: Offset(high), log_start_offset: Offset(0), ..data() }, batches);
        self.f.op(|op| matches!(op, StoreOp::Restart { at: Offset(0), .. })).is_some()
    }
}

fn ending_at(end: i64) -> Recovered {
    let mut epochs = Epochs::default();
    epochs.assign(LeaderEpoch(0), Offset(0));
    Recovered { end: Offset(end), epochs, ..Recovered::empty() }
}

/// Has restarted with `log` and without a high watermark, and follows in epoch 2.
fn returning(log: Recovered, policy: &str) -> Follower {
    let mut f = Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(log))], &[])).running();
    f.apply([topic("t"), topic_config("t", "cleanup.policy", policy), partition(T0, &[ME, PEER], &[PEER], 2)]);
    Follower::on(f)
}

fn after_power_loss(log: Recovered) -> Follower {
    let mut follower = returning(log, "compact");
    follower.f.replicas.note_lost_tails();
    follower
}

fn diverging_at(end: i64) -> PartitionData {
    let diverging_epoch = EpochEndOffset { epoch: LeaderEpoch(0), end_offset: Offset(end) };
    PartitionData { diverging_epoch, log_start_offset: Offset(0), ..data() }
}

#[test]
fn a_key_does_not_survive_the_truncation_of_its_tombstone() {
    for (policy, high) in [("compact", 0), ("compact", 9), ("delete", 9)] {
        let mut follower = returning(ending_at(5), policy);
        follower.respond(diverging_at(3), Vec::new());
        follower.f.complete(|op| matches!(op, StoreOp::Truncate { to: Offset(3), .. }), reopened(ending_at(3)));
        assert!(follower.restarts_on(high, vec![batch(8, 1)]), "{policy}, high watermark {high}");
    }
}

#[test]
fn a_log_is_not_truncated_below_its_cleaned_offset() {
    let mut follower = returning(Recovered { has_gaps: true, cleaned: Offset(4), ..ending_at(5) }, "delete");
    follower.respond(diverging_at(3), Vec::new());
    assert!(follower.f.op(|op| matches!(op, StoreOp::Restart { .. })).is_some());
}

#[test]
fn a_log_that_may_have_lost_its_tail_is_continued_only_by_complete_batches() {
    let reduced = build(BatchHeader { last_offset_delta: 1, ..*batch(5, 0).header() }, b"one").stamp(Offset(5), LeaderEpoch(0));
    for (batches, restarts) in [(vec![batch(5, 0), batch(6, 0)], false), (vec![batch(5, 0), batch(7, 0)], true), (vec![reduced], true)] {
        assert_eq!(after_power_loss(Recovered { has_gaps: true, ..ending_at(5) }).restarts_on(9, batches), restarts);
    }
}

#[test]
fn a_compacted_log_is_copied_within_one_leader_epoch() {
    passes!("a follower restarts because its leader has compacted what it lacks");
    let mut follower = Follower::of(&[T0]);
    assert!(!follower.restarts_on(9, vec![batch(2, 0)]) && !follower.restarts_on(9, vec![batch(4, 0)]));
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER], 2)]);
    assert!(follower.restarts_on(9, vec![batch(6, 0)]));
}

#[test]
fn a_replica_that_may_be_in_sync_keeps_its_log() {
    assert!(!after_power_loss(ending_at(5)).restarts_on(5, vec![batch(8, 2)]), "the leader may have added it to the ISR");
    let mut follower = after_power_loss(ending_at(5));
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    assert!(!follower.restarts_on(5, vec![batch(8, 1)]));
}

#[test]
fn a_follower_that_was_only_away_keeps_its_log() {
    assert!(!returning(ending_at(5), "compact").restarts_on(9, vec![batch(8, 1)]));
}
