use super::{LogMaintenance, Timer};
use crate::broker::coordination::GroupRuntime;
use crate::broker::fixture::{
    Fixture, ME, PEER, T0, at_ms, batch, config, corrupt_at, found_log, found_metadata_log,
    partition, recovered, topic, topic_config,
};
use crate::broker::io::Unreachable;
use crate::broker::replica::{Leadership, METADATA};
use klamm_config::{Durability, TopicConfig};
use klamm_log::log::segments::Segment;
use klamm_log::log::{FoundLog, Log, Recovered};
use klamm_log::partition::Partition;
use klamm_log::store::Ops;
use klamm_log::store::{Cleaned, StoreFault};
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, LogId, Offset, PartitionId, PartitionIndex, Ticket};
use klamm_protocol::testing::panics;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::klamm::DescribeCompactionResponse;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use std::cell::Cell;

fn segment(base: i64, bytes: u64) -> Segment {
    Segment {
        bytes,
        max_timestamp: Timestamp(1),
        first_timestamp: Timestamp(1),
        ..Segment::empty(Offset(base))
    }
}

/// Four segments of 10 offsets and 100 bytes each.
fn four_segments() -> Recovered {
    Recovered {
        end: Offset(40),
        segments: [0, 10, 20, 30].map(|base| segment(base, 100)).to_vec(),
        ..Recovered::empty()
    }
}

struct Test {
    f: Fixture,
    maintenance: LogMaintenance,
    /// What `PEER` answers to the cleaner, if anything.
    peer_cleaned: Option<Offset>,
}

impl Test {
    /// A running broker that has recovered `four_segments` for partition 0 of a topic.
    fn new(name: &str, properties: &[(&str, &str)]) -> Self {
        let mut f = Fixture::new(
            config(properties),
            recovered(vec![found_log(&format!("{name}-0"), Ok(four_segments()))], &[]),
        )
        .running();
        f.apply([topic(name)]);
        Self { f, maintenance: LogMaintenance::default(), peer_cleaned: None }
    }

    fn follower(policy: &str, high: i64) -> Self {
        let mut test = Self::new("t", &[("log.cleaner.io.max.bytes.per.second", "100")]);
        test.f.apply([
            topic_config("t", "cleanup.policy", policy),
            partition(T0, &[ME, PEER], &[PEER, ME], 0),
        ]);
        test.f.replicas.follow_high_watermark(T0, Offset(high));
        test
    }

    fn fire(&mut self, timer: Timer, is_replaying: impl Fn(&Partition) -> bool) {
        let Self { f, maintenance, .. } = self;
        maintenance.timers.set_at(at_ms(0), timer);
        maintenance.on_timer(&mut f.cx, &f.image, &mut f.replicas, &is_replaying);
        for (call, _) in f
            .calls()
            .into_iter()
            .filter(|(call, _)| maintenance.awaits_call(*call))
            .collect::<Vec<_>>()
        {
            let outcome = self
                .peer_cleaned
                .map(|cleaned_offset| {
                    DescribeCompactionResponse { cleaned_offset, ..Default::default() }.into()
                })
                .ok_or(Unreachable::TimedOut);
            maintenance.on_response(
                &mut f.cx,
                &f.image,
                &mut f.replicas,
                (call, outcome),
                &is_replaying,
            );
        }
    }

    /// The compaction that has been submitted, with its range of offsets.
    fn compaction(&mut self) -> Option<(Ticket, i64, i64)> {
        let (ticket, StoreOp::Clean { dirty, until, .. }) =
            self.f.op(|op| matches!(op, StoreOp::Clean { .. }))?
        else {
            return None;
        };
        Some((ticket, dirty.0, until.0))
    }

    fn compaction_after(&mut self, timer: Timer) -> Option<(Ticket, i64, i64)> {
        self.fire(timer, |_| false);
        self.compaction()
    }

