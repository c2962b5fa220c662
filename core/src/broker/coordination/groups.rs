//! The group coordinator (`klamm_coordinator::groups`) on the runtime, with `__consumer_offsets` as
//! its topic.

use super::CoordinatorRuntime;
use crate::broker::config::ms;
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_config::Properties;
use klamm_coordinator::Topics;
use klamm_coordinator::groups::{Caller, Client, Coordinator, GroupConfig, ShareTask};
use klamm_coordinator::runtime::StateMachine;
use klamm_metadata::controller::{Change, Image};
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_metadata::security::{Authorizer, Identity};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::request::Token;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::api::consumer_group_describe::{
    ConsumerGroupDescribeResponse, DescribedGroup,
};
use klamm_protocol::wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatResponse;
use klamm_protocol::wire::api::streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateResponse;
use klamm_protocol::{Request, RequestHeader};
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) type GroupRuntime = CoordinatorRuntime<Coordinator>;

impl GroupRuntime {
    pub(crate) fn for_groups(cx: &Context, seed: u64) -> Self {
        Self::new(
            Coordinator::new(GroupConfig::of(cx.config()), seed)
                .with_limits(cx.config().static_layers()),
        )
    }

    pub(crate) fn set_offsets_retention(&mut self, minutes: i64) {
        self.coordinator.set_offsets_retention(ms(minutes * 60_000));
    }

    /// Handles a request of any group API. `peer` is the client's address, and `restricted` its
    /// identity if ACLs apply to it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the router sends only group requests here")]
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        (token, peer, restricted): (Token, Option<IpAddr>, Option<&Identity>),
        header: RequestHeader,
        body: Request,
    ) {
        let caller = caller(token, peer, &header);
        let groups = &mut self.coordinator;
        let now = cx.clock();
        let topics = &DescribableTopics { image, authorizer: cx.authorizer(), restricted };
        match body {
            Request::JoinGroup(body) => groups.join(now, caller, body, topics),
            Request::SyncGroup(body) => groups.sync(now, caller, body, image),
            Request::Heartbeat(body) => groups.heartbeat(now, &caller, &body, image),
            Request::LeaveGroup(body) => groups.leave(now, &caller, body, image),
            Request::DescribeGroups(body) => groups.describe(now, &caller, body),
            Request::ListGroups(body) => groups.list(&caller, &body),
            Request::DeleteGroups(body) => groups.delete_groups(now, &caller, body),
            Request::OffsetCommit(body) => groups.commit(now, &caller, &body, image),
            Request::OffsetFetch(body) => groups.fetch(now, &caller, body, image),
            Request::OffsetDelete(body) => groups.delete_offsets(now, &caller, &body, image),
            Request::ConsumerGroupHeartbeat(body) if image.has_consumer_groups() => {
                groups.consumer_heartbeat(now, caller, body, topics)
            }
            Request::ConsumerGroupDescribe(body) if image.has_consumer_groups() => {
                groups.describe_consumers(now, &caller, body, image)
            }
            Request::ConsumerGroupHeartbeat(_) => cx.reply(
                token,
                ConsumerGroupHeartbeatResponse {
                    error_code: ErrorCode::UNSUPPORTED_VERSION,
                    ..Default::default()
                },
            ),
            Request::ConsumerGroupDescribe(body) => {
                let unsupported = |group_id| DescribedGroup {
                    group_id,
                    error_code: ErrorCode::UNSUPPORTED_VERSION,
                    ..Default::default()
                };
                cx.reply(
                    token,
                    ConsumerGroupDescribeResponse {
                        groups: body.group_ids.into_iter().map(unsupported).collect(),
                        ..Default::default()
                    },
                );
            }
            Request::ShareGroupHeartbeat(body) => groups.share_heartbeat(now, caller, body, image),
            Request::ShareGroupDescribe(body) => {
                groups.describe_share_groups(now, &caller, body, image)
            }
            Request::StreamsGroupDescribe(body) => {
                groups.describe_streams_groups(now, &caller, body)
            }
            // As in Kafka without a plugin. No heartbeat response asks for a description.
            Request::StreamsGroupTopologyDescriptionUpdate(_) => cx.reply(
                token,
                StreamsGroupTopologyDescriptionUpdateResponse {
                    error_code: ErrorCode::UNSUPPORTED_VERSION,
                    error_message: Some("The broker does not store topology descriptions.".into()),
                    ..Default::default()
                },
            ),
            Request::AlterShareGroupOffsets(body) => {
                groups.alter_share_offsets(now, token, &body, image)
            }
            Request::DeleteShareGroupOffsets(body) => {
                groups.delete_share_offsets(now, token, body, image)
            }
            other => unreachable!("{} is not a group API", other.api().name()),
        }
        self.carry_out(cx, image, replicas);
    }

    pub(crate) fn poll_share_task(&mut self) -> Option<(Arc<str>, ShareTask)> {
        self.coordinator.poll_share_task()
    }

    pub(crate) fn on_metadata_changed(&mut self, changes: &[Change]) {
        if changes.iter().any(|change| {
            matches!(
                change,
                Change::TopicCreated { .. }
                    | Change::TopicDeleted { .. }
                    | Change::PartitionCreated { .. }
            )
        }) {
            self.coordinator.topics_changed();
        }
    }

    /// The partition of `__consumer_offsets` that holds a group, if this broker has loaded it.
    pub(crate) fn loaded_partition(&self, image: &Image, group: &str) -> Option<PartitionId> {
        let index =
            Some(self.coordinator.partition_of(group)).filter(|index| self.is_loaded(*index))?;
        Some(PartitionId { topic: image.topic(OFFSETS_TOPIC)?.id, index })
    }

    /// The broker that coordinates a group. This broker names itself only once it has begun to load
    /// the group's partition.
    pub(crate) fn coordinator_of(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &ReplicaManager,
        group: &str,
    ) -> Option<BrokerId> {
        let topic = image.topic(OFFSETS_TOPIC)?;
        self.coordinator.set_partitions(topic.partition_count());
        let id = PartitionId { topic: topic.id, index: self.coordinator.partition_of(group) };
        replicas.current_leader(id, image.partition(id)?).leader.filter(|leader| {
            *leader != cx.me()
                || (replicas.leader(id).is_some() && self.coordinator.runtime().has_shard(id.index))
        })
    }
}

/// The sender of a group request, whose address is `peer`.
pub(crate) fn caller(token: Token, peer: Option<IpAddr>, header: &RequestHeader) -> Caller {
    let client = Client {
        id: header.client_id.clone().unwrap_or_default(),
        host: peer.map_or_else(String::new, |ip| format!("/{ip}")),
    };
    Caller { token, version: header.version, client }
}

/// The topics for a request that may compute an assignment. As in Kafka, regular expressions match
/// only those that its sender may describe.
struct DescribableTopics<'a> {
    image: &'a Image,
    authorizer: &'a Authorizer,
    restricted: Option<&'a Identity>,
}

impl Topics for DescribableTopics<'_> {
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.image.by_name(name)
    }

    fn group_config(&self, group: &str) -> &Properties {
        self.image.group_config(group)
    }

    fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        self.image.by_id(id)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        let (names, acls) = (self.image.names(), self.image.security().acls());
        let Some(identity) = self.restricted else { return names };
        Box::new(names.filter(move |name| {
            self.authorizer.allows(acls, identity, Operation::DESCRIBE, ResourceType::TOPIC, name)
        }))
    }

    fn permissions_version(&self) -> u64 {
        self.image.permissions_version()
    }
}
