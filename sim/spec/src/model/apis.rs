//! The table of all APIs. An API of the codec that is missing here is a compile error.

use super::Model;
use super::rule::{Api, Call, Rule, Verdict};
use klamm_core::protocol::{ApiKey, Request, Response};
use klamm_core::wire::api;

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

macro_rules! apis {
    (@rule $body:ident) => { $body };
    (@unchecked $body:ident) => { unreachable!("no rule for {:?}", $body) };
    ($($kind:ident $api:ident: $module:ident::{$request:ident, $response:ident};)*) => {
        const WITH_RULE: &[ApiKey] = &[$(ApiKey::$api),*];

        $(impl Api for api::$module::$request {
            const KEY: ApiKey = ApiKey::$api;
            type Response = api::$module::$response;

            fn downcast(response: Response) -> Self::Response {
                if let Response::$api(body) = response { body } else { unreachable!("a response is decoded for its request's API") }
            }
        })*

        pub(crate) fn rule(request: &Request) -> &dyn AnyRule {
            match request {
                $(Request::$api(body) => apis!(@$kind body),)*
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
    rule Produce: produce::{ProduceRequest, ProduceResponse};
    rule Fetch: fetch::{FetchRequest, FetchResponse};
    rule ListOffsets: list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
    rule OffsetForLeaderEpoch: offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
    rule DeleteRecords: delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
    rule DescribeProducers: describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    rule InitProducerId: init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
    rule AddPartitionsToTxn: add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    rule AddOffsetsToTxn: add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    rule EndTxn: end_txn::{EndTxnRequest, EndTxnResponse};
    rule DescribeTransactions: describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    rule ListTransactions: list_transactions::{ListTransactionsRequest, ListTransactionsResponse};

    // Groups.
    rule FindCoordinator: find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
    rule JoinGroup: join_group::{JoinGroupRequest, JoinGroupResponse};
    rule SyncGroup: sync_group::{SyncGroupRequest, SyncGroupResponse};
    rule Heartbeat: heartbeat::{HeartbeatRequest, HeartbeatResponse};
    rule LeaveGroup: leave_group::{LeaveGroupRequest, LeaveGroupResponse};
    rule ConsumerGroupHeartbeat: consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
    rule OffsetCommit: offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
    rule TxnOffsetCommit: txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    rule OffsetFetch: offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
    rule OffsetDelete: offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
    rule DescribeGroups: describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
    rule ConsumerGroupDescribe: consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
    rule ListGroups: list_groups::{ListGroupsRequest, ListGroupsResponse};
    rule DeleteGroups: delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};

    // Administration.
    rule ApiVersions: api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    rule Metadata: metadata::{MetadataRequest, MetadataResponse};
    rule DescribeTopicPartitions: describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
    rule CreateTopics: create_topics::{CreateTopicsRequest, CreateTopicsResponse};
    rule DeleteTopics: delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    rule CreatePartitions: create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
    rule DescribeConfigs: describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
    rule AlterConfigs: alter_configs::{AlterConfigsRequest, AlterConfigsResponse};
    rule IncrementalAlterConfigs: incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    rule ListConfigResources: list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
    rule DescribeAcls: describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
    rule CreateAcls: create_acls::{CreateAclsRequest, CreateAclsResponse};
    rule DeleteAcls: delete_acls::{DeleteAclsRequest, DeleteAclsResponse};
    rule DescribeClientQuotas: describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    rule AlterClientQuotas: alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    rule DescribeCluster: describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
    rule DescribeLogDirs: describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    rule AlterReplicaLogDirs: alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
    rule ElectLeaders: elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
    rule AlterPartitionReassignments: alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
    rule ListPartitionReassignments: list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
}

/// Client APIs without a rule. They belong to the login, or concern the whole cluster.
const WITHOUT_RULE: &[ApiKey] = &[
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::UpdateFeatures,
    ApiKey::UnregisterBroker,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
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
];

const fn key_set(apis: &[ApiKey]) -> u128 {
    match apis {
        [] => 0,
        [first, rest @ ..] => 1 << *first as u32 | key_set(rest),
    }
}

const _: () = assert!(
    key_set(WITH_RULE) ^ key_set(WITHOUT_RULE) ^ key_set(BETWEEN_NODES) == key_set(ApiKey::ALL),
    "an API has no rule: write one, and add it to the table in this file"
);