    fn finish_compaction(
        &mut self,
        ticket: Ticket,
        dirty: i64,
        bytes: u64,
        fault: Option<StoreFault>,
    ) {
        let cleaned = Cleaned {
            dirty: Offset(dirty),
            until: Offset(30),
            segments: vec![segment(0, 50)],
            has_gaps: true,
            bytes,
            fault,
        };
        assert!(self.maintenance.awaits(ticket));
        self.maintenance.on_stored(
            &mut self.f.cx,
            &self.f.image,
            &mut self.f.replicas,
            ticket,
            Ok(Stored::Cleaned(Box::new(cleaned))),
        );
    }

    fn log(&self) -> &Log {
        self.f.replicas.log(T0).unwrap()
    }
}

#[test]
fn only_committed_segments_of_compacted_topics_are_compacted() {
    let range = |policy, high| {
        Test::follower(policy, high)
            .compaction_after(Timer::Clean)
            .map(|(_, from, until)| from..until)
    };
    assert_eq!(range("compact", 40), Some(0..30));
    assert_eq!(range("compact", 29), Some(0..20));
    assert_eq!(range("compact,delete", 35), Some(0..30));
    assert_eq!(range("delete", 40), None);
    assert_eq!(range("compact", 9), None);
}

#[test]
fn a_partition_is_not_compacted_while_the_group_coordinator_loads_it() {
    let mut test = Test::new(OFFSETS_TOPIC, &[]);
    test.f.apply([
        topic_config(OFFSETS_TOPIC, "cleanup.policy", "compact"),
        partition(T0, &[ME], &[ME], 0),
    ]);
    let mut groups = GroupRuntime::for_groups(&test.f.cx, 7);
    for (change, is_compacted) in [(Leadership::Gained, false), (Leadership::Lost, true)] {
        groups.on_leadership(
            &mut test.f.cx,
            &test.f.image,
            &mut test.f.replicas,
            OFFSETS_TOPIC,
            T0,
            change,
        );
        test.fire(Timer::Clean, |partition| groups.is_loading(partition));
        assert_eq!(test.compaction().is_some(), is_compacted, "{change:?}");
    }
}

#[test]
fn the_metadata_log_is_not_compacted_whatever_the_default_policy() {
    let found = recovered(vec![found_metadata_log(Ok(four_segments()))], &[]);
    let mut f = Fixture::new(config(&[("log.cleanup.policy", "compact")]), found).running();
    f.open_metadata();
    assert!(f.replicas.follow_high_watermark(METADATA, Offset(40)));
    assert_eq!(
        Test { f, maintenance: LogMaintenance::default(), peer_cleaned: None }
            .compaction_after(Timer::Clean),
        None
    );
}

#[test]
fn one_compaction_runs_at_a_time_and_its_result_replaces_segments_and_cached_batches() {
    let mut test = Test::follower("compact", 40);
    let log = test.log().id();
    test.f.replicas.tails_mut().push(log, batch(20, 0));
    let (ticket, ..) = test.compaction_after(Timer::Clean).unwrap();
    assert_eq!(test.compaction_after(Timer::Clean), None);
    test.finish_compaction(ticket, 30, 0, None);
    assert_eq!(test.f.replicas.tails().read(log, Offset(20), Offset(40), 1), None);
    assert_eq!(
        test.log()
            .segments()
            .all()
            .iter()
            .map(|segment| (segment.base.0, segment.bytes))
            .collect::<Vec<_>>(),
        [(0, 50), (30, 100)]
    );
    assert!(test.log().has_gaps());
    assert_eq!(test.compaction_after(Timer::ResumeCleaner), None, "the log is no longer dirty");
}

