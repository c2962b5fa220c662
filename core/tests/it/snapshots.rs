//! Snapshots of the metadata log (KIP-630): when they are written, loaded and sent, and how they
//! replace old metadata.

use crate::answer;
use crate::bench::{Bench, NODE};
use crate::trio::{Trio, flip};
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::store::StoreOp;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::passes;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::fetch_snapshot::{
    self as api, FetchSnapshotRequest, PartitionSnapshot, PartitionSnapshotResult, TopicSnapshot,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use std::time::Duration;

const TINY: &[(&str, &str)] = &[
    ("metadata.log.max.record.bytes.between.snapshots", "1"),
    ("metadata.max.retention.bytes", "0"),
    ("internal.metadata.log.segment.bytes", "100"),
];

fn create(bench: &mut Bench, name: &str) {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    };
    let created = answer!(
        CreateTopics,
        bench.ask(
            7,
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
        )
    );
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE, "{name}");
}

fn topics(bench: &mut Bench) -> Vec<String> {
    let all =
        answer!(Metadata, bench.ask(12, MetadataRequest { topics: None, ..Default::default() }));
    all.topics.into_iter().filter_map(|topic| topic.name).collect()
}

fn snapshots(bench: &Bench) -> Vec<SnapshotId> {
    bench.files().filter_map(SnapshotId::of_file).collect()
}

#[test]
fn a_node_starts_from_its_snapshot_and_the_log_after_it() {
    let mut bench = Bench::new(TINY);
    for name in ["a", "b", "c", "d"] {
        create(&mut bench, name);
    }
    let kept = snapshots(&bench);
    assert_eq!(kept.len(), 1, "the older ones and their part of the log are deleted: {kept:?}");
    assert_eq!(bench.start_of("__cluster_metadata-0"), kept[0].end);
    let before = bench.broker.committed_metadata().1.clone();
    bench.crash();
    assert_eq!(topics(&mut bench), ["a", "b", "c", "d"]);
    assert_eq!(before.next_producer_id(), bench.broker.committed_metadata().1.next_producer_id());
    create(&mut bench, "e");
    assert_eq!(bench.produce("a", 1, 3), ErrorCode::NONE);
    bench.crash();
    assert_eq!(topics(&mut bench), ["a", "b", "c", "d", "e"]);
}

#[test]
fn a_corrupt_snapshot_is_skipped_while_the_log_is_complete() {
    passes!("a metadata snapshot is corrupt at startup");
    let mut bench = Bench::new(&[("metadata.log.max.record.bytes.between.snapshots", "1")]);
    create(&mut bench, "a");
    let damaged = snapshots(&bench);
    for id in &damaged {
        bench.damage(&id.file());
    }
    bench.crash();
    assert_eq!(topics(&mut bench), ["a"]);
    assert!(
        !snapshots(&bench).iter().any(|id| damaged.contains(id)),
        "nothing needs the damaged ones any more"
    );
    assert!(
        bench.notes.iter().any(|note| note.contains("ignoring the corrupt metadata snapshot")),
        "{:?}",
        bench.notes
    );
}

#[test]
fn a_node_with_only_corrupt_snapshots_below_its_log_does_not_start() {
    let mut bench = Bench::new(TINY);
    create(&mut bench, "a");
    for id in snapshots(&bench) {
        bench.damage(&id.file());
    }
    bench.crash();
    assert!(
        bench.halted.as_ref().is_some_and(|why| why.contains("no valid snapshot")),
        "{:?}",
        bench.halted
    );
}

#[test]
fn a_snapshot_beyond_the_log_end_replaces_the_log() {
    let mut bench = Bench::new(&[("metadata.log.max.record.bytes.between.snapshots", "1")]);
    create(&mut bench, "a");
    // One for each change, unless the one before is still being written: then the next change makes
    // it.
    create(&mut bench, "last");
    let newest = *snapshots(&bench).last().expect("there was more than one change");
    bench.truncate("__cluster_metadata-0", 1);
    bench.crash();
    assert_eq!(topics(&mut bench)[0], "a");
    assert_eq!(
        bench.start_of("__cluster_metadata-0"),
        newest.end,
        "the log begins where the snapshot ends"
    );
    create(&mut bench, "b");
}

#[test]
fn the_snapshot_interval_applies_only_if_there_are_new_records() {
    let mut bench = Bench::new(&[
        ("metadata.log.max.snapshot.interval.ms", "5000"),
        ("log.retention.check.interval.ms", "60000"),
    ]);
    create(&mut bench, "a");
    assert!(snapshots(&bench).is_empty());
    // In steps, because a broker without heartbeats is fenced, which adds a record.
    let wait =
        |bench: &mut Bench, seconds| (0..seconds).for_each(|_| bench.jump(Duration::from_secs(1)));
    wait(&mut bench, 60);
    assert_eq!(snapshots(&bench).len(), 1);
    wait(&mut bench, 500);
    assert_eq!(snapshots(&bench).len(), 1, "there is nothing new");
    wait(&mut bench, 120);
    assert_eq!(snapshots(&bench).len(), 2, "the controller records the time after ten minutes");
}

