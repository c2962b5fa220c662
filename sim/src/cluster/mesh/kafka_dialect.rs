//! Rewrites messages between nodes as Apache Kafka would send or read them. In some runs, no node can rely on what only klamm does.

use klamm_core::broker::View;
use klamm_core::protocol::{Request, Response};

pub(in crate::cluster) fn rewrite_request(request: &mut Request) {
    let Request::Fetch(fetch) = request else { return };
    for topic in &mut fetch.topics {
        if topic.topic_id == View::METADATA.topic {
            // Kafka's quorum neither sets nor reads these limits.
            fetch.min_bytes = 0;
            topic.partitions.iter_mut().for_each(|partition| partition.partition_max_bytes = 0);
        }
        // Kafka's fetch sessions add partitions first, and then forget.
        for forgotten in fetch.forgotten_topics_data.iter().filter(|forgotten| forgotten.topic_id == topic.topic_id) {
            topic.partitions.retain(|partition| !forgotten.partitions.contains(&partition.partition));
        }
    }
}

/// Kafka's results are in the order of a hash table, or of their completion.
pub(in crate::cluster) fn rewrite_response(response: &mut Response) {
    if let Response::WriteTxnMarkers(response) = response {
        response.markers.reverse();
        for marker in &mut response.markers {
            marker.topics.reverse();
            marker.topics.iter_mut().for_each(|topic| topic.partitions.reverse());
        }
    } else if let Response::AddPartitionsToTxn(response) = response {
        response.results_by_transaction.reverse();
        for result in &mut response.results_by_transaction {
            result.topic_results.reverse();
            result.topic_results.iter_mut().for_each(|topic| topic.results_by_partition.reverse());
        }
    }
}