#[test]
fn due_logs_are_compacted_dirtiest_first_and_each_is_examined_once() {
    const LOGS: u8 = 50;
    let found = (0..LOGS).map(|index| {
        let state = Recovered { cleaned: Offset(i64::from(index % 2) * 10), ..four_segments() };
        FoundLog { log: LogId(index.into()), ..found_log(&format!("t-{index}"), Ok(state)) }
    });
    let mut f = Fixture::new(config(&[]), recovered(found.collect(), &[])).running();
    f.apply([topic("t"), topic_config("t", "cleanup.policy", "compact")]);
    let ids = (0..LOGS).map(|index| PartitionId { index: PartitionIndex(index.into()), ..T0 });
    f.apply(ids.map(|id| partition(id, &[ME], &[ME], 0)));
    let mut test = Test { f, maintenance: LogMaintenance::default(), peer_cleaned: None };
    let examined = Cell::new(0);
    let is_replaying = |_: &Partition| {
        examined.update(|count| count + 1);
        false
    };
    let mut starts = Vec::new();
    test.fire(Timer::Clean, is_replaying);
    while let Some((ticket, from, _)) = test.compaction() {
        starts.push(from);
        test.finish_compaction(ticket, 30, 0, None);
        test.maintenance.timers.cancel_all(Timer::ResumeCleaner);
        test.fire(Timer::ResumeCleaner, is_replaying);
    }
    assert!(starts.is_sorted(), "{starts:?}");
    assert_eq!([starts.len(), examined.get()], [usize::from(LOGS); 2]);
}

#[test]
fn a_partly_compacted_log_continues_before_the_next_periodic_check() {
    let mut test = Test::follower("compact", 40);
    let (ticket, ..) = test.compaction_after(Timer::Clean).unwrap();
    let cleaned = Cleaned {
        dirty: Offset(10),
        until: Offset(10),
        segments: vec![segment(0, 50)],
        has_gaps: true,
        bytes: 0,
        fault: None,
    };
    let Test { f, maintenance, .. } = &mut test;
    let outcome = Ok(Stored::Cleaned(Box::new(cleaned)));
    maintenance.on_stored(&mut f.cx, &f.image, &mut f.replicas, ticket, outcome);
    assert_eq!(test.compaction_after(Timer::ResumeCleaner).map(|(_, from, _)| from), Some(10));
}

#[test]
fn a_log_is_never_compacted_and_moved_at_the_same_time() {
    use crate::broker::fixture::config_with_dirs;
    use klamm_protocol::id::DirId;
    let mut f = Fixture::new(
        config_with_dirs(2, &[]),
        recovered(vec![found_log("t-0", Ok(four_segments()))], &[]),
    )
    .running();
    f.apply([
        topic("t"),
        topic_config("t", "cleanup.policy", "compact"),
        partition(T0, &[ME], &[ME], 0),
    ]);
    let mut test = Test { f, maintenance: LogMaintenance::default(), peer_cleaned: None };
    let move_to = |f: &mut Fixture, dir| {
        f.replicas.move_replica(&mut f.cx, &f.image, "t", T0.index, DirId(dir)).unwrap()
    };
    move_to(&mut test.f, 1);
    assert_eq!(test.compaction_after(Timer::Clean), None);
    move_to(&mut test.f, 0);
    test.f.flush();
    let (ticket, ..) = test.compaction_after(Timer::Clean).expect("the move was cancelled");

    move_to(&mut test.f, 1);
    let is_read = |op: &StoreOp| matches!(op, StoreOp::Load { .. });
    while test.f.flush_one() {
        assert_eq!(test.f.op(is_read), None);
    }
    test.finish_compaction(ticket, 30, 0, None);
    assert!(test.f.op(is_read).is_some());
}

#[test]
fn the_mutant_that_compacts_a_moving_log_is_caught() {
    crate::broker::fixture::catches(
        klamm_protocol::probe::Mutation::MoveWhileCompacting,
        a_log_is_never_compacted_and_moved_at_the_same_time,
    );
}

