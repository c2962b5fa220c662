//! Removes from responses what their recipient may not see, and reduces the authorized operations
//! to those that it has.

use super::Access;
use super::rules::TOPIC;
use klamm_metadata::security::acl::{CLUSTER_NAME, Operation as Op, ResourceType};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, Offset, Uuid};
use klamm_protocol::wire::api::consumer_group_describe::DescribedGroup;
use klamm_protocol::wire::api::create_topics::CreatableTopicResult;
use klamm_protocol::wire::api::describe_topic_partitions::DescribeTopicPartitionsResponseTopic;
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseTopic,
};
use klamm_protocol::wire::api::offset_fetch::OffsetFetchResponse;
use klamm_protocol::wire::api::share_group_describe::DescribedGroup as DescribedShareGroup;
use klamm_protocol::wire::api::streams_group_describe::DescribedGroup as DescribedStreamsGroup;
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::BTreeSet;

/// The errors of a whole group, which version 1 of `OffsetFetch` reports for each partition instead
/// of an offset.
const GROUP_ERRORS: [ErrorCode; 3] = [
    ErrorCode::GROUP_AUTHORIZATION_FAILED,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
];

const HIDDEN_TOPICS: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

/// What has to be remembered of a request to redact its response.
#[derive(Clone, Debug)]
pub(crate) struct Redaction {
    /// For each time that an `OffsetFetch` names a group, whether it asks for all topics. Before
    /// version 8, the only group has an empty name here.
    whole_groups: SortedMap<String, Vec<bool>>,
}

impl Redaction {
    /// `None` for the APIs with a high rate of requests, whose handlers do this themselves.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let mut whole_groups: SortedMap<String, Vec<bool>> = SortedMap::new();
        if let Request::OffsetFetch(body) = request {
            for group in &body.groups {
                whole_groups
                    .entry(group.group_id.clone())
                    .or_default()
                    .push(group.topics.is_none());
            }
            if body.groups.is_empty() {
                whole_groups.insert(String::new(), vec![body.topics.is_none()]);
            }
        }
        let api = request.api();
        (!matches!(
            api,
            ApiKey::Produce | ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge
        ))
        .then_some(Self { whole_groups })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other responses have only what their request named"
    )]
    pub(crate) fn apply(&self, access: &mut Access<'_>, response: &mut Response) {
        match response {
            Response::ListGroups(_) if access.allows_cluster(Op::DESCRIBE) => {}
            Response::ListGroups(body) => body
                .groups
                .retain(|group| access.allows(Op::DESCRIBE, ResourceType::GROUP, &group.group_id)),
            Response::DescribeGroups(body) => {
                for group in &mut body.groups {
                    group.authorized_operations = access.operations(
                        group.authorized_operations,
                        ResourceType::GROUP,
                        &group.group_id,
                    );
                }
            }
            Response::ConsumerGroupDescribe(body) => {
                body.groups.iter_mut().for_each(|group| consumer_group(access, group))
            }
            Response::ShareGroupDescribe(body) => {
                body.groups.iter_mut().for_each(|group| share_group(access, group))
            }
            Response::StreamsGroupDescribe(body) => {
                body.groups.iter_mut().for_each(|group| streams_group(access, group))
            }
            // A regular expression may have been resolved for another principal. A member is given
            // only the topics that it may see.
            Response::ConsumerGroupHeartbeat(body) => {
                if let Some(assignment) = &mut body.assignment {
                    assignment.topic_partitions.retain(|topic| {
                        access
                            .topic_name(topic.topic_id)
                            .is_none_or(|name| access.may_see_topic(name))
                    });
                }
            }
            Response::OffsetFetch(body) => self.offsets(access, body),
            Response::CreateTopics(body) => {
                body.topics.iter_mut().for_each(|topic| created_topic(access, topic))
            }
            Response::DescribeCluster(body) => {
                body.cluster_authorized_operations =
                    cluster_operations(access, body.cluster_authorized_operations)
            }
            Response::DescribeTopicPartitions(body) => {
                for topic in &mut body.topics {
                    described_topic(access, topic);
                }
            }
            Response::ListTransactions(body) => {
                body.transaction_states.retain(|txn| {
                    access.allows(
                        Op::DESCRIBE,
                        ResourceType::TRANSACTIONAL_ID,
                        &txn.transactional_id,
                    )
                });
            }
            Response::DescribeTransactions(body) => {
                for txn in &mut body.transaction_states {
                    txn.topics.retain(|topic| access.may_see_topic(&topic.topic));
                }
            }
            _ => {}
        }
    }

    /// A topic that was named gets an error, and one that was not is left out.
    fn offsets(&self, access: &mut Access<'_>, response: &mut OffsetFetchResponse) {
        let mut whole_groups = self.whole_groups.clone();
        macro_rules! redact {
            ($topics:expr, $group:expr, |$topic:ident| $name:expr) => {
                let is_whole = whole_groups.get_mut($group).and_then(Vec::pop).unwrap_or(true);
                $topics.retain_mut(|$topic| {
                    let name: Option<&str> = $name;
                    if is_whole {
                        return name.is_some_and(|name| access.may_see_topic(name));
                    }
                    let error_code = match name {
                        Some(name) if access.topic(Op::DESCRIBE, name) => return true,
                        Some(_) => TOPIC,
                        None => ErrorCode::UNKNOWN_TOPIC_ID,
                    };
                    for partition in &mut $topic.partitions {
                        let error_code = if GROUP_ERRORS.contains(&partition.error_code) {
                            partition.error_code
                        } else {
                            error_code
                        };
                        (partition.committed_offset, partition.committed_leader_epoch) =
                            (Offset::UNKNOWN, LeaderEpoch(-1));
                        (partition.metadata, partition.error_code) =
                            (Some(String::new()), error_code);
                    }
                    true
                });
            };
        }
        if response.groups.is_empty() {
            redact!(response.topics, "", |topic| Some(&topic.name));
        }
        for group in response.groups.iter_mut().rev() {
            redact!(group.topics, &group.group_id, |topic| {
                if topic.name.is_empty() && topic.topic_id != Uuid::ZERO {
                    access.topic_name(topic.topic_id)
                } else {
                    Some(&topic.name)
                }
            });
        }
    }
}

