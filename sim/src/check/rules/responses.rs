//! Each response to a client is one that the reference model could give.

use crate::check::Facts;
use crate::check::rule::{Node, ReplicaChange, Rule};
use crate::plan::transactions::{KEYED, SHARE_STATE};
use crate::workload::compacted;
use klamm_log::partition::{Owner, Partition};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Response;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId, PartitionIndex, Uuid};
use klamm_protocol::topic::name::TRANSACTIONS_TOPIC;
use klamm_protocol::wire::batch::Batch;
use klamm_spec::{Moment, PendingRequest, Reference, Responder};

impl Rule for Reference {
    fn before_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let id = change.partition.id;
        match (node.view.log_start(change.partition), change.before) {
            (Some(start), before) if before.and_then(|it| it.log_start) != Some(start) => {
                self.on_log_start(node.id, id, start);
            }
            (None, None) => self.on_local_start(node.id, id, change.log.start()),
            _ => {}
        }
        Ok(())
    }

    fn on_commit(&mut self, _: Node<'_>, partition: &Partition, batch: &Batch) -> Verdict {
        // To the model, the logs of the transaction and share coordinators are like any other.
        let is_plain = matches!(&*partition.topic, TRANSACTIONS_TOPIC | SHARE_STATE);
        match partition.owner {
            Owner::Controller => Ok(()),
            Owner::Coordinator if !is_plain => self.commit_to_groups(partition.id, batch),
            Owner::Coordinator | Owner::Clients => self.commit(partition.id, batch),
        }
    }
}

/// A client receives a node's response.
pub(crate) fn check(
    reference: &mut Reference,
    (facts, node): (&Facts, u32),
    pending: &PendingRequest,
    response: &Response,
) -> Verdict {
    let responder = Responding { facts, node, sent_at: pending.sent_at };
    let verdict = reference.check_response(pending, response, &responder);
    verdict.map_err(|what| format!("node {node}: {what}"))
}

struct Responding<'a> {
    facts: &'a Facts,
    node: u32,
    sent_at: Moment,
}

impl Responder for Responding<'_> {
    fn node(&self) -> u32 {
        self.node
    }

    fn partition(&self, name: &str, id: Uuid, index: PartitionIndex) -> Option<PartitionId> {
        let image = &self.facts.image;
        // If a topic was ever deleted, a node may still resolve its name to the former topic.
        let named = || image.topic(name).filter(|_| !self.facts.deleted.contains(name));
        let topic = if name.is_empty() { image.topic_by_id(id) } else { named() }?.id;
        Some(PartitionId { topic, index }).filter(|id| !self.facts.may_lose(*id))
    }

    fn name<'a>(&'a self, name: &'a str, id: Uuid) -> &'a str {
        self.facts.image.topic_by_id(id).map_or(name, |topic| &topic.name)
    }

    fn leads(&self, id: PartitionId) -> Option<LeaderEpoch> {
        let led = self.facts.nodes.get(&self.node)?.process.led.get(&id)?;
        (led.since < self.sent_at && led.epoch == self.facts.image.partition(id)?.leader_epoch)
            .then_some(led.epoch)
    }

    fn is_compacted(&self, topic: &str) -> bool {
        topic.ends_with(compacted::TOPIC) || topic == KEYED || topic.starts_with("__")
    }

    fn uploaded(&self, id: PartitionId) -> Offset {
        self.facts.uploaded(id)
    }
}
