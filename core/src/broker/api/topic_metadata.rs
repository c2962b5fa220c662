//! `Metadata`: the brokers, and the leaders and replicas of topics. Source: Kafka's
//! `KafkaApis.handleTopicMetadataRequest`.
//!
//! A client loses a dead leader at the same moment as its followers do, and asks for the new one at
//! once. If the response names the old leader or none, librdkafka asks again only a second later,
//! although the election takes milliseconds. So the response waits briefly while a leader seems to
//! be down.

use super::Origin;
use super::cluster::{
    CLUSTER_OPERATIONS, ClusterView, Node, TOPIC_OPERATIONS, unknown_topic_error,
};
use super::delayed::Delayed;
use crate::broker::context::{Context, Deadline};
use crate::broker::fetcher::ReplicaFetchers;
use klamm_config::keys;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{self, Topic};
use klamm_metadata::security::Identity;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{BrokerId, ConnId, PartitionIndex, Uuid};
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use klamm_protocol::{mutant, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// Longer than the election of a controller and a leader, but short, since all later responses on
/// the connection wait too.
const WAIT_MAX: Duration = Duration::from_millis(500);

enum Selection {
    All,
    Ids(SortedSet<Uuid>),
    Names(Vec<String>),
}

#[derive(Clone, Debug)]
struct DelayedMetadata {
    origin: Origin,
    /// The sender, if ACLs apply to it.
    restricted: Option<Identity>,
    body: MetadataRequest,
    /// The requested partitions whose leaders seem to be down.
    suspected: Vec<(PartitionId, BrokerId)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MetadataHandler {
    delayed: Delayed<DelayedMetadata>,
    ready: VecDeque<DelayedMetadata>,
}

impl MetadataHandler {
    /// Queues a request for `poll_ready`, at once or when its suspected leaders have been replaced.
    pub(crate) fn submit(
        &mut self,
        cx: &Context,
        image: &Image,
        fetchers: &ReplicaFetchers,
        (origin, restricted): (Origin, Option<&Identity>),
        body: MetadataRequest,
    ) {
        let suspected = if fetchers.suspects_any(cx) {
            suspected_leaders(cx, image, fetchers, origin.version, &body)
        } else {
            Vec::new()
        };
        let request = DelayedMetadata { origin, restricted: restricted.cloned(), body, suspected };
        if request.suspected.is_empty() {
            return self.ready.push_back(request);
        }
        probe!("a metadata request waits for the successor of a suspected leader");
        self.delayed.insert(origin.token, cx.now().after(WAIT_MAX), request);
    }

    /// The metadata has changed, or a leader has responded to a fetch.
    pub(crate) fn recheck(&mut self, cx: &Context, image: &Image, fetchers: &ReplicaFetchers) {
        if self.delayed.is_empty() {
            return;
        }
        let still_leads = |(id, leader): &(PartitionId, BrokerId)| {
            fetchers.is_suspected(cx, *leader)
                && image.partition(*id).is_some_and(|state| state.leader == Some(*leader))
        };
        self.ready.extend(
            self.delayed
                .remove_if(|request| !request.suspected.iter().any(still_leads))
                .into_iter()
                .map(|(_, request)| request),
        );
    }

    /// The next request to pass to `describe`.
    pub(crate) fn poll_ready(&mut self) -> Option<(Origin, Option<Identity>, MetadataRequest)> {
        self.ready.pop_front().map(|request| (request.origin, request.restricted, request.body))
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.delayed.deadline("maximum wait of a metadata request")
    }

    pub(super) fn on_timer(&mut self, cx: &Context) {
        while let Some((_, request)) = self.delayed.pop_expired(cx) {
            self.ready.push_back(request);
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.delayed.remove_connection(conn);
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.delayed.connections()
    }
}

fn suspected_leaders(
    cx: &Context,
    image: &Image,
    fetchers: &ReplicaFetchers,
    version: i16,
    body: &MetadataRequest,
) -> Vec<(PartitionId, BrokerId)> {
    let topics: Vec<&Topic> = match select(version, body) {
        Ok(Selection::All) => image.topics().collect(),
        Ok(Selection::Ids(ids)) => ids.into_iter().filter_map(|id| image.topic_by_id(id)).collect(),
        Ok(Selection::Names(names)) => names.iter().filter_map(|name| image.topic(name)).collect(),
        Err(_) => Vec::new(),
    };
    let leaders = topics.into_iter().flat_map(|topic| {
        topic.partitions.iter().filter_map(|(index, state)| {
            Some((PartitionId { topic: topic.id, index: *index }, state.leader?))
        })
    });
    leaders.filter(|(_, leader)| fetchers.is_suspected(cx, *leader)).collect()
}

/// Returns the response, and the topic names to create if they do not exist.
pub(crate) fn describe(
    cluster: &ClusterView<'_>,
    controller_id: BrokerId,
    version: i16,
    body: &MetadataRequest,
) -> (MetadataResponse, Vec<String>) {
    let (image, config) = (cluster.image, cluster.cx.config());
    let mut to_create = Vec::new();
    let known = |topic| describe_topic(cluster, version, topic);
    let mut topics: Vec<MetadataResponseTopic> = match select(version, body) {
        Ok(Selection::All) => image.topics().map(known).collect(),
        Ok(Selection::Ids(ids)) => {
            let unknown = |topic_id| MetadataResponseTopic {
                error_code: ErrorCode::UNKNOWN_TOPIC_ID,
                name: None,
                topic_id,
                ..Default::default()
            };
            ids.into_iter()
                .map(|id| image.topic_by_id(id).map_or_else(|| unknown(id), known))
                .collect()
        }
        Ok(Selection::Names(names)) => {
            let unknown = |name: &str| MetadataResponseTopic {
                error_code: unknown_topic_error(name),
                name: Some(name.to_owned()),
                is_internal: name::is_internal(name),
                ..Default::default()
            };
            let topics = names
                .iter()
                .map(|name| image.topic(name).map_or_else(|| unknown(name), known))
                .collect();
            if body.allow_auto_topic_creation && config.get(keys::AUTO_CREATE_TOPICS_ENABLE) {
                to_create = names;
            }
            topics
        }
        // Kafka then says nothing about the cluster either.
        Err(code) => return (error_response(body, code), to_create),
    };
    if body.include_topic_authorized_operations {
        for topic in topics.iter_mut().filter(|topic| topic.name.is_some()) {
            topic.topic_authorized_operations = TOPIC_OPERATIONS;
        }
    }
    let broker = |node: Node<'_>| MetadataResponseBroker {
        node_id: node.id,
        host: node.host.to_owned(),
        port: node.port,
        rack: node.registration.rack.clone(),
    };
    let brokers = cluster.nodes().filter(|node| !node.registration.is_fenced).map(broker).collect();
    let mut response = MetadataResponse {
        brokers,
        cluster_id: Some(config.cluster.clone()),
        controller_id,
        topics,
        ..Default::default()
    };
    if body.include_cluster_authorized_operations {
        response.cluster_authorized_operations = CLUSTER_OPERATIONS;
    }
    (response, to_create)
}

fn error_response(body: &MetadataRequest, error_code: ErrorCode) -> MetadataResponse {
    let failed = |topic: &MetadataRequestTopic| MetadataResponseTopic {
        error_code,
        name: Some(topic.name.clone().unwrap_or_default()),
        topic_id: topic.topic_id,
        ..Default::default()
    };
    MetadataResponse {
        topics: body.topics.iter().flatten().map(failed).collect(),
        ..Default::default()
    }
}

fn describe_topic(cluster: &ClusterView<'_>, version: i16, topic: &Topic) -> MetadataResponseTopic {
    let partition = |(index, state): (&PartitionIndex, &image::Partition)| {
        let id = PartitionId { topic: topic.id, index: *index };
        let leader = cluster.leader(id, state);
        let error_code = match leader {
            Ok(_) => ErrorCode::NONE,
            Err(ErrorCode::LISTENER_NOT_FOUND) if version < 6 => ErrorCode::LEADER_NOT_AVAILABLE,
            Err(code) => code,
        };
        let replicas = state.replicas.clone();
        let isr = cluster.isr(id, state);
        mutant!(ReplicasAndIsrSwapped, let replicas = isr.clone());
        mutant!(ReplicasAndIsrSwapped, let isr = state.replicas.clone());
        MetadataResponsePartition {
            error_code,
            partition_index: *index,
            leader_id: leader.unwrap_or(BrokerId(-1)),
            leader_epoch: cluster.replicas.current_leader(id, state).epoch,
            replica_nodes: replicas,
            isr_nodes: isr,
            offline_replicas: cluster.offline_replicas(id, state),
        }
    };
    MetadataResponseTopic {
        error_code: ErrorCode::NONE,
        name: Some(topic.name.to_string()),
        topic_id: topic.id,
        is_internal: name::is_internal(&topic.name),
        partitions: topic.partitions.iter().map(partition).collect(),
        ..Default::default()
    }
}

/// The topics that a request asks for, or the error that all of them get.
fn select(version: i16, body: &MetadataRequest) -> Result<Selection, ErrorCode> {
    let Some(topics) = body.topics.as_ref().filter(|topics| !topics.is_empty() || version > 0)
    else {
        return Ok(Selection::All);
    };
    // Versions 10 and 11 have the id field, but it must be empty (KAFKA-10774).
    if version < 12 && topics.iter().any(|t| t.name.is_none() || t.topic_id != Uuid::ZERO) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let ids: SortedSet<Uuid> =
        topics.iter().map(|t| t.topic_id).filter(|id| *id != Uuid::ZERO).collect();
    if !ids.is_empty() {
        return Ok(Selection::Ids(ids));
    }
    if topics.iter().any(|t| t.name.is_none()) {
        return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
    }
    let mut seen = SortedSet::new();
    Ok(Selection::Names(
        topics
            .iter()
            .filter_map(|t| t.name.as_ref())
            .filter(|name| seen.insert(*name))
            .cloned()
            .collect(),
    ))
}
