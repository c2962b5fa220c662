//! Responses that fail a whole request with one error code.

use crate::error::ErrorCode;
use crate::id::Uuid;
use crate::wire::{ApiKey, Request, Response};

/// A response in which everything that an admin request asks for fails with `error_code`. `None` for APIs that are not forwarded.
#[expect(clippy::wildcard_enum_match_arm, reason = "only forwarded APIs are listed")]
pub(super) fn error_response(request: &Request, error_code: ErrorCode) -> Option<Response> {
    use crate::wire::api as a;
    Some(match request {
        Request::CreateTopics(body) => {
            let result = |t: &a::create_topics::CreatableTopic| a::create_topics::CreatableTopicResult {
                name: t.name.clone(),
                error_code,
                ..Default::default()
            };
            a::create_topics::CreateTopicsResponse { topics: body.topics.iter().map(result).collect(), ..Default::default() }.into()
        }
        Request::DeleteTopics(body) => {
            let named = body.topic_names.iter().map(|name| (Some(name.clone()), Uuid::ZERO));
            let all = named.chain(body.topics.iter().map(|topic| (topic.name.clone(), topic.topic_id)));
            let result = |(name, topic_id)| a::delete_topics::DeletableTopicResult { name, topic_id, error_code, ..Default::default() };
            a::delete_topics::DeleteTopicsResponse { responses: all.map(result).collect(), ..Default::default() }.into()
        }
        Request::CreatePartitions(body) => {
            let result = |t: &a::create_partitions::CreatePartitionsTopic| a::create_partitions::CreatePartitionsTopicResult {
                name: t.name.clone(),
                error_code,
                ..Default::default()
            };
            a::create_partitions::CreatePartitionsResponse { results: body.topics.iter().map(result).collect(), ..Default::default() }
                .into()
        }
        Request::AlterConfigs(body) => {
            let result = |r: &a::alter_configs::AlterConfigsResource| a::alter_configs::AlterConfigsResourceResponse {
                error_code,
                resource_type: r.resource_type,
                resource_name: r.resource_name.clone(),
                ..Default::default()
            };
            a::alter_configs::AlterConfigsResponse { responses: body.resources.iter().map(result).collect(), ..Default::default() }.into()
        }
        Request::IncrementalAlterConfigs(body) => {
            let result =
                |r: &a::incremental_alter_configs::AlterConfigsResource| a::incremental_alter_configs::AlterConfigsResourceResponse {
                    error_code,
                    resource_type: r.resource_type,
                    resource_name: r.resource_name.clone(),
                    ..Default::default()
                };
            let responses = body.resources.iter().map(result).collect();
            a::incremental_alter_configs::IncrementalAlterConfigsResponse { responses, ..Default::default() }.into()
        }
        Request::ElectLeaders(_) => a::elect_leaders::ElectLeadersResponse { error_code, ..Default::default() }.into(),
        Request::UpdateFeatures(_) => a::update_features::UpdateFeaturesResponse { error_code, ..Default::default() }.into(),
        Request::UnregisterBroker(_) => a::unregister_broker::UnregisterBrokerResponse { error_code, ..Default::default() }.into(),
        Request::AlterPartitionReassignments(_) => {
            a::alter_partition_reassignments::AlterPartitionReassignmentsResponse { error_code, ..Default::default() }.into()
        }
        Request::ListPartitionReassignments(_) => {
            a::list_partition_reassignments::ListPartitionReassignmentsResponse { error_code, ..Default::default() }.into()
        }
        Request::DescribeQuorum(_) => a::describe_quorum::DescribeQuorumResponse { error_code, ..Default::default() }.into(),
        Request::AddRaftVoter(_) => a::add_raft_voter::AddRaftVoterResponse { error_code, ..Default::default() }.into(),
        Request::RemoveRaftVoter(_) => a::remove_raft_voter::RemoveRaftVoterResponse { error_code, ..Default::default() }.into(),
        _ => return None,
    })
}

/// The `NOT_CONTROLLER` response of an API that nodes send to the active controller. `None` for other APIs.
#[expect(clippy::wildcard_enum_match_arm, reason = "only internal controller APIs are listed")]
pub(super) fn not_controller_response(api: ApiKey) -> Option<Response> {
    use crate::wire::api as a;
    let error_code = ErrorCode::NOT_CONTROLLER;
    Some(match api {
        ApiKey::BrokerRegistration => a::broker_registration::BrokerRegistrationResponse { error_code, ..Default::default() }.into(),
        ApiKey::BrokerHeartbeat => a::broker_heartbeat::BrokerHeartbeatResponse { error_code, ..Default::default() }.into(),
        ApiKey::AlterPartition => a::alter_partition::AlterPartitionResponse { error_code, ..Default::default() }.into(),
        ApiKey::AllocateProducerIds => a::allocate_producer_ids::AllocateProducerIdsResponse { error_code, ..Default::default() }.into(),
        ApiKey::ControllerRegistration => {
            a::controller_registration::ControllerRegistrationResponse { error_code, ..Default::default() }.into()
        }
        ApiKey::AssignReplicasToDirs => {
            a::assign_replicas_to_dirs::AssignReplicasToDirsResponse { error_code, ..Default::default() }.into()
        }
        _ => return None,
    })
}
