mod compacted;
mod slow_link;

use super::ReplicaFetchers;
use crate::broker::context::CallOutcome;
use crate::broker::fixture::{
    Fixture, ME, PEER, T0, T1, TOPIC, batch, catches, config, found_log, partition, recovered,
    reopened, topic, topic_config,
};
use crate::broker::io::{Fetched, Unreachable};
use crate::broker::replica::ReplicaEvent;
use klamm_log::log::Recovered;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::segments::Segment;
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{CallId, LeaderEpoch, Offset};
use klamm_protocol::passes;
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::api::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use klamm_protocol::wire::batch::Batch;

/// A broker that follows `PEER`, outside the ISR.
struct Follower {
    f: Fixture,
    fetchers: ReplicaFetchers,
    fetch_in_flight: Option<CallId>,
    list_offsets_in_flight: Vec<CallId>,
}

impl Follower {
    fn on(f: Fixture) -> Self {
        Self {
            f,
            fetchers: ReplicaFetchers::default(),
            fetch_in_flight: None,
            list_offsets_in_flight: Vec::new(),
        }
    }

    /// Has empty logs, and follows in epoch 1.
    fn of(ids: &[PartitionId]) -> Self {
        let mut f = Fixture::loading().running();
        f.apply([topic("t")]);
        f.apply(ids.iter().map(|id| partition(*id, &[ME, PEER], &[PEER], 1)));
        f.flush();
        Self::on(f)
    }

    /// Delivers the replicas' events, and returns the fetch that is then sent, if any.
    fn sent(&mut self) -> Option<FetchRequest> {
        let Self { f, fetchers, .. } = self;
        for event in f.events() {
            if let ReplicaEvent::StartedFollowing { id, leader } = event {
                fetchers.add_partition(&f.cx, &f.replicas, id, leader);
            } else if let ReplicaEvent::StoppedFollowing { id, leader } = event {
                fetchers.remove_partition(&mut f.cx, id, leader);
            } else if let ReplicaEvent::FollowerFlushed { id, leader } = event {
                fetchers.on_flushed(id, leader);
            }
        }
        fetchers.send_ready(&mut f.cx, &f.image, &f.replicas);
        let mut sent = None;
        for (call, request) in f.calls() {
            if let Request::Fetch(request) = request {
                (self.fetch_in_flight, sent) = (Some(call), Some(request));
            } else {
                self.list_offsets_in_flight.push(call);
            }
        }
        sent
    }

    /// The maximum wait and the partition indexes of the fetch that is sent now.
    #[track_caller]
    fn next_fetch(&mut self) -> (i32, Vec<i32>) {
        let request = self.sent().expect("a fetch is sent");
        (
            request.max_wait_ms,
            request
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .map(|p| p.partition.0)
                .collect(),
        )
    }

    fn complete(&mut self, call: CallId, outcome: CallOutcome, batches: Fetched) {
        assert!(self.f.cx.complete_call(call) && self.fetchers.awaits_call(call));
        self.fetchers.on_response(
            &mut self.f.cx,
            &self.f.image,
            &mut self.f.replicas,
            call,
            outcome,
            batches,
        );
    }

    fn complete_fetch(&mut self, outcome: CallOutcome, batches: Fetched) {
        self.sent();
        let call = self.fetch_in_flight.take().expect("a fetch is in flight");
        self.complete(call, outcome, batches);
    }

    /// The leader has nothing new.
    fn respond_empty(&mut self, session_id: i32) {
        self.complete_fetch(
            Ok(FetchResponse { session_id, ..Default::default() }.into()),
            Vec::new(),
        );
    }

    /// The leader responds for `t-0`, without a session.
    fn respond(&mut self, data: PartitionData, batches: Vec<Batch>) {
        let responses = vec![FetchableTopicResponse {
            topic_id: TOPIC,
            partitions: vec![data],
            ..Default::default()
        }];
        self.complete_fetch(
            Ok(FetchResponse { session_id: 0, responses, ..Default::default() }.into()),
            vec![Ok(batches)],
        );
    }

