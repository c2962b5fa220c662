//! A follower whose leader has compacted offsets that it still has to fetch. Any of them may have
//! held a tombstone or a transaction marker.

use super::*;
use klamm_protocol::id::{ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::wire::batch::{BatchHeader, build};

impl Follower {
    /// Whether the log is deleted after a response with these batches.
    fn restarts_on(&mut self, high: i64, batches: Vec<Batch>) -> bool {
        self.f.flush();
        let data =
            PartitionData { high_watermark: Offset(high), log_start_offset: Offset(0), ..data() };
        self.deliver(data.clone(), batches.clone());
        if self.fetchers.fetchers[&PEER]
            .source_checks
            .get(&T0)
            .is_some_and(|check| check.fetch_offset().is_some())
        {
            // The leader has nothing before these batches.
            self.respond(data.clone(), batches.clone());
            self.respond(data, batches);
        }
        self.is_restarting()
    }

    fn is_restarting(&mut self) -> bool {
        self.f.op(|op| matches!(op, StoreOp::Restart { at: Offset(0), .. })).is_some()
    }

    /// Expects a fetch at `offset`, and answers it with a batch at this base offset or with an
    /// error.
    #[track_caller]
    fn serve(&mut self, offset: i64, outcome: Result<i64, ErrorCode>) {
        assert!(!self.is_restarting());
        self.f.flush();
        self.end_backoff();
        assert_eq!(
            self.sent().expect("a fetch").topics[0].partitions[0].fetch_offset,
            Offset(offset)
        );
        let error_code = outcome.err().unwrap_or(ErrorCode::NONE);
        let data = PartitionData {
            error_code,
            high_watermark: Offset(9),
            log_start_offset: Offset(0),
            ..data()
        };
        self.respond(data, outcome.iter().map(|base| batch(*base, 0)).collect());
    }

    /// The next process, which finds `log` and the files whose writes have completed.
    fn restarted(&self, log: Recovered) -> Self {
        let files: Vec<(&str, &[u8])> =
            self.f.files.iter().map(|(name, bytes)| (&name[..], &bytes[..])).collect();
        following(starting(log, &files), "compact")
    }
}

fn ending_at(end: i64) -> Recovered {
    let mut epochs = Epochs::default();
    epochs.assign(LeaderEpoch(0), Offset(0));
    Recovered { end: Offset(end), epochs, ..Recovered::empty() }
}

fn starting(log: Recovered, files: &[(&str, &[u8])]) -> Fixture {
    Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(log))], files))
}

fn following(f: Fixture, policy: &str) -> Follower {
    let mut f = f.running();
    f.apply([
        topic("t"),
        topic_config("t", "cleanup.policy", policy),
        partition(T0, &[ME, PEER], &[PEER], 2),
    ]);
    Follower::on(f)
}

/// Has restarted with `log` and without a high watermark, and follows in epoch 2.
fn returning(log: Recovered, policy: &str) -> Follower {
    following(starting(log, &[]), policy)
}

fn after_power_loss(log: Recovered) -> Follower {
    let mut f = starting(log, &[]);
    f.replicas.note_lost_tails();
    following(f, "compact")
}

fn diverging_at(end: i64) -> PartitionData {
    let diverging_epoch = EpochEndOffset { epoch: LeaderEpoch(0), end_offset: Offset(end) };
    PartitionData { diverging_epoch, log_start_offset: Offset(0), ..data() }
}

fn transactional(offset: i64, epoch: i32) -> Batch {
    let (producer_id, producer_epoch, attributes) = (ProducerId(7), ProducerEpoch(0), 0x10);
    let header = BatchHeader {
        attributes,
        producer_id,
        producer_epoch,
        base_sequence: Sequence(0),
        ..*batch(offset, epoch).header()
    };
    build(header, b"one").stamp(Offset(offset), LeaderEpoch(epoch))
}

#[test]
fn a_key_does_not_survive_the_truncation_of_its_tombstone() {
    for (policy, high) in [("compact", 0), ("compact", 9), ("delete", 9)] {
        let mut follower = returning(ending_at(5), policy);
        follower.deliver(diverging_at(3), Vec::new());
        follower.f.complete(
            |op| matches!(op, StoreOp::Truncate { to: Offset(3), .. }),
            reopened(ending_at(3)),
        );
        assert!(follower.restarts_on(high, vec![batch(8, 1)]), "{policy}, high watermark {high}");
    }
}

#[test]
fn a_log_is_not_truncated_below_its_cleaned_offset() {
    let mut follower =
        returning(Recovered { has_gaps: true, cleaned: Offset(4), ..ending_at(5) }, "delete");
    follower.respond(diverging_at(3), Vec::new());
    assert!(follower.f.op(|op| matches!(op, StoreOp::Restart { .. })).is_some());
}

#[test]
fn a_log_that_may_have_lost_its_tail_is_continued_only_by_complete_batches() {
    let reduced = build(BatchHeader { last_offset_delta: 1, ..*batch(5, 0).header() }, b"one")
        .stamp(Offset(5), LeaderEpoch(0));
    for (batches, restarts) in [
        (vec![batch(5, 0), batch(6, 0)], false),
        (vec![batch(5, 0), batch(7, 0)], true),
        (vec![reduced], true),
    ] {
        assert_eq!(
            after_power_loss(Recovered { has_gaps: true, ..ending_at(5) }).restarts_on(9, batches),
            restarts
        );
    }
}

