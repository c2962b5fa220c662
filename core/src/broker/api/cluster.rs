//! The cluster as the clients of one listener may see it. They reach other brokers only through the
//! listener of the same name.
//!
//! It shows committed metadata, less what this broker knows to be down before the controller does.
//! Source: Kafka's `KRaftMetadataCache`.

use crate::broker::context::Context;
use crate::broker::fetcher::ReplicaFetchers;
use crate::broker::replica::ReplicaManager;
use klamm_log::partition::Role;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{self, Registration};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, ListenerId};
use rand::RngExt as _;

/// All operations on the cluster, as bits of Kafka's `AclOperation`. Without an authorizer all are
/// allowed.
pub(super) const CLUSTER_OPERATIONS: i32 =
    1 << 5 | 1 << 7 | 1 << 8 | 1 << 9 | 1 << 10 | 1 << 11 | 1 << 12;
/// All operations on a topic.
pub(super) const TOPIC_OPERATIONS: i32 =
    1 << 3 | 1 << 4 | 1 << 5 | 1 << 6 | 1 << 7 | 1 << 8 | 1 << 10 | 1 << 11;

/// A broker's address on the listener.
pub(super) struct Node<'a> {
    pub(super) id: BrokerId,
    pub(super) host: &'a str,
    pub(super) port: i32,
    pub(super) registration: &'a Registration,
}

pub(crate) struct ClusterView<'a> {
    pub(super) cx: &'a Context,
    pub(super) image: &'a Image,
    pub(super) replicas: &'a ReplicaManager,
    fetchers: &'a ReplicaFetchers,
    pub(super) listener: &'a str,
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(
        cx: &'a Context,
        image: &'a Image,
        replicas: &'a ReplicaManager,
        fetchers: &'a ReplicaFetchers,
        listener: Option<ListenerId>,
    ) -> Self {
        Self {
            cx,
            image,
            replicas,
            fetchers,
            listener: listener.map_or("", |id| cx.config().listener_name(id)),
        }
    }

    fn node(&self, id: BrokerId) -> Option<Node<'a>> {
        let registration = self.image.brokers().get(&id)?;
        let (_, host, port, _) =
            registration.endpoints.iter().find(|(name, ..)| name == self.listener)?;
        Some(Node { id, host, port: i32::from(*port), registration })
    }

    /// All brokers that have the listener, fenced or not.
    pub(super) fn nodes(&self) -> impl Iterator<Item = Node<'a>> {
        self.image.brokers().keys().filter_map(|id| self.node(*id))
    }

    /// A broker that has the listener and is not fenced.
    pub(super) fn live_node(&self, id: BrokerId) -> Option<Node<'a>> {
        self.node(id).filter(|node| !node.registration.is_fenced)
    }

    pub(super) fn is_suspected(&self, broker: BrokerId) -> bool {
        self.fetchers.is_suspected(self.cx, broker)
    }

    /// Source: Kafka's `KRaftMetadataCache.getPartitionMetadata`.
    pub(super) fn leader(
        &self,
        id: PartitionId,
        state: &image::Partition,
    ) -> Result<BrokerId, ErrorCode> {
        let leader = self
            .replicas
            .current_leader(id, state)
            .leader
            .filter(|leader| {
                state.replicas.contains(leader)
                    && !self.is_offline(id, state, *leader)
                    && !self.is_suspected(*leader)
            })
            .ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        self.node(leader).map(|node| node.id).ok_or(ErrorCode::LISTENER_NOT_FOUND)
    }

    /// Includes a leader that is newer than the metadata.
    pub(super) fn isr(&self, id: PartitionId, state: &image::Partition) -> Vec<BrokerId> {
        let newer = self
            .replicas
            .current_leader(id, state)
            .leader
            .filter(|it| !state.isr.contains(it) && state.replicas.contains(it));
        state.isr.iter().copied().chain(newer).collect()
    }

    /// Source: Kafka's `KRaftMetadataCache.isReplicaOffline`.
    pub(super) fn offline_replicas(
        &self,
        id: PartitionId,
        state: &image::Partition,
    ) -> Vec<BrokerId> {
        state
            .replicas
            .iter()
            .copied()
            .filter(|broker| self.is_offline(id, state, *broker) || self.node(*broker).is_none())
            .collect()
    }

    /// Whether a replica's broker is fenced, or its log directory has failed.
    fn is_offline(&self, id: PartitionId, state: &image::Partition, broker: BrokerId) -> bool {
        let is_usable = |known: &Registration| {
            !known.is_fenced && state.directory(broker).is_none_or(|dir| known.has_directory(dir))
        };
        let is_locally_offline = || {
            broker == self.cx.me()
                && self.replicas.get(id).is_some_and(|p| matches!(p.role, Role::Offline { .. }))
        };
        !self.image.brokers().get(&broker).is_some_and(is_usable) || is_locally_offline()
    }
}

/// The broker that clients are told is the controller. Any live one forwards admin requests
/// (KIP-590). Kafka picks one at random; this broker names itself unless it is fenced or shutting
/// down.
pub(crate) fn advertised_controller(
    cx: &mut Context,
    image: &Image,
    listener: Option<ListenerId>,
) -> BrokerId {
    let listener = listener.map_or("", |id| cx.config().listener_name(id));
    let has_listener =
        |broker: &Registration| broker.endpoints.iter().any(|(name, ..)| name == listener);
    let live: Vec<BrokerId> = image
        .brokers()
        .iter()
        .filter(|(_, broker)| broker.is_active() && has_listener(broker))
        .map(|(id, _)| *id)
        .collect();
    if live.contains(&cx.me()) {
        return cx.me();
    }
    if live.is_empty() { BrokerId(-1) } else { live[cx.rng().random_range(0..live.len())] }
}

/// The error for a topic name that does not exist.
pub(super) fn unknown_topic_error(name: &str) -> ErrorCode {
    if klamm_protocol::topic::name::validate(name).is_ok() {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    } else {
        ErrorCode::INVALID_TOPIC_EXCEPTION
    }
}
