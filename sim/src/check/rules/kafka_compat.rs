//! What Apache Kafka relies on in the requests of a peer.

use crate::check::Facts;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::Effect;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::{LOG_CONFLICTS, OWN_APIS};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::fetch::FetchRequest;
use klamm_protocol::wire::api::klamm::ReportedLog;

/// Kafka's fetch sessions add partitions first, and then forget.
fn check_fetch(fetch: &FetchRequest) -> Verdict {
    let both = fetch.forgotten_topics_data.iter().find_map(|forgotten| {
        let added = fetch
            .topics
            .iter()
            .filter(|topic| topic.topic_id == forgotten.topic_id)
            .flat_map(|topic| &topic.partitions);
        added.map(|it| it.partition).find(|index| forgotten.partitions.contains(index))
    });
    both.map_or(Ok(()), |index| Err(format!("forgets and adds partition {index} in one fetch")))
}

/// The nodes that have ever announced klamm's own APIs, or conflict reports. A sender may rely on a
/// registration that has just been replaced.
#[derive(Debug, Default)]
pub(crate) struct KafkaCompat(SortedSet<(BrokerId, &'static str)>);

impl Rule for KafkaCompat {
    fn on_metadata(&mut self, facts: &Facts, _: &Image) -> Verdict {
        self.learn(&facts.image);
        Ok(())
    }

    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Call { to, body, .. } = effect else { return Ok(()) };
        if body.api().is_own() {
            self.check_call(node.view.image(), to.id, body)?;
        } else if let Request::Fetch(fetch) = body {
            check_fetch(fetch)?;
        }
        Ok(())
    }
}

impl KafkaCompat {
    fn learn(&mut self, image: &Image) {
        let brokers = image.brokers().iter().map(|(id, it)| (id, &it.features));
        let controllers = image.controllers().iter().map(|(id, it)| (id, &it.features));
        for (id, features) in brokers.chain(controllers) {
            for name in [OWN_APIS.0, LOG_CONFLICTS.0] {
                if features.contains_key(name) {
                    self.0.insert((*id, name));
                }
            }
        }
    }

    /// Kafka and release 1a180d84 close the connection on an unknown API. `image` is the sender's.
    pub(super) fn check_call(&mut self, image: &Image, to: BrokerId, request: &Request) -> Verdict {
        let has_conflict = |log: &ReportedLog| log.conflict != ReportedLog::NONE;
        let is_conflict =
            matches!(request, Request::ReportLogEnds(it) if it.logs.iter().any(has_conflict));
        let feature = if is_conflict { LOG_CONFLICTS.0 } else { OWN_APIS.0 };
        if !self.0.contains(&(to, feature)) {
            self.learn(image);
        }
        if self.0.contains(&(to, feature)) {
            return Ok(());
        }
        Err(format!(
            "sends {} to a node that has not announced {feature} [node {to}]",
            request.api().name()
        ))
    }
}
