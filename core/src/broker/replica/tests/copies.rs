//! What a log keeps when it is copied, by a follower or to another directory.

use crate::broker::fixture::{
    Fixture, ME, PEER, T0, batch, catches, config_with_dirs, found_log, partition, recovered, topic,
};
use bytes::Bytes;
use klamm_log::log::aborted::{ENTRY_BYTES, index_path};
use klamm_log::log::epochs::Epochs;
use klamm_log::log::producers::Producers;
use klamm_log::log::segments::Segment;
use klamm_log::log::{Log, Recovered};
use klamm_log::store::{StoreFault, StoreOp, Stored};
use klamm_protocol::id::{DirId, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::probe::Mutation;
use klamm_protocol::testing::numbered;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::into_transaction;
use klamm_protocol::wire::records::marker::Marker;
use std::collections::BTreeMap;

const PRODUCER: ProducerId = ProducerId(7);

struct Moved {
    f: Fixture,
    /// The small files in the target directory.
    files: BTreeMap<String, Bytes>,
}

impl Moved {
    /// Moves a follower's log, which has these batches. Every second batch of the copy starts a
    /// segment.
    fn new(source: Recovered, batches: &[Batch]) -> Self {
        let found = recovered(vec![found_log("t-0", Ok(source))], &[]);
        let mut f = Fixture::new(config_with_dirs(2, &[]), found).running();
        f.apply([topic("t"), partition(T0, &[ME, PEER], &[PEER, ME], 9)]);
        std::sync::Arc::make_mut(&mut f.replicas.table.get_mut(T0).unwrap().config).segment_bytes =
            160;
        f.replicas.move_replica(&mut f.cx, &f.image, "t", T0.index, DirId(1)).unwrap();
        let mut files = BTreeMap::new();
        while let Some((ticket, op)) = f.op(|_| true) {
            let mut outcome = Ok(Stored::Loaded(batches.to_vec()));
            if let StoreOp::Save { dir: DirId(1), name, bytes } = &op {
                files.insert(name.clone(), bytes.clone());
            }
            if !matches!(op, StoreOp::Load { .. }) {
                outcome = f.execute(ticket, op);
            }
            if f.replicas.awaits(ticket) {
                f.replicas.on_stored(&mut f.cx, &f.image, ticket, outcome);
            }
            f.check();
        }
        Self { f, files }
    }

    fn log(&self) -> &Log {
        assert_eq!(self.f.replicas.get(T0).unwrap().dir, DirId(1));
        self.f.replicas.log(T0).unwrap()
    }

    fn snapshot(&self, at: i64) -> Option<Producers> {
        Producers::decode(self.files.get(&format!("t-0/{at:020}.snapshot"))?.clone()).ok()
    }
}

fn log(start: i64, end: i64, epoch_starts: &[(i32, i64)]) -> Recovered {
    let mut epochs = Epochs::default();
    epoch_starts.iter().for_each(|(epoch, at)| epochs.assign(LeaderEpoch(*epoch), Offset(*at)));
    Recovered {
        start: Offset(start),
        end: Offset(end),
        segments: vec![Segment::empty(Offset(start))],
        epochs,
        ..Recovered::empty()
    }
}

/// A log of three aborted transactions, each with one record.
fn aborted() -> (Recovered, Vec<Batch>) {
    let marker = Marker {
        producer: PRODUCER,
        epoch: ProducerEpoch(0),
        is_commit: false,
        coordinator_epoch: 0,
    }
    .batch(Timestamp(1000));
    let batches =
        (0..3).flat_map(|sequence| [into_transaction(&numbered(sequence)), marker.clone()]);
    let batches: Vec<Batch> =
        batches.zip(0..).map(|(batch, at)| batch.stamp(Offset(at), LeaderEpoch(0))).collect();
    let mut source = log(0, 6, &[(0, 0)]);
    batches.iter().for_each(|batch| source.producers.replay_batch(batch));
    (source, batches)
}

#[test]
fn the_copy_lists_its_aborted_records_even_if_the_source_no_longer_does() {
    let (mut source, batches) = aborted();
    source.producers.aborted_mut().forget_below(Offset(4));
    let moved = Moved::new(source, &batches);
    assert_eq!(
        moved
            .log()
            .producers()
            .transactions()
            .aborted()
            .iter()
            .map(|entry| entry.first.0)
            .collect::<Vec<_>>(),
        [0, 2, 4]
    );
}

#[test]
fn every_segment_of_the_copy_has_its_transaction_index() {
    let (source, batches) = aborted();
    let moved = Moved::new(source, &batches);
    let indexes = [0, 2, 4]
        .map(|base| moved.files.get(&index_path("t-0", Offset(base))).cloned().unwrap_or_default());
    assert_eq!(indexes.each_ref().map(Bytes::len), [ENTRY_BYTES; 3]);
    let mut restored = moved.snapshot(6).unwrap();
    assert!(restored.aborted_mut().load(&indexes[..2]));
    assert_eq!(&restored, moved.log().producers());
}

/// A truncation goes back to any of them.
#[test]
fn every_snapshot_of_the_copy_has_the_producers_of_deleted_segments() {
    let mut source = log(10, 14, &[(0, 10)]);
    source.producers.replay_batch(&numbered(3));
    let moved = Moved::new(source, &[10, 11, 12, 13].map(|base| batch(base, 0)));
    let sequences =
        [10, 12, 14].map(|at| Some(moved.snapshot(at)?.get(PRODUCER)?.batches[0].last_sequence));
    assert_eq!(sequences, [Some(Sequence(3)); 3]);
}

#[test]
fn the_copy_has_the_leader_epochs_whose_batches_are_gone() {
    let compacted = Recovered { has_gaps: true, ..log(0, 10, &[(0, 0), (1, 3), (2, 7)]) };
    for (source, batches) in
        [(compacted, vec![batch(0, 0), batch(9, 2)]), (log(5, 5, &[(4, 5)]), Vec::new())]
    {
        let moved = Moved::new(source.clone(), &batches);
        assert_eq!(moved.log().epochs(), &source.epochs);
        assert_eq!(moved.files["t-0/leader-epoch-checkpoint"], source.epochs.encode());
    }
}

#[test]
fn a_corrupt_header_fails_the_move_instead_of_leaving_a_gap() {
    for corrupt in [batch(1, 64), batch(0, 0), batch(3, 0)] {
        let source = Recovered { has_gaps: true, ..log(0, 4, &[(0, 0)]) };
        let Moved { f, .. } = Moved::new(source, &[batch(0, 0), corrupt, batch(2, 0), batch(3, 0)]);
        assert_eq!(
            (f.replicas.get(T0).unwrap().dir, f.replicas.moves.targets().count()),
            (DirId(0), 0)
        );
        assert_eq!(f.replicas.corrupt_replicas(), [T0]);
    }
}

#[test]
fn the_mutants_are_caught() {
    catches(
        Mutation::MoveForgetsProducers,
        every_snapshot_of_the_copy_has_the_producers_of_deleted_segments,
    );
}

/// Kafka takes a sealed segment without an index for one without aborted transactions.
#[test]
fn a_transaction_index_that_a_full_disk_refused_is_saved_later() {
    let is_index = |op: &StoreOp| matches!(op, StoreOp::Save { name, .. } if *name == index_path("t-0", Offset(0)));
    for is_stopping in [false, true] {
        let mut f = Fixture::hosting(&[ME, PEER], &[PEER, ME]);
        aborted()
            .1
            .iter()
            .for_each(|batch| assert!(f.replicas.append_as_follower(&mut f.cx, T0, batch, false)));
        f.replicas.update_log(&mut f.cx, T0, Log::roll_segment);
        let (ticket, refused) = f.op(is_index).unwrap();
        f.replicas.on_stored(&mut f.cx, &f.image, ticket, Err(StoreFault::Full));
        f.flush();
        for expected in [Some(refused), None] {
            if is_stopping {
                f.replicas.save_for_shutdown(&mut f.cx);
            } else {
                f.replicas.checkpoint_all(&mut f.cx, &f.image);
            }
            assert_eq!(f.op(is_index).map(|(_, op)| op), expected);
        }
    }
}
