//! Kafka's log directories are served, or else refused before a byte of them changes. klamm's own
//! are never taken for Kafka's.

use crate::process::{PLAIN, Site};
use bytes::Bytes;
use klamm_metadata::controller::record::Record;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::control::{FIRST_CHECKPOINT, QuorumOf, checkpoint};
use klamm_protocol::wire::records::metadata::{
    BeginTransactionRecord, ConfigRecord, DelegationTokenRecord, FeatureLevelRecord,
    MetadataRecord, RegisterBrokerRecord, TopicRecord, ZkMigrationStateRecord,
};
use klamm_server::bootstrap::preflight;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) const SEGMENT: &str = "__cluster_metadata-0/00000000000000000000.log";
const SNAPSHOT_AT_2: &str = "__cluster_metadata-0/00000000000000000002-0000000001.checkpoint";
/// The frame of a record type that Kafka does not have yet.
const UNKNOWN: Bytes = Bytes::from_static(&[1, 99, 0]);

type Files = Vec<(&'static str, Vec<u8>)>;

pub(crate) fn feature(name: &str, feature_level: i16) -> Bytes {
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
pub(crate) fn segment(records: &[Bytes]) -> Vec<u8> {
    let batches = (0..)
        .zip(records)
        .map(|(offset, value)| batch(value.clone()).stamp(Offset(offset), LeaderEpoch(1)));
    batches
        .flat_map(|batch| batch.pieces().flat_map(|piece| piece.to_vec()).collect::<Vec<_>>())
        .collect()
}

fn snapshot(records: &[Bytes]) -> Vec<u8> {
    checkpoint(
        &QuorumOf::default(),
        LeaderEpoch(1),
        Timestamp(1),
        records.iter().cloned().map(batch),
    )
    .to_vec()
}

pub(crate) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths =
        std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| {
        if path.is_dir() {
            contents(&path)
        } else {
            [(path.clone(), std::fs::read(path).expect("a file"))].into()
        }
    };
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

fn tiering_of_t() -> Bytes {
    let (name, value) = ("remote.storage.enable".to_owned(), Some("true".to_owned()));
    Record::Config(ConfigRecord { resource_type: 2, resource_name: "t".to_owned(), name, value })
        .encode(0)
}

#[test]
fn the_tiering_of_a_deleted_topic_is_no_obstacle() {
    let metadata = snapshot(&[feature("metadata.version", 30), tiering_of_t()]);
    let site = formatted_with(
        "deleted-tiered",
        vec![("cleaner-offset-checkpoint", Vec::new()), (SNAPSHOT_AT_2, metadata)],
    );
    assert!(site.run(&mut site.command("check")).unwrap().contains("last written by Apache Kafka"));
}

#[test]
fn kafkas_switch_for_storage_plugins_must_be_removed_before_going_back() {
    let site = formatted_with("plugin-switch", Vec::new());
    let options = [
        "-o",
        "remote.log.storage.system.enable=true",
        "-o",
        "remote.log.storage.url=file:///bucket",
    ];
    assert!(
        site.run(site.command("prepare-for-kafka").args(options))
            .unwrap_err()
            .contains("remove that key")
    );
}

#[test]
fn unsupported_data_is_refused_and_left_unchanged() {
    let (supported, started) =
        (|| feature("metadata.version", 30), || ("cleaner-offset-checkpoint", Vec::new()));
    // The entry for offset 1, followed by the zeros that Kafka preallocates.
    let index = [
        &1_u32.to_be_bytes()[..],
        &u32::try_from(segment(&[supported()]).len()).expect("small").to_be_bytes(),
        &[0; 64],
    ]
    .concat();
    let topic =
        Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: Uuid([5; 16]) }).encode(0);
    let migrating =
        MetadataRecord::ZkMigrationState(ZkMigrationStateRecord { zk_migration_state: 1 })
            .encode(0);
    let registration = RegisterBrokerRecord {
        broker_id: BrokerId(3),
        log_dirs: vec![Uuid([5; 16])],
        ..Default::default()
    };
    let with_another_dir = Record::RegisterBroker(registration).encode(3);
    // Offset, length, checksum and format version of a message.
    let old_message = [&[0; 8][..], &22_u32.to_be_bytes(), &[7; 4], &[1], &[0; 17]].concat();
    let cases: [(&str, Files); 12] = [
        ("no metadata log", vec![started(), ("t-0/partition.metadata", vec![])]),
        (
            "directory.id=BQUFBQUFBQUFBQUFBQUFBQ is missing",
            vec![started(), (SEGMENT, segment(&[supported(), with_another_dir]))],
        ),
        (
            "the feature metadata.version=99",
            vec![(SEGMENT, segment(&[feature("metadata.version", 99)]))],
        ),
        (
            "unknown type 99",
            vec![
                (SNAPSHOT_AT_2, snapshot(&[supported()])),
                (SEGMENT, segment(&[supported(), supported(), UNKNOWN])),
                ("__cluster_metadata-0/00000000000000000000.index", index),
            ],
        ),
        (
            "unknown type 99",
            vec![
                (SNAPSHOT_AT_2, snapshot(&[supported()])[..100].to_vec()),
                (SEGMENT, segment(&[UNKNOWN])),
            ],
        ),
        (
            "ZooKeeper mode",
            vec![("meta.properties", b"version=0\nbroker.id=3\ncluster.id=c\n".to_vec())],
        ),
        ("a migration from ZooKeeper", vec![started(), (SEGMENT, segment(&[migrating]))]),
        (
            "topic t uses tiered storage of a Kafka plugin",
            vec![started(), (SNAPSHOT_AT_2, snapshot(&[supported(), topic, tiering_of_t()]))],
        ),
        ("below 3.7-IV2", vec![started(), (SEGMENT, segment(&[feature("metadata.version", 14)]))]),
        ("older than Kafka 0.11", vec![started(), ("t-0/00000000000000000000.log", old_message)]),
        (
            "an interrupted compaction",
            vec![started(), ("t-0/00000000000000000000.log.swap", vec![])],
        ),
        (
            "an unfinished move",
            vec![
                (".kafka_cleanshutdown", br#"{"version":0,"brokerEpoch":15}"#.to_vec()),
                ("t-0.1f-future/partition.metadata", vec![]),
            ],
        ),
    ];
    for (finding, files) in cases {
        let site = formatted_with("kafkas", files);
        let before = contents(&site.path("data"));
        for command in ["check", "serve"] {
            let output = site.run(&mut site.command(command)).expect_err(finding);
            assert!(output.contains(finding) && !output.contains("ready"), "{finding}: {output}");
        }
        assert!(contents(&site.path("data")) == before, "{finding}: files changed");
    }
}

#[test]
fn kafkas_unserved_metadata_is_kept_and_its_open_transaction_is_aborted() {
    let token = MetadataRecord::DelegationToken(DelegationTokenRecord {
        token_id: "id".to_owned(),
        ..Default::default()
    })
    .encode(0);
    let topic =
        Record::Topic(TopicRecord { name: "unfinished".to_owned(), topic_id: Uuid([5; 16]) })
            .encode(0);
    let log = segment(&[
        feature("metadata.version", 30),
        feature("streams.version", 1),
        token,
        begin_transaction(),
        topic,
    ]);
    let site =
        formatted_with("kept", vec![(SEGMENT, log), ("cleaner-offset-checkpoint", Vec::new())]);
    let report = site.run(&mut site.command("check")).expect("nothing is refused");
    assert!(
        ["last written by Apache Kafka", "streams.version=1", "1 delegation token"]
            .iter()
            .all(|text| report.contains(text)),
        "{report}"
    );

    let mut node = site.spawn(
        site.command("serve").args(["-o", "metadata.log.max.record.bytes.between.snapshots=1"]),
    );
    node.line_after("this broker is unfenced");
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    let files = contents(&site.path("data/__cluster_metadata-0"));
    let (_, newest) = files
        .into_iter()
        .rfind(|(path, _)| path.extension().is_some_and(|it| it == "checkpoint"))
        .expect("a snapshot");
    let image = klamm_metadata::controller::snapshot::decode(&newest.into()).expect("whole").image;
    assert_eq!(
        (
            image.features().get("streams.version"),
            image.preserved().delegation_tokens(),
            image.topics().count()
        ),
        (Some(&1), 1, 0)
    );
    assert!(!preflight::check(&[site.path("data")]).expect("klamm's own").is_kafkas());
}

#[test]
fn nothing_is_taken_over_while_another_process_holds_the_lock() {
    let site = formatted_with("locked", Vec::new());
    let mut running = site.serve();
    running.line_after("this broker is unfenced");
    site.write("data/cleaner-offset-checkpoint", "");
    assert!(site.run(&mut site.command("serve")).expect_err("locked").contains("stop Kafka first"));
    assert!(
        ["cleaner-offset-checkpoint", "broker-epoch"]
            .iter()
            .all(|name| site.path("data").join(name).exists())
    );
}

#[test]
fn a_newer_format_version_is_refused_by_name_and_nothing_is_changed() {
    let site = formatted_with("newer-format", Vec::new());
    let newer = klamm_store::FORMAT_VERSION + 1;
    let file = klamm_store::with_header("format-version", format!("{newer}\n").into());
    site.write("data/format-version", file);
    let before = contents(&site.path("data"));
    for command in ["check", "serve", "repair", "prepare-for-kafka"] {
        let output = site.run(&mut site.command(command)).expect_err(command);
        assert!(output.contains(&format!("format version {newer}")), "{command}: {output}");
        assert_eq!(contents(&site.path("data")), before, "{command}");
    }
}

#[test]
fn a_second_directory_that_does_not_open_is_not_prepared_for_kafka() {
    let site = Site::new("prepare-offline", format!("{PLAIN}log.dirs=a,b\n"));
    site.format().unwrap();
    let mut node = site.serve();
    node.line_after("this broker is unfenced");
    let error = site.run(&mut site.command("prepare-for-kafka")).unwrap_err();
    assert!(error.contains("stop the node first"), "{error}");
    node.signal(Signal::TERM);
    assert!(node.wait().success());

    let version = std::fs::read_to_string(site.path("b/format-version")).unwrap();
    site.write("b/format-version", version + "x");
    let before = contents(&site.path("b"));
    for command in ["check", "prepare-for-kafka"] {
        let error = site.run(&mut site.command(command)).expect_err(command);
        assert!(error.contains("format-version does not match its checksum"), "{error}");
        assert_eq!(contents(&site.path("b")), before, "{command}");
        assert!(site.path("a/format-version").exists());
    }
}

#[test]
fn a_new_cluster_refuses_a_feature_that_it_was_formatted_with_and_cannot_serve() {
    for (name, expected) in [
        ("group.version", "this broker is unfenced"),
        ("future.version", "cannot set future.version"),
    ] {
        let bootstrap = || snapshot(&[feature("metadata.version", 30), feature(name, 1)]);
        let site = formatted_with(name, vec![("bootstrap.checkpoint", bootstrap())]);
        site.write(&format!("data/__cluster_metadata-0/{FIRST_CHECKPOINT}"), bootstrap());
        site.serve().line_after(expected);
    }
}

#[test]
fn what_a_start_does_not_replay_is_no_obstacle() {
    let bootstrap = || snapshot(&[feature("future.version", 1)]);
    let disabled = segment(&[begin_transaction(), UNKNOWN, feature("future.version", 0)]);
    let site =
        formatted_with("not-replayed-2", vec![(SNAPSHOT_AT_2, bootstrap()), (SEGMENT, disabled)]);
    preflight::check(&[site.path("data"), site.path("absent")]).unwrap();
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
                assert_eq!(
                    preflight::check(&dirs)
                        .map(|found| found.is_kafkas())
                        .map_err(|why| format!("{why:#}")),
                    Ok(false),
                    "{} at {at}",
                    path.display()
                );
            }
        }
        std::fs::write(&path, good).expect("ours");
    }
}