fn piece(
    bench: &mut Bench,
    change: impl FnOnce(&mut FetchSnapshotRequest, &mut PartitionSnapshot),
) -> PartitionSnapshotResult {
    let id = *snapshots(bench).last().expect("a snapshot");
    let mut partition = PartitionSnapshot {
        partition: PartitionIndex(0),
        current_leader_epoch: LeaderEpoch(1),
        snapshot_id: api::SnapshotId { end_offset: id.end, epoch: id.epoch },
        ..Default::default()
    };
    let mut request = FetchSnapshotRequest { max_bytes: 100, ..Default::default() };
    change(&mut request, &mut partition);
    request.topics =
        vec![TopicSnapshot { name: "__cluster_metadata".to_owned(), partitions: vec![partition] }];
    let mut response = answer!(FetchSnapshot, bench.ask_by(NODE, 1, request));
    assert_eq!(response.error_code, ErrorCode::NONE);
    response.topics.remove(0).partitions.remove(0)
}

/// Seed 183 of three nodes: a lagging replica had to restart with a newer snapshot each time.
#[test]
fn a_snapshot_that_is_being_fetched_is_retained() {
    let mut bench = Bench::in_cluster(TINY, |_| ());
    create(&mut bench, "a");
    let id = *snapshots(&bench).last().expect("a snapshot");
    assert_eq!(piece(&mut bench, |_, _| ()).error_code, ErrorCode::NONE);
    for name in ["b", "c"] {
        create(&mut bench, name);
    }
    assert!(snapshots(&bench).contains(&id), "its reader must come to its end");
    (0..61).for_each(|_| bench.jump(Duration::from_secs(1)));
    create(&mut bench, "d");
    create(&mut bench, "e");
    assert!(!snapshots(&bench).contains(&id), "it is no longer being read");
}

#[test]
fn snapshot_chunks_are_bounded_and_their_positions_are_checked() {
    let mut bench =
        Bench::in_cluster(&[("metadata.log.max.record.bytes.between.snapshots", "1")], |_| ());
    create(&mut bench, "a");
    let mut whole = Vec::new();
    loop {
        let got = piece(&mut bench, |_, asked| asked.position = whole.len() as i64);
        assert_eq!((got.error_code, got.position), (ErrorCode::NONE, whole.len() as i64));
        assert!(got.unaligned_records.len() <= 100);
        whole.extend_from_slice(&got.unaligned_records.bytes().expect("bytes"));
        if whole.len() as i64 == got.size {
            break;
        }
    }
    let id = *snapshots(&bench).last().expect("a snapshot");
    assert!(*bench.file(&id.file()) == whole, "the pieces are not the file");
    let size = whole.len() as i64;
    for position in [-1, size, size + 1] {
        assert_eq!(
            piece(&mut bench, |_, asked| asked.position = position).error_code,
            ErrorCode::POSITION_OUT_OF_RANGE,
            "{position}"
        );
    }
    let other = |asked: &mut PartitionSnapshot| {
        asked.snapshot_id.end_offset = Offset(asked.snapshot_id.end_offset.0 + 1)
    };
    assert_eq!(
        piece(&mut bench, |_, asked| other(asked)).error_code,
        ErrorCode::SNAPSHOT_NOT_FOUND
    );
    for (epoch, code) in [(0, ErrorCode::FENCED_LEADER_EPOCH), (9, ErrorCode::UNKNOWN_LEADER_EPOCH)]
    {
        let refused = piece(&mut bench, |_, asked| asked.current_leader_epoch = LeaderEpoch(epoch));
        assert_eq!(
            (refused.error_code, refused.current_leader.leader_epoch),
            (code, LeaderEpoch(1))
        );
    }
    let foreign =
        FetchSnapshotRequest { cluster_id: Some("another".to_owned()), ..Default::default() };
    assert_eq!(
        answer!(FetchSnapshot, bench.ask_by(NODE, 1, foreign)).error_code,
        ErrorCode::INCONSISTENT_CLUSTER_ID
    );
    assert_eq!(
        answer!(FetchSnapshot, bench.ask_by(NODE, 1, FetchSnapshotRequest::default())).error_code,
        ErrorCode::INVALID_REQUEST
    );
}

