//! Passes client requests and responses to the reference model, along with the responding node.

use super::Oracle;
use crate::model::reference::{Moment, PendingRequest, Responder};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, Uuid};
use klamm_protocol::{Request, Response};

impl Oracle {
    /// A client sends a request.
    pub(crate) fn on_client_request(&mut self, request: &Request) -> Option<PendingRequest> {
        self.reference.on_request(request)
    }

    /// A client receives a node's response.
    pub(crate) fn on_client_response(
        &mut self,
        node: u32,
        pending: &PendingRequest,
        response: &Response,
    ) {
        let mut reference = std::mem::take(&mut self.reference);
        let verdict = reference.check_response(
            pending,
            response,
            &Node { oracle: self, node, sent_at: pending.sent_at },
        );
        self.reference = reference;
        if let Err(what) = verdict {
            self.violations.push(format!("model: node {node}: {what}"));
        }
    }
}

struct Node<'a> {
    oracle: &'a Oracle,
    node: u32,
    sent_at: Moment,
}

impl Responder for Node<'_> {
    fn node(&self) -> u32 {
        self.node
    }

    fn partition(&self, name: &str, id: Uuid, index: PartitionIndex) -> Option<PartitionId> {
        let image = self.oracle.image();
        // If a topic was ever deleted, a node may still resolve its name to the former topic.
        let named = || image.topic(name).filter(|_| !self.oracle.deleted.contains(name));
        let id = PartitionId {
            topic: if name.is_empty() { image.topic_by_id(id) } else { named() }?.id,
            index,
        };
        (!self.oracle.may_lose(image, id)).then_some(id)
    }

    fn name<'a>(&'a self, name: &'a str, id: Uuid) -> &'a str {
        self.oracle.image().topic_by_id(id).map_or(name, |topic| &topic.name)
    }

    fn leads(&self, id: PartitionId) -> Option<LeaderEpoch> {
        let led = self.oracle.nodes.get(&self.node)?.led.get(&id)?;
        (led.since < self.sent_at && led.epoch == self.oracle.image().partition(id)?.leader_epoch)
            .then_some(led.epoch)
    }

    fn uploaded(&self, id: PartitionId) -> Offset {
        self.oracle.uploaded(id)
    }
}
