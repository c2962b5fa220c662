//! The encodings in which release 1a180d84 sends klamm's own requests: in the fields of Kafka's
//! (docs/internals/adr/0038). Everything else in the broker sees only the current messages.
//!
//! | Request | Travels as |
//! |---|---|
//! | `ReportHealth` | a pre-vote for `HEALTH_TOPIC` |
//! | `ReportLogEnds` | a pre-vote for the partitions; it has no conflicts |
//! | `DescribeCompaction` | a replica's `ListOffsets` for `CLEANED_TIMESTAMP` |
//! | `FetchProducerState` | `FetchSnapshot` on a broker listener |
//! | `DescribeLogDirs` with `klamm_wants_health` | `DescribeLogDirs` for `HEALTH_TOPIC` |
//!
//! Kafka and earlier releases reject these pre-votes, and keep the connection.
//!
//! Delete this module once rolling upgrades from that release end. Its callers then send nothing to
//! a peer without `OWN_APIS`.

#[cfg(test)]
mod tests;

use super::context::Context;
use klamm_log::partition::METADATA_TOPIC;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::OWN_APIS;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use klamm_protocol::wire::api::fetch_snapshot::{
    FetchSnapshotRequest, FetchSnapshotResponse, PartitionSnapshot, PartitionSnapshotResult,
    SnapshotId, TopicSnapshot, TopicSnapshotResult,
};
use klamm_protocol::wire::api::klamm::{
    DescribeCompactionRequest, DescribeCompactionResponse, DirHealth, FetchProducerStateRequest,
    FetchProducerStateResponse, PartitionLeader, ProducerState, ProducerStateQuery,
    ReportHealthRequest, ReportHealthResponse, ReportLogEndsRequest, ReportedLog,
};
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ListOffsetsTopicResponse,
};
use klamm_protocol::wire::api::vote::{
    PartitionData, PartitionResult, TopicData, TopicResult, VoteRequest, VoteResponse,
};
use klamm_protocol::{ApiKey, Request, Response, probe, required};

/// No topic can have this name.
pub const HEALTH_TOPIC: &str = "klamm:log-dir-health";
/// In a health report, the index of an entry whose last offset is the id of an unreachable broker.
const UNREACHABLE: i32 = -1;
const CLEANED_TIMESTAMP: Timestamp = Timestamp(-1000);

/// The request in an encoding that the active controller understands.
pub(super) fn for_controller(cx: &Context, image: &Image, request: impl Into<Request>) -> Request {
    let has_own_apis = cx.controller_announces(image, OWN_APIS.0);
    downgrade_request(cx, image, request.into(), has_own_apis)
}