#[test]
fn a_compacted_log_is_copied_within_one_leader_epoch() {
    passes!("a follower restarts because its leader has compacted what it lacks");
    let mut follower = Follower::of(&[T0]);
    assert!(
        !follower.restarts_on(9, vec![batch(2, 0)]) && !follower.restarts_on(9, vec![batch(4, 0)])
    );
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER], 2)]);
    assert!(follower.restarts_on(9, vec![batch(6, 0)]));
}

#[test]
fn a_replica_that_may_be_in_sync_keeps_its_log() {
    assert!(
        !after_power_loss(ending_at(5)).restarts_on(5, vec![batch(8, 2)]),
        "the leader may have added it to the ISR"
    );
    let mut follower = after_power_loss(ending_at(5));
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    assert!(!follower.restarts_on(5, vec![batch(8, 1)]));
}

#[test]
fn a_follower_that_was_only_away_keeps_its_log() {
    assert!(!returning(ending_at(5), "compact").restarts_on(9, vec![batch(8, 1)]));
}

#[test]
fn an_open_transaction_is_not_continued_past_a_gap_that_a_repair_may_have_left() {
    for (epoch, restarts) in [(0, true), (2, false)] {
        let mut follower = returning(ending_at(4), "delete");
        assert!(!follower.restarts_on(9, vec![transactional(4, epoch)]));
        assert_eq!(
            follower.restarts_on(9, vec![batch(8, epoch)]),
            restarts,
            "a transaction of epoch {epoch}"
        );
    }
    let mut copy = returning(Recovered::empty(), "delete");
    assert!(
        !copy.restarts_on(9, vec![transactional(0, 0)]) && !copy.restarts_on(9, vec![batch(8, 0)])
    );
    assert_eq!(copy.log_end(), 9);
}

#[test]
fn a_truncation_is_remembered_after_a_crash() {
    let mut follower = returning(ending_at(5), "compact");
    follower.deliver(diverging_at(3), Vec::new());
    assert!(follower.f.op(|op| matches!(op, StoreOp::Truncate { .. })).is_some());
    assert!(follower.restarted(ending_at(4)).restarts_on(9, vec![batch(8, 1)]));
    assert!(
        !follower.restarted(ending_at(5)).restarts_on(9, vec![batch(8, 1)]),
        "it has fetched the truncated offsets again"
    );
}

#[test]
fn a_truncation_to_the_leaders_log_end_offset_is_remembered_too() {
    let mut follower = returning(ending_at(5), "compact");
    let is_truncated = (0..2).any(|_| {
        follower.f.flush();
        follower.end_backoff();
        follower.respond(
            PartitionData { error_code: ErrorCode::OFFSET_OUT_OF_RANGE, ..data() },
            Vec::new(),
        );
        follower.sent();
        follower.respond_empty(0);
        follower.report_log_bounds(0, 3);
        follower.f.op(|op| matches!(op, StoreOp::Truncate { to: Offset(3), .. })).is_some()
    });
    assert!(is_truncated);
    assert!(follower.restarted(ending_at(3)).restarts_on(9, vec![batch(8, 1)]));
}

#[test]
fn after_a_crash_a_partial_copy_is_continued_only_in_its_leader_epoch() {
    let mut follower = returning(Recovered::empty(), "compact");
    assert!(!follower.restarts_on(9, vec![batch(0, 0)]));
    assert_eq!(follower.log_end(), 1);
    for (epoch, restarts) in [(2, false), (3, true)] {
        let mut follower = follower.restarted(ending_at(1));
        follower.f.apply([partition(T0, &[ME, PEER], &[PEER], epoch)]);
        assert_eq!(follower.restarts_on(9, vec![batch(8, 1)]), restarts, "epoch {epoch}");
    }
}

#[test]
fn a_power_loss_is_remembered_after_a_clean_restart() {
    let mut follower = after_power_loss(ending_at(5));
    follower.f.flush();
    assert!(follower.restarted(ending_at(5)).restarts_on(9, vec![batch(8, 1)]));
}

#[test]
fn a_power_loss_is_forgotten_once_the_replica_is_in_the_isr() {
    let mut follower = after_power_loss(ending_at(5));
    for isr in [&[PEER, ME][..], &[PEER]] {
        follower.f.flush();
        follower.f.apply([partition(T0, &[ME, PEER], isr, 2)]);
    }
    assert!(!follower.restarted(ending_at(5)).restarts_on(9, vec![batch(8, 1)]));
    assert!(!follower.restarts_on(9, vec![batch(8, 1)]));
}

#[test]
fn a_corrupt_checkpoint_puts_every_log_at_risk() {
    for file in ["", "1\n", "0\nu-0 copied x\n"] {
        let mut follower = following(
            starting(ending_at(5), &[("catch-up-checkpoint", file.as_bytes())]),
            "compact",
        );
        assert!(follower.restarts_on(9, vec![batch(8, 1)]), "{file:?}");
    }
}

