//! Tests of one node's metadata across leader changes: truncated proposals are discarded, waiters
//! learn the outcome of their proposals, and a snapshot replaces the log that it covers.

use crate::controller::image::Image;
use crate::controller::snapshot::{Contents, decode, encode};
use crate::controller::{CommitId, Controller, Record, record};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerId};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::{ControlRecord, QuorumOf};
use klamm_protocol::wire::records::metadata::{ConfigRecord, ProducerIdsRecord};
use klamm_protocol::wire::records::raft::LeaderChangeMessage;
use rand::RngExt as _;

/// This node's log, and how much of it is committed.
struct Node {
    controller: Controller,
    log: Vec<Batch>,
    committed: usize,
    epoch: i32,
    /// The unresolved proposals, each with its batch.
    waiting: SortedMap<CommitId, Batch>,
    rng: Rng,
}

impl Node {
    fn new(seed: u64) -> Self {
        Self {
            controller: Controller::default(),
            log: Vec::new(),
            committed: 0,
            epoch: 0,
            waiting: SortedMap::new(),
            rng: rng::stream(seed, "lives"),
        }
    }

    fn end(&self, batches: usize) -> Offset {
        self.log[..batches].last().map_or(Offset::ZERO, |batch| batch.header().next_offset())
    }

    fn fold(&self, batches: usize) -> Image {
        let mut image = Image::default();
        for batch in &self.log[..batches] {
            for (_, record) in record::read(batch).expect("our own records") {
                image.replay(&record).expect("our own records");
            }
        }
        image
    }

    /// Records that are valid after `image`, but cannot be applied twice.
    fn records(&mut self, image: &Image) -> Vec<Record> {
        let next_producer_id = ProducerId(image.next_producer_id().0 + self.rng.random_range(1..5));
        let setting = ConfigRecord {
            resource_type: 4,
            resource_name: String::new(),
            name: format!("key-{}", self.rng.random_range(0..3)),
            value: self.rng.random_bool(0.7).then(|| self.rng.random_range(0..100).to_string()),
        };
        let ids = ProducerIdsRecord { next_producer_id, ..Default::default() };
        if self.rng.random_bool(0.5) {
            vec![Record::ProducerIds(ids)]
        } else {
            vec![Record::ProducerIds(ids), Record::Config(setting)]
        }
    }

    fn push(&mut self, batch: &Batch) -> Batch {
        let stamped = batch.stamp(self.end(self.log.len()), LeaderEpoch(self.epoch));
        self.log.push(stamped.clone());
        stamped
    }

    fn push_control(&mut self) {
        let change = ControlRecord::LeaderChange(LeaderChangeMessage::default());
        let batch = ControlRecord::batch(&[change], Offset::ZERO, LeaderEpoch(-1), Timestamp(1));
        let stamped = self.push(&batch);
        self.controller.append_control(stamped.header());
    }

    fn commit(&mut self, upto: usize) {
        self.committed = self.committed.max(upto);
        let done = self.controller.commit(self.end(self.committed)).expect("a log that fits").done;
        self.check_resolved(&done, |node, batch| node.log[..node.committed].contains(batch));
    }

    /// Checks that `proposals` are exactly the pending ones that satisfy `is_resolved`, and removes
    /// them.
    fn check_resolved(
        &mut self,
        proposals: &[CommitId],
        is_resolved: impl Fn(&Self, &Batch) -> bool,
    ) {
        let expected: Vec<CommitId> = self
            .waiting
            .iter()
            .filter(|(_, batch)| is_resolved(self, batch))
            .map(|(id, _)| *id)
            .collect();
        assert_eq!(proposals, expected);
        self.waiting.retain(|id, _| !expected.contains(id));
    }

    /// Another leader truncates the records that it lacks, and appends its own.
    fn follow(&mut self) {
        self.controller.deactivate();
        self.epoch += 1;
        let kept = self.rng.random_range(self.committed..=self.log.len());
        self.log.truncate(kept);
        let lost = self.controller.truncate(self.end(kept));
        self.check_resolved(&lost, |node, batch| !node.log.contains(batch));
        self.push_control();
        for _ in 0..self.rng.random_range(0..3) {
            let image = self.fold(self.log.len());
            let records = self.records(&image);
            let stamped = self.push(&record::batch(&records, Timestamp(2)));
            self.controller.append(&stamped).expect("our own records");
        }
    }

    /// This node has missed the records of other leaders, and receives a snapshot.
    fn restore(&mut self) {
        self.controller.deactivate();
        self.epoch += 1;
        self.log.truncate(self.committed);
        for _ in 0..self.rng.random_range(1..4) {
            let image = self.fold(self.log.len());
            let records = self.records(&image);
            self.push(&record::batch(&records, Timestamp(3)));
        }
        self.committed = self.log.len();
        let quorum = QuorumOf { version: 1, voters: Vec::new() };
        let bytes =
            encode(&self.fold(self.committed), &quorum, LeaderEpoch(self.epoch), Timestamp(3));
        let Contents { time, quorum: decoded, image } = decode(&bytes).expect("our own snapshot");
        assert_eq!((time, decoded), (Timestamp(3), quorum));
        let unknown = self.controller.restore(image, self.end(self.committed), time);
        self.check_resolved(&unknown, |_, _| true);
    }

    fn lead(&mut self) {
        self.controller.deactivate();
        self.epoch += 1;
        self.push_control();
        let all = self.log.len();
        self.commit(all);
        self.controller.activate();
    }

    fn step(&mut self) {
        match self.rng.random_range(0..10) {
            0 => self.follow(),
            1 => self.restore(),
            2 => self.lead(),
            3 if self.controller.is_active() => self.push_control(),
            4..8 if self.controller.is_active() => {
                let records = self.records(&self.controller.planned().clone());
                let (id, batch) = self.controller.propose(records, Timestamp(4));
                let stamped = self.push(&batch.expect("records"));
                self.waiting.insert(id, stamped);
            }
            _ => {
                let upto = self.rng.random_range(self.committed..=self.log.len());
                self.commit(upto);
            }
        }
        self.controller.check_all();
        assert_eq!(self.controller.end(), self.end(self.log.len()));
        assert_eq!(self.controller.applied(), self.end(self.committed));
        assert!(
            *self.controller.image() == self.fold(self.committed),
            "the image differs from the committed log"
        );
        if self.controller.is_active() {
            assert!(
                *self.controller.planned() == self.fold(self.log.len()),
                "the planned image differs from the log"
            );
        }
    }
}

fn run(seed: u64) {
    let mut node = Node::new(seed);
    for _ in 0..80 {
        node.step();
    }
}

#[test]
fn image_matches_the_committed_log_across_leader_changes() {
    (0..200).for_each(run);
}

#[test]
fn keeping_the_planned_image_after_resigning_is_detected() {
    use klamm_protocol::probe::{Mutation, activate};
    activate(Some(Mutation::RenounceNoSnapshot));
    let caught = (0..50).find(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    activate(None);
    println!("after {caught:?} seeds");
    assert!(caught.is_some(), "the mutant was not detected");
}