fn consumer_group(access: &mut Access<'_>, group: &mut DescribedGroup) {
    let assignments =
        group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let topics: SortedSet<&str> = assignments
        .flat_map(|assignment| &assignment.topic_partitions)
        .map(|topic| topic.topic_name.as_str())
        .collect();
    if topics.into_iter().all(|topic| access.topic(Op::DESCRIBE, topic)) {
        group.authorized_operations =
            access.operations(group.authorized_operations, ResourceType::GROUP, &group.group_id);
        return;
    }
    let error_message = Some(HIDDEN_TOPICS.to_owned());
    *group = DescribedGroup {
        group_id: std::mem::take(&mut group.group_id),
        error_code: TOPIC,
        error_message,
        ..Default::default()
    };
}

fn described_topic(access: &mut Access<'_>, topic: &mut DescribeTopicPartitionsResponseTopic) {
    let name = topic.name.as_deref().unwrap_or_default();
    if topic.error_code == TOPIC {
        // For the audit log.
        access.topic(Op::DESCRIBE, name);
    }
    topic.topic_authorized_operations =
        access.operations(topic.topic_authorized_operations, ResourceType::TOPIC, name);
}

fn share_group(access: &mut Access<'_>, group: &mut DescribedShareGroup) {
    let assigned = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    if assigned
        .map(|topic| topic.topic_name.as_str())
        .collect::<SortedSet<_>>()
        .into_iter()
        .all(|topic| access.topic(Op::DESCRIBE, topic))
    {
        group.authorized_operations =
            access.operations(group.authorized_operations, ResourceType::GROUP, &group.group_id);
        return;
    }
    let group_id = std::mem::take(&mut group.group_id);
    let error_message = Some(HIDDEN_TOPICS.to_owned());
    *group =
        DescribedShareGroup { group_id, error_code: TOPIC, error_message, ..Default::default() };
}

