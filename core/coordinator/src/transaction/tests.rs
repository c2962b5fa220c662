//! Tests of the coordinator alone, on a log whose commits the test controls.

use super::*;
use crate::runtime::Decision;
use crate::runtime::steps::STEP_WORK;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{ConnId, LeaderEpoch, Offset, ProducerEpoch};
use klamm_protocol::passes;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::wire::batch::Batch;

const SHARD: PartitionIndex = PartitionIndex(0);
const ID: &str = "id";
const TIMEOUT_MS: i32 = 10_000;
const PATIENCE: Duration = Duration::from_millis(500);
const INIT: Operation = Operation::Init { timeout_ms: TIMEOUT_MS, current: None };

type Outcome = Result<Reply, ErrorCode>;

struct Rig {
    coordinator: TransactionCoordinator,
    log: Vec<Batch>,
    now: Now,
    next_id: i64,
    outcomes: VecDeque<Outcome>,
    decided: VecDeque<Decided>,
}

impl Rig {
    fn new() -> Self {
        let config = Config {
            timeout_max_ms: 60_000,
            expiration_ms: 100_000,
            expiration_check: Duration::from_secs(1),
            bytes_max: 1 << 20,
        };
        let (log, outcomes, decided) = Default::default();
        let now = Now { at: Instant(1), wall: Timestamp(1_000_000) };
        let mut rig = Self {
            coordinator: TransactionCoordinator::new(config),
            log,
            now,
            next_id: 0,
            outcomes,
            decided,
        };
        rig.coordinator.set_v2(true);
        rig.reload();
        rig
    }

    /// A coordinator with an idle producer in the given epoch.
    fn at_epoch(epoch: ProducerEpoch) -> (Self, Producer) {
        let (mut rig, producer) = (Self::new(), Producer { id: ProducerId(1000), epoch });
        rig.coordinator.write(rig.now, SHARD, &ID.into(), Transaction::new(producer, TIMEOUT_MS));
        rig.commit();
        (rig, producer)
    }

    fn end(&self) -> Offset {
        self.log.last().map_or(Offset::ZERO, |batch| batch.header().next_offset())
    }

    fn reload(&mut self) {
        self.decided.clear();
        self.coordinator.load(self.now, SHARD, 1, Offset::ZERO..self.end(), self.end());
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(decision) = self.coordinator.poll_decision() {
            if let Decision::Append { mark, batch, .. } = decision {
                self.log.push(batch.stamp(self.end(), LeaderEpoch(0)));
                self.coordinator.on_appended(SHARD, mark, self.end());
            } else if let Decision::Load { run, .. } = decision {
                self.coordinator.on_read(self.now, SHARD, run, &self.log);
            }
        }
        while let Some(event) = self.coordinator.poll_event() {
            match event {
                Event::Completed(_, outcome) => self.outcomes.push_back(outcome),
                Event::WriteMarkers(decided) => self.decided.push_back(decided),
                Event::Unloaded(_) => {}
            }
        }
    }

    fn commit(&mut self) {
        self.drain();
        self.coordinator.on_committed(SHARD, self.end());
        self.drain();
    }

    /// Commits the log, and the markers of everything that is decided.
    fn settle(&mut self) {
        self.commit();
        while let Some(decided) = self.decided.pop_front() {
            self.coordinator.on_markers_written(self.now, SHARD, &decided.id);
            self.commit();
        }
    }

    fn pass(&mut self, ms: u32) {
        self.now = Now {
            at: self.now.at.after(Duration::from_millis(ms.into())),
            wall: Timestamp(self.now.wall.0 + i64::from(ms)),
        };
        self.coordinator.tick(self.now, &Image::default());
        self.drain();
    }

    fn submit(&mut self, operation: Operation) {
        self.next_id += 1;
        self.coordinator.supply_id(|| Some(ProducerId(self.next_id)));
        let part = Part { token: Token { conn: ConnId(1), seq: 0 }, at: 0 };
        self.coordinator.submit(self.now, part, (SHARD, ID), operation, PATIENCE);
        self.drain();
    }

    fn ask(&mut self, operation: Operation) -> Outcome {
        self.submit(operation);
        self.settle();
        self.outcomes.pop_front().expect("there is a response")
    }

    fn producer(&mut self, operation: Operation) -> Producer {
        match self.ask(operation) {
            Ok(Reply::Producer(producer)) => producer,
            other => panic!("{other:?}"),
        }
    }

    fn status(&self) -> Option<Status> {
        self.coordinator.entry(SHARD, ID).map(|entry| entry.txn.status)
    }
}

fn add(producer: Producer) -> Operation {
    Operation::Add {
        producer,
        partitions: [("t".to_owned(), [PartitionIndex(0)].into())].into(),
        is_v2: true,
    }
}

fn end(producer: Producer, is_commit: bool) -> Operation {
    Operation::End { producer, is_commit, is_v2: true }
}

fn resume(producer: Producer) -> Operation {
    Operation::Init { timeout_ms: TIMEOUT_MS, current: Some(producer) }
}

#[test]
fn neither_the_response_nor_the_markers_precede_the_commit_of_the_decision() {
    passes!("the state of a transaction is not committed in time");
    let (mut rig, producer) = Rig::at_epoch(ProducerEpoch(0));
    rig.ask(add(producer)).unwrap();
    rig.submit(end(producer, true));
    rig.submit(end(producer, true));
    assert!(rig.outcomes.is_empty() && rig.decided.is_empty());
    rig.pass(5_000);
    assert_eq!(
        rig.outcomes,
        [Err(ErrorCode::COORDINATOR_NOT_AVAILABLE), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)]
    );
    rig.commit();
    assert_eq!(
        rig.decided.iter().map(|decided| (decided.producer, decided.is_commit)).collect::<Vec<_>>(),
        [(producer.bumped(), true)]
    );
}

