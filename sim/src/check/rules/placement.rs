//! A new topic can have a replica on every registered broker, whether that runs or not.

use crate::check::Facts;
use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use crate::check::run::Planned;
use klamm_metadata::controller::Image;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::{Request, Response};

#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// A metadata offset that covers the last change of the set of brokers.
    changed_by: Option<Offset>,
    /// Since when all nodes have applied that offset, so that not even a deposed controller counts
    /// fewer brokers.
    known_since: Option<u64>,
}

impl Rule for Placement {
    fn on_metadata(&mut self, facts: &Facts, before: &Image) -> Verdict {
        if before.brokers().len() != facts.image.brokers().len() {
            *self = Self::default();
        }
        Ok(())
    }

    fn on_tick(&mut self, facts: Planned<'_>) -> Verdict {
        self.changed_by = self.changed_by.or_else(|| facts.applied.values().max().copied());
        if facts.applied.values().min().copied() >= self.changed_by {
            self.known_since.get_or_insert(facts.now);
        }
        Ok(())
    }

    fn on_response(&mut self, node: Node<'_>, exchange: &Exchange, response: &Response) -> Verdict {
        let (Request::CreateTopics(request), Response::CreateTopics(response)) =
            (&exchange.request, response)
        else {
            return Ok(());
        };
        let brokers = node.facts.image.brokers().len();
        let fits = request.topics.iter().all(|topic| {
            usize::try_from(topic.replication_factor).is_ok_and(|factor| factor <= brokers)
        });
        // The same error code is right while no broker could lead.
        let lacks_brokers = response.topics.iter().any(|topic| {
            topic.error_code == ErrorCode::INVALID_REPLICATION_FACTOR
                && topic.error_message.as_ref().is_some_and(|it| it.contains("registered"))
        });
        if fits && lacks_brokers && self.known_since.is_some_and(|since| since < exchange.arrived) {
            return Err(format!(
                "node {} refused a topic for lack of brokers [{brokers} are registered]",
                exchange.node
            ));
        }
        Ok(())
    }
}
