//! Rewrites messages between nodes as Apache Kafka would send or read them. In some runs, no node
//! can rely on klamm-specific behavior.

use crate::plan::{KafkaKnobs, Plan};
use klamm_core::broker::View;
use klamm_log::partition::METADATA_TOPIC;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::OWN_APIS;
use klamm_protocol::id::CallId;
use klamm_protocol::wire::api::api_versions::TRANSACTION_FEATURE;
use klamm_protocol::wire::api::fetch::KlammClock;
use klamm_protocol::{ApiKey, Request, Response};
use klamm_server::peer::versions::PeerVersions;

/// The newest versions of Kafka 3.9, where klamm's are newer.
const KAFKA_3_9: [(ApiKey, i16); 7] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Fetch, 17),
    (ApiKey::ListOffsets, 9),
    (ApiKey::Vote, 1),
    (ApiKey::BrokerHeartbeat, 1),
    (ApiKey::WriteTxnMarkers, 1),
    (ApiKey::AddRaftVoter, 0),
];
/// Added to the index of a marker's partition, so that its leader rejects it like a leader with
/// stale metadata.
const UNKNOWN_PARTITION: i32 = 1 << 20;

/// Which nodes of a run imitate Kafka, and which release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KafkaDialect {
    /// One bit for each node id, modulo 3.
    nodes: u64,
    is_old: bool,
    /// These nodes advertise none of klamm's extensions. Otherwise they lack only its own APIs, and
    /// get the legacy encodings as release 1a180d84 does.
    lacks_extensions: bool,
}

impl KafkaDialect {
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        let KafkaKnobs { nodes, is_old } = plan.kafka?;
        Some(Self { nodes, is_old, lacks_extensions: plan.has_kafka_without_extensions() })
    }

    /// Only the codec drops the fields that an older version does not have.
    pub(crate) fn needs_codec(self) -> bool {
        self.is_old
    }

    pub(crate) fn lacks_extensions(self) -> bool {
        self.lacks_extensions
    }

    /// Whether each registration of this node announces them. One with its own controller always
    /// does, because it is not rewritten.
    pub(crate) fn has_extensions(self, node: u32) -> bool {
        !(self.lacks_extensions && self.is_kafka(node))
    }

    fn is_kafka(self, node: u32) -> bool {
        self.nodes >> (node % 3) & 1 == 1
    }

    /// The version in which a driver sends the request to `node`, or the response that it gives in
    /// its place. `None` if the node would disconnect.
    pub(in crate::cluster) fn negotiate(
        self,
        node: u32,
        request: &Request,
        version: i16,
    ) -> Option<Result<i16, Box<Response>>> {
        // Legacy health and log end reports look like pre-votes. The controller is klamm's and
        // waits for them, even when it imitates Kafka.
        let is_report = matches!(request, Request::Vote(vote) if vote.topics.iter().any(|topic| topic.topic_name != METADATA_TOPIC));
        let newest =
            if self.is_old && self.is_kafka(node) && !is_report { &KAFKA_3_9[..] } else { &[] };
        let lowered = PeerVersions::new(newest.iter().map(|(api, newest)| (api.number(), *newest)))
            .lower(request, version);
        let is_too_new = |version: &i16| {
            newest.iter().any(|(api, newest)| *api == request.api() && version > newest)
        };
        (!lowered.as_ref().is_ok_and(is_too_new)).then_some(lowered)
    }

    pub(in crate::cluster) fn rewrite_request(
        self,
        (sender, call): (u32, CallId),
        image: &Image,
        request: &mut Request,
    ) {
        // Kafka 3.9 does not have this feature, so it can join only a cluster that has turned it
        // off.
        let is_off =
            !image.features().is_empty() && !image.features().contains_key(TRANSACTION_FEATURE);
        let is_announced = |name: &str| {
            let is_unknown = name.starts_with("klamm.")
                || (name == TRANSACTION_FEATURE && self.is_old && is_off);
            !self.is_kafka(sender) || !(name == OWN_APIS.0 || (is_unknown && self.lacks_extensions))
        };
        if let Request::BrokerRegistration(request) = request {
            request.features.retain(|feature| is_announced(&feature.name));
        } else if let Request::ControllerRegistration(request) = request {
            request.features.retain(|feature| is_announced(&feature.name));
        } else if let Request::WriteTxnMarkers(request) = request {
            let topics = request.markers.iter_mut().flat_map(|marker| &mut marker.topics);
            if let Some(second) = topics
                .flat_map(|topic| &mut topic.partition_indexes)
                .nth(1)
                .filter(|_| call.0.is_multiple_of(4))
            {
                second.0 += UNKNOWN_PARTITION;
            }
        } else if let Request::Fetch(fetch) = request {
            if self.lacks_extensions && self.is_kafka(sender) {
                fetch.klamm_clock = KlammClock::default();
            }
            // Kafka's quorum neither sets nor reads these limits.
            for topic in
                fetch.topics.iter_mut().filter(|topic| topic.topic_id == View::METADATA.topic)
            {
                fetch.min_bytes = 0;
                topic.partitions.iter_mut().for_each(|partition| partition.partition_max_bytes = 0);
            }
        }
    }
}

/// Kafka's results are in the order of a hash table, or of their completion.
pub(in crate::cluster) fn rewrite_response(response: &mut Response) {
    if let Response::WriteTxnMarkers(response) = response {
        response.markers.reverse();
        for marker in &mut response.markers {
            marker.topics.reverse();
            for topic in &mut marker.topics {
                topic.partitions.reverse();
                for result in &mut topic.partitions {
                    result.partition_index.0 %= UNKNOWN_PARTITION;
                }
            }
        }
    } else if let Response::AddPartitionsToTxn(response) = response {
        response.results_by_transaction.reverse();
        for result in &mut response.results_by_transaction {
            result.topic_results.reverse();
            result.topic_results.iter_mut().for_each(|topic| topic.results_by_partition.reverse());
        }
    }
}