    /// As `respond`, and again if the follower first has to save a file.
    fn deliver(&mut self, data: PartitionData, batches: Vec<Batch>) {
        self.respond(data.clone(), batches.clone());
        if self.fetchers.fetchers[&PEER].delayed.contains(&T0) {
            self.f.flush();
            self.end_backoff();
            self.respond(data, batches);
        }
    }

    fn report_log_bounds(&mut self, start: i64, end: i64) {
        for (call, offset) in
            std::mem::take(&mut self.list_offsets_in_flight).into_iter().zip([start, end])
        {
            let partitions =
                vec![ListOffsetsPartitionResponse { offset: Offset(offset), ..Default::default() }];
            let topics = vec![ListOffsetsTopicResponse { name: "t".to_owned(), partitions }];
            self.complete(
                call,
                Ok(ListOffsetsResponse { topics, ..Default::default() }.into()),
                Vec::new(),
            );
        }
    }

    fn end_backoff(&mut self) {
        self.f.advance_ms(100);
        self.fetchers.on_timer(&self.f.cx);
    }

    fn log_end(&self) -> i64 {
        self.f.replicas.log(T0).unwrap().end().0
    }

    fn count_notes(&mut self, words: &str) -> usize {
        self.f.notes().iter().filter(|note| note.contains(words)).count()
    }
}

fn data() -> PartitionData {
    PartitionData {
        diverging_epoch: EpochEndOffset { epoch: LeaderEpoch(-1), end_offset: Offset(-1) },
        ..Default::default()
    }
}

/// A follower of `t-0` whose first fetch returned batches with these base offsets and leader
/// epochs.
fn fetched(batches: impl IntoIterator<Item = (i64, i32)>) -> Follower {
    let mut follower = Follower::of(&[T0]);
    follower.deliver(data(), batches.into_iter().map(|(base, epoch)| batch(base, epoch)).collect());
    follower
}

/// The store operation for a log with offsets 20 to `end` in epoch 5, whose leader starts at 3, has
/// committed up to `high`, and reports this end of an epoch.
fn diverged(
    end: i64,
    (epoch, epoch_end): (i32, i64),
    high: i64,
    prepare: impl FnOnce(&mut Fixture),
) -> StoreOp {
    let (start, mut epochs) = (Offset(20), Epochs::default());
    epochs.assign(LeaderEpoch(5), start);
    let log = Recovered {
        start,
        end: Offset(end),
        segments: vec![Segment::empty(start)],
        epochs,
        ..Recovered::empty()
    };
    let mut f =
        Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(log))], &[])).running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER], 7)]);
    prepare(&mut f);
    let mut follower = Follower::on(f);
    let diverging_epoch =
        EpochEndOffset { epoch: LeaderEpoch(epoch), end_offset: Offset(epoch_end) };
    follower.deliver(
        PartitionData {
            diverging_epoch,
            high_watermark: Offset(high),
            log_start_offset: Offset(3),
            ..data()
        },
        Vec::new(),
    );
    follower.f.op(|op| !matches!(op, StoreOp::Save { .. })).expect("the log is changed").1
}

#[test]
fn a_log_that_starts_above_the_point_of_divergence_is_restarted() {
    let diverged = |end, epoch_end| diverged(end, epoch_end, 30, |_| {});
    assert!(matches!(diverged(25, (3, 15)), StoreOp::Restart { at: Offset(3), .. }));
    assert!(
        matches!(diverged(25, (5, 20)), StoreOp::Truncate { to: Offset(20), .. }),
        "deleted records must not be written again"
    );
    assert!(matches!(diverged(25, (5, 22)), StoreOp::Truncate { to: Offset(22), .. }));
    assert!(
        matches!(diverged(20, (3, 25)), StoreOp::Restart { at: Offset(3), .. }),
        "an empty log would diverge forever"
    );
}