#[test]
fn the_next_transaction_waits_briefly_for_the_markers_of_the_previous_one() {
    let (mut rig, producer) = Rig::at_epoch(ProducerEpoch(0));
    rig.ask(add(producer)).unwrap();
    rig.submit(end(producer, true));
    rig.commit();
    rig.outcomes.clear();
    rig.submit(add(producer.bumped()));
    rig.pass(500);
    assert_eq!(rig.outcomes.pop_front(), Some(Err(ErrorCode::CONCURRENT_TRANSACTIONS)));
    assert_eq!(rig.ask(add(producer.bumped())), Ok(Reply::Missing(Partitions::new())));
    assert_eq!(rig.status(), Some(Status::Ongoing));
}

#[test]
fn a_producer_may_repeat_its_epoch_bump_until_another_instance_starts() {
    let (mut rig, first) = Rig::at_epoch(ProducerEpoch(3));
    assert_eq!(
        (rig.producer(resume(first)), rig.producer(resume(first))),
        (first.bumped(), first.bumped())
    );
    rig.producer(INIT);
    assert_eq!(
        (rig.ask(resume(first)), rig.ask(resume(first.bumped()))),
        (Err(ErrorCode::PRODUCER_FENCED), Err(ErrorCode::PRODUCER_FENCED))
    );
}

#[test]
fn a_new_instance_gets_a_new_producer_id_when_the_epochs_are_used_up() {
    passes!("a transactional id whose epochs are used up gets a new producer id");
    for is_ongoing in [false, true] {
        let (mut rig, last) = Rig::at_epoch(Producer::LAST_EPOCH);
        if is_ongoing {
            rig.ask(add(last)).unwrap();
        }
        let next = rig.producer(INIT);
        assert!(next.id != last.id && next.epoch == ProducerEpoch(0));
        assert_eq!(rig.ask(add(last)), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    }
}

#[test]
fn the_transaction_of_the_last_epoch_hands_over_to_a_new_producer_id_across_failovers() {
    passes!("a transaction ends with the last epoch of its producer id");
    let (mut rig, last) = Rig::at_epoch(Producer::LAST_EPOCH);
    rig.ask(add(last)).unwrap();
    rig.submit(end(last, true));
    rig.commit();
    let Some(Ok(Reply::Producer(next))) = rig.outcomes.pop_front() else { panic!("no producer") };
    assert!(next.id != last.id && next.epoch == ProducerEpoch(0));
    rig.reload();
    assert_eq!(rig.decided[0].producer, Producer { id: last.id, epoch: ProducerEpoch(i16::MAX) });
    assert_eq!(rig.producer(end(last, true)), next);
    rig.reload();
    assert_eq!(
        (rig.producer(end(last, true)), rig.ask(end(last, false))),
        (next, Err(ErrorCode::INVALID_TXN_STATE))
    );
    rig.ask(add(next)).unwrap();
    assert!(rig.ask(end(last, true)).is_err());
    assert_eq!(rig.status(), Some(Status::Ongoing));
}

#[test]
fn a_transaction_times_out_on_time_across_a_failover_and_then_its_id_expires() {
    passes!("a transactional id expires");
    let (mut rig, producer) = Rig::at_epoch(ProducerEpoch(0));
    rig.ask(add(producer)).unwrap();
    rig.pass(6_000);
    rig.reload();
    rig.pass(3_999);
    assert_eq!(rig.status(), Some(Status::Ongoing));
    rig.pass(1);
    rig.settle();
    assert_eq!(rig.ask(end(producer, true)), Err(ErrorCode::INVALID_TXN_STATE));
    rig.pass(99_000);
    assert_eq!(rig.status(), Some(Status::Complete { is_commit: false }));
    rig.pass(1_000);
    rig.reload();
    assert_eq!(rig.status(), None);
}

#[test]
fn waiting_requests_fail_when_the_shard_moves() {
    let mut rig = Rig::new();
    rig.submit(INIT);
    rig.coordinator.unload(SHARD);
    rig.submit(INIT);
    assert_eq!(rig.outcomes, [Err(ErrorCode::NOT_COORDINATOR), Err(ErrorCode::NOT_COORDINATOR)]);
    rig.coordinator.tick(rig.now, &Image::default());
    assert_eq!(rig.coordinator.deadline(), None);
}

#[test]
fn a_fenced_producer_is_not_given_the_epoch_of_a_successor_that_uses_the_original_protocol() {
    let (mut rig, old) = Rig::at_epoch(ProducerEpoch(0));
    let new = rig.producer(INIT);
    rig.ask(add(new)).unwrap();
    rig.ask(Operation::End { producer: new, is_commit: true, is_v2: false }).unwrap();
    assert_eq!(rig.ask(end(old, true)), Err(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn an_expiration_check_reads_the_ids_in_steps() {
    let (mut rig, producer) = Rig::at_epoch(ProducerEpoch(0));
    rig.pass(99_000);
    // These sort before `ID`, and do not expire.
    for number in 0..STEP_WORK {
        let txn = Transaction::new(producer, TIMEOUT_MS);
        rig.coordinator.write(rig.now, SHARD, &number.to_string().into(), txn);
    }
    rig.commit();
    let exists = [1_000, 1, 1].map(|ms| {
        rig.pass(ms);
        rig.status().is_some()
    });
    assert_eq!((exists, rig.coordinator.id_count()), ([true, true, false], STEP_WORK));
}
