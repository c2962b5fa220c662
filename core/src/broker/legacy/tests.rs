//! The expected messages are those that the source of release 1a180d84 builds.

use super::*;
use crate::broker::fixture::{
    Fixture, ME, PEER, TOPIC, catches, controller_registration, dir_id, registration,
};
use bytes::Bytes;
use klamm_metadata::controller::Record;
use klamm_protocol::passes;
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::records::metadata::BrokerFeature;

const INCARNATION: Uuid = Uuid([4; 16]);

/// No node of this cluster announces `OWN_APIS`.
fn cluster() -> Fixture {
    Fixture::hosting(&[ME, PEER], &[ME, PEER])
}

fn vote(f: &Fixture, topic: &str, partitions: Vec<PartitionData>) -> Request {
    let topics = vec![TopicData { topic_name: topic.to_owned(), partitions }];
    let cluster_id = Some(f.cx.config().cluster.clone());
    VoteRequest { cluster_id, topics, ..Default::default() }.into()
}

fn assert_requests_convert(f: &Fixture, current: impl Into<Request>, legacy: &Request) {
    let current = current.into();
    assert_eq!(upgrade_request(&f.image, legacy, || false).as_ref(), Some(&current));
    assert_eq!(downgrade_request(&f.cx, &f.image, current, false), *legacy);
}

fn assert_responses_convert(
    (f, request): (&Fixture, &Request),
    current: impl Into<Response>,
    legacy: impl Into<Response>,
) {
    let (current, legacy) = (current.into(), legacy.into());
    assert_eq!(downgrade_response(request, current.clone()), legacy);
    assert_eq!(upgrade_response(&f.image, legacy), current);
}

#[test]
fn a_health_report_is_a_pre_vote_for_a_topic_that_cannot_exist() {
    passes!("a health report is sent in the legacy encoding");
    let f = cluster();
    let report = ReportHealthRequest {
        broker_id: ME,
        incarnation_id: INCARNATION,
        dirs: vec![DirHealth { directory_id: dir_id(0), condition: 3, wait_ms: 700 }],
        unreachable_brokers: vec![PEER],
        wants_leaders: true,
    };
    let entry = |(index, replica_directory_id, offset)| PartitionData {
        partition_index: PartitionIndex(index),
        replica_id: ME,
        replica_directory_id,
        last_offset: Offset(offset),
        pre_vote: true,
        ..Default::default()
    };
    let entries = [(1, INCARNATION, 0), (3, dir_id(0), 700), (-1, Uuid::ZERO, 2)].map(entry);
    let request = vote(&f, "klamm:log-dir-health", entries.into());
    assert_requests_convert(&f, report, &request);

    let (partition_index, leader_id, leader_epoch) = (PartitionIndex(1), PEER, LeaderEpoch(7));
    let leader = PartitionLeader { topic_id: TOPIC, partition_index, leader_id, leader_epoch };
    let result = PartitionResult { partition_index, leader_id, leader_epoch, ..Default::default() };
    let topics = vec![TopicResult { topic_name: TOPIC.to_string(), partitions: vec![result] }];
    assert_responses_convert(
        (&f, &request),
        ReportHealthResponse { leaders: vec![leader], ..Default::default() },
        VoteResponse { topics, ..Default::default() },
    );
    let error_code = ErrorCode::INVALID_REQUEST;
    assert_responses_convert(
        (&f, &request),
        ReportHealthResponse { error_code, ..Default::default() },
        VoteResponse { error_code, ..Default::default() },
    );
}

#[test]
fn log_ends_are_pre_votes_with_a_second_entry_for_a_defect() {
    passes!("log ends are sent in the legacy encoding");
    let f = cluster();
    let log = |(index, defect, min_end)| ReportedLog {
        topic_id: TOPIC,
        partition_index: PartitionIndex(index),
        leader_epoch: LeaderEpoch(2),
        last_epoch: LeaderEpoch(1),
        end_offset: Offset(5),
        defect,
        min_end_offset: Offset(min_end),
        conflict: ReportedLog::NONE,
    };
    let logs =
        [(0, ReportedLog::REPAIRED, 3), (1, ReportedLog::NONE, -1), (2, ReportedLog::CORRUPT, -1)];
    let logs = logs.map(log).into();
    let report = ReportLogEndsRequest { broker_id: ME, incarnation_id: INCARNATION, logs };
    let entry = |(index, offset, pre_vote)| PartitionData {
        partition_index: PartitionIndex(index),
        replica_epoch: LeaderEpoch(2),
        replica_id: ME,
        replica_directory_id: INCARNATION,
        voter_directory_id: TOPIC,
        last_offset_epoch: LeaderEpoch(1),
        last_offset: Offset(offset),
        pre_vote,
    };
    let entries = [(0, 5, true), (0, 3, false), (1, 5, true), (2, 5, true), (2, -1, false)];
    let request = vote(&f, "t", entries.map(entry).into());
    assert_requests_convert(&f, report, &request);
    let response = downgrade_response(&request, Response::ReportLogEnds(Default::default()));
    assert_eq!(response, VoteResponse::default().into());
}

fn list_offsets(replica_id: BrokerId, timestamp: i64) -> Request {
    let partitions = vec![ListOffsetsPartition {
        partition_index: PartitionIndex(1),
        current_leader_epoch: LeaderEpoch(-1),
        timestamp: Timestamp(timestamp),
    }];
    let topics = vec![ListOffsetsTopic { name: "t".to_owned(), partitions }];
    ListOffsetsRequest { replica_id, topics, ..Default::default() }.into()
}

