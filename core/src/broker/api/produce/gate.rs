//! Holds a produce request at the head of its connection while the driver runs a [`RecordCheck`]
//! for it. Later requests of the connection wait behind it, so their order is kept.

use super::Target;
use crate::broker::Effect;
use crate::broker::api::connections::{Connections, QueuedRequest};
use crate::broker::context::Context;
use crate::broker::record_check::validate::Rules;
use crate::broker::record_check::{Item, RecordCheck};
use crate::broker::replica::ReplicaManager;
use klamm_metadata::controller::Image;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::ConnId;

#[derive(Clone, Debug, Default)]
pub(crate) struct ProduceGate {
    /// Connections whose driver runs their record checks. For the others, records are checked
    /// within `Broker::handle_input`.
    offloading: SortedSet<ConnId>,
    checking: SortedSet<ConnId>,
}

impl ProduceGate {
    pub(crate) fn offload_checks(&mut self, conn: ConnId) {
        self.offloading.insert(conn);
    }

    /// Whether the request at the head of `conn` can be handled now. If not, the gate resumes the
    /// connection when that may have changed.
    pub(crate) fn admits(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
        conn: ConnId,
        request: &QueuedRequest,
    ) -> bool {
        let Request::Produce(body) = &request.body else { return true };
        if self.checking.contains(&conn) {
            return false;
        }
        let (offloads, mut items) = (self.offloading.contains(&conn), Vec::new());
        let partitions = body
            .topic_data
            .iter()
            .flat_map(|topic| topic.partition_data.iter().map(move |data| (topic, data.index)));
        for (at, ((topic, index), submitted)) in partitions.zip(&request.batches).enumerate() {
            let target = Target::new(image, replicas, request.header.version, body, topic, index);
            let (Some(partition), Ok(candidate)) =
                (target.id.and_then(|id| replicas.get(id)), submitted)
            else {
                continue;
            };
            if offloads
                && candidate.is_expensive(Rules { config: &partition.config, wall: cx.wall() })
                && let Ok((_, start)) = target.check(image, replicas, submitted)
            {
                items.push(Item {
                    at,
                    candidate: candidate.clone(),
                    config: partition.config.clone(),
                    start,
                });
            }
        }
        if items.is_empty() {
            return true;
        }
        self.checking.insert(conn);
        let check = Box::new(RecordCheck::new(items, cx.wall()));
        cx.emit(Effect::CheckRecords { conn, check });
        false
    }

    /// Takes back a check that the driver has run.
    pub(crate) fn on_checked(
        &mut self,
        connections: &mut Connections,
        conn: ConnId,
        check: RecordCheck,
    ) {
        if self.checking.remove(&conn)
            && let Some(request) = connections.resume(conn)
        {
            for (at, outcome) in check.into_outcomes() {
                request.batches[at] = outcome;
            }
        }
    }

    pub(super) fn on_handled(&self, cx: &mut Context, conn: ConnId) {
        if self.offloading.contains(&conn) {
            cx.emit(Effect::ProduceDecided { conn });
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.checking.remove(&conn);
        self.offloading.remove(&conn);
    }

    /// The connections that it has state for.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.offloading.iter().chain(&self.checking).copied()
    }
}
