//! Seeded mutation fuzzing of the workspace's own parsers. It lives in this package because no
//! other one depends on all of them.
//!
//! `KLAMM_FUZZ_SECONDS=600 cargo test -p klamm-jepsen --test it fuzz:: -- --nocapture` runs each
//! target for ten minutes.

mod engine;

use bytes::Bytes;
use engine::fuzz;
use klamm_checker::edn::{EdnOps, write_edn_line};
use klamm_checker::history::{History, JsonLines, Op};
use klamm_coordinator::groups::Rebuilt;
use klamm_coordinator::groups::consumer::{Change, Current, Subscription};
use klamm_coordinator::groups::group::{MemberId, Snapshot, SnapshotMember};
use klamm_coordinator::groups::offsets::Committed;
use klamm_coordinator::groups::records::{self, Event};
use klamm_log::log::checkpoint;
use klamm_log::log::epochs::Epochs;
use klamm_log::log::producers::Producers;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::{Record, record, snapshot};
use klamm_metadata::quorum::ElectionState;
use klamm_net::config::properties;
use klamm_protocol::id::{
    BrokerId, DirId, LeaderEpoch, LogId, Offset, PartitionIndex, ProducerEpoch, ProducerId,
    Sequence, Ticket, Uuid,
};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Header, Identity, Payload, Records};
use klamm_protocol::wire::records::control::{self, QuorumOf};
use klamm_protocol::wire::records::metadata::{
    ConfigRecord, FeatureLevelRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use klamm_protocol::wire::{Frame, structure};
use klamm_protocol::{ApiKey, decode_request, decode_response, encode_request, encode_response};
use klamm_store::{self as store, MetaProperties, Opened, Options, contract};
use klamm_sys::fs::Disk;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const TOPIC: Uuid = Uuid([5; 16]);
const TIME: Timestamp = Timestamp(1_700_000_000_000);

fn texts(samples: &[&str]) -> Vec<Vec<u8>> {
    samples.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The files in `folder`, in order.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder)
        .expect("the folder exists")
        .map(|entry| entry.expect("it is readable").path());
    paths.map(|path| (path.clone(), fs::read(path).expect("it is readable"))).collect()
}

/// Frames that real clients and Kafka sent in `direction`, with API and version.
fn captured(direction: &str) -> Vec<(ApiKey, i16, Vec<u8>)> {
    let text = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/it/frames"))
        .into_values()
        .flatten()
        .collect();
    let frame = |line: &str| {
        let [name, version, sent, hex] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not a frame: {line}")
        };
        let version = version.parse().expect("a version");
        let api = ApiKey::ALL.iter().find(|api| {
            sent == direction && api.name() == name && api.versions().contains(&version)
        })?;
        Some((
            *api,
            version,
            (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
                .collect(),
        ))
    };
    String::from_utf8(text).expect("text files").lines().filter_map(frame).collect()
}

fn body(frame: &Frame) -> Bytes {
    frame.bytes().expect("it is in memory").slice(4..)
}

#[test]
fn requests() {
    let mut samples: Vec<_> = captured("request").into_iter().map(|(_, _, frame)| frame).collect();
    // For what no client sends: zeros and ones are empty or short requests of most APIs.
    for (api, version) in
        ApiKey::ALL.iter().flat_map(|api| api.versions().map(move |version| (api, version)))
    {
        let header =
            [api.number().to_be_bytes(), version.to_be_bytes(), [0; 2], [0; 2], [0xff; 2], [0; 2]]
                .concat();
        let filled = [0, 1, 2].map(|byte| [&header[..11], &[byte; 200]].concat());
        samples.extend(
            filled.into_iter().filter(|frame| decode_request(frame.clone().into()).is_ok()),
        );
    }
    fuzz("requests", 20_000, samples, |input| {
        let Ok((header, request)) = decode_request(Bytes::copy_from_slice(input)) else {
            return false;
        };
        assert_eq!(decode_request(body(&encode_request(&header, &request))), Ok((header, request)));
        true
    });
}

