//! The APIs that scripts use: the response type and the version of each request type.

use super::Outcome;
use klamm_protocol::wire::api;
use klamm_protocol::{Request, Response};

/// A request and its version.
pub(super) type Encoded = (i16, Request);

pub(crate) trait Api {
    type Response;

    fn encode(self) -> Encoded;
    fn decode(response: Response) -> Outcome<Self::Response>;
}

fn mismatch<T>(api: &str) -> Outcome<T> {
    Err(format!("{api} got a response of another API"))
}

macro_rules! apis {
    ($($api:ident v $version:literal: $module:ident::{$request:ident, $response:ident};)*) => {$(
        impl Api for api::$module::$request {
            type Response = api::$module::$response;

            fn encode(self) -> Encoded {
                ($version, self.into())
            }

            fn decode(response: Response) -> Outcome<Self::Response> {
                if let Response::$api(body) = response { Ok(body) } else { mismatch(stringify!($api)) }
            }
        }
    )*};
}

apis! {
    AddOffsetsToTxn v 3: add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    AddPartitionsToTxn v 3: add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    AddRaftVoter v 1: add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
    AllocateProducerIds v 0: allocate_producer_ids::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};
    AlterClientQuotas v 1: alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    AlterPartition v 3: alter_partition::{AlterPartitionRequest, AlterPartitionResponse};
    AlterPartitionReassignments v 0: alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
    AlterReplicaLogDirs v 2: alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
    AlterShareGroupOffsets v 0: alter_share_group_offsets::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
    ApiVersions v 2: api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    BeginQuorumEpoch v 0: begin_quorum_epoch::{BeginQuorumEpochRequest, BeginQuorumEpochResponse};
    BrokerHeartbeat v 1: broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
    ConsumerGroupDescribe v 0: consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
    ConsumerGroupHeartbeat v 1: consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
    CreatePartitions v 3: create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
    CreateTopics v 7: create_topics::{CreateTopicsRequest, CreateTopicsResponse};
    DeleteGroups v 2: delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
    DeleteRecords v 2: delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
    DeleteTopics v 5: delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    DescribeClientQuotas v 1: describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    DescribeConfigs v 4: describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
    DescribeGroups v 5: describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
    DescribeLogDirs v 4: describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    DescribeProducers v 0: describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    DescribeQuorum v 1: describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse};
    DescribeShareGroupOffsets v 1: describe_share_group_offsets::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
    DescribeTransactions v 0: describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    ElectLeaders v 2: elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
    EndQuorumEpoch v 0: end_quorum_epoch::{EndQuorumEpochRequest, EndQuorumEpochResponse};
    EndTxn v 3: end_txn::{EndTxnRequest, EndTxnResponse};
    Fetch v 12: fetch::{FetchRequest, FetchResponse};
    FindCoordinator v 3: find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
    GetTelemetrySubscriptions v 0: get_telemetry_subscriptions::{GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse};
    Heartbeat v 4: heartbeat::{HeartbeatRequest, HeartbeatResponse};
    IncrementalAlterConfigs v 1: incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    InitProducerId v 4: init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
    JoinGroup v 7: join_group::{JoinGroupRequest, JoinGroupResponse};
    LeaveGroup v 2: leave_group::{LeaveGroupRequest, LeaveGroupResponse};
    ListGroups v 5: list_groups::{ListGroupsRequest, ListGroupsResponse};
    ListOffsets v 7: list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
    ListPartitionReassignments v 0: list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
    ListTransactions v 1: list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
    Metadata v 12: metadata::{MetadataRequest, MetadataResponse};
    OffsetCommit v 8: offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
    OffsetDelete v 0: offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
    OffsetFetch v 7: offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
    OffsetForLeaderEpoch v 4: offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
    Produce v 11: produce::{ProduceRequest, ProduceResponse};
    PushTelemetry v 0: push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};
    RemoveRaftVoter v 0: remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
    SaslAuthenticate v 1: sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
    SaslHandshake v 1: sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
    ShareAcknowledge v 2: share_acknowledge::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
    ShareFetch v 2: share_fetch::{ShareFetchRequest, ShareFetchResponse};
    ShareGroupHeartbeat v 1: share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
    StreamsGroupHeartbeat v 1: streams_group_heartbeat::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
    SyncGroup v 5: sync_group::{SyncGroupRequest, SyncGroupResponse};
    TxnOffsetCommit v 3: txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    UpdateFeatures v 1: update_features::{UpdateFeaturesRequest, UpdateFeaturesResponse};
    Vote v 2: vote::{VoteRequest, VoteResponse};
}