#[test]
fn a_compacted_log_is_restarted_instead_of_losing_committed_tombstones() {
    let committed_to_23 = |policy| {
        move |f: &mut Fixture| {
            f.apply([topic_config("t", "cleanup.policy", policy)]);
            f.replicas.follow_high_watermark(T0, Offset(23));
        }
    };
    assert!(matches!(
        diverged(25, (5, 22), 23, committed_to_23("compact")),
        StoreOp::Restart { at: Offset(3), .. }
    ));
    // Otherwise all followers would drop their logs after a cluster-wide power failure.
    assert!(matches!(
        diverged(25, (5, 22), 22, committed_to_23("compact")),
        StoreOp::Truncate { to: Offset(22), .. }
    ));
    let with_gaps = |f: &mut Fixture| {
        committed_to_23("compact")(f);
        f.replicas.update_log(&mut f.cx, T0, |log, _| log.expect_gaps());
    };
    assert!(matches!(diverged(25, (5, 22), 22, with_gaps), StoreOp::Restart { at: Offset(3), .. }));
    assert!(matches!(
        diverged(25, (5, 23), 30, committed_to_23("compact")),
        StoreOp::Truncate { to: Offset(23), .. }
    ));
    assert!(matches!(
        diverged(25, (5, 22), 30, committed_to_23("delete")),
        StoreOp::Truncate { to: Offset(22), .. }
    ));
}

#[test]
fn the_next_fetch_waits_for_a_flush_only_while_that_partition_is_followed() {
    let mut follower = Follower::of(&[T0, T1]);
    follower.deliver(data(), vec![batch(0, 1)]);
    assert_eq!(follower.sent(), None);
    follower.f.apply([partition(T0, &[ME, PEER], &[], 2)]);
    assert_eq!(follower.next_fetch(), (500, vec![1]));
}

#[test]
fn a_new_follower_fetches_only_once_its_log_is_durable() {
    let mut follower = Follower::on(Fixture::hosting(&[ME, PEER], &[]));
    assert!(follower.f.replicas.append_as_follower(&mut follower.f.cx, T0, &batch(0, 0), false));
    follower.f.apply([partition(T0, &[ME, PEER], &[PEER], 1)]);
    assert_eq!(follower.sent(), None);
    follower.f.flush();
    assert_eq!(follower.sent().unwrap().topics[0].partitions[0].fetch_offset, Offset(1));
}

#[test]
fn a_restarting_follower_shortens_the_long_poll_of_other_partitions() {
    let mut follower = Follower::of(&[T0, T1]);
    assert_eq!(follower.next_fetch(), (500, vec![0, 1]));
    follower.respond(
        PartitionData { error_code: ErrorCode::OFFSET_OUT_OF_RANGE, ..data() },
        Vec::new(),
    );
    assert_eq!(
        follower.next_fetch(),
        (10, vec![1]),
        "the leader is asked for its log start offset"
    );

    follower.report_log_bounds(40, 50);
    follower.respond_empty(0);
    assert_eq!(follower.next_fetch(), (10, vec![1]), "the store is emptying the log");

    let empty = Recovered {
        start: Offset(40),
        end: Offset(40),
        segments: vec![Segment::empty(Offset(40))],
        ..Recovered::empty()
    };
    follower
        .f
        .complete(|op| matches!(op, StoreOp::Restart { at: Offset(40), .. }), reopened(empty));
    follower.f.flush();
    follower.respond_empty(0);
    assert_eq!(follower.next_fetch(), (500, vec![0, 1]));
}

#[test]
fn a_leader_that_has_not_registered_the_feature_is_not_asked_for_producers() {
    let empty = Recovered {
        start: Offset(40),
        end: Offset(40),
        segments: vec![Segment::empty(Offset(40))],
        ..Recovered::empty()
    };
    let mut f =
        Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(empty))], &[])).running();
    f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER], 1)]);
    let mut follower = Follower::on(f);
    assert_eq!(follower.next_fetch().1, [0]);
    assert!(follower.list_offsets_in_flight.is_empty(), "nothing but the fetch is sent");
}

