//! The permissions that each API requires. The match has no wildcard, so an API without a rule does
//! not compile.

use super::Access;
use crate::broker::api::Origin;
use crate::broker::api::connections::QueuedRequest;
use crate::broker::api::errors::{Rejected, standard_message};
use crate::broker::api::produce;
use klamm_coordinator::Topics;
use klamm_metadata::controller::image::ResourceKind;
use klamm_metadata::security::acl::{Operation as Op, ResourceType};
use klamm_protocol::Request;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::add_partitions_to_txn::AddPartitionsToTxnRequest;
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::offset_commit::OffsetCommitRequest;
use klamm_protocol::wire::api::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use klamm_protocol::wire::api::sync_group::SyncGroupRequest;
use klamm_protocol::wire::api::txn_offset_commit::TxnOffsetCommitRequest;
use std::collections::BTreeSet;

pub(super) const TOPIC: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const GROUP: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const CLUSTER: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
const TRANSACTION: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
const INVALID: ErrorCode = ErrorCode::INVALID_REQUEST;
const UNKNOWN_TOPIC: ErrorCode = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
/// The operation of IncrementalAlterConfigs that needs no value.
const DELETE_CONFIG: i8 = 1;

/// `Err` denies the whole request.
pub(crate) type Verdict = Result<(), ErrorCode>;

fn require(is_allowed: bool, denial: ErrorCode) -> Verdict {
    if is_allowed { Ok(()) } else { Err(denial) }
}

/// Moves the entries of `$body.$list` for which `$is_allowed` is false into a request of their own,
/// and rejects that.
macro_rules! reject_unless {
    ($rejected:ident, $body:ident.$list:ident, $code:expr, $message:expr, |$entry:ident| $is_allowed:expr) => {{
        let denied: Vec<_> = $body.$list.extract_if(.., |$entry| !$is_allowed).collect();
        if !denied.is_empty() {
            let allowed = std::mem::replace(&mut $body.$list, denied);
            $rejected.add($body.clone(), $code, $message);
            $body.$list = allowed;
        }
    }};
}

/// The rule of the three APIs that list config resources.
macro_rules! configs {
    ($access:ident, $body:ident, $rejected:ident, $operation:expr) => {
        for code in [TOPIC, GROUP, CLUSTER] {
            reject_unless!(
                $rejected,
                $body.resources,
                code,
                Some(standard_message(code)),
                |resource| {
                    allows_configs(
                        $access,
                        $operation,
                        (resource.resource_type, &resource.resource_name),
                        code,
                    )
                }
            );
        }
    };
}

/// The rule of the two APIs that alter configs. A denied resource that is also malformed is
/// reported as malformed.
macro_rules! alter_configs {
    ($access:ident, $body:ident, $rejected:ident, |$config:ident| $lacks_value:expr) => {{
        let mut seen = SortedSet::new();
        let named = $body.resources.iter().map(|it| (it.resource_type, it.resource_name.clone()));
        let repeated: SortedSet<_> = named.filter(|it| !seen.insert(it.clone())).collect();
        let message = Some("The resource or one of its keys is repeated, or a value is null.");
        reject_unless!($rejected, $body.resources, INVALID, message, |it| {
            let mut keys = SortedSet::new();
            let is_malformed = repeated.contains(&(it.resource_type, it.resource_name.clone()))
                || it
                    .configs
                    .iter()
                    .any(|$config| $lacks_value || !keys.insert($config.name.as_str()));
            let is_allowed = |code| {
                allows_configs(
                    $access,
                    Op::ALTER_CONFIGS,
                    (it.resource_type, &it.resource_name),
                    code,
                )
            };
            !is_malformed || [TOPIC, GROUP, CLUSTER].into_iter().all(is_allowed)
        });
        configs!($access, $body, $rejected, Op::ALTER_CONFIGS)
    }};
}

