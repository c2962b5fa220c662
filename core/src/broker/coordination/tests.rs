//! The runtime with a second coordinator, which counts the records in its partition.

mod markers;

use super::{CoordinatorRuntime, StateMachine};
use crate::broker::context::Deadline;
use crate::broker::fixture::{Fixture, ME, PEER, T0, batch, corrupt_at, partition, token, topic};
use crate::broker::replica::{Leadership, ReplicaEvent};
use klamm_coordinator::runtime::Decision;
use klamm_coordinator::runtime::Mark;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::Now;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::heartbeat::HeartbeatResponse;
use klamm_protocol::wire::batch::Batch;
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Shard {
    #[default]
    Unloaded,
    Loading,
    Loaded {
        count: usize,
    },
}

/// Has one shard. It responds to an increment once its record is committed.
#[derive(Default)]
struct Counter {
    shard: Shard,
    /// The number of the current load.
    run: u64,
    /// Increments that wait for the high watermark to reach this offset.
    uncommitted: Vec<(Token, Offset)>,
    decisions: VecDeque<Decision>,
}

impl Counter {
    fn increment(&mut self, seq: u64) {
        let Shard::Loaded { count } = &mut self.shard else {
            return self.respond(token(seq), ErrorCode::NOT_COORDINATOR);
        };
        *count += 1;
        self.decisions.push_back(Decision::Append {
            partition: T0.index,
            mark: Mark(seq),
            batch: batch(0, 0),
        });
    }

    fn respond(&mut self, token: Token, error_code: ErrorCode) {
        self.decisions.push_back(Decision::Reply {
            token,
            body: HeartbeatResponse { error_code, ..Default::default() }.into(),
        });
    }
}

impl StateMachine for Counter {
    // Replicas report their leadership only for the topics that `Owner::of` knows.
    const TOPIC: &'static str = OFFSETS_TOPIC;

    fn poll(&mut self) -> Option<Decision> {
        self.decisions.pop_front()
    }

    fn load(&mut self, _: Now, partition: PartitionIndex, _: i32, log: Range<Offset>, _: Offset) {
        (self.shard, self.run) = (
            if log.is_empty() { Shard::Loaded { count: 0 } } else { Shard::Loading },
            self.run + 1,
        );
        self.decisions.extend((!log.is_empty()).then_some(Decision::Load {
            partition,
            run: self.run,
            from: log.start,
            until: log.end,
        }));
    }

    fn on_read(&mut self, _: Now, _: PartitionIndex, run: u64, batches: &[Batch]) {
        if (self.shard, self.run) == (Shard::Loading, run) {
            self.shard = Shard::Loaded { count: batches.len() };
        }
    }

    fn on_read_failed(&mut self, shard: PartitionIndex, run: u64) -> bool {
        (self.run == run).then(|| self.unload(shard)).is_some()
    }

    fn on_appended(&mut self, _: PartitionIndex, mark: Mark, end: Offset) {
        self.uncommitted.push((token(mark.0), end));
    }

    fn on_committed(&mut self, _: PartitionIndex, high: Offset) {
        let committed: Vec<_> = self.uncommitted.extract_if(.., |(_, end)| *end <= high).collect();
        committed.into_iter().for_each(|(token, _)| self.respond(token, ErrorCode::NONE));
    }

    fn unload(&mut self, _: PartitionIndex) {
        self.shard = Shard::Unloaded;
        std::mem::take(&mut self.uncommitted)
            .into_iter()
            .for_each(|(token, _)| self.respond(token, ErrorCode::NOT_COORDINATOR));
    }

    fn has_shard(&self, _: PartitionIndex) -> bool {
        self.shard != Shard::Unloaded
    }

    fn is_loading(&self, _: PartitionIndex) -> bool {
        self.shard == Shard::Loading
    }

    fn deadline(&self) -> Deadline {
        None
    }

    fn tick(&mut self, _: Now, _: &Image) {}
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
        self.runtime.run(&mut self.f.cx, &self.f.image, &mut self.f.replicas, |counter, _| {
            counter.increment(seq)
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
        self.runtime.coordinator.shard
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
