//! Rules of the protocol that each response must follow, whatever state the cluster is in.

use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::Offset;
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct ResponseShape;

/// The number and the sum of the partition indexes in a list of topics.
macro_rules! partitions {
    ($topics:expr, $partitions:ident.$index:ident) => {
        $topics
            .iter()
            .flat_map(|topic| &topic.$partitions)
            .fold((0, 0), |(count, sum), it| (count + 1, sum + i64::from(it.$index.0)))
    };
}

impl Rule for ResponseShape {
    fn on_response(&mut self, _: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        let broken = if names_same_partitions(&exchange.request, response) {
            broken_rule(response)
        } else {
            Some("names other partitions than its request")
        };
        broken.map_or(Ok(()), |rule| {
            Err(format!("a {:?} response of node {} {rule}", exchange.request.api(), exchange.node))
        })
    }
}

fn names_same_partitions(request: &Request, response: &Response) -> bool {
    match (request, response) {
        (Request::Produce(request), Response::Produce(response)) => {
            partitions!(request.topic_data, partition_data.index)
                == partitions!(response.responses, partition_responses.index)
        }
        (Request::ListOffsets(request), Response::ListOffsets(response)) => {
            // A partition that is named twice may get one error.
            let requested = request.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| (&topic.name, it.partition_index))
            });
            let returned = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| (&topic.name, it.partition_index))
            });
            returned.clone().count() <= requested.clone().count()
                && BTreeSet::from_iter(requested) == BTreeSet::from_iter(returned)
        }
        (Request::OffsetCommit(request), Response::OffsetCommit(response)) => {
            partitions!(request.topics, partitions.partition_index)
                == partitions!(response.topics, partitions.partition_index)
        }
        (Request::DeleteRecords(request), Response::DeleteRecords(response)) => {
            partitions!(request.topics, partitions.partition_index)
                == partitions!(response.topics, partitions.partition_index)
        }
        _ => true,
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other responses are checked by the reference model and the scenarios"
)]
fn broken_rule(response: &Response) -> Option<&'static str> {
    match response {
        Response::Produce(produce) => {
            let mut written = produce
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses)
                .filter(|it| it.error_code.is_none());
            written
                .any(|it| it.base_offset < Offset::ZERO)
                .then_some("acknowledges records without an offset")
        }
        Response::Fetch(fetch) => {
            let mut read = fetch
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions)
                .filter(|it| it.error_code.is_none());
            read.any(|it| it.last_stable_offset > it.high_watermark)
                .then_some("has a last stable offset above the high watermark")
        }
        Response::Metadata(metadata) => {
            metadata.topics.iter().flat_map(|topic| &topic.partitions).find_map(|it| {
                let is_led = it.leader_id.0 >= 0;
                if is_led && !metadata.brokers.iter().any(|broker| broker.node_id == it.leader_id) {
                    Some("names a leader without its address")
                } else if (is_led && !it.isr_nodes.contains(&it.leader_id))
                    || !it.isr_nodes.iter().all(|id| it.replica_nodes.contains(id))
                {
                    Some("has a leader outside the ISR, or an ISR outside the replicas")
                } else {
                    None
                }
            })
        }
        _ => None,
    }
}