/// The request in an encoding that this broker understands.
pub(super) fn for_broker(
    cx: &Context,
    image: &Image,
    broker: BrokerId,
    request: impl Into<Request>,
) -> Request {
    let registration = image.brokers().get(&broker);
    let has_own_apis = registration.is_some_and(|it| it.features.contains_key(OWN_APIS.0));
    downgrade_request(cx, image, request.into(), has_own_apis)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others have one encoding")]
fn downgrade_request(cx: &Context, image: &Image, request: Request, has_own_apis: bool) -> Request {
    if required!(OwnApisAssumed, has_own_apis) {
        return request;
    }
    let vote = |topics| VoteRequest {
        cluster_id: Some(cx.config().cluster.clone()),
        topics,
        ..Default::default()
    };
    match request {
        Request::ReportHealth(body) => {
            probe!("a health report is sent in the legacy encoding");
            vote(vec![encode_health(&body)]).into()
        }
        Request::ReportLogEnds(body) => {
            probe!("log ends are sent in the legacy encoding");
            vote(encode_log_ends(image, &body)).into()
        }
        Request::DescribeCompaction(body) => {
            probe!("compaction progress is requested in the legacy encoding");
            encode_compaction_query(cx.me(), image, &body).into()
        }
        Request::FetchProducerState(body) => {
            probe!("producer state is requested in the legacy encoding");
            encode_producer_queries(cx.me(), image, &body).into()
        }
        other => other,
    }
}

/// The current form of the response to a request from `for_controller` or `for_broker`. That to
/// `ReportLogEnds` has no content, and is not converted.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have one encoding")]
pub(super) fn upgrade_response(image: &Image, response: Response) -> Response {
    match response {
        Response::Vote(body) => decode_leaders(&body).into(),
        Response::ListOffsets(body) => decode_cleaned_offset(&body).into(),
        Response::FetchSnapshot(body) => decode_producer_states(image, body).into(),
        other => other,
    }
}

/// Whether broker listeners serve this API only for a legacy encoding.
pub(super) fn is_served_on_broker_listener(api: ApiKey) -> bool {
    api == ApiKey::FetchSnapshot
}

/// The current form of a request in a legacy encoding. `None` for any other request.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have one encoding")]
pub(super) fn upgrade_request(
    image: &Image,
    request: &Request,
    is_controller_listener: impl FnOnce() -> bool,
) -> Option<Request> {
    Some(match request {
        Request::Vote(body) if let Some(report) = decode_health(body) => report.into(),
        Request::Vote(body) => decode_log_ends(image, body)?.into(),
        Request::ListOffsets(body) => decode_compaction_query(image, body)?.into(),
        Request::FetchSnapshot(body) if !is_controller_listener() => {
            decode_producer_queries(image, body).into()
        }
        Request::DescribeLogDirs(body)
            if body.topics.iter().flatten().any(|topic| topic.topic == HEALTH_TOPIC) =>
        {
            DescribeLogDirsRequest { klamm_wants_health: true, ..body.clone() }.into()
        }
        _ => return None,
    })
}

/// The response to a `request` that `upgrade_request` has converted.
pub(super) fn downgrade_response(request: &Request, response: Response) -> Response {
    match (request, response) {
        (_, Response::ReportHealth(body)) => encode_leaders(&body).into(),
        (_, Response::ReportLogEnds(body)) => {
            VoteResponse { error_code: body.error_code, ..Default::default() }.into()
        }
        (Request::ListOffsets(request), Response::DescribeCompaction(body)) => {
            encode_cleaned_offset(&request.topics[0], &body).into()
        }
        (Request::FetchSnapshot(request), Response::FetchProducerState(body)) => {
            encode_producer_states(request, body).into()
        }
        (_, Response::DescribeLogDirs(body)) => encode_dir_conditions(body).into(),
        (_, other) => unreachable!("{:?} has no legacy encoding", other.api()),
    }
}

fn topic_name(image: &Image, id: Uuid) -> Option<String> {
    Some(image.topic_by_id(id)?.name.to_string())
}

/// No topic has the id zero.
fn topic_id(image: &Image, name: &str) -> Uuid {
    image.topic(name).map_or(Uuid::ZERO, |topic| topic.id)
}

// --- ReportHealth ---

/// The first entry describes the broker, and each further one a directory or an unreachable broker.
fn encode_health(report: &ReportHealthRequest) -> TopicData {
    let entry = |index: i32, replica_directory_id, last_offset: i64| PartitionData {
        partition_index: PartitionIndex(index),
        replica_id: report.broker_id,
        replica_directory_id,
        last_offset: Offset(last_offset),
        pre_vote: true,
        ..Default::default()
    };
    let mut partitions = vec![entry(report.wants_leaders.into(), report.incarnation_id, 0)];
    for dir in &report.dirs {
        partitions.push(entry(dir.condition.into(), dir.directory_id, dir.wait_ms));
    }
    for id in &report.unreachable_brokers {
        partitions.push(entry(UNREACHABLE, Uuid::ZERO, id.0.into()));
    }
    TopicData { topic_name: HEALTH_TOPIC.to_owned(), partitions }
}

fn decode_health(request: &VoteRequest) -> Option<ReportHealthRequest> {
    let topic = request.topics.first().filter(|topic| topic.topic_name == HEALTH_TOPIC)?;
    let (first, entries) = topic.partitions.split_first()?;
    let mut report = ReportHealthRequest {
        broker_id: first.replica_id,
        incarnation_id: first.replica_directory_id,
        wants_leaders: first.partition_index.0 == 1,
        ..Default::default()
    };
    for entry in entries {
        if entry.partition_index.0 == UNREACHABLE {
            report.unreachable_brokers.extend(entry.last_offset.0.try_into().map(BrokerId));
        } else if let Ok(condition) = entry.partition_index.0.try_into() {
            let (directory_id, wait_ms) = (entry.replica_directory_id, entry.last_offset.0);
            report.dirs.push(DirHealth { directory_id, condition, wait_ms });
        }
    }
    Some(report)
}

/// Topics are named by their ids.
fn encode_leaders(response: &ReportHealthResponse) -> VoteResponse {
    let partition = |it: &PartitionLeader| PartitionResult {
        partition_index: it.partition_index,
        leader_id: it.leader_id,
        leader_epoch: it.leader_epoch,
        ..Default::default()
    };
    let topic = |leaders: &[PartitionLeader]| TopicResult {
        topic_name: leaders[0].topic_id.to_string(),
        partitions: leaders.iter().map(partition).collect(),
    };
    let topics = response.leaders.chunk_by(|one, next| one.topic_id == next.topic_id).map(topic);
    VoteResponse { error_code: response.error_code, topics: topics.collect(), ..Default::default() }
}

fn decode_leaders(response: &VoteResponse) -> ReportHealthResponse {
    let mut leaders = Vec::new();
    for topic in &response.topics {
        let Some(topic_id) = Uuid::parse(&topic.topic_name) else { continue };
        leaders.extend(topic.partitions.iter().map(|it| PartitionLeader {
            topic_id,
            partition_index: it.partition_index,
            leader_id: it.leader_id,
            leader_epoch: it.leader_epoch,
        }));
    }
    ReportHealthResponse { error_code: response.error_code, leaders }
}

// --- ReportLogEnds ---

/// A log with a defect has a second entry without `pre_vote`. Its offset is `min_end_offset`, which
/// is -1 for a corrupt log.
fn encode_log_ends(image: &Image, report: &ReportLogEndsRequest) -> Vec<TopicData> {
    let entries = |log: &ReportedLog| {
        let first = PartitionData {
            partition_index: log.partition_index,
            replica_epoch: log.leader_epoch,
            replica_id: report.broker_id,
            replica_directory_id: report.incarnation_id,
            voter_directory_id: log.topic_id,
            last_offset_epoch: log.last_epoch,
            last_offset: log.end_offset,
            pre_vote: true,
        };
        let second = PartitionData { last_offset: log.min_end_offset, pre_vote: false, ..first };
        [first].into_iter().chain((log.defect != ReportedLog::NONE).then_some(second))
    };
    let topic = |logs: &[ReportedLog]| {
        let topic_name = topic_name(image, logs[0].topic_id)?;
        Some(TopicData { topic_name, partitions: logs.iter().flat_map(entries).collect() })
    };
    report.logs.chunk_by(|one, next| one.topic_id == next.topic_id).filter_map(topic).collect()
}

/// `None` for a Vote of the metadata quorum.
fn decode_log_ends(image: &Image, request: &VoteRequest) -> Option<ReportLogEndsRequest> {
    if request.topics.iter().any(|topic| topic.topic_name == METADATA_TOPIC) {
        return None;
    }
    let sender = request.topics.iter().find_map(|topic| {
        let id = image.topic(&topic.topic_name)?.id;
        topic.partitions.iter().find(|it| it.pre_vote && it.voter_directory_id == id)
    })?;
    let log = |entries: &[PartitionData]| {
        let (first, min_end) = (&entries[0], entries.get(1).map(|second| second.last_offset));
        ReportedLog {
            topic_id: first.voter_directory_id,
            partition_index: first.partition_index,
            leader_epoch: first.replica_epoch,
            last_epoch: first.last_offset_epoch,
            end_offset: first.last_offset,
            defect: match min_end {
                None => ReportedLog::NONE,
                Some(Offset::UNKNOWN) => ReportedLog::CORRUPT,
                Some(_) => ReportedLog::REPAIRED,
            },
            min_end_offset: min_end.unwrap_or(Offset::UNKNOWN),
            conflict: ReportedLog::NONE,
        }
    };
    let logs =
        request.topics.iter().flat_map(|topic| topic.partitions.chunk_by(|_, next| !next.pre_vote));
    Some(ReportLogEndsRequest {
        broker_id: sender.replica_id,
        incarnation_id: sender.replica_directory_id,
        logs: logs.map(log).collect(),
    })
}

// --- DescribeCompaction ---

fn encode_compaction_query(
    me: BrokerId,
    image: &Image,
    query: &DescribeCompactionRequest,
) -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition {
        partition_index: query.partition_index,
        current_leader_epoch: LeaderEpoch(-1),
        timestamp: CLEANED_TIMESTAMP,
    }];
    let topic = topic_name(image, query.topic_id).map(|name| ListOffsetsTopic { name, partitions });
    ListOffsetsRequest { replica_id: me, topics: topic.into_iter().collect(), ..Default::default() }
}

