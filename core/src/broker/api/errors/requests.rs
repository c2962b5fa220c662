//! The error response of each API. Source: `getErrorResponse` of Kafka's request classes.

use super::{Failure, each, with};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Offset, ProducerEpoch, Uuid};
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::BTreeSet;

pub(super) fn fail(request: &Request, failure: Failure<'_>) -> Option<Response> {
    let api = request.api();
    fail_partitions(request, failure)
        .or_else(|| fail_groups(request, failure))
        .or_else(|| fail_offsets(request, failure))
        .or_else(|| fail_share_groups(request, failure))
        .or_else(|| fail_streams_groups(request, failure))
        .or_else(|| fail_topics(request, failure))
        .or_else(|| fail_reassignments(request, failure))
        .or_else(|| fail_transactions(request, failure))
        .or_else(|| fail_security(request, failure))
        .or_else(|| fail_cluster(api, failure))
        .or_else(|| fail_internal(api, failure.code))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_partitions(request: &Request, Failure { version, code: error_code, .. }: Failure<'_>) -> Option<Response> {
    Some(match request {
        Request::Fetch(body) => with!(fetch::FetchResponse { error_code, responses: each(if version < 13 { &body.topics } else { &[] }, |t| {
            with!(fetch::FetchableTopicResponse { topic: t.topic.clone(), partitions: each(&t.partitions, |p| {
                with!(fetch::PartitionData { partition_index: p.partition, error_code, high_watermark: Offset::UNKNOWN, records: Some(Default::default()) })
            }) })
        }) }).into(),
        Request::ListOffsets(body) => with!(list_offsets::ListOffsetsResponse { topics: each(&body.topics, |t| {
            with!(list_offsets::ListOffsetsTopicResponse { name: t.name.clone(), partitions: each(&t.partitions, |p| {
                with!(list_offsets::ListOffsetsPartitionResponse { partition_index: p.partition_index, error_code })
            }) })
        }) }).into(),
        Request::OffsetForLeaderEpoch(body) => with!(offset_for_leader_epoch::OffsetForLeaderEpochResponse { topics: each(&body.topics, |t| {
            with!(offset_for_leader_epoch::OffsetForLeaderTopicResult { topic: t.topic.clone(), partitions: each(&t.partitions, |p| {
                with!(offset_for_leader_epoch::EpochEndOffset { partition: p.partition, error_code })
            }) })
        }) }).into(),
        Request::DeleteRecords(body) => with!(delete_records::DeleteRecordsResponse { topics: each(&body.topics, |t| {
            with!(delete_records::DeleteRecordsTopicResult { name: t.name.clone(), partitions: each(&t.partitions, |p| {
                with!(delete_records::DeleteRecordsPartitionResult { partition_index: p.partition_index, low_watermark: Offset::UNKNOWN, error_code })
            }) })
        }) }).into(),
        Request::AlterReplicaLogDirs(body) => with!(alter_replica_log_dirs::AlterReplicaLogDirsResponse {
            results: body.dirs.iter().flat_map(|dir| each(&dir.topics, |t| {
                with!(alter_replica_log_dirs::AlterReplicaLogDirTopicResult { topic_name: t.name.clone(), partitions: each(&t.partitions, |p| {
                    with!(alter_replica_log_dirs::AlterReplicaLogDirPartitionResult { partition_index: *p, error_code })
                }) })
            })).collect(),
        }).into(),
        Request::InitProducerId(_) => with!(init_producer_id::InitProducerIdResponse { error_code, producer_epoch: ProducerEpoch(-1) }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_groups(request: &Request, Failure { version, code: error_code, message }: Failure<'_>) -> Option<Response> {
    let (node_id, text) = (BrokerId(-1), || message.map(str::to_owned));
    Some(match request {
        Request::FindCoordinator(body) => with!(find_coordinator::FindCoordinatorResponse {
            error_code, error_message: text(), node_id, port: -1,
            coordinators: each(&body.coordinator_keys, |key| {
                with!(find_coordinator::Coordinator { key: key.clone(), node_id, port: -1, error_code, error_message: text() })
            }),
        }).into(),
        Request::JoinGroup(_) => with!(join_group::JoinGroupResponse { error_code, protocol_name: (version < 7).then(String::new) }).into(),
        Request::SyncGroup(_) => with!(sync_group::SyncGroupResponse { error_code }).into(),
        Request::Heartbeat(_) => with!(heartbeat::HeartbeatResponse { error_code }).into(),
        Request::LeaveGroup(_) => with!(leave_group::LeaveGroupResponse { error_code }).into(),
        Request::ConsumerGroupHeartbeat(_) => with!(consumer_group_heartbeat::ConsumerGroupHeartbeatResponse { error_code }).into(),
        Request::DescribeGroups(body) => with!(describe_groups::DescribeGroupsResponse {
            groups: each(&body.groups, |id| with!(describe_groups::DescribedGroup { group_id: id.clone(), error_code })),
        }).into(),
        Request::ConsumerGroupDescribe(body) => with!(consumer_group_describe::ConsumerGroupDescribeResponse {
            groups: each(&body.group_ids, |id| with!(consumer_group_describe::DescribedGroup { group_id: id.clone(), error_code })),
        }).into(),
        Request::DeleteGroups(body) => with!(delete_groups::DeleteGroupsResponse {
            results: each(&body.groups_names, |id| with!(delete_groups::DeletableGroupResult { group_id: id.clone(), error_code })),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_offsets(request: &Request, Failure { version, code: error_code, .. }: Failure<'_>) -> Option<Response> {
    Some(match request {
        Request::OffsetCommit(body) => with!(offset_commit::OffsetCommitResponse { topics: each(&body.topics, |t| {
            with!(offset_commit::OffsetCommitResponseTopic { name: t.name.clone(), topic_id: t.topic_id, partitions: each(&t.partitions, |p| {
                with!(offset_commit::OffsetCommitResponsePartition { partition_index: p.partition_index, error_code })
            }) })
        }) }).into(),
        // Version 1 has no top-level error.
        Request::OffsetFetch(body) => with!(offset_fetch::OffsetFetchResponse {
            error_code,
            topics: each(body.topics.as_deref().filter(|_| version < 2).unwrap_or_default(), |t| {
                with!(offset_fetch::OffsetFetchResponseTopic { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                    with!(offset_fetch::OffsetFetchResponsePartition { partition_index: *p, committed_offset: Offset::UNKNOWN, error_code })
                }) })
            }),
            groups: each(&body.groups, |g| with!(offset_fetch::OffsetFetchResponseGroup { group_id: g.group_id.clone(), error_code })),
        }).into(),
        Request::OffsetDelete(_) if error_code != ErrorCode::TOPIC_AUTHORIZATION_FAILED => with!(offset_delete::OffsetDeleteResponse { error_code }).into(),
        Request::OffsetDelete(body) => with!(offset_delete::OffsetDeleteResponse { topics: each(&body.topics, |t| {
            with!(offset_delete::OffsetDeleteResponseTopic { name: t.name.clone(), partitions: each(&t.partitions, |p| {
                with!(offset_delete::OffsetDeleteResponsePartition { partition_index: p.partition_index, error_code })
            }) })
        }) }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_share_groups(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    let (text, is_of_topics) = (|| message.map(str::to_owned), error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    Some(match request {
        Request::ShareGroupHeartbeat(_) => with!(share_group_heartbeat::ShareGroupHeartbeatResponse { error_code, error_message: text() }).into(),
        Request::ShareFetch(_) => with!(share_fetch::ShareFetchResponse { error_code, error_message: text() }).into(),
        Request::ShareAcknowledge(_) => with!(share_acknowledge::ShareAcknowledgeResponse { error_code, error_message: text() }).into(),
        Request::ShareGroupDescribe(body) => with!(share_group_describe::ShareGroupDescribeResponse {
            groups: each(&body.group_ids, |id| with!(share_group_describe::DescribedGroup { group_id: id.clone(), error_code })),
        }).into(),
        Request::DescribeShareGroupOffsets(body) => with!(describe_share_group_offsets::DescribeShareGroupOffsetsResponse { groups: each(&body.groups, |g| {
            with!(describe_share_group_offsets::DescribeShareGroupOffsetsResponseGroup { group_id: g.group_id.clone(), error_code })
        }) }).into(),
        Request::AlterShareGroupOffsets(body) if is_of_topics => with!(alter_share_group_offsets::AlterShareGroupOffsetsResponse { responses: each(&body.topics, |t| {
            with!(alter_share_group_offsets::AlterShareGroupOffsetsResponseTopic { topic_name: t.topic_name.clone(), partitions: each(&t.partitions, |p| {
                with!(alter_share_group_offsets::AlterShareGroupOffsetsResponsePartition { partition_index: p.partition_index, error_code, error_message: Some(error_code.message().to_owned()) })
            }) })
        }) }).into(),
        Request::AlterShareGroupOffsets(_) => with!(alter_share_group_offsets::AlterShareGroupOffsetsResponse { error_code, error_message: text() }).into(),
        Request::DeleteShareGroupOffsets(body) if is_of_topics => with!(delete_share_group_offsets::DeleteShareGroupOffsetsResponse { responses: each(&body.topics, |t| {
            with!(delete_share_group_offsets::DeleteShareGroupOffsetsResponseTopic { topic_name: t.topic_name.clone(), error_code, error_message: text() })
        }) }).into(),
        Request::DeleteShareGroupOffsets(_) => with!(delete_share_group_offsets::DeleteShareGroupOffsetsResponse { error_code, error_message: text() }).into(),
        _ => return klamm_coordinator::share::protocol::error_response(request, error_code),
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_streams_groups(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    Some(match request {
        Request::StreamsGroupHeartbeat(_) => {
            with!(streams_group_heartbeat::StreamsGroupHeartbeatResponse { error_code, error_message: message.map(str::to_owned) }).into()
        }
        Request::StreamsGroupTopologyDescriptionUpdate(_) => {
            with!(streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateResponse { error_code, error_message: message.map(str::to_owned) }).into()
        }
        Request::StreamsGroupDescribe(body) => with!(streams_group_describe::StreamsGroupDescribeResponse {
            groups: each(&body.group_ids, |id| with!(streams_group_describe::DescribedGroup { group_id: id.clone(), error_code })),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_topics(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    let text = || message.map(str::to_owned);
    macro_rules! resources {
        ($body:ident, $module:ident::$result:ident) => {
            each(&$body.resources, |r| {
                with!($module::$result { error_code, error_message: text(), resource_type: r.resource_type, resource_name: r.resource_name.clone() })
            })
        };
    }
    Some(match request {
        Request::ApiVersions(_) => with!(api_versions::ApiVersionsResponse { error_code }).into(),
        Request::Metadata(body) => with!(metadata::MetadataResponse { error_code, topics: each(body.topics.as_deref().unwrap_or_default(), |t| {
            with!(metadata::MetadataResponseTopic { name: Some(t.name.clone().unwrap_or_default()), topic_id: t.topic_id, error_code })
        }) }).into(),
        Request::CreateTopics(body) => with!(create_topics::CreateTopicsResponse {
            topics: each(&body.topics, |t| with!(create_topics::CreatableTopicResult { name: t.name.clone(), error_code, error_message: text() })),
        }).into(),
        Request::DeleteTopics(body) => {
            let named = body.topic_names.iter().map(|name| (Some(name.clone()), Uuid::ZERO));
            let all = named.chain(body.topics.iter().map(|topic| (topic.name.clone(), topic.topic_id)));
            let result = |(name, topic_id)| with!(delete_topics::DeletableTopicResult { name, topic_id, error_code, error_message: text() });
            with!(delete_topics::DeleteTopicsResponse { responses: all.map(result).collect() }).into()
        }
        Request::CreatePartitions(body) => with!(create_partitions::CreatePartitionsResponse { results: each(&body.topics, |t| {
            with!(create_partitions::CreatePartitionsTopicResult { name: t.name.clone(), error_code, error_message: text() })
        }) }).into(),
        Request::DescribeConfigs(body) => {
            with!(describe_configs::DescribeConfigsResponse { results: resources!(body, describe_configs::DescribeConfigsResult) }).into()
        }
        Request::AlterConfigs(body) => {
            with!(alter_configs::AlterConfigsResponse { responses: resources!(body, alter_configs::AlterConfigsResourceResponse) }).into()
        }
        Request::IncrementalAlterConfigs(body) => with!(incremental_alter_configs::IncrementalAlterConfigsResponse {
            responses: resources!(body, incremental_alter_configs::AlterConfigsResourceResponse),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_reassignments(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    let text = || message.map(str::to_owned);
    Some(match request {
        Request::ElectLeaders(body) => with!(elect_leaders::ElectLeadersResponse {
            error_code,
            replica_election_results: each(body.topic_partitions.as_deref().unwrap_or_default(), |t| {
                with!(elect_leaders::ReplicaElectionResult { topic: t.topic.clone(), partition_result: each(&t.partitions, |p| {
                    with!(elect_leaders::PartitionResult { partition_id: *p, error_code, error_message: text() })
                }) })
            }),
        }).into(),
        Request::AlterPartitionReassignments(body) => with!(alter_partition_reassignments::AlterPartitionReassignmentsResponse {
            error_code, error_message: text(),
            responses: each(&body.topics, |t| {
                with!(alter_partition_reassignments::ReassignableTopicResponse { name: t.name.clone(), partitions: each(&t.partitions, |p| {
                    with!(alter_partition_reassignments::ReassignablePartitionResponse { partition_index: p.partition_index, error_code, error_message: text() })
                }) })
            }),
        }).into(),
        Request::ListPartitionReassignments(body) => with!(list_partition_reassignments::ListPartitionReassignmentsResponse {
            error_code, error_message: text(),
            topics: each(body.topics.as_deref().unwrap_or_default(), |t| {
                with!(list_partition_reassignments::OngoingTopicReassignment { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                    with!(list_partition_reassignments::OngoingPartitionReassignment { partition_index: *p })
                }) })
            }),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_transactions(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    Some(match request {
        Request::AddPartitionsToTxn(body) => with!(add_partitions_to_txn::AddPartitionsToTxnResponse {
            error_code,
            results_by_topic_v3_and_below: each(&body.v3_and_below_topics, |t| {
                with!(add_partitions_to_txn::AddPartitionsToTxnTopicResult { name: t.name.clone(), results_by_partition: each(&t.partitions, |p| {
                    with!(add_partitions_to_txn::AddPartitionsToTxnPartitionResult { partition_index: *p, partition_error_code: error_code })
                }) })
            }),
        }).into(),
        Request::AddOffsetsToTxn(_) => with!(add_offsets_to_txn::AddOffsetsToTxnResponse { error_code }).into(),
        Request::EndTxn(_) => with!(end_txn::EndTxnResponse { error_code }).into(),
        Request::TxnOffsetCommit(body) => with!(txn_offset_commit::TxnOffsetCommitResponse { topics: each(&body.topics, |t| {
            with!(txn_offset_commit::TxnOffsetCommitResponseTopic { name: t.name.clone(), topic_id: t.topic_id, partitions: each(&t.partitions, |p| {
                with!(txn_offset_commit::TxnOffsetCommitResponsePartition { partition_index: p.partition_index, error_code })
            }) })
        }) }).into(),
        Request::WriteTxnMarkers(body) => with!(write_txn_markers::WriteTxnMarkersResponse { markers: each(&body.markers, |m| {
            with!(write_txn_markers::WritableTxnMarkerResult { producer_id: m.producer_id, topics: each(&m.topics, |t| {
                with!(write_txn_markers::WritableTxnMarkerTopicResult { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                    with!(write_txn_markers::WritableTxnMarkerPartitionResult { partition_index: *p, error_code })
                }) })
            }) })
        }) }).into(),
        Request::DescribeProducers(body) => with!(describe_producers::DescribeProducersResponse { topics: each(&body.topics, |t| {
            with!(describe_producers::TopicResponse { name: t.name.clone(), partitions: each(&t.partition_indexes, |p| {
                with!(describe_producers::PartitionResponse { partition_index: *p, error_code, error_message: message.map(str::to_owned) })
            }) })
        }) }).into(),
        Request::DescribeTransactions(body) => with!(describe_transactions::DescribeTransactionsResponse {
            transaction_states: each(&body.transactional_ids, |id| {
                with!(describe_transactions::TransactionState { transactional_id: id.clone(), error_code })
            }),
        }).into(),
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
#[rustfmt::skip]
fn fail_security(request: &Request, Failure { code: error_code, message, .. }: Failure<'_>) -> Option<Response> {
    let text = || message.map(str::to_owned);
    Some(match request {
        Request::DescribeAcls(_) => with!(describe_acls::DescribeAclsResponse { error_code, error_message: text() }).into(),
        Request::CreateAcls(body) => with!(create_acls::CreateAclsResponse {
            results: each(&body.creations, |_| with!(create_acls::AclCreationResult { error_code, error_message: text() })),
        }).into(),
        Request::DeleteAcls(body) => with!(delete_acls::DeleteAclsResponse {
            filter_results: each(&body.filters, |_| with!(delete_acls::DeleteAclsFilterResult { error_code, error_message: text() })),
        }).into(),
        Request::DescribeClientQuotas(_) => {
            with!(describe_client_quotas::DescribeClientQuotasResponse { error_code, error_message: None, entries: None }).into()
        }
        Request::AlterClientQuotas(body) => with!(alter_client_quotas::AlterClientQuotasResponse {
            entries: each(&body.entries, |e| with!(alter_client_quotas::EntryResult { error_code, error_message: text(), entity: e.entity.clone() })),
        }).into(),
        Request::DescribeUserScramCredentials(body) => with!(describe_user_scram_credentials::DescribeUserScramCredentialsResponse {
            error_code, error_message: None,
            results: each(body.users.as_deref().unwrap_or_default(), |_| {
                with!(describe_user_scram_credentials::DescribeUserScramCredentialsResult { error_code, error_message: None })
            }),
        }).into(),
        Request::AlterUserScramCredentials(body) => {
            let users: BTreeSet<_> = body.deletions.iter().map(|it| &it.name).chain(body.upsertions.iter().map(|it| &it.name)).collect();
            let result = |user: &String| {
                with!(alter_user_scram_credentials::AlterUserScramCredentialsResult { user: user.clone(), error_code, error_message: text() })
            };
            with!(alter_user_scram_credentials::AlterUserScramCredentialsResponse { results: users.into_iter().map(result).collect() }).into()
        }
        _ => return None,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
fn fail_cluster(
    api: ApiKey,
    Failure { code: error_code, message, .. }: Failure<'_>,
) -> Option<Response> {
    let error_message = message.map(str::to_owned);
    Some(match api {
        ApiKey::DescribeCluster => {
            with!(describe_cluster::DescribeClusterResponse { error_code, error_message }).into()
        }
        ApiKey::DescribeLogDirs => {
            with!(describe_log_dirs::DescribeLogDirsResponse { error_code }).into()
        }
        ApiKey::ListConfigResources => {
            with!(list_config_resources::ListConfigResourcesResponse { error_code }).into()
        }
        ApiKey::GetTelemetrySubscriptions => {
            with!(get_telemetry_subscriptions::GetTelemetrySubscriptionsResponse { error_code })
                .into()
        }
        ApiKey::PushTelemetry => with!(push_telemetry::PushTelemetryResponse { error_code }).into(),
        ApiKey::UpdateFeatures => {
            with!(update_features::UpdateFeaturesResponse { error_code, error_message }).into()
        }
        ApiKey::UnregisterBroker => {
            with!(unregister_broker::UnregisterBrokerResponse { error_code, error_message }).into()
        }
        ApiKey::UnregisterController => {
            with!(unregister_controller::UnregisterControllerResponse { error_code, error_message })
                .into()
        }
        ApiKey::DescribeQuorum => {
            with!(describe_quorum::DescribeQuorumResponse { error_code, error_message }).into()
        }
        ApiKey::AddRaftVoter => {
            with!(add_raft_voter::AddRaftVoterResponse { error_code, error_message }).into()
        }
        ApiKey::RemoveRaftVoter => {
            with!(remove_raft_voter::RemoveRaftVoterResponse { error_code, error_message }).into()
        }
        ApiKey::UpdateRaftVoter => {
            with!(update_raft_voter::UpdateRaftVoterResponse { error_code }).into()
        }
        ApiKey::ControllerRegistration => {
            with!(controller_registration::ControllerRegistrationResponse {
                error_code,
                error_message
            })
            .into()
        }
        ApiKey::Vote => with!(vote::VoteResponse { error_code }).into(),
        ApiKey::BeginQuorumEpoch => {
            with!(begin_quorum_epoch::BeginQuorumEpochResponse { error_code }).into()
        }
        ApiKey::EndQuorumEpoch => {
            with!(end_quorum_epoch::EndQuorumEpochResponse { error_code }).into()
        }
        ApiKey::FetchSnapshot => with!(fetch_snapshot::FetchSnapshotResponse { error_code }).into(),
        ApiKey::Envelope => with!(envelope::EnvelopeResponse { error_code }).into(),
        ApiKey::ReportHealth => with!(klamm::ReportHealthResponse { error_code }).into(),
        ApiKey::ReportLogEnds => with!(klamm::ReportLogEndsResponse { error_code }).into(),
        ApiKey::DescribeCompaction => {
            with!(klamm::DescribeCompactionResponse { error_code }).into()
        }
        ApiKey::FetchProducerState => {
            with!(klamm::FetchProducerStateResponse { error_code }).into()
        }
        ApiKey::ResumeDeadLetters => with!(klamm::ResumeDeadLettersResponse { error_code }).into(),
        _ => return None,
    })
}

/// The APIs that nodes send to the active controller.
#[expect(clippy::wildcard_enum_match_arm, reason = "`fail` tries each family of APIs")]
pub(super) fn fail_internal(api: ApiKey, error_code: ErrorCode) -> Option<Response> {
    Some(match api {
        ApiKey::BrokerRegistration => {
            with!(broker_registration::BrokerRegistrationResponse { error_code }).into()
        }
        ApiKey::BrokerHeartbeat => {
            with!(broker_heartbeat::BrokerHeartbeatResponse { error_code }).into()
        }
        ApiKey::AlterPartition => {
            with!(alter_partition::AlterPartitionResponse { error_code }).into()
        }
        ApiKey::AllocateProducerIds => {
            with!(allocate_producer_ids::AllocateProducerIdsResponse { error_code }).into()
        }
        ApiKey::ControllerRegistration => {
            with!(controller_registration::ControllerRegistrationResponse { error_code }).into()
        }
        ApiKey::AssignReplicasToDirs => {
            with!(assign_replicas_to_dirs::AssignReplicasToDirsResponse { error_code }).into()
        }
        _ => return None,
    })
}

/// Appends the entries of `errors` to a response of the same API. Any other response, such as an
/// envelope's error, stays as it is.
pub(super) fn append(response: &mut Response, errors: Response) {
    match (response, errors) {
        (Response::ListOffsets(to), Response::ListOffsets(from)) => to.topics.extend(from.topics),
        (Response::OffsetForLeaderEpoch(to), Response::OffsetForLeaderEpoch(from)) => {
            to.topics.extend(from.topics)
        }
        (Response::DeleteRecords(to), Response::DeleteRecords(from)) => {
            to.topics.extend(from.topics)
        }
        (Response::FindCoordinator(to), Response::FindCoordinator(from)) => {
            to.coordinators.extend(from.coordinators)
        }
        (Response::DescribeGroups(to), Response::DescribeGroups(from)) => {
            to.groups.extend(from.groups)
        }
        (Response::ConsumerGroupDescribe(to), Response::ConsumerGroupDescribe(from)) => {
            to.groups.extend(from.groups)
        }
        (Response::ShareGroupDescribe(to), Response::ShareGroupDescribe(from)) => {
            to.groups.extend(from.groups)
        }
        (Response::StreamsGroupDescribe(to), Response::StreamsGroupDescribe(from)) => {
            to.groups.extend(from.groups)
        }
        (Response::DescribeShareGroupOffsets(to), Response::DescribeShareGroupOffsets(from)) => {
            to.groups.extend(from.groups)
        }
        (Response::AlterShareGroupOffsets(to), Response::AlterShareGroupOffsets(from))
            if to.error_code.is_none() =>
        {
            to.responses.extend(from.responses)
        }
        (Response::DeleteShareGroupOffsets(to), Response::DeleteShareGroupOffsets(from))
            if to.error_code.is_none() =>
        {
            to.responses.extend(from.responses)
        }
        (Response::DeleteGroups(to), Response::DeleteGroups(from)) => {
            to.results.extend(from.results)
        }
        (Response::OffsetCommit(to), Response::OffsetCommit(from)) => to.topics.extend(from.topics),
        (Response::OffsetFetch(to), Response::OffsetFetch(from)) => to.groups.extend(from.groups),
        (Response::OffsetDelete(to), Response::OffsetDelete(from)) if to.error_code.is_none() => {
            to.topics.extend(from.topics)
        }
        (Response::CreateTopics(to), Response::CreateTopics(from)) => to.topics.extend(from.topics),
        (Response::DeleteTopics(to), Response::DeleteTopics(from)) => {
            to.responses.extend(from.responses)
        }
        (Response::CreatePartitions(to), Response::CreatePartitions(from)) => {
            to.results.extend(from.results)
        }
        (Response::DescribeConfigs(to), Response::DescribeConfigs(from)) => {
            to.results.extend(from.results)
        }
        (Response::AlterConfigs(to), Response::AlterConfigs(from)) => {
            to.responses.extend(from.responses)
        }
        (Response::IncrementalAlterConfigs(to), Response::IncrementalAlterConfigs(from)) => {
            to.responses.extend(from.responses)
        }
        (Response::AddPartitionsToTxn(to), Response::AddPartitionsToTxn(from)) => {
            to.results_by_topic_v3_and_below.extend(from.results_by_topic_v3_and_below);
        }
        (Response::TxnOffsetCommit(to), Response::TxnOffsetCommit(from)) => {
            to.topics.extend(from.topics)
        }
        (Response::DescribeProducers(to), Response::DescribeProducers(from)) => {
            to.topics.extend(from.topics)
        }
        (Response::DescribeTransactions(to), Response::DescribeTransactions(from)) => {
            to.transaction_states.extend(from.transaction_states)
        }
        _ => {}
    }
}
