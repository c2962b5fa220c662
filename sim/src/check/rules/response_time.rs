//! A healthy node answers a request within the time that the request allows, and reports no timeout
//! before that time.

use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use crate::check::run::{Planned, ns};
use crate::plan::tiering::LIST_OFFSETS_TIMEOUT;
use crate::world::health::Outage;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// What the load of other clients may add.
const QUEUEING: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct ResponseTime;

impl Rule for ResponseTime {
    fn on_tick(&mut self, facts: Planned<'_>) -> Verdict {
        facts.exchanges.oldest().try_for_each(|exchange| check_waiting(facts, exchange))
    }

    fn on_response(&mut self, node: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        let (Response::Produce(produce), Some(allowed)) = (response, allowed(&exchange.request))
        else {
            return Ok(());
        };
        let mut partitions = produce.responses.iter().flat_map(|topic| &topic.partition_responses);
        let took = Duration::from_nanos(node.facts.now - exchange.arrived);
        if took < allowed.mul_f64(0.94)
            && partitions.any(|partition| partition.error_code == ErrorCode::REQUEST_TIMED_OUT)
        {
            return Err(format!(
                "node {} timed Produce out early [after {took:?} of {allowed:?}]",
                exchange.node
            ));
        }
        Ok(())
    }
}

fn check_waiting(facts: Planned<'_>, exchange: &Exchange) -> Verdict {
    let Some(mut allowed) = allowed(&exchange.request) else { return Ok(()) };
    if facts.plan.tiering.is_some() && may_read_bucket(&exchange.request) {
        allowed = LIST_OFFSETS_TIMEOUT;
    }
    let limit = allowed.mul_f64(1.06) + facts.bounds.slack + QUEUEING;
    // Quotas delay requests on purpose.
    if facts.since(exchange.first_since) <= limit || facts.plan.security.is_some() {
        return Ok(());
    }
    // A node that is cut off from the others still has its timers.
    let is_isolated = matches!(
        facts.health.outage(),
        Some((_, Outage::Isolation(node))) if node == exchange.node
    );
    if !is_isolated && facts.health.is_affected([exchange.node], facts.now - ns(limit)) {
        return Ok(());
    }
    Err(format!(
        "node {} has not answered {:?} in time [it allows {allowed:?}]",
        exchange.node,
        exchange.request.api()
    ))
}

/// Only a log's end is known without the bucket.
fn may_read_bucket(request: &Request) -> bool {
    let Request::ListOffsets(list) = request else { return false };
    list.topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.timestamp.0 != -1)
}

/// How long the request may wait, if that does not depend on other nodes or clients.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other requests wait for a controller or a group"
)]
fn allowed(request: &Request) -> Option<Duration> {
    let ms = match request {
        Request::Produce(produce) if produce.transactional_id.is_none() => produce.timeout_ms,
        Request::Fetch(fetch) => fetch.max_wait_ms,
        Request::DeleteRecords(delete) => delete.timeout_ms,
        // `offsets.commit.timeout.ms`
        Request::OffsetCommit(_) => 5_000,
        Request::Metadata(metadata) if !metadata.allow_auto_topic_creation => 0,
        Request::ApiVersions(_)
        | Request::ListOffsets(_)
        | Request::DescribeCompaction(_)
        | Request::ResumeDeadLetters(_)
        | Request::OffsetForLeaderEpoch(_)
        | Request::DescribeConfigs(_) => 0,
        _ => return None,
    };
    Some(Duration::from_millis(ms.max(0).cast_unsigned().into()))
}