fn decode_compaction_query(
    image: &Image,
    request: &ListOffsetsRequest,
) -> Option<DescribeCompactionRequest> {
    let [topic] = &request.topics[..] else { return None };
    let [partition] = &topic.partitions[..] else { return None };
    if request.replica_id.0 < 0 || partition.timestamp != CLEANED_TIMESTAMP {
        return None;
    }
    let topic_id = topic_id(image, &topic.name);
    Some(DescribeCompactionRequest { topic_id, partition_index: partition.partition_index })
}

fn encode_cleaned_offset(
    asked: &ListOffsetsTopic,
    response: &DescribeCompactionResponse,
) -> ListOffsetsResponse {
    let partitions = vec![ListOffsetsPartitionResponse {
        partition_index: asked.partitions[0].partition_index,
        error_code: response.error_code,
        offset: response.cleaned_offset,
        ..Default::default()
    }];
    let topics = vec![ListOffsetsTopicResponse { name: asked.name.clone(), partitions }];
    ListOffsetsResponse { topics, ..Default::default() }
}

fn decode_cleaned_offset(response: &ListOffsetsResponse) -> DescribeCompactionResponse {
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let (error_code, cleaned_offset) = match partition {
        Some(it) => (it.error_code, it.offset),
        None => (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, Offset::UNKNOWN),
    };
    DescribeCompactionResponse { error_code, cleaned_offset }
}