#[test]
fn a_truncation_shortens_the_long_poll_only_until_it_fails() {
    let mut follower = Follower::of(&[T0, T1]);
    follower.sent();
    [T1, T0]
        .into_iter()
        .for_each(|id| follower.f.replicas.truncate(&mut follower.f.cx, id, Offset(0)));
    let is_truncation = |op: &StoreOp| matches!(op, StoreOp::Truncate { .. });
    follower.f.complete(is_truncation, reopened(Recovered::empty()));
    assert_eq!(follower.next_fetch(), (10, vec![1]));
    follower.f.complete(is_truncation, Err(StoreFault::Gone));
    follower.respond_empty(0);
    assert_eq!(follower.next_fetch(), (500, vec![1]));
}

#[test]
fn a_leader_that_grants_no_session_is_still_followed() {
    let follower = fetched([(0, 1)]);
    assert_eq!(follower.log_end(), 1);
    assert_eq!(
        follower.fetchers.fetchers[&PEER].partitions[&T0], None,
        "the next request is a full one"
    );
}

#[test]
fn a_gap_is_accepted_before_the_first_batch_or_after_another_gap() {
    for (bases, end) in [([5, 6, 9], 10), ([0, 5, 6], 1), ([3, 9, 11], 12)] {
        assert_eq!(fetched(bases.map(|base| (base, 1))).log_end(), end, "{bases:?}");
    }
}

#[test]
fn a_corrupt_base_offset_leaves_no_gap_in_a_compacted_log() {
    for bases in [[2, 4, 1, 6], [2, 4099, 4, 5], [4098, 3, 4, 5], [2, 3, 9, 9]] {
        assert_eq!(fetched(bases.map(|base| (base, 1))).log_end(), 0, "{bases:?}");
    }
}

/// No checksum covers the leader epoch.
#[test]
fn a_batch_from_a_future_or_finished_leader_epoch_is_rejected() {
    passes!("a fetched batch has an impossible leader epoch");
    for epochs in [[0, 4096, 0], [1, 0, 1], [0, 1, 0], [2, 2, 2]] {
        let follower = fetched((0..).zip(epochs));
        assert_eq!(follower.log_end(), 0, "{epochs:?}");
        assert!(follower.fetchers.fetchers[&PEER].delayed.contains(&T0), "it is fetched again");
    }
    assert_eq!(fetched([(0, 0), (1, 1), (2, 1)]).log_end(), 3);
}

#[test]
fn recovery_is_logged_only_after_a_fetch_that_included_the_failed_partition() {
    let mut follower = Follower::of(&[T0, T1]);
    follower.respond(data(), vec![batch(0, 4096)]);
    assert_eq!(follower.count_notes("t-0: cannot fetch from leader broker 2"), 1);
    assert_eq!(follower.next_fetch().1, [1]);
    follower.end_backoff();
    follower.respond_empty(1);
    assert_eq!(follower.count_notes("resumed fetching"), 0);
    assert_eq!(follower.next_fetch().1, [0]);
    follower.respond_empty(1);
    assert_eq!(follower.count_notes("resumed fetching"), 1);
}

#[test]
fn a_lost_fetch_session_is_replaced_after_a_backoff() {
    passes!("a leader does not know the fetch session");
    let mut follower = Follower::of(&[T0, T1]);
    follower.respond_empty(7);
    let incremental = follower.sent().unwrap();
    assert_eq!(
        (incremental.session_id, incremental.session_epoch, incremental.topics),
        (7, 1, Vec::new())
    );
    let rejection =
        FetchResponse { error_code: ErrorCode::FETCH_SESSION_ID_NOT_FOUND, ..Default::default() };
    follower.complete_fetch(Ok(rejection.into()), Vec::new());
    assert_eq!(follower.sent(), None);
    follower.end_backoff();
    let full = follower.sent().unwrap();
    assert_eq!((full.session_id, full.session_epoch, full.topics[0].partitions.len()), (0, 0, 2));
}