#[test]
fn compaction_progress_is_the_offset_at_timestamp_minus_1000() {
    passes!("compaction progress is requested in the legacy encoding");
    let (f, partition_index) = (cluster(), PartitionIndex(1));
    let request = list_offsets(ME, -1000);
    let query = DescribeCompactionRequest { topic_id: TOPIC, partition_index };
    assert_requests_convert(&f, query, &request);
    for (error_code, offset) in
        [(ErrorCode::NONE, Offset(9)), (ErrorCode::NOT_LEADER_OR_FOLLOWER, Offset::UNKNOWN)]
    {
        let partition = ListOffsetsPartitionResponse {
            partition_index,
            error_code,
            offset,
            ..Default::default()
        };
        let topics =
            vec![ListOffsetsTopicResponse { name: "t".to_owned(), partitions: vec![partition] }];
        assert_responses_convert(
            (&f, &request),
            DescribeCompactionResponse { error_code, cleaned_offset: offset },
            ListOffsetsResponse { topics, ..Default::default() },
        );
    }
}

#[test]
fn producer_state_is_a_snapshot_at_the_log_start_offset() {
    passes!("producer state is requested in the legacy encoding");
    let (f, partition_index, log_start_offset) = (cluster(), PartitionIndex(1), Offset(8));
    let current_leader_epoch = LeaderEpoch(2);
    let query = ProducerStateQuery {
        topic_id: TOPIC,
        partition_index,
        current_leader_epoch,
        log_start_offset,
    };
    let snapshot_id = SnapshotId { end_offset: log_start_offset, epoch: LeaderEpoch(-1) };
    let partition = PartitionSnapshot {
        partition: partition_index,
        current_leader_epoch,
        snapshot_id: snapshot_id.clone(),
        ..Default::default()
    };
    let topics = vec![TopicSnapshot { name: "t".to_owned(), partitions: vec![partition] }];
    let request = FetchSnapshotRequest { replica_id: ME, topics, ..Default::default() }.into();
    let current = FetchProducerStateRequest { partitions: vec![query], ..Default::default() };
    assert_requests_convert(&f, current, &request);

    let bytes = Bytes::from_static(b"state");
    let state = ProducerState {
        topic_id: TOPIC,
        partition_index,
        error_code: ErrorCode::NONE,
        log_start_offset,
        snapshot: bytes.clone().into(),
    };
    let result = PartitionSnapshotResult {
        index: partition_index,
        snapshot_id,
        size: 5,
        unaligned_records: bytes.into(),
        ..Default::default()
    };
    let topics = vec![TopicSnapshotResult { name: "t".to_owned(), partitions: vec![result] }];
    assert_responses_convert(
        (&f, &request),
        FetchProducerStateResponse { partitions: vec![state], ..Default::default() },
        FetchSnapshotResponse { topics, ..Default::default() },
    );
}

#[test]
fn a_directory_condition_is_the_index_of_a_partition() {
    let mut request = DescribeLogDirsRequest::default();
    ask_for_dir_conditions(&mut request);
    let request = request.into();
    let upgraded = upgrade_request(&cluster().image, &request, || false);
    assert!(matches!(upgraded, Some(Request::DescribeLogDirs(it)) if it.klamm_wants_health));

    let results = vec![DescribeLogDirsResult { klamm_condition: 4, ..Default::default() }];
    let response = DescribeLogDirsResponse { results, ..Default::default() };
    let Response::DescribeLogDirs(response) = downgrade_response(&request, response.into()) else {
        panic!("the API has changed")
    };
    let dir = &response.results[0];
    assert_eq!(dir.topics[0].name, "klamm:log-dir-health");
    assert_eq!(dir.topics[0].partitions[0].partition_index, PartitionIndex(4));
    assert_eq!(dir_condition(dir), Some(4));
}

#[test]
fn kafkas_own_requests_are_left_alone() {
    let f = cluster();
    let pre_vote = PartitionData { pre_vote: true, ..Default::default() };
    for request in [
        vote(&f, METADATA_TOPIC, vec![pre_vote.clone()]),
        vote(&f, "t", vec![pre_vote.clone()]),
        vote(&f, "unknown", vec![pre_vote]),
        list_offsets(BrokerId(-1), -1000),
        list_offsets(PEER, -1),
        FetchSnapshotRequest::default().into(),
        DescribeLogDirsRequest { topics: None, ..Default::default() }.into(),
    ] {
        assert_eq!(upgrade_request(&f.image, &request, || true), None, "{request:?}");
    }
}

#[test]
fn each_peer_gets_the_encoding_of_its_latest_registration() {
    let mut f = cluster();
    let apis = |f: &Fixture| {
        let report = for_controller(&f.cx, &f.image, ReportHealthRequest::default());
        let query = for_broker(&f.cx, &f.image, PEER, DescribeCompactionRequest::default());
        [report.api(), query.api()]
    };
    let broker = |feature: &str| {
        let Record::RegisterBroker(mut record) = registration(PEER, INCARNATION) else {
            unreachable!()
        };
        record.features = vec![BrokerFeature { name: feature.to_owned(), ..Default::default() }];
        Record::RegisterBroker(record)
    };
    assert_eq!(apis(&f), [ApiKey::Vote, ApiKey::ListOffsets]);
    f.apply([broker("klamm.apis")]);
    assert_eq!(apis(&f), [ApiKey::Vote, ApiKey::DescribeCompaction]);
    f.apply([controller_registration("klamm.apis")]);
    assert_eq!(apis(&f), [ApiKey::ReportHealth, ApiKey::DescribeCompaction]);
    f.apply([broker("kraft.version"), controller_registration("kraft.version")]);
    assert_eq!(apis(&f), [ApiKey::Vote, ApiKey::ListOffsets]);
}

#[test]
fn a_node_that_assumes_its_peers_have_own_apis_is_caught() {
    catches(Mutation::OwnApisAssumed, each_peer_gets_the_encoding_of_its_latest_registration);
}