#[test]
fn a_leader_keeps_tombstones_for_a_follower_that_has_lost_its_log_but_is_still_in_the_isr() {
    for (offset, keeps) in [(40, false), (5, true)] {
        let mut test = Test::new("t", &[]);
        test.f.apply([
            topic_config("t", "cleanup.policy", "compact"),
            partition(T0, &[ME, PEER], &[ME, PEER], 0),
        ]);
        [40, offset].into_iter().for_each(|offset| test.f.peer_fetches(offset));
        test.fire(Timer::Clean, |_| false);
        assert!(test.f.op(|op| matches!(op, StoreOp::Clean { terms, .. } if terms.keeps_tombstones == keeps)).is_some(), "{offset}");
    }
}

#[test]
fn a_follower_keeps_tombstones_that_may_be_newer_than_its_metadata() {
    for (retention, age, keeps) in
        [("5000", 4999, false), ("5000", 5000, true), ("0", 600, false), ("0", 1000, true)]
    {
        let mut test = Test::follower("compact", 40);
        test.f.apply([topic_config("t", "delete.retention.ms", retention)]);
        test.f.replicas.note_metadata_confirmed(&test.f.cx);
        test.f.advance_ms(age);
        test.fire(Timer::Clean, |_| false);
        assert!(test.f.op(|op| matches!(op, StoreOp::Clean { terms, .. } if terms.keeps_tombstones == keeps)).is_some(), "{age} ms");
    }
}

#[test]
fn no_batch_below_the_dirty_section_stays_cached() {
    let mut test = Test::follower("compact", 40);
    let log = test.log().id();
    test.f.replicas.tails_mut().push(log, batch(31, 0));
    let (ticket, ..) = test.compaction_after(Timer::Clean).unwrap();
    test.finish_compaction(ticket, 35, 0, None);
    assert_eq!(test.f.replicas.tails().oldest_end(log), None);
}

#[test]
fn the_cleaner_is_throttled_and_retries_a_failed_log_at_the_next_periodic_check() {
    let mut test = Test::follower("compact", 40);
    let (ticket, ..) = test.compaction_after(Timer::Clean).unwrap();
    test.finish_compaction(ticket, 0, 300, Some(StoreFault::Full));
    assert_eq!(test.maintenance.deadline(), Some((at_ms(3000), "log cleaner throttle")));
    assert_eq!(test.compaction_after(Timer::ResumeCleaner), None);
    assert_eq!(test.compaction_after(Timer::Clean).map(|(_, from, _)| from), Some(0));
}

#[test]
fn compaction_needs_the_size_of_its_copy_above_the_reserve_and_logs_a_shortage_once() {
    let mut test = Test::follower("compact", 40);
    test.f.measure_space(test.f.cx.reserve_bytes() + 299);
    assert_eq!([(); 2].map(|()| test.compaction_after(Timer::Clean)), [None, None]);
    let notes = test.f.notes();
    assert!(
        matches!(&notes[..], [note] if note.starts_with("t-0: compaction is paused: it needs 300 bytes")),
        "{notes:?}"
    );
    test.f.measure_space(test.f.cx.reserve_bytes() + 300);
    assert!(test.compaction_after(Timer::Clean).is_some());
}

#[test]
fn retention_advances_the_log_start_offset_on_the_leader_only() {
    for (isr, start) in [(ME, 20), (PEER, 0)] {
        let mut test = Test::new("t", &[("log.retention.bytes", "200")]);
        test.f.apply([partition(T0, &[ME, PEER], &[isr], 0)]);
        test.f.replicas.follow_high_watermark(T0, Offset(40));
        test.fire(Timer::Retention, |_| false);
        assert_eq!(test.log().start(), Offset(start), "leader {isr}");
        let reason =
            "t-0: deleting the segments from offset 0 to 20: retention.bytes (200) exceeded";
        assert_eq!(test.f.notes().iter().any(|note| note.contains(reason)), isr == ME);
    }
}