#[test]
fn a_leader_that_refuses_connections_is_suspected_for_one_second() {
    let mut follower = Follower::of(&[T0]);
    for attempt in 0..12 {
        follower.complete_fetch(Err(Unreachable::Refused), Vec::new());
        assert_eq!(
            follower.fetchers.is_suspected(&follower.f.cx, PEER),
            attempt < 10,
            "attempt {attempt}"
        );
        follower.end_backoff();
    }
    assert_eq!(follower.count_notes("cannot fetch from leader broker 2"), 1);
}

#[test]
fn a_stalled_flush_holds_back_only_its_own_partition() {
    let mut t = Follower::of(&[T0, T1]);
    t.deliver(PartitionData::default(), vec![batch(0, 1)]);
    assert!(t.sent().is_none());
    t.f.stall();
    t.fetchers.on_health_checked(&t.f.cx, &t.f.replicas);
    assert_eq!(t.next_fetch(), (500, vec![1]));
    t.f.flush();
    t.respond_empty(0);
    assert_eq!(t.next_fetch().1.len(), 2);
}

/// Kafka's fetch sessions add partitions first, and then forget.
#[test]
fn a_partition_is_not_forgotten_and_added_in_one_fetch() {
    fn test() {
        let mut t = Follower::of(&[T0, T1]);
        t.respond_empty(7);
        t.sent().unwrap();
        t.f.apply([partition(T0, &[ME, PEER], &[], 2)]);
        t.f.apply([partition(T0, &[ME, PEER], &[PEER], 3)]);
        t.f.flush();
        t.respond_empty(7);
        let first = t.sent().unwrap();
        assert_eq!(
            (&first.forgotten_topics_data[0].partitions[..], first.topics),
            (&[T0.index][..], Vec::new())
        );
        t.respond_empty(7);
        assert_eq!(t.next_fetch().1, [0]);
    }
    test();
    catches(Mutation::ForgetsAndAdds, test);
}

#[test]
fn a_partition_that_is_catching_up_does_not_hold_back_the_next_fetch() {
    passes!("a follower reports its in-sync partitions before one that is catching up is durable");
    for (high, waits) in [(1, true), (50, false)] {
        let mut follower = Follower::of(&[T0, T1]);
        let respond = |follower: &mut Follower| {
            let lagging =
                PartitionData { partition_index: T1.index, high_watermark: Offset(high), ..data() };
            let responses = vec![FetchableTopicResponse {
                topic_id: TOPIC,
                partitions: vec![data(), lagging],
                ..Default::default()
            }];
            let response = FetchResponse { session_id: 0, responses, ..Default::default() };
            follower.complete_fetch(Ok(response.into()), vec![Ok(vec![batch(0, 1)]); 2]);
        };
        respond(&mut follower);
        // The first append to an empty log waits for a checkpoint.
        follower.f.flush();
        follower.end_backoff();
        respond(&mut follower);
        assert!(follower.sent().is_none());
        let in_sync = follower.f.replicas.log(T0).unwrap().id();
        follower.f.complete(
            |op| matches!(op, StoreOp::Append { log, .. } if *log == in_sync),
            Ok(Stored::Appended { end: Offset(1) }),
        );
        follower.f.complete(
            |op| *op == StoreOp::Sync { log: in_sync },
            Ok(Stored::Synced { end: Offset(1) }),
        );
        if waits {
            assert!(follower.sent().is_none());
        } else {
            assert_eq!(follower.next_fetch(), (10, vec![0]));
            follower.respond_empty(0);
        }
        follower.f.flush();
        assert_eq!(follower.next_fetch().1.len(), 2);
    }
}
