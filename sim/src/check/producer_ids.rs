//! A producer id is assigned once: to one idempotent producer, or to one transactional id. Each new
//! instance of that gets an epoch of its own.

use klamm_metadata::invariant::{Assignments, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{ConnId, CorrelationId, ProducerId};
use klamm_protocol::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

/// A node, a connection to it, and a request on that.
pub(super) type Call = (u32, ConnId, CorrelationId);

#[derive(Debug)]
pub(super) struct ProducerIds {
    /// The transactional id of each pending request that has one, and whether it starts a new
    /// instance.
    pending: SortedMap<Call, (String, bool)>,
    /// The node that assigned each id.
    ids: Assignments<i64, u32>,
    owners: SortedMap<ProducerId, String>,
    /// The node that assigned each epoch of an id to a new instance.
    epochs: SortedMap<ProducerId, Assignments<i64, u32>>,
}

impl ProducerIds {
    pub(super) fn new() -> Self {
        Self {
            pending: SortedMap::new(),
            ids: Assignments::new("producer id"),
            owners: SortedMap::new(),
            epochs: SortedMap::new(),
        }
    }

    pub(super) fn on_request(&mut self, call: Call, request: &InitProducerIdRequest) {
        self.pending.remove(&call);
        if let Some(id) = &request.transactional_id {
            self.pending.insert(call, (id.clone(), request.producer_id == ProducerId::NONE));
        }
    }

    pub(super) fn on_response(
        &mut self,
        call @ (node, ..): Call,
        response: &InitProducerIdResponse,
    ) -> Verdict {
        let pending = self.pending.remove(&call);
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
