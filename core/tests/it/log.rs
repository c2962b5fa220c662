//! Produce and the requests for a log's offsets, with repeated partitions and unusual epochs.

use crate::answer;
use crate::bench::{Bench, CLIENT};
use klamm_log::store::StoreOp;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, ConnId, LeaderEpoch, Offset, PartitionIndex};
use klamm_protocol::passes;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;

fn with_topic(name: &str) -> Bench {
    let mut bench = Bench::new(&[]);
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    };
    let made = answer!(
        CreateTopics,
        bench.ask(
            7,
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
        )
    );
    assert_eq!(made.topics[0].error_code, E::NONE);
    bench
}

fn latest(bench: &mut Bench, indexes: &[i32], epoch: i32) -> Vec<ListOffsetsPartitionResponse> {
    let of = |index: &i32| ListOffsetsPartition {
        partition_index: PartitionIndex(*index),
        current_leader_epoch: LeaderEpoch(epoch),
        timestamp: Timestamp(-1),
        ..Default::default()
    };
    let topic =
        ListOffsetsTopic { name: "t".to_owned(), partitions: indexes.iter().map(of).collect() };
    answer!(
        ListOffsets,
        bench.ask(
            5,
            ListOffsetsRequest {
                replica_id: BrokerId(-1),
                topics: vec![topic],
                ..Default::default()
            }
        )
    )
    .topics
    .remove(0)
    .partitions
}

#[test]
fn a_repeated_partition_in_produce_appends_its_last_batch_and_gets_one_result() {
    passes!("a produce request names a partition twice");
    let mut bench = with_topic("t");
    let answer = bench.produce_all(&[("t", 0, 3), ("t", 1, 1), ("t", 0, 5)]);
    let answers: Vec<_> = answer
        .responses
        .iter()
        .flat_map(|t| &t.partition_responses)
        .map(|p| (p.index.0, p.error_code))
        .collect();
    assert_eq!(answers, [(1, E::NONE), (0, E::NONE)]);
    let ends: Vec<_> = latest(&mut bench, &[0, 1], -1).iter().map(|p| p.offset).collect();
    assert_eq!(ends, [Offset(5), Offset(1)]);
}

#[test]
fn a_partition_listed_twice_is_refused_once() {
    let mut bench = with_topic("t");
    let answers: Vec<_> = latest(&mut bench, &[0, 1, 0], -1)
        .iter()
        .map(|p| (p.partition_index.0, p.error_code))
        .collect();
    assert_eq!(answers, [(0, E::INVALID_REQUEST), (1, E::NONE)]);
}

#[test]
fn only_leader_epoch_minus_one_skips_the_epoch_check() {
    let mut bench = with_topic("t");
    for (epoch, code) in
        [(-1, E::NONE), (0, E::NONE), (1, E::UNKNOWN_LEADER_EPOCH), (-2, E::FENCED_LEADER_EPOCH)]
    {
        assert_eq!(latest(&mut bench, &[0], epoch)[0].error_code, code, "epoch {epoch}");
    }
}

/// Seed 3: clients that kept sending requests prevented a shutdown.
#[test]
fn a_stopping_node_handles_no_more_requests() {
    let mut bench = with_topic("t");
    bench.stop();
    assert_eq!(bench.halted(), None, "it has something to write first");
    let asked = bench.send(CLIENT, 12, MetadataRequest::default());
    bench.settle();
    assert_eq!(bench.halted(), Some("Stopped"));
    assert!(bench.answer(asked).is_none());
}

/// Recovery takes the epochs before the newest producer snapshot from their file.
#[test]
fn epochs_that_a_full_disk_refused_are_saved_later_or_at_shutdown() {
    const EPOCHS: &str = "t-0/leader-epoch-checkpoint";
    let mut bench = with_topic("t");
    bench.fill(Some(0));
    assert_eq!(bench.produce("t", 0, 1), E::NONE);
    assert!(bench.files().all(|path| path != EPOCHS));
    let mut stopped = with_topic("t");
    stopped.fill(Some(0));
    assert_eq!(stopped.produce("t", 0, 1), E::NONE);
    stopped.fill(None);
    stopped.stop();
    stopped.settle();
    assert_eq!(&stopped.file(EPOCHS)[..], b"0\n1\n0 0\n");
    assert!(
        stopped.files().any(|path| path == "t-0/00000000000000000001.snapshot"),
        "Kafka would forget the producers"
    );
    bench.fill(None);
    bench.advance(std::time::Duration::from_secs(10));
    assert_eq!(&bench.file(EPOCHS)[..], b"0\n1\n0 0\n");
    bench.stop();
    bench.settle();
    assert!(bench.files().any(|path| path == "t-0/00000000000000000001.snapshot"));
}

/// An empty response with the earlier offsets would make the client's position look valid.
#[test]
fn records_that_are_deleted_while_they_are_looked_up_are_out_of_range() {
    passes!("a located range is gone");
    let mut bench = with_topic("t");
    assert_eq!(bench.produce("t", 0, 3), E::NONE);
    // Nothing is in memory after that.
    bench.crash();
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    let asked =
        bench.send(CLIENT, 12, FetchRequest { session_epoch: -1, topics, ..Default::default() });
    bench.hold(|op| matches!(op, StoreOp::Locate { .. }));
    let partitions =
        vec![DeleteRecordsPartition { partition_index: PartitionIndex(0), offset: Offset(3) }];
    let topics = vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }];
    bench.open(ConnId(3));
    bench.ask_by(ConnId(3), 2, DeleteRecordsRequest { topics, timeout_ms: 1000 });
    bench.stop_holding();
    let fetched = answer!(Fetch, bench.answer(asked).expect("the store has looked"));
    assert_eq!(fetched.responses[0].partitions[0].error_code, E::OFFSET_OUT_OF_RANGE);
}