fn streams_group(access: &mut Access<'_>, group: &mut DescribedStreamsGroup) {
    let subtopologies =
        group.topology.iter().flat_map(|topology| &topology.subtopologies).flatten();
    let mut topics = subtopologies.flat_map(|it| {
        let internal = it
            .repartition_source_topics
            .iter()
            .chain(&it.state_changelog_topics)
            .map(|topic| &topic.name);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal)
    });
    if topics.all(|topic| access.topic(Op::DESCRIBE, topic)) {
        group.authorized_operations =
            access.operations(group.authorized_operations, ResourceType::GROUP, &group.group_id);
        return;
    }
    let group_id = std::mem::take(&mut group.group_id);
    let error_message = Some(HIDDEN_TOPICS.to_owned());
    *group =
        DescribedStreamsGroup { group_id, error_code: TOPIC, error_message, ..Default::default() };
}

fn created_topic(access: &Access<'_>, topic: &mut CreatableTopicResult) {
    if topic.error_code.is_none()
        && !access.allows(Op::DESCRIBE_CONFIGS, ResourceType::TOPIC, &topic.name)
    {
        (
            topic.topic_config_error_code,
            topic.num_partitions,
            topic.replication_factor,
            topic.configs,
        ) = (TOPIC, -1, -1, Some(Vec::new()));
    }
}

fn cluster_operations(access: &Access<'_>, all: i32) -> i32 {
    if all == i32::MIN || access.allows_cluster(Op::DESCRIBE) {
        access.operations(all, ResourceType::CLUSTER, CLUSTER_NAME)
    } else {
        0
    }
}

/// Redacts a `Metadata` response, and keeps in `to_create` only the topics that the sender may
/// create.
pub(crate) fn redact_metadata(
    access: &mut Access<'_>,
    (version, request): (i16, &MetadataRequest),
    response: &mut MetadataResponse,
    to_create: &mut Vec<String>,
) {
    let is_listing = request.topics.as_ref().is_none_or(|topics| topics.is_empty() && version == 0);
    let is_by_id = request.topics.iter().flatten().any(|topic| topic.topic_id != Uuid::ZERO);
    let wanted: BTreeSet<String> = std::mem::take(to_create).into_iter().collect();
    response.topics.retain_mut(|topic| {
        // These errors concern the request, and say nothing about a topic.
        let is_malformed = [ErrorCode::INVALID_REQUEST, ErrorCode::UNKNOWN_SERVER_ERROR]
            .contains(&topic.error_code);
        let Some(name) = topic.name.as_deref().filter(|_| !is_malformed) else { return true };
        if is_listing && !access.may_see_topic(name) {
            return false;
        }
        let is_new = wanted.contains(name) && !topic.error_code.is_none();
        let may_see = is_listing || access.topic(Op::DESCRIBE, name);
        if may_see
            && (!is_new || access.allows_cluster(Op::CREATE) || access.topic(Op::CREATE, name))
        {
            to_create.extend(is_new.then(|| name.to_owned()));
            topic.topic_authorized_operations =
                access.operations(topic.topic_authorized_operations, ResourceType::TOPIC, name);
        } else {
            let (name, topic_id) =
                if is_by_id { (None, topic.topic_id) } else { (topic.name.take(), Uuid::ZERO) };
            *topic = MetadataResponseTopic {
                error_code: TOPIC,
                name,
                topic_id,
                is_internal: may_see && topic.is_internal,
                ..Default::default()
            };
        }
        true
    });
    response.cluster_authorized_operations =
        cluster_operations(access, response.cluster_authorized_operations);
}