#[test]
fn a_copy_does_not_begin_until_the_checkpoint_is_saved() {
    let mut follower = returning(Recovered::empty(), "compact");
    for outcome in [None, Some(Err(StoreFault::Full)), Some(Ok(Stored::Done))] {
        follower.respond(data(), vec![batch(0, 0)]);
        assert_eq!(follower.log_end(), 0);
        follower.f.replicas.flush_checkpoints(&mut follower.f.cx);
        outcome.into_iter().for_each(|outcome| {
            follower.f.complete(|op| matches!(op, StoreOp::Save { .. }), outcome)
        });
        follower.end_backoff();
    }
    follower.respond(data(), vec![batch(0, 0)]);
    assert_eq!(follower.log_end(), 1);
}

#[test]
fn a_copy_begins_although_the_replica_joined_and_left_the_isr_while_it_waited() {
    let mut follower = returning(Recovered::empty(), "compact");
    follower.respond(data(), vec![batch(0, 0)]);
    for isr in [&[PEER, ME][..], &[PEER]] {
        follower.f.flush();
        follower.f.apply([partition(T0, &[ME, PEER], isr, 2)]);
    }
    follower.f.flush();
    follower.end_backoff();
    follower.respond(data(), vec![batch(0, 0)]);
    assert_eq!(follower.log_end(), 1);
}

#[test]
fn the_entry_of_a_copy_that_begins_in_the_isr_is_removed_with_its_first_append() {
    let mut follower = returning(Recovered::empty(), "compact");
    follower.respond(data(), vec![batch(0, 0)]);
    follower.f.flush();
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    assert!(follower.f.replicas.storage().has_risks());
    follower.end_backoff();
    follower.respond(data(), vec![batch(0, 0)]);
    assert_eq!((follower.log_end(), follower.f.replicas.storage().has_risks()), (1, false));
}

#[test]
fn a_member_of_the_isr_begins_and_truncates_its_log_without_a_checkpoint() {
    let mut follower = Follower::on(Fixture::hosting(&[ME, PEER], &[PEER, ME]));
    follower.respond(data(), vec![batch(0, 0), batch(1, 0)]);
    follower.f.flush();
    follower.respond(diverging_at(1), Vec::new());
    follower.f.flush();
    assert!(follower.f.op(|op| matches!(op, StoreOp::Truncate { to: Offset(1), .. })).is_some());
    assert!(!follower.f.files.contains_key("catch-up-checkpoint"));
}

#[test]
fn the_isr_of_an_earlier_incarnation_decides_nothing() {
    let mut follower = after_power_loss(ending_at(5));
    let earlier = crate::broker::fixture::registration(ME, TOPIC);
    follower.f.apply([earlier, partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    assert!(!follower.restarts_on(0, vec![batch(8, 1)]));
    assert_eq!(follower.log_end(), 5);
}

#[test]
fn a_log_is_deleted_only_after_the_sole_other_copy_was_read() {
    let mut follower = after_power_loss(ending_at(5));
    let (transient, deleted) =
        (Err(ErrorCode::KAFKA_STORAGE_ERROR), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    for (offset, outcome) in
        [(5, Ok(8)), (0, deleted), (5, Ok(8)), (0, Ok(1)), (2, transient), (2, Ok(4)), (5, Ok(8))]
    {
        follower.serve(offset, outcome);
    }
    assert!(follower.is_restarting());
}

#[test]
fn a_log_is_kept_if_the_sole_other_copy_is_corrupt() {
    passes!("a follower keeps its log because the leader's is corrupt");
    for outcome in [Err(ErrorCode::KAFKA_STORAGE_ERROR), Err(ErrorCode::CORRUPT_MESSAGE), Ok(0)] {
        let mut follower = after_power_loss(ending_at(5));
        follower.serve(5, Ok(8));
        follower.serve(0, Ok(1));
        (0..10).for_each(|_| follower.serve(2, outcome));
        follower.serve(5, Ok(8));
        assert_eq!((follower.log_end(), follower.count_notes("keeping the local log")), (9, 1));
    }
}

#[test]
fn a_kept_log_is_not_continued_past_a_possibly_removed_marker() {
    let mut follower = after_power_loss(ending_at(4));
    assert!(!follower.restarts_on(9, vec![transactional(4, 0)]));
    follower.serve(5, Ok(8));
    (0..30).for_each(|_| follower.serve(0, Err(ErrorCode::CORRUPT_MESSAGE)));
    assert_eq!((follower.log_end(), follower.count_notes("It stays out of sync")), (5, 1));
}

#[test]
fn the_mutants_are_caught() {
    catches(Mutation::SourceUnchecked, a_log_is_kept_if_the_sole_other_copy_is_corrupt);
    catches(Mutation::CatchUpForgotten, a_truncation_is_remembered_after_a_crash);
    catches(
        Mutation::CatchUpMissesTombstones,
        a_key_does_not_survive_the_truncation_of_its_tombstone,
    );
}
