//! Tests each kind of response with one that the model allows and one that it rejects.

use super::*;
use crate::model::log::States;
use crate::reads::MAX_TIMESTAMP;
use bytes::Bytes;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::{
    consumer_group_heartbeat as heartbeat, fetch, list_offsets as list, offset_commit as commit,
    offset_fetch, produce, sync_group,
};
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::wire::records::coordinator::{self as stored, CoordinatorRecord};

const ID: PartitionId = PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(0) };
const LEADER: Node = Node(Some(LeaderEpoch(1)));
const DEPOSED: Node = Node(None);

struct Node(Option<LeaderEpoch>);

impl Responder for Node {
    fn node(&self) -> u32 {
        1
    }

    fn partition(&self, _: &str, _: Uuid, _: PartitionIndex) -> Option<PartitionId> {
        Some(ID)
    }

    fn name<'a>(&'a self, name: &'a str, _: Uuid) -> &'a str {
        name
    }

    fn leads(&self, _: PartitionId) -> Option<LeaderEpoch> {
        self.0
    }

    fn is_compacted(&self, _: &str) -> bool {
        false
    }
}

fn batch(at: i64, key: impl Into<Bytes>, value: Option<Bytes>) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.push(Timestamp(0), &Payload { key: Some(key.into()), value, headers: Vec::new() });
    builder.finish(Identity::NONE).stamp(Offset(at), LeaderEpoch(1))
}

