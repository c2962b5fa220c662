//! A directory as Apache Kafka leaves it is taken over, with a crash at each disk completion. Its
//! transactions must come out as they were written.

use super::node::record;
use super::node::{DIR, LOG, Node, clean, terms};
use bytes::{Buf as _, BufMut as _, Bytes};
use klamm_log::log::aborted::{AbortedTxn, index_path};
use klamm_log::log::clean::CleanOptions;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Identity;
use klamm_protocol::wire::records::marker::Marker;
use klamm_sim::world::disk::Disk;
use klamm_store::takeover::{CLEANER_FILE, take_over};
use klamm_store::{KAFKA_CLEAN_FILE, Options, with_header};
use klamm_sys::fs::{File as _, Fs as _, Open};
use rand::RngExt as _;
use std::collections::{BTreeMap, BTreeSet};

const FOLDER: &str = "t-0";
const SEGMENT_OFFSETS: i64 = 12;
const END: i64 = 44;

/// A random log of three transactional producers, in Kafka's files.
#[derive(Default)]
struct KafkaDir {
    files: BTreeMap<String, Vec<u8>>,
    /// The index of each segment, including those that a power loss has taken from `files`.
    indexes: BTreeMap<i64, Vec<u8>>,
    open: BTreeMap<ProducerId, Offset>,
    aborted: Vec<AbortedTxn>,
}

