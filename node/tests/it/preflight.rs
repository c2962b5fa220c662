//! A log directory with Kafka's data is refused before a byte of it changes; klamm's own never is.

use crate::process::{PLAIN, Site};
use bytes::Bytes;
use klamm::preflight;
use klamm_core::controller::record::Record;
use klamm_core::id::{LeaderEpoch, Offset};
use klamm_core::time::Timestamp;
use klamm_core::wire::batch::{Batch, Compression};
use klamm_core::wire::record::{BatchBuilder, Identity, Payload};
use klamm_core::wire::records::control::{FIRST_CHECKPOINT, QuorumOf, checkpoint};
use klamm_core::wire::records::metadata::{BeginTransactionRecord, FeatureLevelRecord};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";
const SNAPSHOT_AT_2: &str = "__cluster_metadata-0/00000000000000000002-0000000001.checkpoint";
/// The frame of a `DelegationTokenRecord`.
const TOKEN: Bytes = Bytes::from_static(&[1, 10, 0]);

type Files = Vec<(&'static str, Vec<u8>)>;

fn feature(name: &str, feature_level: i16) -> Bytes {
    Record::FeatureLevel(FeatureLevelRecord { name: name.to_owned(), feature_level }).encode(0)
}

fn begin_transaction() -> Bytes {
    Record::BeginTransaction(BeginTransactionRecord::default()).encode(0)
}

fn batch(value: Bytes) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(1), &Payload { value: Some(value), ..Payload::default() });
    builder.finish(Identity::NONE)
}

/// A segment from offset 0, with one batch for each record.
fn segment(records: &[Bytes]) -> Vec<u8> {
    let batches = (0..).zip(records).map(|(offset, value)| batch(value.clone()).stamp(Offset(offset), LeaderEpoch(1)));
    batches.flat_map(|batch| batch.pieces().flat_map(|piece| piece.to_vec()).collect::<Vec<_>>()).collect()
}

fn snapshot(records: &[Bytes]) -> Vec<u8> {
    checkpoint(&QuorumOf::default(), LeaderEpoch(1), Timestamp(1), records.iter().cloned().map(batch)).to_vec()
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| if path.is_dir() { contents(&path) } else { [(path.clone(), std::fs::read(path).expect("a file"))].into() };
    paths.flat_map(read).collect()
}

fn formatted_with(name: &str, files: Files) -> Site {
    let site = Site::new(name, PLAIN);
    site.format().expect("valid");
    for (name, bytes) in files {
        site.write(&format!("data/{name}"), bytes);
    }
    site
}

#[test]
fn kafkas_data_is_refused_untouched() {
    let (supported, started) = (|| feature("metadata.version", 30), || ("cleaner-offset-checkpoint", Vec::new()));
    // The entry for offset 1, followed by the zeros that Kafka preallocates.
    let index = [&1_u32.to_be_bytes()[..], &u32::try_from(segment(&[supported()]).len()).expect("small").to_be_bytes(), &[0; 64]].concat();
    let cases: [(&str, Files); 9] = [
        ("a metadata transaction", vec![(SEGMENT, segment(&[begin_transaction()]))]),
        ("the feature share.version=1", vec![(SNAPSHOT_AT_2, snapshot(&[supported(), feature("share.version", 1)]))]),
        ("the feature metadata.version=99", vec![(SEGMENT, segment(&[feature("metadata.version", 99)]))]),
        (
            "delegation tokens",
            vec![
                (SNAPSHOT_AT_2, snapshot(&[supported()])),
                (SEGMENT, segment(&[supported(), supported(), TOKEN])),
                ("__cluster_metadata-0/00000000000000000000.index", index),
            ],
        ),
        ("delegation tokens", vec![(SNAPSHOT_AT_2, snapshot(&[supported()])[..100].to_vec()), (SEGMENT, segment(&[TOKEN]))]),
        ("aborted transactions", vec![("payments-0/00000000000000000000.txnindex", vec![0; 34])]),
        ("the state of transactions", vec![started(), ("broker-epoch", vec![]), ("__transaction_state-7/partition.metadata", vec![])]),
        ("partitions last written by a Kafka broker", vec![started(), ("payments-0/partition.metadata", vec![])]),
        (
            "partitions last written by a Kafka broker",
            vec![
                (".kafka_cleanshutdown", br#"{"version":0,"brokerEpoch":15}"#.to_vec()),
                ("broker-epoch", vec![]),
                ("payments-0/partition.metadata", vec![]),
            ],
        ),
    ];
    for (finding, files) in cases {
        let site = formatted_with("kafkas", files);
        let before = contents(&site.path("data"));
        let mut node = site.serve();
        node.line_after("holds Apache Kafka data");
        assert!(!node.wait().success());
        assert!(node.output().contains(finding) && !node.output().contains("ready"), "{finding}: {}", node.output());
        assert!(contents(&site.path("data")) == before, "{finding}: files changed");
    }
}

#[test]
fn what_a_start_does_not_replay_is_no_obstacle() {
    let bootstrap = || snapshot(&[feature("share.version", 1)]);
    let formatted_by_kafka = formatted_with("not-replayed", vec![("bootstrap.checkpoint", bootstrap())]);
    formatted_by_kafka.write(&format!("data/__cluster_metadata-0/{FIRST_CHECKPOINT}"), bootstrap());
    formatted_by_kafka.serve().line_after("this broker is unfenced");

    let disabled = segment(&[begin_transaction(), TOKEN, feature("share.version", 0)]);
    let site = formatted_with("not-replayed-2", vec![(SNAPSHOT_AT_2, bootstrap()), (SEGMENT, disabled)]);
    assert_eq!(preflight::check(&[site.path("data"), site.path("absent")]), Ok(()));
}

#[test]
fn damage_to_klamms_own_files_is_left_to_recovery() {
    let site = formatted_with("own", Vec::new());
    let mut node = site.serve();
    node.line_after("this broker is unfenced");
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    // A client may create a topic of this name.
    site.write("data/__transaction_state-0/partition.metadata", "");
    let dirs = [site.path("data")];
    // Megabytes of zeros that nothing reads.
    std::fs::remove_file(site.path("data/spare-space.tmp")).expect("the node made it");
    for (path, good) in contents(&dirs[0]) {
        for at in 0..good.len() {
            let mut flipped = good.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped[..], &good[..at]] {
                std::fs::write(&path, damaged).expect("ours");
                assert_eq!(preflight::check(&dirs), Ok(()), "{} at {at}", path.display());
            }
        }
        std::fs::write(&path, good).expect("ours");
    }
}