// --- FetchProducerState ---

fn encode_producer_queries(
    me: BrokerId,
    image: &Image,
    request: &FetchProducerStateRequest,
) -> FetchSnapshotRequest {
    let topic = |query: &ProducerStateQuery| {
        let partitions = vec![PartitionSnapshot {
            partition: query.partition_index,
            current_leader_epoch: query.current_leader_epoch,
            snapshot_id: SnapshotId { end_offset: query.log_start_offset, epoch: LeaderEpoch(-1) },
            ..Default::default()
        }];
        Some(TopicSnapshot { name: topic_name(image, query.topic_id)?, partitions })
    };
    FetchSnapshotRequest {
        replica_id: me,
        max_bytes: request.max_bytes,
        topics: request.partitions.iter().filter_map(topic).collect(),
        ..Default::default()
    }
}

fn producer_queries(
    request: &FetchSnapshotRequest,
) -> impl Iterator<Item = (&String, &PartitionSnapshot)> {
    request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it)))
}

fn decode_producer_queries(
    image: &Image,
    request: &FetchSnapshotRequest,
) -> FetchProducerStateRequest {
    let partitions = producer_queries(request).map(|(name, it)| ProducerStateQuery {
        topic_id: topic_id(image, name),
        partition_index: it.partition,
        current_leader_epoch: it.current_leader_epoch,
        log_start_offset: it.snapshot_id.end_offset,
    });
    FetchProducerStateRequest { max_bytes: request.max_bytes, partitions: partitions.collect() }
}

fn encode_producer_states(
    request: &FetchSnapshotRequest,
    response: FetchProducerStateResponse,
) -> FetchSnapshotResponse {
    let topics =
        producer_queries(request).zip(response.partitions).map(|((name, asked), state)| {
            let partitions = vec![PartitionSnapshotResult {
                index: asked.partition,
                error_code: state.error_code,
                snapshot_id: asked.snapshot_id.clone(),
                size: i64::try_from(state.snapshot.len()).expect("within the limit"),
                unaligned_records: state.snapshot,
                ..Default::default()
            }];
            TopicSnapshotResult { name: name.clone(), partitions }
        });
    let error_code = response.error_code;
    FetchSnapshotResponse { error_code, topics: topics.collect(), ..Default::default() }
}

fn decode_producer_states(
    image: &Image,
    response: FetchSnapshotResponse,
) -> FetchProducerStateResponse {
    let mut partitions = Vec::new();
    for topic in response.topics {
        let topic_id = topic_id(image, &topic.name);
        partitions.extend(topic.partitions.into_iter().map(|it| ProducerState {
            topic_id,
            partition_index: it.index,
            error_code: it.error_code,
            log_start_offset: it.snapshot_id.end_offset,
            snapshot: it.unaligned_records,
        }));
    }
    FetchProducerStateResponse { error_code: response.error_code, partitions }
}

// --- DescribeLogDirs ---

/// Makes the request ask in both encodings, because a command does not see registrations.
pub fn ask_for_dir_conditions(request: &mut DescribeLogDirsRequest) {
    let topic = DescribableLogDirTopic { topic: HEALTH_TOPIC.to_owned(), partitions: Vec::new() };
    request.topics.get_or_insert_default().push(topic);
}

/// A directory's condition is the index of the only partition of `HEALTH_TOPIC`.
fn encode_dir_conditions(mut response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
    for dir in &mut response.results {
        let partition_index = PartitionIndex(dir.klamm_condition.into());
        let partitions = vec![DescribeLogDirsPartition { partition_index, ..Default::default() }];
        dir.topics.push(DescribeLogDirsTopic { name: HEALTH_TOPIC.to_owned(), partitions });
    }
    response
}

/// The directory's `klamm_condition`, if the response has it in the legacy encoding.
#[must_use]
pub fn dir_condition(dir: &DescribeLogDirsResult) -> Option<i8> {
    let topic = dir.topics.iter().find(|topic| topic.name == HEALTH_TOPIC)?;
    topic.partitions.first()?.partition_index.0.try_into().ok()
}