#[test]
fn responses() {
    let with_api = |(api, version, frame): (ApiKey, i16, Vec<u8>)| {
        // A broker that lacks a version of ApiVersions returns UNSUPPORTED_VERSION in version 0.
        let version =
            if api == ApiKey::ApiVersions && frame[4..6] == [0, 35] { 0 } else { version };
        [&[api.number().to_be_bytes()[1], version.to_be_bytes()[1]][..], &frame].concat()
    };
    fuzz("responses", 20_000, captured("response").into_iter().map(with_api).collect(), |input| {
        let [key, version, frame @ ..] = input else { return false };
        let version = i16::from(*version);
        let Some(api) =
            ApiKey::from_number((*key).into()).filter(|api| api.versions().contains(&version))
        else {
            return false;
        };
        let Ok((correlation, response)) =
            decode_response(api, version, Bytes::copy_from_slice(frame))
        else {
            return false;
        };
        assert_eq!(
            decode_response(api, version, body(&encode_response(correlation, version, &response))),
            Ok((correlation, response))
        );
        true
    });
}

fn bytes_of(batch: &Batch) -> Vec<u8> {
    batch.pieces().flat_map(|piece| piece.iter().copied()).collect()
}

fn batch(codec: Compression, payloads: impl IntoIterator<Item = Payload>) -> Batch {
    let mut builder = BatchBuilder::new(codec, None);
    payloads.into_iter().for_each(|payload| builder.push(TIME, &payload));
    builder.finish(Identity { id: ProducerId(7), epoch: ProducerEpoch(0), sequence: Sequence(0) })
}

/// Corrects the checksums of the batches in `input`, so that mutations reach what is parsed after
/// them.
fn with_checksums(input: &[u8]) -> Bytes {
    let mut bytes = input.to_vec();
    let mut rest = &mut bytes[..];
    while let Some(length) = rest.get(8..).and_then(<[u8]>::first_chunk) {
        let end = u32::from_be_bytes(*length) as usize + 12;
        let Some((batch, after)) = rest.split_at_mut_checked(end).filter(|_| end >= 21) else {
            break;
        };
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        rest = after;
    }
    bytes.into()
}

#[test]
fn the_largest_base_offset_does_not_overflow() {
    let batch = contract::batch(i64::MAX, 0, 3, 1000, 2);
    assert_eq!(batch.header().next_offset().0, i64::MAX);
    assert_eq!(Records::of(&batch, 1 << 20).expect("uncompressed").flatten().count(), 3);
}

#[test]
fn record_batches() {
    let header = Header { name: "h".into(), value: Some("v".into()) };
    let payload = Payload {
        key: Some("key".into()),
        value: Some("value ".repeat(9).into()),
        headers: vec![header],
    };
    let codecs = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];
    let samples = codecs.map(|codec| {
        bytes_of(&batch(codec, [payload.clone(), Payload::default(), payload.clone()]))
    });
    fuzz("record_batches", 5_000, samples.into(), |input| {
        let mut input = input.to_vec();
        if let Some(length) = input.len().checked_sub(12) {
            input[8..12].copy_from_slice(&u32::try_from(length).expect("short").to_be_bytes());
        }
        let bytes = with_checksums(&input);
        // As a stored batch is read: without the checks of a produce request.
        let count = |batch: Batch| {
            Records::of(&batch, 128 << 20)
                .ok()
                .map(|records| records.take_while(Result::is_ok).count())
        };
        let readable = Batch::first(&bytes).ok().and_then(count);
        let Ok(batch) = Batch::produced(&bytes).and_then(structure::checked) else { return false };
        assert_eq!(
            readable,
            usize::try_from(batch.header().records).ok(),
            "an accepted batch is readable"
        );
        true
    });
}

