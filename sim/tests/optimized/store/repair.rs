//! A repair of a compacted log with transactions drops only what the corrupt bytes can have
//! affected.

use super::latency::Slow;
use klamm_log::store::StoreOp;
use klamm_protocol::id::{
    BrokerId, DirId, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, Sequence, Ticket, Uuid,
};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{self, BatchBuilder, Payload};
use klamm_protocol::wire::records::marker::Marker;
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::repair::Directory;
use klamm_store::{Identity, MetaProperties, Options, format, open};
use klamm_sys::fs::AnyFs;
use std::ops::Range;

const SEGMENT: &str = "t-0/00000000000000000000.log";
const EPOCH: Range<usize> = 12..16;
/// The second segment begins within a transaction.
const BATCHES_IN_SEGMENT: usize = 11;

/// Five committed transactions of two batches and a marker. Batch `n` is at offset `10 * n`.
fn batches() -> Vec<Batch> {
    let (id, epoch, time) = (ProducerId(1), ProducerEpoch(0), Timestamp(1000));
    let batch = |n: i32| {
        if n % 3 == 2 {
            return Marker { producer: id, epoch, is_commit: true, coordinator_epoch: 0 }
                .batch(time);
        }
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            time,
            &Payload {
                key: Some("key".into()),
                value: Some(vec![b'v'; 20].into()),
                headers: Vec::new(),
            },
        );
        builder.finish_transactional(record::Identity { id, epoch, sequence: Sequence(n) })
    };
    (0..15).map(|n| batch(n).stamp(Offset(10 * i64::from(n)), LeaderEpoch(5))).collect()
}

fn bytes_of(batch: usize) -> Range<usize> {
    let position =
        |n: usize| batches()[..n].iter().map(|batch| batch.header().bytes as usize).sum();
    position(batch)..position(batch + 1)
}

/// Damages the first segment and repairs the log. Returns the offsets that are reported as lost,
/// and the numbers of the batches that are gone.
fn repair(damage: impl FnOnce(&mut Vec<u8>)) -> (Vec<(i64, i64)>, Vec<usize>) {
    repair_again(None, damage)
}

/// The same, after a first repair that a power loss has ended at so many disk operations.
fn repair_again(
    completions: Option<u64>,
    damage: impl FnOnce(&mut Vec<u8>),
) -> (Vec<(i64, i64)>, Vec<usize>) {
    let (slow, dir, log) = (Slow::new(1), DirId(0), LogId(0));
    let disk = Disk::new(Decider::of_seed(1), 1, 0, slow.latency());
    let owner = Identity { cluster: "cluster".to_owned(), node: BrokerId(1) };
    slow.block_on(format(
        &AnyFs::new(disk.clone()),
        &MetaProperties { owner: owner.clone(), directory: Uuid([1; 16]) },
    ))
    .expect("a fresh disk");
    let mut store = slow
        .block_on(open(vec![(dir, AnyFs::new(disk.clone()))], &owner, Options::default()))
        .store;
    for op in [
        StoreOp::Create { log, dir, name: "t-0".to_owned(), topic: Uuid([2; 16]) },
        StoreOp::Save {
            dir,
            name: "t-0/leader-epoch-checkpoint".to_owned(),
            bytes: "0\n1\n5 0\n".into(),
        },
        StoreOp::Append { log, at: Offset(0), batches: batches()[..BATCHES_IN_SEGMENT].to_vec() },
        StoreOp::Roll { log, at: Offset(105) },
        StoreOp::Append { log, at: Offset(105), batches: batches()[BATCHES_IN_SEGMENT..].to_vec() },
        StoreOp::Sync { log },
    ] {
        store.start(Ticket(1), op);
        slow.block_on(store.completion()).1.expect("the operation succeeds");
    }
    drop(store);
    // A start records the size of the segments with gaps, as a compaction does.
    drop(slow.block_on(open(
        vec![(dir, AnyFs::new(disk.crash(false)))],
        &owner,
        Options::default(),
    )));
    let mut disk = disk.crash(false);
    disk.edit(SEGMENT, damage);
    if let Some(completions) = completions {
        let first = async {
            let dir = Directory::lock(AnyFs::new(disk.clone())).await.expect("the node is down");
            let damage = dir.check("t-0").await.expect("readable").expect("corrupt");
            dir.repair(&damage).await.expect("repaired");
        };
        slow.run(first, completions);
        disk = disk.crash(completions % 2 == 0);
    }
    let lost = slow.block_on(async {
        let dir = Directory::lock(AnyFs::new(disk.clone())).await.expect("the node is down");
        let Some(damage) = dir.check("t-0").await.expect("readable") else { return Vec::new() };
        dir.repair(&damage).await.expect("repaired");
        assert!(dir.check("t-0").await.expect("readable").is_none(), "still corrupt");
        damage.lost().iter().map(|lost| (lost.start.0, lost.end.0)).collect()
    });
    let found = slow
        .block_on(open(vec![(dir, AnyFs::new(disk.clone()))], &owner, Options::default()))
        .dirs
        .remove(0)
        .1;
    found.expect("the directory opens").logs.remove(0).state.expect("the log opens");
    let segments = disk.contents("t-0").into_iter().filter(|(path, _)| path.ends_with(".log"));
    let left: Vec<_> = segments
        .flat_map(|(_, bytes)| Batch::readable(&bytes).0)
        .map(|batch| *batch.header())
        .collect();
    (
        lost,
        batches()
            .iter()
            .enumerate()
            .filter(|(_, batch)| !left.contains(batch.header()))
            .map(|(n, _)| n)
            .collect(),
    )
}

