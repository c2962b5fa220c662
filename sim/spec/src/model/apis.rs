//! The table of all APIs. An API of the codec that is missing here is a compile error.

use super::Model;
use super::rule::{Api, Call, Rule, Verdict};
use klamm_protocol::wire::api;
use klamm_protocol::{ApiKey, Request, Response};

/// A [`Rule`] for a request of any type.
pub(crate) trait AnyRule {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Response) -> Verdict<Response>;
    fn begin(&self, model: &mut Model, call: &Call);
    /// The states that a request without a response may have led to.
    fn outcomes(&self, model: &Model, call: &Call) -> Vec<Model>;
}

impl<R: Rule> AnyRule for R {
    fn expect(&self, model: &mut Model, call: &Call, actual: &Response) -> Verdict<Response> {
        Rule::expect(self, model, call, &R::downcast(actual.clone())).map(Into::into)
    }

    fn begin(&self, model: &mut Model, call: &Call) {
        Rule::begin(self, model, call);
    }

    fn outcomes(&self, model: &Model, call: &Call) -> Vec<Model> {
        let mut states = vec![model.clone()];
        for part in self.parts() {
            for mut state in states.clone() {
                Rule::begin(&part, &mut state, call);
                part.assume(&mut state, call);
                states.push(state);
            }
        }
        states
    }
}

macro_rules! api {
    ($api:ident: $module:ident::{$request:ident, $response:ident}) => {
        impl Api for api::$module::$request {
            const KEY: ApiKey = ApiKey::$api;
            type Response = api::$module::$response;

            fn downcast(response: Response) -> Self::Response {
                if let Response::$api(body) = response {
                    body
                } else {
                    unreachable!("a response is decoded for its request's API")
                }
            }
        }
    };
}

macro_rules! apis {
    ($($api:ident: $module:ident::{$request:ident, $response:ident};)*) => {
        const WITH_RULE: &[ApiKey] = &[$(ApiKey::$api),*];

        $(api!($api: $module::{$request, $response});)*

        pub(crate) fn rule(request: &Request) -> &dyn AnyRule {
            match request {
                $(Request::$api(body) => body,)*
                _ => unreachable!("only requests with a rule are checked"),
            }
        }

        pub(crate) fn throttle_time(response: &mut Response) -> &mut i32 {
            match response {
                $(Response::$api(body) => &mut body.throttle_time_ms,)*
                _ => unreachable!("only requests with a rule are checked"),
            }
        }
    };
}

apis! {
    // Logs and transactions.
    Produce: produce::{ProduceRequest, ProduceResponse};
    Fetch: fetch::{FetchRequest, FetchResponse};
    ListOffsets: list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
    OffsetForLeaderEpoch: offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
    DeleteRecords: delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
    DescribeProducers: describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    InitProducerId: init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
    AddPartitionsToTxn: add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    AddOffsetsToTxn: add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    EndTxn: end_txn::{EndTxnRequest, EndTxnResponse};
    DescribeTransactions: describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    ListTransactions: list_transactions::{ListTransactionsRequest, ListTransactionsResponse};

    // Groups.
    FindCoordinator: find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
    JoinGroup: join_group::{JoinGroupRequest, JoinGroupResponse};
    SyncGroup: sync_group::{SyncGroupRequest, SyncGroupResponse};
    Heartbeat: heartbeat::{HeartbeatRequest, HeartbeatResponse};
    LeaveGroup: leave_group::{LeaveGroupRequest, LeaveGroupResponse};
    ConsumerGroupHeartbeat: consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
    OffsetCommit: offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
    TxnOffsetCommit: txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    OffsetFetch: offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
    OffsetDelete: offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
    DescribeGroups: describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
    ConsumerGroupDescribe: consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
    ListGroups: list_groups::{ListGroupsRequest, ListGroupsResponse};
    DeleteGroups: delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};

    // Share groups.
    ShareFetch: share_fetch::{ShareFetchRequest, ShareFetchResponse};
    ShareAcknowledge: share_acknowledge::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
    DescribeShareGroupOffsets: describe_share_group_offsets::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};

    // Administration.
    ApiVersions: api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    Metadata: metadata::{MetadataRequest, MetadataResponse};
    DescribeTopicPartitions: describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
    CreateTopics: create_topics::{CreateTopicsRequest, CreateTopicsResponse};
    DeleteTopics: delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    CreatePartitions: create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
    DescribeConfigs: describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
    AlterConfigs: alter_configs::{AlterConfigsRequest, AlterConfigsResponse};
    IncrementalAlterConfigs: incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    ListConfigResources: list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
    DescribeAcls: describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
    CreateAcls: create_acls::{CreateAclsRequest, CreateAclsResponse};
    DeleteAcls: delete_acls::{DeleteAclsRequest, DeleteAclsResponse};
    DescribeClientQuotas: describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    AlterClientQuotas: alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    DescribeCluster: describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
    DescribeLogDirs: describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    AlterReplicaLogDirs: alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
    ElectLeaders: elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
    AlterPartitionReassignments: alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
    ListPartitionReassignments: list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
}

// It has no rule, and is sent unchecked.
api!(AlterShareGroupOffsets: alter_share_group_offsets::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse});

/// Client APIs without a rule. They belong to the login, manage share and streams groups, or
/// concern the whole cluster.
const WITHOUT_RULE: &[ApiKey] = &[
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::UpdateFeatures,
    ApiKey::UnregisterBroker,
    ApiKey::UnregisterController,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::ShareGroupDescribe,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::DeleteShareGroupOffsets,
    ApiKey::StreamsGroupHeartbeat,
    ApiKey::StreamsGroupDescribe,
    ApiKey::StreamsGroupTopologyDescriptionUpdate,
];

/// APIs that nodes send to each other.
const BETWEEN_NODES: &[ApiKey] = &[
    ApiKey::WriteTxnMarkers,
    ApiKey::Vote,
    ApiKey::BeginQuorumEpoch,
    ApiKey::EndQuorumEpoch,
    ApiKey::AlterPartition,
    ApiKey::Envelope,
    ApiKey::FetchSnapshot,
    ApiKey::BrokerRegistration,
    ApiKey::BrokerHeartbeat,
    ApiKey::AllocateProducerIds,
    ApiKey::ControllerRegistration,
    ApiKey::AssignReplicasToDirs,
    ApiKey::UpdateRaftVoter,
    ApiKey::InitializeShareGroupState,
    ApiKey::ReadShareGroupState,
    ApiKey::WriteShareGroupState,
    ApiKey::DeleteShareGroupState,
    ApiKey::ReadShareGroupStateSummary,
];

const fn key_set(apis: &[ApiKey]) -> u128 {
    match apis {
        [] => 0,
        // Kafka has no behavior to specify for these.
        [first, rest @ ..] if first.is_own() => key_set(rest),
        [first, rest @ ..] => 1 << *first as u32 | key_set(rest),
    }
}

const _: () = assert!(
    key_set(WITH_RULE) ^ key_set(WITHOUT_RULE) ^ key_set(BETWEEN_NODES) == key_set(ApiKey::ALL),
    "an API has no rule: write one, and add it to the table in this file"
);