#[test]
fn segments_without_timestamps_roll_and_expire_by_their_write_time() {
    let config = TopicConfig {
        retention_ms: Some(1_000),
        segment_ms: 500,
        ..config(&[]).broker.topic_defaults()
    };
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp::NONE, &Payload { key: None, value: None, headers: Vec::new() });
    let batch = builder.finish(Identity::NONE);
    let open = |found| Log::new(LogId(1), "t-0".to_owned(), Durability::Fsync, found);
    let mut log = open(Recovered::empty());
    for wall in [100, 600, 601] {
        log.append_as_leader(&batch, LeaderEpoch(0), &config, Timestamp(wall), &mut Ops::default());
    }
    let expired = |log: &Log, wall| {
        let (segments, wall) = (log.segments(), Timestamp(wall));
        (
            segments.retained_from(Offset::ZERO, log.end(), &config, wall).0,
            segments.is_active_expired(&config, wall),
        )
    };
    assert_eq!(
        [1_600, 1_601, 1_602].map(|wall| expired(&log, wall)),
        [(0, false), (2, false), (2, true)]
    );

    let mut reopened = open(Recovered {
        end: log.end(),
        segments: log.segments().all().to_vec(),
        ..Recovered::empty()
    });
    reopened.fill_write_times(Timestamp(5_000));
    assert_eq!([6_000, 6_001].map(|wall| expired(&reopened, wall)), [(0, false), (2, true)]);
}

#[test]
fn the_scrubber_marks_a_log_that_it_cannot_read_as_corrupt() {
    let mut test = Test::follower("delete", 40);
    test.fire(Timer::Scrub, |_| false);
    let Test { mut f, mut maintenance, .. } = test;
    let (ticket, _) =
        f.op(|op| matches!(op, StoreOp::Load { from: Offset(0), until: Offset(40), .. })).unwrap();
    maintenance.on_stored(&mut f.cx, &f.image, &mut f.replicas, ticket, Err(corrupt_at(12)));
    assert_eq!(f.replicas.corrupt_replicas(), [T0]);
}

#[test]
fn the_scrubber_marks_a_log_as_corrupt_if_a_read_returns_a_batch_at_the_wrong_offset() {
    klamm_protocol::passes!("a scrub finds a batch with a wrong offset or epoch");
    let mut test = Test::follower("delete", 40);
    test.fire(Timer::Scrub, |_| false);
    let Test { mut f, mut maintenance, .. } = test;
    let (ticket, _) = f.op(|op| matches!(op, StoreOp::Load { from: Offset(0), .. })).unwrap();
    maintenance.on_stored(
        &mut f.cx,
        &f.image,
        &mut f.replicas,
        ticket,
        Ok(Stored::Loaded(vec![batch(4, 0)])),
    );
    assert_eq!(f.replicas.corrupt_replicas(), [T0]);
}

#[test]
fn periodic_tasks_are_always_scheduled() {
    let (f, mut maintenance) = (Fixture::loading(), LogMaintenance::default());
    maintenance.start(&f.cx, &f.image);
    maintenance.check_timers();
    for (lost, name) in [
        (Timer::Retention, "retention"),
        (Timer::Clean, "check for logs"),
        (Timer::ExpireProducers, "producer id"),
    ] {
        let mut maintenance = maintenance.clone();
        maintenance.timers.cancel_all(lost);
        panics(&format!("a periodic task is not scheduled: {name}"), || maintenance.check_timers());
    }
}

#[test]
fn delete_horizons_are_set_only_as_far_as_the_other_replica_has_compacted() {
    for (answer, limit) in [(Some(Offset(20)), Offset(20)), (None, Offset::ZERO)] {
        let mut test = Test { peer_cleaned: answer, ..Test::follower("compact", 40) };
        test.fire(Timer::Clean, |_| false);
        assert!(test.f.op(|op| matches!(op, StoreOp::Clean { until: Offset(30), peers_cleaned, .. } if *peers_cleaned == limit)).is_some());
    }
}
