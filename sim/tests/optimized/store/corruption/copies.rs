//! A restart keeps the old segments, and a repair takes lost batches from them or from another
//! replica.

use super::*;
use klamm_log::log::replaced;

const WHOLE: [i64; 7] = [0, 10, 20, 30, 40, 50, 60];

impl Node {
    /// Flips a bit in the records of the first or second batch of a segment.
    fn corrupt(&self, base: i64, batch: usize) {
        self.disk.edit(&segment(base), |bytes| {
            let at = bytes.len() / 2 * batch + 100;
            bytes[at] ^= 1;
        });
    }

    fn replaced(&self) -> usize {
        self.disk
            .contents("t-0")
            .iter()
            .filter(|(path, _)| path.ends_with(".replaced.deleted"))
            .count()
    }

    /// Restarts the log at 0, and replicates it again up to `end`.
    fn re_replicate(&mut self, end: i64) {
        self.run(StoreOp::Restart { log: LOG, at: Offset(0) });
        (0..end).step_by(10).for_each(|base| self.append_ten(base));
        self.sync();
        self.run(StoreOp::Remove { dir: DIR, name: replaced::path("t-0", Offset(end - 1)) });
    }

    /// Returns the first offsets of the ranges that were restored, and of those that were lost.
    fn repair_from(&self, other: &Self) -> (Vec<i64>, Vec<i64>) {
        let (others, dir) = ([other.lock()], self.lock());
        self.slow.block_on(async {
            let damage = dir.check_with("t-0", &others).await.expect("readable").expect("corrupt");
            dir.repair(&damage).await.expect("repaired");
            let starts = |ranges: &[std::ops::Range<Offset>]| {
                ranges.iter().map(|range| range.start.0).collect()
            };
            (starts(damage.restored()), starts(damage.lost()))
        })
    }

    /// Another node with the same log, whose disk runs on this node's clock.
    fn peer(&self) -> Self {
        let (latency, slow) = (self.slow.latency(), self.slow.clone());
        let mut peer = Self::formatted_on(latency, slow, 1, Options::default()).opened();
        peer.run(create(LOG, "t-0"));
        peer.fill_three_segments();
        peer
    }
}

#[test]
fn replaced_segments_survive_a_power_loss_until_their_offsets_are_replicated() {
    let mut node = filled("t-0");
    node.re_replicate(10);
    assert_eq!(node.restart(true).expect("it opens").end, Offset(10));
    assert_eq!(node.replaced(), 3);
    for (below, left) in [(Offset(39), 2), (Offset(60), 1), (replaced::ALL, 0)] {
        node.run(StoreOp::Remove { dir: DIR, name: replaced::path("t-0", below) });
        assert_eq!(node.replaced(), left);
    }
}

#[test]
fn a_restart_keeps_no_segment_below_its_offset() {
    for (at, kept) in [(20, 2), (45, 1), (60, 0)] {
        let mut node = filled("t-0");
        node.run(StoreOp::Restart { log: LOG, at: Offset(at) });
        assert_eq!(node.replaced(), kept, "at {at}");
    }
}

#[test]
fn a_repair_takes_each_batch_from_a_replica_that_is_corrupt_elsewhere() {
    for (base, batch) in [0, 20, 40].into_iter().flat_map(|base| [(base, 0), (base, 1)]) {
        let mut node = killed();
        let mut peer = node.peer();
        peer.crash(false);
        node.corrupt(base, batch);
        peer.corrupt(base, 1 - batch);
        assert_eq!(node.repair_from(&peer), (vec![base + 10 * batch as i64], vec![]));
        assert_eq!(node.readable(), WHOLE);
        assert!(node.disk.content("t-0/compaction-checkpoint").is_none(), "the log has no gaps");
    }
}

#[test]
fn a_repair_takes_a_missing_segment_from_replaced_segments() {
    let mut node = killed();
    let mut peer = node.peer();
    peer.re_replicate(20);
    peer.crash(true);
    node.disk.remove_externally(&segment(20));
    assert_eq!(node.repair_from(&peer), (vec![20], vec![]));
    assert_eq!(node.readable(), WHOLE);
}

