//! The runtime with a second coordinator, which counts the records in its partition.

mod markers;

use super::CoordinatorRuntime;
use crate::broker::fixture::{Fixture, ME, PEER, T0, batch, corrupt_at, partition, token, topic};
use crate::broker::replica::{Leadership, ReplicaEvent};
use klamm_coordinator::Topics;
use klamm_coordinator::runtime::{
    CoordinatorShard, Failure, Lifecycle, Runtime, StateMachine, Wait,
};
use klamm_log::store::StoreOp;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::Malformed;
use klamm_protocol::wire::api::heartbeat::HeartbeatResponse;
use klamm_protocol::wire::batch::BatchHeader;
use klamm_protocol::wire::record::Payload;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shard {
    Unloaded,
    Loading,
    Loaded { count: usize },
}

#[derive(Clone, Debug, Default)]
struct Count(usize);

impl CoordinatorShard for Count {
    fn replay_record(&mut self, _: &BatchHeader, _: &Payload) -> Result<(), Malformed> {
        self.0 += 1;
        Ok(())
    }

    fn free_next(&mut self) -> Option<usize> {
        None
    }
}

/// Has one shard. It responds to an increment once its record is committed.
#[derive(Default)]
struct Counter(Runtime<Self>);

impl Counter {
    fn increment(&mut self, now: Now, seq: u64) {
        if let Err(code) = self.0.active(T0.index) {
            return self.respond(token(seq), code);
        }
        self.0.shard_mut(T0.index).0 += 1;
        let record = Payload { key: None, value: None, headers: Vec::new() };
        let mark = self.0.append(now, T0.index, [record]);
        self.hold(token(seq), [(T0.index, mark)], None);
    }

    fn respond(&mut self, token: Token, error_code: ErrorCode) {
        self.0.reply(token, HeartbeatResponse { error_code, ..Default::default() }.into());
    }
}

impl StateMachine for Counter {
    // Replicas report their leadership only for the topics that `Owner::of` knows.
    const TOPIC: &'static str = OFFSETS_TOPIC;
    type Shard = Count;
    type Timer = ();
    type Waiter = Token;

    fn runtime(&self) -> &Runtime<Self> {
        &self.0
    }

    fn runtime_mut(&mut self) -> &mut Runtime<Self> {
        &mut self.0
    }

    fn on_loaded(&mut self, _: Now, at: PartitionIndex) {
        self.0.activate(at);
    }

    fn on_unloaded(&mut self, _: PartitionIndex, _: &Count) {}

    fn on_timer(&mut self, _: Now, _: PartitionIndex, (): (), _: &dyn Topics) {}

    fn complete(&mut self, token: Token) {
        self.respond(token, ErrorCode::NONE);
    }

    fn fail(&mut self, wait: Wait<Token>, failure: Failure) {
        self.respond(wait.waiter, failure.code());
    }
}

struct Test {
    f: Fixture,
    runtime: CoordinatorRuntime<Counter>,
}

impl Test {
    /// Has replicated this many records from `PEER` and has then been elected, before the store has
    /// written them.
    fn elected_with(records: i64) -> Self {
        let mut f = Fixture::loading().running();
        f.apply([topic(Counter::TOPIC), partition(T0, &[ME, PEER], &[PEER, ME], 0)]);
        f.flush();
        assert!((0..records).all(|base| f.replicas.append_as_follower(
            &mut f.cx,
            T0,
            &batch(base, 0),
            false
        )));
        f.apply([partition(T0, &[ME, PEER], &[ME, PEER], 1)]);
        let mut test = Self { f, runtime: CoordinatorRuntime::new(Counter::default()) };
        test.deliver_events();
        test
    }

    fn deliver_events(&mut self) {
        let Self { f, runtime } = self;
        for event in f.events() {
            if let ReplicaEvent::Coordinator { topic, id, change } = event {
                runtime.on_leadership(&mut f.cx, &f.image, &mut f.replicas, &topic, id, change);
            }
        }
    }