#[test]
fn repairing_a_data_batch_drops_no_other() {
    for (batch, lost) in [(0, (0, 10)), (3, (21, 40)), (10, (91, 105))] {
        assert_eq!(repair(|bytes| bytes[bytes_of(batch).end - 5] ^= 1), (vec![lost], vec![batch]));
    }
    for at in bytes_of(4).take(62).filter(|at| !EPOCH.contains(&(at - bytes_of(4).start))) {
        assert_eq!(repair(|bytes| bytes[at] ^= 0x20), (vec![(31, 50)], vec![4]), "byte {at}");
    }
}

#[test]
fn a_corrupt_marker_costs_its_transaction_even_if_it_looks_like_data() {
    for at in [0, 11, 22, 70] {
        assert_eq!(
            repair(|bytes| bytes[bytes_of(5).start + at] ^= 0x20),
            (vec![(41, 60)], vec![3, 4, 5]),
            "byte {at}"
        );
    }
}

#[test]
fn bytes_that_may_have_held_a_marker_cost_the_open_transaction() {
    assert_eq!(
        repair(|bytes| bytes[bytes_of(4).end - 5..bytes_of(5).end].fill(0)),
        (vec![(31, 60)], vec![3, 4, 5])
    );
    let flip_and_cut = |bytes: &mut Vec<u8>| {
        bytes[bytes_of(7).end - 5] ^= 1;
        bytes.truncate(bytes_of(7).end);
    };
    assert_eq!(repair(flip_and_cut), (vec![(61, 105)], vec![6, 7, 8, 9, 10]));
}

#[test]
fn a_batch_that_has_moved_within_a_gap_is_corrupt() {
    for bit in [1, 8] {
        assert_eq!(
            repair(|bytes| bytes[bytes_of(4).start + 7] ^= bit),
            (vec![(31, 50)], vec![4]),
            "bit {bit}"
        );
    }
}

#[test]
fn a_corrupt_leader_epoch_is_corrected() {
    for (batch, at, bit) in [(0, 15, 1), (4, 15, 2), (10, 15, 2), (10, 12, 64)] {
        assert_eq!(repair(|bytes| bytes[bytes_of(batch).start + at] ^= bit), (vec![], vec![]));
    }
}

#[test]
fn an_interrupted_repair_is_completed_by_the_next() {
    for completions in 0..300 {
        let (_, gone) = repair_again(Some(completions), |bytes| bytes[bytes_of(4).start + 7] ^= 1);
        assert_eq!(gone, [4], "after {completions} operations");
    }
}