#[test]
fn a_repair_takes_the_intact_part_of_a_lost_range() {
    let mut node = killed();
    let mut peer = node.peer();
    peer.crash(false);
    node.disk.remove_externally(&segment(20));
    peer.corrupt(20, 0);
    assert_eq!(node.repair_from(&peer), (vec![30], vec![20]));
    assert_eq!(node.readable(), [0, 10, 30, 40, 50, 60]);
}

#[test]
fn a_compacted_log_gets_back_only_the_batch_that_it_had() {
    let mut node = empty("t-0");
    node.append(0, [0, 20, 40, 50].map(|base| contract::batch(base, EPOCH, 10, 1000, 2)));
    node.sync();
    node.crash(false);
    let mut peer = node.peer();
    peer.crash(false);
    node.disk.edit(&segment(0), |bytes| {
        let at = bytes.len() / 4 + 100;
        bytes[at] ^= 1;
    });
    assert_eq!(node.repair_from(&peer), (vec![20], vec![]));
    assert_eq!(node.readable(), [0, 20, 40, 50, 60]);
}

#[test]
fn a_compacted_log_gets_back_a_batch_that_was_cut_short() {
    let mut node = empty("t-0");
    node.append(0, [0, 20, 40, 50].map(|base| contract::batch(base, EPOCH, 10, 1000, 2)));
    node.sync();
    node.crash(false);
    let mut peer = node.peer();
    peer.crash(false);
    node.disk.edit(&segment(0), |bytes| bytes.truncate(bytes.len() - 5));
    assert_eq!(node.repair_from(&peer), (vec![50], vec![]));
    assert_eq!(node.readable(), [0, 20, 40, 50, 60]);
}

#[test]
fn replaced_segments_that_have_diverged_do_not_continue_the_log() {
    let mut node = filled("t-0");
    node.re_replicate(40);
    node.append(40, [contract::batch(40, EPOCH + 1, 10, 1000, 2)]);
    node.crash(false);
    let offsets = node.slow.block_on(node.lock().replaced_offsets("t-0"));
    assert_eq!(offsets.expect("readable"), None);
}

#[test]
fn a_repair_takes_nothing_from_a_replica_that_has_diverged_or_lost_the_same_batch() {
    let mut node = killed();
    let mut peer = node.peer();
    peer.run(StoreOp::Truncate { log: LOG, to: Offset(50) });
    peer.append(50, [contract::batch(50, EPOCH + 1, 10, 1000, 2)]);
    peer.crash(false);
    [(0, 1), (40, 1)].into_iter().for_each(|(base, batch)| node.corrupt(base, batch));
    peer.corrupt(0, 1);
    assert_eq!(node.repair_from(&peer), (vec![], vec![10, 50]));
    assert_eq!(node.readable(), [0, 20, 30, 40, 59, 60]);
}

#[test]
fn an_interrupted_restore_of_replaced_segments_hides_no_corrupt_batch() {
    for completions in 0.. {
        let mut node = filled("t-0");
        node.corrupt(40, 0);
        node.re_replicate(20);
        node.crash(true);
        let dir = node.lock();
        let is_complete = node.slow.run(dir.restore_replaced("t-0"), completions).is_some();
        drop(dir);
        node.crash(completions % 2 == 0);
        let dir = node.lock();
        node.slow.block_on(async {
            if dir.replaced_offsets("t-0").await.expect("readable").is_some() {
                dir.restore_replaced("t-0").await.expect("restored");
            }
            assert!(dir.check("t-0").await.expect("readable").is_some(), "at {completions}");
        });
        if is_complete {
            break;
        }
    }
}

#[test]
fn a_repair_puts_replaced_segments_back() {
    for end in [0, 20, 30, 50] {
        let mut node = filled("t-0");
        node.re_replicate(end);
        node.crash(true);
        let dir = node.lock();
        node.slow.block_on(async {
            assert_eq!(
                dir.replaced_offsets("t-0").await.expect("readable"),
                Some(Offset(end)..Offset(60))
            );
            dir.restore_replaced("t-0").await.expect("restored");
            assert!(dir.check("t-0").await.expect("readable").is_none());
        });
        assert_eq!(node.readable(), WHOLE, "after offset {end}");
    }
}