/// The rule for the topics of the two APIs that commit offsets.
macro_rules! committed_topics {
    ($access:ident, $body:ident, $rejected:ident, $by_id:expr) => {{
        for code in [ErrorCode::UNKNOWN_TOPIC_ID, TOPIC] {
            reject_unless!($rejected, $body.topics, code, None, |topic| {
                let is_unknown = $by_id && $access.topic_name(topic.topic_id).is_none();
                let named = (topic.name.as_str(), topic.topic_id);
                !is_unknown
                    && (code != TOPIC || $access.topic_error(Op::READ, $by_id, named).is_none())
            });
        }
        require(!$body.topics.is_empty() || $rejected.is_empty(), TOPIC)
    }};
}

/// This error comes before a denial, once for each name.
macro_rules! reject_repeated_topics {
    ($rejected:ident, $body:ident) => {
        let mut seen = SortedSet::new();
        let repeated: BTreeSet<String> = $body
            .topics
            .extract_if(.., |it| !seen.insert(it.name.clone()))
            .map(|it| it.name)
            .collect();
        reject_unless!($rejected, $body.topics, INVALID, Some("Duplicate topic name."), |topic| {
            !repeated.contains(&topic.name)
        });
    };
}

/// Decides about a request. Entries that are denied by themselves move from the request to
/// `rejected`.
pub(crate) fn authorize(
    access: &mut Access<'_>,
    origin: Origin,
    request: &mut QueuedRequest,
    rejected: &mut Rejected,
) -> Verdict {
    let version = origin.version;
    let is_controller_listener = origin.is_controller_listener(access.cx);
    match &mut request.body {
        // Records and offsets.
        Request::Produce(_) => produce::authorize(access, request),
        Request::Fetch(_) if is_controller_listener => {
            require(access.cluster(Op::CLUSTER_ACTION), CLUSTER)?
        }
        // The handler checks each partition, since the request does not name those of its session.
        Request::Fetch(_) => {}
        Request::ListOffsets(body)
            if body.replica_id.0 >= 0 && access.allows_cluster(Op::CLUSTER_ACTION) => {}
        Request::ListOffsets(body) => {
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access
                .topic(Op::DESCRIBE, &topic.name))
        }
        Request::OffsetForLeaderEpoch(_) if access.allows_cluster(Op::CLUSTER_ACTION) => {}
        Request::OffsetForLeaderEpoch(body) => {
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access
                .topic(Op::DESCRIBE, &topic.topic))
        }
        Request::DeleteRecords(body) => {
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access
                .topic(Op::DELETE, &topic.name))
        }
        Request::InitProducerId(body) => {
            init_producer_id(access, body.transactional_id.as_deref())?
        }

        // Everybody may send these. Their responses are redacted.
        Request::ApiVersions(_) | Request::Metadata(_) | Request::ListGroups(_) => {}
        Request::DescribeCluster(_) => {
            require(!is_controller_listener || access.cluster(Op::ALTER), CLUSTER)?
        }
        // The handler leaves out the topics that are not named.
        Request::DescribeTopicPartitions(_) => {}

        // Groups.
        Request::FindCoordinator(body) => find_coordinator(access, version, body, rejected)?,
        Request::JoinGroup(body) => require(access.group(Op::READ, &body.group_id), GROUP)?,
        Request::SyncGroup(body) => sync_group(access, version, body)?,
        Request::Heartbeat(body) => require(access.group(Op::READ, &body.group_id), GROUP)?,
        Request::LeaveGroup(body) => require(access.group(Op::READ, &body.group_id), GROUP)?,
        Request::ConsumerGroupHeartbeat(body) => {
            group_heartbeat(access, &body.group_id, body.subscribed_topic_names.as_deref())?
        }
        Request::DescribeGroups(body) => {
            reject_unless!(rejected, body.groups, GROUP, None, |group| access
                .group(Op::DESCRIBE, group))
        }
        Request::ConsumerGroupDescribe(body) => {
            reject_unless!(rejected, body.group_ids, GROUP, None, |group| access
                .group(Op::DESCRIBE, group))
        }
        Request::DeleteGroups(body) => {
            let mut seen = SortedSet::new();
            body.groups_names.retain(|group| seen.insert(group.clone()));
            reject_unless!(rejected, body.groups_names, GROUP, None, |group| access
                .group(Op::DELETE, group));
        }
        Request::OffsetCommit(body) => offset_commit(access, version, body, rejected)?,
        // The topics are checked in the response.
        Request::OffsetFetch(body) if version < 8 => {
            require(access.group(Op::DESCRIBE, &body.group_id), GROUP)?
        }
        Request::OffsetFetch(body) => {
            reject_unless!(rejected, body.groups, GROUP, None, |group| access
                .group(Op::DESCRIBE, &group.group_id))
        }
        Request::OffsetDelete(body) => {
            require(access.group(Op::DELETE, &body.group_id), GROUP)?;
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access
                .topic(Op::READ, &topic.name));
        }

        // Streams groups. `streams_topics` checks the creation of internal topics.
        Request::StreamsGroupHeartbeat(body) => streams_group_heartbeat(access, body)?,
        Request::StreamsGroupTopologyDescriptionUpdate(body) => {
            require(access.group(Op::READ, &body.group_id), GROUP)?
        }
        Request::StreamsGroupDescribe(body) => {
            reject_unless!(rejected, body.group_ids, GROUP, None, |group| access
                .group(Op::DESCRIBE, group))
        }

        // Share groups. The handlers check the topics of sessions, and those whose offsets are
        // described.
        Request::ShareGroupHeartbeat(body) => {
            group_heartbeat(access, &body.group_id, body.subscribed_topic_names.as_deref())?
        }
        Request::ShareGroupDescribe(body) => {
            reject_unless!(rejected, body.group_ids, GROUP, None, |group| access
                .group(Op::DESCRIBE, group))
        }
        Request::ShareFetch(body) => {
            require(access.group(Op::READ, body.group_id.as_deref().unwrap_or_default()), GROUP)?
        }
        Request::ShareAcknowledge(body) => {
            require(access.group(Op::READ, body.group_id.as_deref().unwrap_or_default()), GROUP)?
        }
        Request::DescribeShareGroupOffsets(body) => {
            reject_unless!(rejected, body.groups, GROUP, None, |group| access
                .group(Op::DESCRIBE, &group.group_id))
        }
        Request::AlterShareGroupOffsets(body) => {
            require(access.group(Op::READ, &body.group_id), GROUP)?;
            reject_unless!(rejected, body.topics, TOPIC, Some(standard_message(TOPIC)), |topic| {
                access.topic(Op::READ, &topic.topic_name)
            });
        }
        Request::DeleteShareGroupOffsets(body) => {
            require(access.group(Op::DELETE, &body.group_id), GROUP)?;
            reject_unless!(rejected, body.topics, TOPIC, Some(standard_message(TOPIC)), |topic| {
                access.topic(Op::READ, &topic.topic_name)
            });
        }

        // Topics and configs. A permission on the cluster covers every topic.
        Request::CreateTopics(_) if access.allows_cluster(Op::CREATE) => {}
        Request::CreateTopics(body) => create_topics(access, body, rejected),
        Request::DeleteTopics(_) if access.allows_cluster(Op::DELETE) => {}
        Request::DeleteTopics(body) => delete_topics(access, body, rejected),
        Request::CreatePartitions(body) => {
            reject_repeated_topics!(rejected, body);
            reject_unless!(rejected, body.topics, TOPIC, None, |topic| access
                .topic(Op::ALTER, &topic.name));
        }
        Request::DescribeConfigs(body)
            if body.resources.iter().any(|it| ResourceKind::of(it.resource_type).is_none()) =>
        {
            return Err(INVALID);
        }
        Request::DescribeConfigs(body) => configs!(access, body, rejected, Op::DESCRIBE_CONFIGS),
        Request::AlterConfigs(body) => {
            alter_configs!(access, body, rejected, |config| config.value.is_none())
        }
        Request::IncrementalAlterConfigs(body) => {
            alter_configs!(access, body, rejected, |config| config.value.is_none()
                && config.config_operation != DELETE_CONFIG)
        }

        // Transactions.
        Request::AddPartitionsToTxn(_) if version >= 4 => {
            require(access.cluster(Op::CLUSTER_ACTION), CLUSTER)?
        }
        Request::AddPartitionsToTxn(body) => add_partitions_to_txn(access, body, rejected)?,
        Request::AddOffsetsToTxn(body) => {
            require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?;
            require(access.group(Op::READ, &body.group_id), GROUP)?;
        }
        Request::EndTxn(body) => {
            require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?
        }
        Request::TxnOffsetCommit(body) => txn_offset_commit(access, version, body, rejected)?,
        Request::WriteTxnMarkers(_) => require(
            access.allows_cluster(Op::ALTER) || access.cluster(Op::CLUSTER_ACTION),
            CLUSTER,
        )?,
        Request::DescribeProducers(body) => {
            reject_unless!(rejected, body.topics, TOPIC, Some(standard_message(TOPIC)), |topic| {
                // The handler reports an invalid name.
                name::validate(&topic.name).is_err() || access.topic(Op::READ, &topic.name)
            });
        }
        Request::DescribeTransactions(body) => {
            reject_unless!(rejected, body.transactional_ids, TRANSACTION, None, |id| access
                .transactional_id(Op::DESCRIBE, id));
        }
        // The response is redacted.
        Request::ListTransactions(_) => {}

        // Authentication, ACLs, users and quotas.
        Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {}
        Request::DescribeAcls(_) | Request::DescribeUserScramCredentials(_) => {
            require(access.cluster(Op::DESCRIBE), CLUSTER)?
        }
        Request::CreateAcls(_) | Request::DeleteAcls(_) | Request::AlterUserScramCredentials(_) => {
            require(access.cluster(Op::ALTER), CLUSTER)?
        }
        Request::DescribeClientQuotas(_) => require(access.cluster(Op::DESCRIBE_CONFIGS), CLUSTER)?,
        Request::AlterClientQuotas(_) => require(access.cluster(Op::ALTER_CONFIGS), CLUSTER)?,

        // As in Kafka, every client may report its own metrics.
        Request::GetTelemetrySubscriptions(_) | Request::PushTelemetry(_) => {}

        // The cluster.
        Request::ListConfigResources(_) => require(access.cluster(Op::DESCRIBE_CONFIGS), CLUSTER)?,
        Request::DescribeLogDirs(_)
        | Request::ListPartitionReassignments(_)
        | Request::DescribeQuorum(_) => {
            require(access.cluster(Op::DESCRIBE), CLUSTER)?;
        }
        Request::AlterReplicaLogDirs(_)
        | Request::ElectLeaders(_)
        | Request::AlterPartitionReassignments(_)
        | Request::UpdateFeatures(_)
        | Request::UnregisterController(_)
        | Request::AddRaftVoter(_)
        | Request::RemoveRaftVoter(_) => require(access.cluster(Op::ALTER), CLUSTER)?,
        Request::UnregisterBroker(_) => require(access.may_unregister(), CLUSTER)?,

        // Between nodes. The request in an envelope is authorized as well, for its own principal.
        Request::Envelope(_)
        | Request::BrokerRegistration(_)
        | Request::BrokerHeartbeat(_)
        | Request::ControllerRegistration(_)
        | Request::AlterPartition(_)
        | Request::AllocateProducerIds(_)
        | Request::AssignReplicasToDirs(_)
        | Request::Vote(_)
        | Request::BeginQuorumEpoch(_)
        | Request::EndQuorumEpoch(_)
        | Request::UpdateRaftVoter(_)
        | Request::InitializeShareGroupState(_)
        | Request::ReadShareGroupState(_)
        | Request::WriteShareGroupState(_)
        | Request::DeleteShareGroupState(_)
        | Request::ReadShareGroupStateSummary(_)
        | Request::ReportHealth(_)
        | Request::ReportLogEnds(_)
        | Request::DescribeCompaction(_)
        | Request::FetchProducerState(_)
        | Request::ResumeDeadLetters(_)
        | Request::FetchSnapshot(_) => require(access.cluster(Op::CLUSTER_ACTION), CLUSTER)?,
    }
    Ok(())
}