#[test]
fn a_replica_behind_the_log_start_installs_the_leaders_snapshot() {
    let in_pieces = [TINY, &[("controller.quorum.fetch.snapshot.max.bytes", "100")]].concat();
    let mut trio = Trio::new(&in_pieces);
    trio.kill(3);
    trio.advance(Duration::from_secs(3));
    trio.create("first", 2, &[]);
    let kept = trio.metadata_start(1);
    for name in ["a", "b", "c", "d"] {
        trio.create(name, 2, &[]);
    }
    assert_eq!(trio.metadata_start(1), kept, "a replica that lags slightly needs no snapshot");
    trio.advance(Duration::from_secs(3));
    trio.create("later", 2, &[]);
    let begun = trio.metadata_start(3);
    trio.start(3);
    trio.advance(Duration::from_secs(10));
    assert!(trio.metadata_start(3) > begun, "its log is restarted");
    assert!(
        trio.broker(3).committed_metadata().1 == trio.broker(1).committed_metadata().1,
        "it has other metadata than its leader"
    );
    // From there on it follows the log, and restarts from the fetched snapshot.
    trio.create("e", 3, &[]);
    trio.kill(3);
    trio.start(3);
    trio.advance(Duration::from_secs(10));
    assert!(trio.broker(3).committed_metadata().1.topic("e").is_some());
}

/// Node 3 is down, and behind its leader's log start offset. Also returns its own log start offset.
fn with_lagging_voter() -> (Trio, Offset) {
    let mut trio = Trio::new(&[TINY, &[("controlled.shutdown.enable", "false")]].concat());
    trio.kill(3);
    for name in ["a", "b", "c"] {
        trio.advance(Duration::from_secs(3));
        trio.create(name, 2, &[]);
    }
    let begun = trio.metadata_start(3);
    (trio, begun)
}

fn pieces(response: &mut Response) -> impl Iterator<Item = &mut PartitionSnapshotResult> {
    let topics = if let Response::FetchSnapshot(response) = response {
        &mut response.topics[..]
    } else {
        &mut []
    };
    topics.iter_mut().flat_map(|topic| &mut topic.partitions)
}

/// Node 3 installs no snapshot while the responses are modified, and one afterwards. Returns its
/// log lines.
fn log_of_retried_snapshot_fetch(change: fn(&mut Response)) -> String {
    let (mut trio, begun) = with_lagging_voter();
    trio.tamper(3, Some(change));
    trio.start(3);
    trio.advance(Duration::from_secs(5));
    assert_eq!(trio.metadata_start(3), begun, "its log stays");
    assert!(trio.broker(3).committed_metadata().1.topic("a").is_none());
    trio.tamper(3, None);
    trio.advance(Duration::from_secs(10));
    assert!(trio.metadata_start(3) > begun, "its log is restarted");
    assert!(
        trio.broker(3).committed_metadata().1 == trio.broker(1).committed_metadata().1,
        "it has other metadata than its leader"
    );
    trio.notes.into_iter().filter(|(node, _)| *node == 3).map(|(_, text)| text + "\n").collect()
}

#[test]
fn a_snapshot_corrupted_in_transit_is_rejected_and_fetched_again() {
    passes!("a fetched snapshot is corrupt");
    let said = log_of_retried_snapshot_fetch(|response| {
        pieces(response).for_each(|piece| flip(&mut piece.unaligned_records))
    });
    assert!(
        said.lines().any(|line| line.starts_with("the leader's metadata snapshot")
            && line.contains("is corrupt")),
        "{said}"
    );
}

#[test]
fn a_snapshot_fetch_restarts_when_a_chunk_is_refused() {
    passes!("a chunk of a snapshot is refused");
    let said = log_of_retried_snapshot_fetch(|response| {
        pieces(response).for_each(|piece| piece.error_code = ErrorCode::SNAPSHOT_NOT_FOUND)
    });
    assert!(
        !said.contains("corrupt") && !said.contains("invalid"),
        "a leader may well have a newer one by now: {said}"
    );
}

#[test]
fn a_snapshot_saved_during_shutdown_is_installed_at_the_next_startup() {
    passes!("a snapshot came too late to be of use");
    let (mut trio, begun) = with_lagging_voter();
    trio.hold(
        3,
        |op| matches!(op, StoreOp::Save { name, .. } if SnapshotId::of_file(name).is_some()),
    );
    trio.start(3);
    trio.advance(Duration::from_secs(1));
    trio.stop(3);
    trio.stop_holding(3);
    assert!(trio.notes.contains(&(3, "stopped".to_owned())), "{:?}", trio.notes);
    assert_eq!(trio.metadata_start(3), begun, "nothing is begun any more");
    // It has no leader to fetch from again.
    [1, 2].into_iter().for_each(|node| trio.kill(node));
    trio.start(3);
    assert!(trio.metadata_start(3) > begun, "its log is restarted");
    assert!(trio.broker(3).committed_metadata().1.topic("a").is_some());
}