    fn flush(&mut self) {
        self.f.flush();
        self.deliver_events();
    }

    fn complete_read(&mut self, is_corrupt: bool) {
        let Self { f, runtime } = self;
        let (ticket, op) =
            f.op(|op| matches!(op, StoreOp::Load { .. })).expect("the partition is being read");
        let outcome = if is_corrupt { Err(corrupt_at(0)) } else { f.execute(ticket, op) };
        runtime.on_stored(&mut f.cx, &f.image, &mut f.replicas, ticket, outcome);
    }

    fn increment(&mut self, seq: u64) {
        self.runtime.run(&mut self.f.cx, &self.f.image, &mut self.f.replicas, |counter, now| {
            counter.increment(now, seq)
        });
    }

    fn responses(&mut self) -> Vec<(u64, ErrorCode)> {
        let code = |(token, body): (Token, _)| {
            if let Response::Heartbeat(body) = body {
                Some((token.seq, body.error_code))
            } else {
                None
            }
        };
        self.f.responses().into_iter().filter_map(code).collect()
    }

    fn shard(&self) -> Shard {
        match self.runtime.coordinator.runtime().active(T0.index) {
            Ok(Count(count)) => Shard::Loaded { count: *count },
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => Shard::Loading,
            Err(_) => Shard::Unloaded,
        }
    }
}

#[test]
fn a_new_leader_loads_its_partition_once_the_log_is_written() {
    let mut t = Test::elected_with(2);
    assert_eq!(t.shard(), Shard::Unloaded, "a read would miss the appends in flight");
    t.flush();
    assert!(t.runtime.is_loading(t.f.replicas.get(T0).unwrap()));
    t.complete_read(false);
    assert_eq!(t.shard(), Shard::Loaded { count: 2 });
}

#[test]
fn a_response_waits_until_its_record_is_committed() {
    let mut t = Test::elected_with(0);
    [0, 1].into_iter().for_each(|seq| t.increment(seq));
    t.flush();
    assert_eq!(
        (t.f.appended(T0).len(), t.shard(), t.responses()),
        (2, Shard::Loaded { count: 2 }, vec![])
    );
    t.f.peer_fetches(1);
    t.deliver_events();
    assert_eq!(t.responses(), [(0, ErrorCode::NONE)]);
}

#[test]
fn losing_the_leadership_unloads_the_partition_and_fails_uncommitted_requests() {
    let mut t = Test::elected_with(0);
    t.increment(0);
    t.f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    t.deliver_events();
    assert_eq!(
        (t.shard(), t.responses()),
        (Shard::Unloaded, vec![(0, ErrorCode::NOT_COORDINATOR)])
    );
}

#[test]
fn a_rejected_append_unloads_the_partition() {
    let mut t = Test::elected_with(0);
    t.f.apply([partition(T0, &[ME, PEER], &[PEER, ME], 2)]);
    t.increment(0);
    assert_eq!((t.shard(), t.f.replicas.log(T0).unwrap().end()), (Shard::Unloaded, Offset(0)));
}

#[test]
fn a_failed_load_is_reported_and_retried() {
    let mut t = Test::elected_with(2);
    t.flush();
    t.complete_read(true);
    assert_eq!((t.shard(), t.f.replicas.corrupt_replicas()), (Shard::Unloaded, vec![T0]));
    t.f.advance_ms(10_000);
    t.runtime.on_timer(&mut t.f.cx, &t.f.image, &mut t.f.replicas);
    t.complete_read(false);
    assert_eq!(t.shard(), Shard::Loaded { count: 2 });
}

#[test]
fn the_topics_of_other_coordinators_are_ignored() {
    let mut t = Test::elected_with(0);
    t.runtime.on_leadership(
        &mut t.f.cx,
        &t.f.image,
        &mut t.f.replicas,
        "__other",
        T0,
        Leadership::Lost,
    );
    assert_eq!(t.shard(), Shard::Loaded { count: 0 });
}