/// Whether the request has an offset of an existing partition that the sender may commit. The
/// broker asks the transaction coordinator only then, because that can begin a transaction.
pub(crate) fn may_commit_offsets(
    access: Option<&Access<'_>>,
    topics: &dyn Topics,
    version: i16,
    body: &TxnOffsetCommitRequest,
) -> bool {
    let allows = |operation, resource, name: &str| {
        access.is_none_or(|access| access.allows(operation, resource, name))
    };
    allows(Op::WRITE, ResourceType::TRANSACTIONAL_ID, &body.transactional_id)
        && allows(Op::READ, ResourceType::GROUP, &body.group_id)
        && body.topics.iter().any(|topic| {
            let known = if version >= 6 {
                topics.by_id(topic.topic_id)
            } else {
                topics.by_name(&topic.name).map(|(_, count)| (topic.name.as_str(), count))
            };
            let (name, count) = known.unwrap_or_default();
            topic.partitions.iter().any(|it| (0..count).contains(&it.partition_index.0))
                && allows(Op::READ, ResourceType::TOPIC, name)
        })
}

fn may_write_somewhere(access: &Access<'_>) -> bool {
    access.allows_cluster(Op::IDEMPOTENT_WRITE)
        || access
            .cx
            .authorizer()
            .allows_some_write(access.metadata.image().security().acls(), access.identity)
}

