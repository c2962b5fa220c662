//! A directory as Apache Kafka leaves it is taken over, with a crash at each disk completion. Its
//! transactions must come out as they were written.

use super::latency::Slow;
use bytes::{Buf as _, BufMut as _, Bytes};
use klamm_log::log::aborted::{AbortedTxn, index_path};
use klamm_log::log::clean::CleanOptions;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{
    BrokerId, DirId, LeaderEpoch, LogId, Offset, ProducerEpoch, ProducerId, Sequence, Ticket, Uuid,
};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{self, BatchBuilder, Payload};
use klamm_protocol::wire::records::marker::Marker;
use klamm_sim::world::decisions::Decider;
use klamm_sim::world::disk::Disk;
use klamm_store::takeover::{CLEANER_FILE, take_over};
use klamm_store::{Identity, KAFKA_CLEAN_FILE, MetaProperties, Options, format, open, with_header};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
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
            let mut builder = BatchBuilder::new(Compression::None, None);
            let key = Bytes::from((offset % 9).to_string());
            builder.push(
                time,
                &Payload { key: Some(key.clone()), value: Some(key), headers: Vec::new() },
            );
            builder.finish_transactional(record::Identity {
                id: producer,
                epoch,
                sequence: Sequence(0),
            })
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
        format(
            &AnyFs::new(disk.clone()),
            &MetaProperties { owner: owner(), directory: Uuid([1; 16]) },
        )
        .await?;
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
    async fn verify(&self, disk: &Disk) -> Result<(), String> {
        let found = open(vec![(DirId(0), AnyFs::new(disk.clone()))], &owner(), Options::default())
            .await
            .dirs
            .remove(0)
            .1
            .expect("the directory opens");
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

fn owner() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

fn prepared(seed: u64) -> (KafkaDir, Slow, Disk) {
    let (kafka, slow) = (KafkaDir::new(seed), Slow::new(seed));
    let disk = Disk::new(Decider::of_seed(seed), 1, 0, slow.latency());
    slow.block_on(kafka.write(&disk)).expect("a healthy disk");
    (kafka, slow, disk)
}

#[test]
fn transactions_survive_a_takeover_that_a_crash_interrupts() {
    for seed in 0..12_u64 {
        for completions in 0.. {
            let (kafka, slow, disk) = prepared(seed);
            let run = |disk: Disk| async move {
                take_over(&[AnyFs::new(disk)], DirId(0), &|_| seed.is_multiple_of(2)).await.unwrap()
            };
            let is_complete = slow.run(run(disk.clone()), completions).is_some();
            let mut disk = disk.crash(completions % 4 != 0);
            if disk.content(CLEANER_FILE).is_some() {
                slow.block_on(run(disk.clone()));
            }
            assert_eq!(
                disk.content("broker-epoch"),
                seed.is_multiple_of(3)
                    .then(|| with_header("broker-epoch", "15 PageCache\n".into()))
            );
            for start in 1..=2 {
                slow.block_on(kafka.verify(&disk)).unwrap_or_else(|why| {
                    panic!("seed {seed}, crash at {completions}, start {start}: {why}")
                });
                disk = disk.crash(true);
            }
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn without_a_takeover_aborted_transactions_are_lost() {
    let (kafka, slow, disk) = prepared(3);
    assert!(slow.block_on(kafka.verify(&disk)).is_err());
}

#[test]
fn a_flipped_producer_or_marker_offset_in_kafkas_transaction_index_is_not_taken_over() {
    for (base, index) in KafkaDir::new(3).indexes {
        for at in (0..index.len()).filter(|at| [9, 25].contains(&(at % 34))) {
            let (kafka, slow, disk) = prepared(3);
            disk.edit(&index_path(FOLDER, Offset(base)), |bytes| bytes[at] ^= 1);
            slow.block_on(take_over(&[AnyFs::new(disk.clone())], DirId(0), &|_| false)).unwrap();
            assert_eq!(slow.block_on(kafka.verify(&disk)), Ok(()), "byte {at} of index {base}");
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
        let (_, slow, disk) = prepared(seed);
        slow.block_on(take_over(&[AnyFs::new(disk.clone())], DirId(0), &|_| true)).unwrap();
        let mut store = slow
            .block_on(open(
                vec![(DirId(0), AnyFs::new(disk.clone()))],
                &owner(),
                Options::default(),
            ))
            .store;
        let mut dirty = Offset::ZERO;
        let before = assert_indexes_match_segments(&disk, "after the takeover");
        for pass in 1..=8 {
            // With little memory for keys, a pass ends within a segment.
            let key_bytes = [70, 1 << 20][seed as usize % 2];
            let segment_bytes = [1, 1 << 20][seed as usize / 2 % 2];
            let (wall, producers) = (Timestamp(1000 * pass), BTreeSet::new());
            let terms = Box::new(CleanOptions {
                wall,
                delete_retention_ms: 1,
                keeps_tombstones: false,
                producers,
                segment_bytes,
                key_bytes,
            });
            store.start(
                Ticket(pass as u64),
                StoreOp::Clean {
                    log: LogId(0),
                    dirty,
                    until: Offset(END - END % SEGMENT_OFFSETS),
                    peers_cleaned: Offset(i64::MAX),
                    terms,
                },
            );
            let Ok(Stored::Cleaned(cleaned)) = slow.block_on(store.completion()).1 else {
                panic!("seed {seed}: the pass failed")
            };
            dirty = cleaned.dirty;
            let markers =
                assert_indexes_match_segments(&disk, &format!("seed {seed}, pass {pass}"));
            removed_markers += if pass == 8 { before - markers } else { 0 };
        }
    }
    assert!(removed_markers > 50, "{removed_markers}");
}

#[test]
fn recovery_from_an_interrupted_compaction_leaves_the_transaction_indexes_as_kafka_needs_them() {
    for completions in 0.. {
        let (_, slow, disk) = prepared(1);
        slow.block_on(take_over(&[AnyFs::new(disk.clone())], DirId(0), &|_| true)).unwrap();
        let mut store = slow
            .block_on(open(
                vec![(DirId(0), AnyFs::new(disk.clone()))],
                &owner(),
                Options::default(),
            ))
            .store;
        // With little memory for keys, the pass ends within a segment that it merges with earlier
        // ones.
        let (wall, producers) = (Timestamp(1000), BTreeSet::new());
        let terms = CleanOptions {
            wall,
            delete_retention_ms: 1,
            keeps_tombstones: false,
            producers,
            segment_bytes: 1 << 20,
            key_bytes: 70,
        };
        let until = Offset(END - END % SEGMENT_OFFSETS);
        store.start(
            Ticket(1),
            StoreOp::Clean {
                log: LogId(0),
                dirty: Offset::ZERO,
                until,
                peers_cleaned: Offset(i64::MAX),
                terms: Box::new(terms),
            },
        );
        let has_ended = slow.run(store.completion(), completions).is_some();
        drop(store);
        let disk = disk.crash(false);
        slow.block_on(open(
            vec![(DirId(0), AnyFs::new(disk.clone()))],
            &owner(),
            Options::default(),
        ));
        assert_indexes_match_segments(
            &disk,
            &format!("a crash after {completions} disk operations"),
        );
        if has_ended {
            break;
        }
    }
}