#[test]
fn coordinator_records() {
    let (group, id) = (|| "g".to_owned(), MemberId::new("m"));
    let subscription = Bytes::from_static(b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff");
    let member = SnapshotMember {
        id: id.to_string(),
        instance: Some("i".to_owned()),
        client: Default::default(),
        rebalance_ms: 1,
        session_ms: 1,
        assignment: subscription.clone(),
        subscription,
    };
    let classic = Snapshot {
        protocol_type: "consumer".to_owned(),
        protocol: Some("range".to_owned()),
        members: vec![member],
        ..Default::default()
    };
    let committed = Committed {
        offset: Offset(1),
        leader_epoch: LeaderEpoch(0),
        metadata: group(),
        at: TIME,
        expires: Timestamp::NONE,
        topic: TOPIC,
    };
    let changes = [
        Change::Member(
            id.clone(),
            Some(Subscription { topics: ["t".to_owned()].into(), ..Default::default() }),
        ),
        Change::Target(id.clone(), Some([(TOPIC, [PartitionIndex(0)].into())].into())),
        Change::Current(
            id.clone(),
            Some(Current {
                assigned: [(TOPIC, [(PartitionIndex(0), 1)].into())].into(),
                ..Default::default()
            }),
        ),
        Change::Member(id, None),
        Change::Epoch(None),
    ];
    let mut events = vec![
        Event::Group { group: group(), value: Some(classic) },
        Event::Offset {
            group: group(),
            topic: "t".to_owned(),
            partition: PartitionIndex(0),
            value: Some(committed),
        },
    ];
    events.extend(changes.map(|change| Event::Consumer { group: group(), change }));
    fuzz(
        "coordinator_records",
        5_000,
        vec![bytes_of(&batch(Compression::None, events.iter().map(records::encode)))],
        |input| {
            Batch::all(&with_checksums(input))
                .is_ok_and(|batches| Rebuilt::of(&batches) != Rebuilt::of([]))
        },
    );
}

#[test]
fn metadata_snapshots() {
    let replicas = vec![BrokerId(1)];
    let partition = PartitionRecord {
        topic_id: TOPIC,
        isr: replicas.clone(),
        leader: BrokerId(1),
        directories: vec![TOPIC],
        replicas,
        ..Default::default()
    };
    let records = [
        Record::FeatureLevel(FeatureLevelRecord {
            name: "metadata.version".to_owned(),
            feature_level: 25,
        }),
        Record::RegisterBroker(RegisterBrokerRecord {
            broker_id: BrokerId(1),
            end_points: vec![Default::default()],
            ..Default::default()
        }),
        Record::Topic(TopicRecord { name: "t".to_owned(), topic_id: TOPIC }),
        Record::Partition(partition),
        Record::Config(ConfigRecord {
            resource_type: 2,
            resource_name: "t".to_owned(),
            name: "retention.ms".to_owned(),
            value: Some("1".to_owned()),
        }),
    ];
    let quorum = QuorumOf { version: 1, voters: vec![Default::default()] };
    let sample =
        control::checkpoint(&quorum, LeaderEpoch(1), TIME, [record::batch(&records, TIME)]);
    fuzz("metadata_snapshots", 5_000, vec![sample.to_vec()], |input| {
        snapshot::decode(&with_checksums(input)).is_ok()
    });
}

#[test]
fn producer_snapshots() {
    let mut producers = Producers::default();
    let appended = batch(Compression::None, [Payload::default()]);
    (0..3).for_each(|offset| {
        producers.replay(appended.stamp(Offset(offset), LeaderEpoch(0)).header())
    });
    fuzz("producer_snapshots", 10_000, vec![producers.encode().to_vec()], |input| {
        let Some((start, rest)) = input.split_at_checked(6) else {
            return Producers::decode(Bytes::copy_from_slice(input)).is_ok();
        };
        let Ok(read) = Producers::decode(
            [&start[..2], &crc32c::crc32c(rest).to_be_bytes(), rest].concat().into(),
        ) else {
            return false;
        };
        assert_eq!(Producers::decode(read.encode()), Ok(read));
        true
    });
}

fn owner() -> store::Identity {
    store::Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

#[test]
fn checkpoints() {
    let election = ElectionState {
        epoch: LeaderEpoch(3),
        leader: Some(BrokerId(1)),
        voted: Some((BrokerId(1), TOPIC)),
        is_catching_up: true,
    }
    .encode();
    let meta = MetaProperties { owner: owner(), directory: TOPIC }.encode();
    fuzz(
        "checkpoints",
        20_000,
        texts(&["0\n2\na-b 0 7\nt 12 99\n", "0\n2\n1 0\n4 17\n", &election, &meta]),
        |input| {
            let text = String::from_utf8_lossy(input);
            [
                checkpoint::decode(&text)
                    .inspect(|read| {
                        assert_eq!(
                            checkpoint::decode(&checkpoint::encode(read)).as_ref(),
                            Some(read)
                        )
                    })
                    .is_some(),
                Epochs::decode(&text)
                    .inspect(|read| assert_eq!(Epochs::decode(&read.encode()).as_ref(), Some(read)))
                    .is_some(),
                ElectionState::decode(&text)
                    .inspect(|read| {
                        assert_eq!(ElectionState::decode(&read.encode()).as_ref(), Ok(read))
                    })
                    .is_ok(),
                MetaProperties::decode(&text).is_ok(),
            ]
            .contains(&true)
        },
    );
}

/// Opens the store in `root`, runs `ops` and drops it, as in a crash. Returns whether it found a
/// readable log.
fn run_store(root: &Path, ops: Vec<StoreOp>) -> bool {
    // Dropping the runtime waits for the file operations that are under way.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .max_blocking_threads(1)
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let disk = klamm_sys::fs::AnyFs::new(Disk::new(root).expect("the folder is writable"));
        if !ops.is_empty() {
            store::format(&disk, &MetaProperties { owner: owner(), directory: TOPIC })
                .await
                .expect("the folder is empty");
        }
        let Opened { mut store, dirs } =
            store::open(vec![(DirId(0), disk)], &owner(), Options::default()).await;
        for (ticket, op) in (0..).map(Ticket).zip(ops) {
            store.start(ticket, op);
            store.completion().await.1.expect("the disk works");
        }
        let Some(Ok(log)) =
            dirs[0].1.as_ref().ok().and_then(|dir| dir.logs.first()).map(|found| &found.state)
        else {
            return false;
        };
        assert!(
            log.start <= log.end && log.segments.is_sorted_by(|a, b| a.base < b.base),
            "{log:?}"
        );
        true
    })
}