impl KafkaDir {
    /// Even seeds are compacted. One in three is shut down cleanly.
    fn new(seed: u64) -> Self {
        let mut dir = Self::default();
        let mut rng = klamm_protocol::rng::stream(seed, "kafka");
        for offset in 0..END {
            if offset % SEGMENT_OFFSETS == 0 && offset > 0 {
                dir.snapshot(offset);
            }
            let is_gap =
                seed.is_multiple_of(2) && offset < 2 * SEGMENT_OFFSETS && rng.random_ratio(1, 3);
            if !is_gap {
                dir.append(
                    offset,
                    ProducerId(rng.random_range(1..=3)),
                    rng.random_bool(0.6).then(|| rng.random_bool(0.4)),
                );
            }
        }
        let flushed =
            if seed.is_multiple_of(3) { END } else { rng.random_range(0..=3) * SEGMENT_OFFSETS };
        if flushed == END {
            dir.snapshot(END);
            dir.files
                .insert(KAFKA_CLEAN_FILE.to_owned(), br#"{"version":0,"brokerEpoch":15}"#.to_vec());
        }
        dir.files.extend(
            dir.indexes
                .range(..flushed)
                .map(|(base, index)| (index_path(FOLDER, Offset(*base)), index.clone())),
        );
        dir.files.insert(
            "recovery-point-offset-checkpoint".to_owned(),
            format!("0\n1\nt 0 {flushed}\n").into(),
        );
        dir.files.insert(format!("{FOLDER}/leader-epoch-checkpoint"), b"0\n1\n0 0\n".to_vec());
        dir.files.insert(CLEANER_FILE.to_owned(), Vec::new());
        dir
    }

    /// Ends the producer's transaction if it has one and `is_commit` says how. Otherwise adds a
    /// record.
    fn append(&mut self, offset: i64, producer: ProducerId, is_commit: Option<bool>) {
        let base = offset - offset % SEGMENT_OFFSETS;
        let epoch = ProducerEpoch(0);
        let time = Timestamp(offset);
        let batch = if let Some((is_commit, first)) =
            is_commit.and_then(|is_commit| Some((is_commit, self.open.remove(&producer)?)))
        {
            let stable = self.open.values().min().copied().unwrap_or(Offset(offset + 1));
            if !is_commit {
                self.aborted.push(AbortedTxn {
                    producer,
                    first,
                    last: Offset(offset),
                    last_stable_offset: stable,
                });
                let index = self.indexes.entry(base).or_default();
                index.put_i16(0);
                for number in [producer.0, first.0, offset, stable.0] {
                    index.put_i64(number);
                }
            }
            Marker { producer, epoch, is_commit, coordinator_epoch: 0 }.batch(time)
        } else {
            self.open.entry(producer).or_insert(Offset(offset));
            let key = Some(Bytes::from((offset % 9).to_string()));
            let identity = Identity { id: producer, epoch, sequence: Sequence(0) };
            record(offset, key.clone(), key).finish_transactional(identity)
        };
        let segment = self.files.entry(format!("{FOLDER}/{base:020}.log")).or_default();
        for piece in batch.stamp(Offset(offset), LeaderEpoch(0)).pieces() {
            segment.extend_from_slice(piece);
        }
    }

    fn snapshot(&mut self, at: i64) {
        let mut body =
            u32::try_from(self.open.len()).expect("three at most").to_be_bytes().to_vec();
        for (producer, first) in &self.open {
            body.put_i64(producer.0);
            // Epoch, last sequence, last offset, offset delta, timestamp and coordinator epoch.
            body.put_bytes(0, 2 + 4 + 8 + 4 + 8 + 4);
            body.put_i64(first.0);
        }
        self.files.insert(
            format!("{FOLDER}/{at:020}.snapshot"),
            [&[0, 1][..], &crc32c::crc32c(&body).to_be_bytes(), &body].concat(),
        );
    }

    async fn write(&self, disk: &Disk) -> std::io::Result<()> {
        disk.create_dir(FOLDER).await?;
        for (path, content) in &self.files {
            let file = disk.open(path, Open::New).await?;
            file.write_at(0, &[Bytes::from(content.clone())]).await?;
            file.sync().await?;
        }
        disk.sync_dir(FOLDER).await?;
        disk.sync_dir("").await
    }

    /// Opens the directory as klamm, and compares.
    fn verify(&self, node: &mut Node) -> Result<(), String> {
        let (found, disk) = (node.open().expect("the directory opens"), &node.disk);
        let log = found.logs[0].state.as_ref().map_err(ToString::to_string)?;
        let transactions = log.producers.transactions();
        let open: BTreeMap<_, _> = (1..=3)
            .map(ProducerId)
            .filter_map(|id| Some((id, transactions.first_offset(id)?)))
            .collect();
        if (log.end.0, &open) != (END, &self.open)
            || !transactions.aborted().iter().eq(&self.aborted)
        {
            return Err(format!("up to {}: {transactions:?}", log.end));
        }
        let mut sealed = self.indexes.range(..END - END % SEGMENT_OFFSETS);
        let wrong = sealed.find(|(base, index)| {
            disk.content(&index_path(FOLDER, Offset(**base))).as_deref() != Some(index)
        });
        wrong.map_or(Ok(()), |(base, _)| {
            Err(format!("Kafka would miss the aborted transactions of segment {base}"))
        })
    }
}

fn prepared(seed: u64) -> (KafkaDir, Node) {
    let (kafka, node) = (KafkaDir::new(seed), Node::formatted(seed, Options::default()));
    node.slow.block_on(kafka.write(&node.disk)).expect("a healthy disk");
    (kafka, node)
}

async fn taking_over(node: &Node, is_compacted: bool) {
    take_over(&[node.fs()], DIR, &|_| is_compacted).await.expect("it succeeds");
}

/// A running node whose log is compacted.
fn taken_over(seed: u64) -> Node {
    let (_, node) = prepared(seed);
    node.slow.block_on(taking_over(&node, true));
    node.opened()
}

/// Compacts the sealed segments.
fn compaction(dirty: Offset, wall: i64, segment_bytes: u32, key_bytes: u64) -> StoreOp {
    let (wall, delete_retention_ms) = (Timestamp(wall), 1);
    let terms = CleanOptions { wall, delete_retention_ms, segment_bytes, key_bytes, ..terms() };
    clean(LOG, dirty, END - END % SEGMENT_OFFSETS, terms)
}

#[test]
fn transactions_survive_a_takeover_that_a_crash_interrupts() {
    for seed in 0..24_u64 {
        for completions in 0.. {
            let ((kafka, mut node), is_compacted) = (prepared(seed), seed.is_multiple_of(2));
            let is_complete =
                node.slow.run(taking_over(&node, is_compacted), completions).is_some();
            // A killed takeover leaves changes that only the next one makes durable.
            for power in [seed < 12 && completions % 4 != 0, true] {
                node.crash(power);
                if node.disk.content(CLEANER_FILE).is_some() {
                    node.slow.block_on(taking_over(&node, is_compacted));
                }
            }
            assert_eq!(
                node.disk.content("broker-epoch"),
                seed.is_multiple_of(3)
                    .then(|| with_header("broker-epoch", "15 PageCache\n".into()))
            );
            for start in 1..=2 {
                kafka.verify(&mut node).unwrap_or_else(|why| {
                    panic!("seed {seed}, crash at {completions}, start {start}: {why}")
                });
                node.crash(true);
            }
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn without_a_takeover_aborted_transactions_are_lost() {
    let (kafka, mut node) = prepared(3);
    assert!(kafka.verify(&mut node).is_err());
}

#[test]
fn a_flipped_producer_or_marker_offset_in_kafkas_transaction_index_is_not_taken_over() {
    for (base, index) in KafkaDir::new(3).indexes {
        for at in (0..index.len()).filter(|at| [9, 25].contains(&(at % 34))) {
            let (kafka, mut node) = prepared(3);
            node.flip(&index_path(FOLDER, Offset(base)), at, 1);
            node.slow.block_on(taking_over(&node, false));
            assert_eq!(kafka.verify(&mut node), Ok(()), "byte {at} of index {base}");
        }
    }
}

/// What Kafka relies on: the index of each segment has an entry for each transaction with aborted
/// records, and none without a marker. Returns the number of markers in sealed segments.
fn assert_indexes_match_segments(disk: &Disk, context: &str) -> usize {
    let files = disk.files().into_iter().filter_map(|(path, _)| {
        Some((path.strip_suffix(".log")?.to_owned(), disk.content(&path)?))
    });
    let (mut with_records, mut markers) = (BTreeSet::new(), 0);
    for (stem, segment) in
        files.filter(|(stem, _)| !stem.ends_with(&(END - END % SEGMENT_OFFSETS).to_string()))
    {
        let index = disk.content(&format!("{stem}.txnindex")).unwrap_or_default();
        let mut indexed: Vec<i64> =
            index.chunks(34).map(|entry| (&entry[18..]).get_i64()).collect();
        for batch in Batch::all(&segment).expect("a whole segment") {
            let header = batch.header();
            let Some(marker) = Marker::of(&batch) else {
                with_records.extend((header.records > 0).then_some(header.producer_id));
                continue;
            };
            let is_indexed = indexed.first() == Some(&header.base_offset.0) && !marker.is_commit;
            assert!(
                !with_records.remove(&marker.producer) || marker.is_commit || is_indexed,
                "{context}: {header:?} is not indexed"
            );
            indexed.drain(..usize::from(is_indexed));
            markers += 1;
        }
        assert_eq!(indexed, [0; 0], "{context}: entries of {stem} without a marker");
    }
    markers
}

#[test]
fn compaction_leaves_the_transaction_indexes_as_kafka_needs_them() {
    let mut removed_markers = 0;
    for seed in 0..24_u64 {
        let (mut node, mut dirty) = (taken_over(seed), Offset::ZERO);
        let before = assert_indexes_match_segments(&node.disk, "after the takeover");
        for pass in 1..=8 {
            // With little memory for keys, a pass ends within a segment.
            let key_bytes = [70, 1 << 20][seed as usize % 2];
            let segment_bytes = [1, 1 << 20][seed as usize / 2 % 2];
            let op = compaction(dirty, 1000 * pass, segment_bytes, key_bytes);
            let Ok(Stored::Cleaned(cleaned)) = node.try_run(op) else {
                panic!("seed {seed}: the pass failed")
            };
            dirty = cleaned.dirty;
            let markers =
                assert_indexes_match_segments(&node.disk, &format!("seed {seed}, pass {pass}"));
            removed_markers += if pass == 8 { before - markers } else { 0 };
        }
    }
    assert!(removed_markers > 50, "{removed_markers}");
}

#[test]
fn recovery_from_an_interrupted_compaction_leaves_the_transaction_indexes_as_kafka_needs_them() {
    for completions in 0.. {
        let mut node = taken_over(1);
        // With little memory for keys, the pass ends within a segment that it merges with earlier
        // ones.
        node.submit(compaction(Offset::ZERO, 1000, 1 << 20, 70));
        let has_ended = node.completion_within(completions).is_some();
        node.crash(false);
        _ = node.open();
        assert_indexes_match_segments(
            &node.disk,
            &format!("a crash after {completions} operations"),
        );
        if has_ended {
            break;
        }
    }
}