fn find_coordinator(
    access: &mut Access<'_>,
    version: i16,
    body: &mut FindCoordinatorRequest,
    rejected: &mut Rejected,
) -> Verdict {
    let (resource, code) = match body.key_type {
        0 => (ResourceType::GROUP, GROUP),
        1 => (ResourceType::TRANSACTIONAL_ID, TRANSACTION),
        2 if version >= 6 => return require(access.cluster(Op::CLUSTER_ACTION), CLUSTER),
        // The handler rejects other types.
        _ => return Ok(()),
    };
    if version < 4 {
        return require(access.check(Op::DESCRIBE, resource, &body.key), code);
    }
    reject_unless!(rejected, body.coordinator_keys, code, Some(""), |key| access.check(
        Op::DESCRIBE,
        resource,
        key
    ));
    Ok(())
}

fn init_producer_id(access: &mut Access<'_>, transactional_id: Option<&str>) -> Verdict {
    match transactional_id {
        Some(id) => require(access.transactional_id(Op::WRITE, id), TRANSACTION),
        None => {
            require(may_write_somewhere(access) || access.cluster(Op::IDEMPOTENT_WRITE), CLUSTER)
        }
    }
}

fn sync_group(access: &mut Access<'_>, version: i16, body: &SyncGroupRequest) -> Verdict {
    let names_protocol =
        version < 5 || (body.protocol_type.is_some() && body.protocol_name.is_some());
    let denial = if names_protocol { GROUP } else { ErrorCode::INCONSISTENT_GROUP_PROTOCOL };
    require(access.group(Op::READ, &body.group_id), denial)
}