fn sent(batches: &[(i64, &'static str)]) -> Option<klamm_protocol::wire::Records> {
    let batches: Vec<Batch> = batches.iter().map(|(at, key)| batch(*at, *key, None)).collect();
    Some(batches.iter().flat_map(Batch::pieces).cloned().collect())
}

/// A log of `a`, `b` and `c`.
fn abc() -> Reference {
    let mut model = Reference::default();
    for (at, key) in (0..).zip(["a", "b", "c"]) {
        model.commit(ID, &batch(at, key, None)).unwrap();
    }
    model
}

impl Reference {
    fn allows(
        &mut self,
        responder: &Node,
        request: impl Into<Request>,
        response: impl Into<Response>,
    ) -> bool {
        let pending = self.on_request(&request.into()).unwrap();
        self.check_response(&pending, &response.into(), responder).is_ok()
    }

    fn write(&mut self, at: i64, record: &CoordinatorRecord) {
        let (key, value) = record.encode();
        self.commit_to_groups(ID, &batch(at, key, value)).unwrap();
    }
}

#[test]
fn a_log_grows_at_its_end() {
    assert_eq!(
        [2, 3, 4].map(|at| abc().commit(ID, &batch(at, "d", None)).is_ok()),
        [false, true, false]
    );
}

#[test]
fn an_acknowledged_batch_is_committed_at_its_offset() {
    let acknowledged = |at| {
        let partition_data = vec![produce::PartitionProduceData {
            records: sent(&[(0, "b")]),
            ..Default::default()
        }];
        let topic_data = vec![produce::TopicProduceData { partition_data, ..Default::default() }];
        let partition_responses = vec![produce::PartitionProduceResponse {
            base_offset: Offset(at),
            ..Default::default()
        }];
        let responses =
            vec![produce::TopicProduceResponse { partition_responses, ..Default::default() }];
        let request = produce::ProduceRequest { acks: -1, topic_data, ..Default::default() };
        abc().allows(&LEADER, request, produce::ProduceResponse { responses, ..Default::default() })
    };
    assert_eq!([0, 1, 3].map(acknowledged), [false, true, false]);
}

#[test]
fn a_fetch_returns_a_slice_of_the_log_and_a_leader_is_not_stale() {
    let read = |responder, high, batches: &[_]| {
        let topics = vec![fetch::FetchTopic {
            partitions: vec![fetch::FetchPartition {
                partition_max_bytes: 1000,
                ..Default::default()
            }],
            ..Default::default()
        }];
        let partitions = vec![fetch::PartitionData {
            high_watermark: Offset(high),
            records: sent(batches),
            ..Default::default()
        }];
        let responses = vec![fetch::FetchableTopicResponse { partitions, ..Default::default() }];
        abc().allows(
            responder,
            fetch::FetchRequest { topics, ..Default::default() },
            fetch::FetchResponse { responses, ..Default::default() },
        )
    };
    assert!(read(&LEADER, 3, &[(0, "a"), (1, "b")]) && read(&DEPOSED, 1, &[(0, "a")]));
    assert!(!read(&LEADER, 2, &[]) && !read(&DEPOSED, 4, &[]) && !read(&DEPOSED, 0, &[(0, "a")]));
    for wrong in [&[(1, "b")][..], &[(0, "a"), (2, "c")], &[(0, "a"), (0, "a")], &[(0, "b")]] {
        assert!(!read(&LEADER, 3, wrong), "{wrong:?}");
    }
}

#[test]
fn only_a_deposed_leader_may_return_a_stale_end_offset() {
    let returned = |responder, end| {
        let partitions =
            vec![list::ListOffsetsPartition { timestamp: Timestamp(-1), ..Default::default() }];
        let topics = vec![list::ListOffsetsTopic { partitions, ..Default::default() }];
        let request =
            list::ListOffsetsRequest { replica_id: BrokerId(-1), topics, ..Default::default() };
        let partitions =
            vec![list::ListOffsetsPartitionResponse { offset: Offset(end), ..Default::default() }];
        let topics = vec![list::ListOffsetsTopicResponse { partitions, ..Default::default() }];
        abc().allows(responder, request, list::ListOffsetsResponse { topics, ..Default::default() })
    };
    assert_eq!(
        [2, 3, 4].map(|end| [returned(&LEADER, end), returned(&DEPOSED, end)]),
        [[false, true], [true, true], [false, false]]
    );
}

#[test]
fn an_offset_commit_takes_effect_before_its_response() {
    let mut model = Reference::default();
    let partitions = vec![commit::OffsetCommitRequestPartition {
        committed_offset: Offset(7),
        ..Default::default()
    }];
    let topics = vec![commit::OffsetCommitRequestTopic { partitions, ..Default::default() }];
    let request = Request::from(commit::OffsetCommitRequest { topics, ..Default::default() });
    let topics = vec![commit::OffsetCommitResponseTopic {
        partitions: vec![Default::default()],
        ..Default::default()
    }];
    let response = Response::from(commit::OffsetCommitResponse { topics, ..Default::default() });
    let pending = model.on_request(&request).unwrap();
    model.check_response(&pending, &response, &LEADER).unwrap_err();
    let value = stored::OffsetCommitValue { offset: Offset(7), ..Default::default() };
    model.write(0, &CoordinatorRecord::OffsetCommit(Default::default(), Some(value)));
    model.check_response(&pending, &response, &LEADER).unwrap();
    assert!(!model.allows(&LEADER, request, response), "an earlier commit does not count");
    let mut returned = |responder, offset| {
        let partitions = vec![offset_fetch::OffsetFetchResponsePartition {
            committed_offset: Offset(offset),
            ..Default::default()
        }];
        let topics =
            vec![offset_fetch::OffsetFetchResponseTopic { partitions, ..Default::default() }];
        model.allows(
            responder,
            offset_fetch::OffsetFetchRequest::default(),
            offset_fetch::OffsetFetchResponse { topics, ..Default::default() },
        )
    };
    assert_eq!(
        [-1, 7, 8].map(|at| [returned(&LEADER, at), returned(&DEPOSED, at)]),
        [[false, true], [true, true], [false, false]]
    );
}

#[test]
fn members_receive_only_committed_assignments() {
    let mut model = Reference::default();
    let members = vec![stored::MemberMetadata { assignment: "mine".into(), ..Default::default() }];
    let value = stored::GroupMetadataValue { generation: 2, members, ..Default::default() };
    model.write(0, &CoordinatorRecord::GroupMetadata(Default::default(), Some(value)));
    let mut synced = |generation_id, assigned: &'static str| {
        let request = sync_group::SyncGroupRequest { generation_id, ..Default::default() };
        model.allows(
            &LEADER,
            request,
            sync_group::SyncGroupResponse { assignment: assigned.into(), ..Default::default() },
        )
    };
    assert_eq!([synced(2, "mine"), synced(3, "mine"), synced(2, "yours")], [true, false, false]);
    let value =
        stored::ConsumerGroupCurrentMemberAssignmentValue { member_epoch: 5, ..Default::default() };
    model.write(
        1,
        &CoordinatorRecord::ConsumerGroupCurrentMemberAssignment(Default::default(), Some(value)),
    );
    let mut returned = |member_epoch, partitions| {
        let assignment = Some(heartbeat::Assignment {
            topic_partitions: vec![heartbeat::TopicPartitions { topic_id: ID.topic, partitions }],
        });
        let response = heartbeat::ConsumerGroupHeartbeatResponse {
            member_epoch,
            assignment,
            ..Default::default()
        };
        model.allows(&LEADER, heartbeat::ConsumerGroupHeartbeatRequest::default(), response)
    };
    assert_eq!(
        [returned(5, vec![]), returned(6, vec![]), returned(5, vec![ID.index])],
        [true, false, false]
    );
}

#[test]
fn a_lookup_by_time_finds_the_first_match_in_some_state() {
    let mut log = Log::new();
    for (at, time) in (0..).zip([10, 30, 20]) {
        log.commit(1, &batch(at, "a", None).append_time(Timestamp(time))).unwrap();
    }
    let allows = |last_start, target, (offset, time)| {
        let (starts, ends) = (Offset(0)..=Offset(last_start), Offset(2)..=Offset(3));
        let states = States { log: &log, starts, ends, is_compacted: false, is_idle: false };
        let shown = (Offset(offset), Timestamp(time));
        states.look_up(Timestamp(target), shown) == Some(shown)
    };
    assert!(allows(0, 15, (1, 30)) && !allows(0, 15, (1, 20)) && !allows(0, 15, (-1, -1)));
    assert!(allows(0, MAX_TIMESTAMP, (1, 30)) && !allows(0, MAX_TIMESTAMP, (0, 10)));
    assert!(!allows(0, 15, (2, 20)) && allows(2, 15, (2, 20)), "offset 1 may have been deleted");
}
