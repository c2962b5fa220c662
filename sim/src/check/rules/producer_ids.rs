//! A producer id is assigned once: to one idempotent producer, or to one transactional id. Each new
//! instance of that gets an epoch of its own.

use crate::check::Facts;
use crate::check::exchanges::Call;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::{Effect, Input};
use klamm_metadata::invariant::{Assignments, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::ProducerId;
use klamm_protocol::{Request, Response};

#[derive(Debug)]
pub(crate) struct ProducerIds {
    /// The transactional id of each pending request that has one, and whether it starts a new
    /// instance.
    pending: SortedMap<Call, (String, bool)>,
    /// The node that assigned each id.
    ids: Assignments<i64, u32>,
    owners: SortedMap<ProducerId, String>,
    /// The node that assigned each epoch of an id to a new instance.
    epochs: SortedMap<ProducerId, Assignments<i64, u32>>,
}

impl Default for ProducerIds {
    fn default() -> Self {
        Self {
            pending: SortedMap::new(),
            ids: Assignments::new("producer id"),
            owners: SortedMap::new(),
            epochs: SortedMap::new(),
        }
    }
}

impl Rule for ProducerIds {
    fn on_input(&mut self, _: &Facts, node: u32, input: &Input) {
        if let Input::Request { conn, header, body: Request::InitProducerId(request), .. } = input {
            let call = (node, *conn, header.correlation);
            self.pending.remove(&call);
            if let Some(id) = &request.transactional_id {
                self.pending.insert(call, (id.clone(), request.producer_id == ProducerId::NONE));
            }
        }
    }

    fn on_effect(&mut self, Node { id: node, .. }: Node<'_>, effect: &Effect) -> Verdict {
        let Effect::Reply { conn, correlation, body, .. } = effect else { return Ok(()) };
        let Response::InitProducerId(response) = body else { return Ok(()) };
        let pending = self.pending.remove(&(node, *conn, *correlation));
        let id = response.producer_id;
        if !response.error_code.is_none() {
            return Ok(());
        }
        let Some((owner, is_new_instance)) = pending else {
            return self.ids.assign_once(id.0, node);
        };
        if is_new_instance {
            let epochs = self
                .epochs
                .entry(id)
                .or_insert_with(|| Assignments::new("a transactional producer's epoch"));
            epochs.assign_once(response.producer_epoch.0.into(), node)?;
        }
        if self.owners.insert(id, owner.clone()) == Some(owner) {
            Ok(())
        } else {
            self.ids.assign_once(id.0, node)
        }
    }
}