/// The heartbeat of a consumer group or a share group.
fn group_heartbeat(access: &mut Access<'_>, group: &str, topics: Option<&[String]>) -> Verdict {
    require(access.group(Op::READ, group), GROUP)?;
    require(topics.unwrap_or_default().iter().all(|topic| access.topic(Op::DESCRIBE, topic)), TOPIC)
}

fn streams_group_heartbeat(
    access: &mut Access<'_>,
    body: &StreamsGroupHeartbeatRequest,
) -> Verdict {
    require(access.group(Op::READ, &body.group_id), GROUP)?;
    let mut topics = body
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies)
        .flat_map(|it| it.topics());
    let is_usable = |topic: &str| name::validate(topic).is_ok() && !name::is_internal(topic);
    // The coordinator rejects such a topology, with a message that names the topic.
    require(
        !topics.clone().all(is_usable) || topics.all(|topic| access.topic(Op::DESCRIBE, topic)),
        TOPIC,
    )
}

fn offset_commit(
    access: &mut Access<'_>,
    version: i16,
    body: &mut OffsetCommitRequest,
    rejected: &mut Rejected,
) -> Verdict {
    require(access.group(Op::READ, &body.group_id), GROUP)?;
    committed_topics!(access, body, rejected, version >= 10)
}