/// The first byte of an input says which file of a log the rest replaces, and whether the checksums
/// in it are corrected.
#[test]
fn segment_recovery() {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("fuzz-segments-{}", std::process::id()));
    let (log, folder) = (LogId(0), root.join("t-0"));
    let append = |at: i64| StoreOp::Append {
        log,
        at: Offset(at),
        batches: [at, at + 2].map(|base| contract::batch(base, 1, 2, base, 8)).into(),
    };
    let create = StoreOp::Create { log, dir: DirId(0), name: "t-0".to_owned(), topic: TOPIC };
    run_store(
        &root,
        vec![
            create,
            append(0),
            StoreOp::Roll { log, at: Offset(4) },
            append(4),
            StoreOp::Sync { log },
        ],
    );
    let sound = files(&folder);
    let samples = (0..)
        .step_by(2)
        .zip(sound.values())
        .map(|(which, bytes)| [&[which][..], bytes].concat())
        .collect();
    fuzz("segment_recovery", 60, samples, |input| {
        let [which, contents @ ..] = input else { return false };
        // Recovery may have renamed the folder, or added files.
        let folders = fs::read_dir(&root)
            .expect("it exists")
            .map(|entry| entry.expect("it is readable").path())
            .filter(|path| path.is_dir());
        folders.for_each(|path| fs::remove_dir_all(path).expect("it is writable"));
        fs::create_dir(&folder).expect("it is writable");
        let contents = if which % 2 == 0 {
            with_checksums(contents)
        } else {
            Bytes::copy_from_slice(contents)
        };
        for (at, (path, bytes)) in sound.iter().enumerate() {
            fs::write(
                path,
                if at == usize::from(which / 2) % sound.len() { &contents[..] } else { bytes },
            )
            .expect("it is writable");
        }
        run_store(&root, Vec::new())
    });
    fs::remove_dir_all(&root).expect("it is writable");
}

#[test]
fn properties_files() {
    let samples = texts(&["# comment\nnode.id=1\nlog.dirs : /a,\\\n  /b\r\n! more\nkey\\ \
                           with\\=signs \\u00e9\\t\nempty\n"]);
    fuzz("properties_files", 20_000, samples, |input| {
        properties::parse(&String::from_utf8_lossy(input)).is_ok()
    });
}

/// The first operations of a real run.
fn history() -> String {
    include_str!("../../../check/tests/it/real/three-nodes.jsonl")
        .split_inclusive('\n')
        .take(12)
        .collect()
}

fn is_history<E>(ops: impl Iterator<Item = Result<Op, E>>) -> bool {
    ops.collect::<Result<_, _>>().is_ok_and(|ops| History::new(ops).is_ok())
}

#[test]
fn edn_histories() {
    let mut written = Vec::new();
    JsonLines::new(history().as_bytes()).for_each(|op| {
        write_edn_line(&op.expect("it is valid"), &mut written).expect("it is in memory")
    });
    let other = r#"[#jepsen.history.Op{:process :nemesis, :type :info, :f :kill, :time 1, :value #{"n\"1" \a 1.5 2N (nil true)}} ; comment
        #_ {:skipped 1}]"#;
    fuzz("edn_histories", 3_000, vec![written, other.into()], |input| {
        is_history(EdnOps::new(&String::from_utf8_lossy(input)))
    });
}

#[test]
fn json_histories() {
    fuzz("json_histories", 3_000, vec![history().into()], |input| {
        is_history(JsonLines::new(input))
    });
}