fn txn_offset_commit(
    access: &mut Access<'_>,
    version: i16,
    body: &mut TxnOffsetCommitRequest,
    rejected: &mut Rejected,
) -> Verdict {
    require(access.transactional_id(Op::WRITE, &body.transactional_id), TRANSACTION)?;
    require(access.group(Op::READ, &body.group_id), GROUP)?;
    committed_topics!(access, body, rejected, version >= 6)
}

fn add_partitions_to_txn(
    access: &mut Access<'_>,
    body: &mut AddPartitionsToTxnRequest,
    rejected: &mut Rejected,
) -> Verdict {
    require(access.transactional_id(Op::WRITE, &body.v3_and_below_transactional_id), TRANSACTION)?;
    reject_unless!(rejected, body.v3_and_below_topics, TOPIC, None, |topic| access
        .topic(Op::WRITE, &topic.name));
    if !rejected.is_empty() {
        let image = access.metadata.image();
        reject_unless!(rejected, body.v3_and_below_topics, UNKNOWN_TOPIC, None, |topic| {
            image.topic(&topic.name).is_some()
        });
        return Err(ErrorCode::OPERATION_NOT_ATTEMPTED);
    }
    Ok(())
}

fn create_topics(access: &mut Access<'_>, body: &mut CreateTopicsRequest, rejected: &mut Rejected) {
    reject_repeated_topics!(rejected, body);
    let is_refused_anyway = |topic: &str| topic == name::CLUSTER_METADATA;
    reject_unless!(rejected, body.topics, TOPIC, Some("Authorization failed."), |topic| {
        is_refused_anyway(&topic.name) || access.topic(Op::CREATE, &topic.name)
    });
}

/// A sender who may describe a topic learns that it does not exist.
fn delete_topics(access: &mut Access<'_>, body: &mut DeleteTopicsRequest, rejected: &mut Rejected) {
    let by_name = |access: &mut Access<'_>, name: &str| {
        access.topic(Op::DESCRIBE, name)
            && (access.metadata.planned().topic(name).is_none() || access.topic(Op::DELETE, name))
    };
    let message = Some(standard_message(TOPIC));
    reject_unless!(rejected, body.topic_names, TOPIC, message, |name| by_name(access, name));
    let mut denied = Vec::new();
    body.topics.retain(|topic| {
        let shown = match (&topic.name, access.topic_name(topic.topic_id)) {
            (Some(name), _) if topic.topic_id == Uuid::ZERO && !by_name(access, name) => {
                Some(name.as_str())
            }
            (None, Some(name)) if !access.topic(Op::DELETE, name) => {
                Some(name).filter(|name| access.may_see_topic(name))
            }
            // The handler rejects unknown ids, and entries with both a name and an id.
            _ => return true,
        };
        denied.push(DeleteTopicState { name: shown.map(str::to_owned), topic_id: topic.topic_id });
        false
    });
    if !denied.is_empty() {
        rejected.add(DeleteTopicsRequest { topics: denied, ..Default::default() }, TOPIC, message);
    }
}

/// Whether the operation on the configs of a resource is allowed, or denied with another code than
/// `code`.
fn allows_configs(
    access: &mut Access<'_>,
    operation: Op,
    (kind, name): (i8, &str),
    code: ErrorCode,
) -> bool {
    match ResourceKind::of(kind) {
        Some(ResourceKind::Topic) => code != TOPIC || access.topic(operation, name),
        Some(ResourceKind::Group) => code != GROUP || access.group(operation, name),
        Some(ResourceKind::Broker | ResourceKind::BrokerLogger | ResourceKind::ClientMetrics) => {
            code != CLUSTER || access.cluster(operation)
        }
        // The handler rejects it.
        None => true,
    }
}
