//! Holds a produce request at the head of its connection until it can be handled at once: while a log that it writes to is being opened, and while the
//! driver runs a [`RecordCheck`] for it. Later requests of the connection wait behind it, so their order is kept.

use super::Target;
use super::record_check::{Item, RecordCheck};
use super::validate::Rules;
use crate::broker::api::connections::{Connections, QueuedRequest};
use crate::broker::config::ms;
use crate::broker::context::{Context, Deadline};
use crate::broker::replica::ReplicaManager;
use crate::controller::Image;
use crate::id::ConnId;
use crate::partition::{PartitionId, Role};
use crate::time::Instant;
use crate::wire::Request;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What the broker tells a driver about the requests given to [`Broker::handle_produce`](crate::broker::Broker::handle_produce).
#[derive(Clone, Debug)]
pub enum ProduceEvent {
    /// Run `check`, then pass it to [`Broker::handle_checked`](crate::broker::Broker::handle_checked). A connection has at most one check outstanding.
    Check {
        /// The connection whose request waits for it.
        conn: ConnId,
        /// What to run.
        check: Box<RecordCheck>,
    },
    /// The connection's oldest queued produce request was handled. Its appends, if any, are among the effects of the same input.
    Decided {
        /// The connection.
        conn: ConnId,
    },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ProduceGate {
    /// Connections whose driver polls for `ProduceEvent`s. For the others, records are checked within `Broker::handle`.
    offloading: BTreeSet<ConnId>,
    checking: BTreeSet<ConnId>,
    /// The partition that each connection waits for, and until when.
    opening: BTreeMap<ConnId, (PartitionId, Instant)>,
    events: VecDeque<ProduceEvent>,
}

impl ProduceGate {
    pub(crate) fn offload_checks(&mut self, conn: ConnId) {
        self.offloading.insert(conn);
    }

    pub(crate) fn poll_event(&mut self) -> Option<ProduceEvent> {
        self.events.pop_front()
    }

    /// Whether the request at the head of `conn` can be handled now. If not, the gate resumes the connection when that may have changed.
    pub(crate) fn admits(&mut self, cx: &Context, image: &Image, replicas: &ReplicaManager, conn: ConnId, request: &QueuedRequest) -> bool {
        let Request::Produce(body) = &request.body else { return true };
        if self.checking.contains(&conn) || self.opening.contains_key(&conn) {
            return false;
        }
        let (deadline, offloads) = (request.arrived.after(ms(body.timeout_ms.into())), self.offloading.contains(&conn));
        let (mut opening, mut items) = (None, Vec::new());
        let partitions = body.topic_data.iter().flat_map(|topic| topic.partition_data.iter().map(move |data| (topic, data.index)));
        for (at, ((topic, index), submitted)) in partitions.zip(&request.batches).enumerate() {
            let target = Target::new(image, replicas, request.header.version, body, topic, index);
            let (Some(partition), Ok(candidate)) = (target.id.and_then(|id| replicas.get(id)), submitted) else { continue };
            if matches!(partition.role, Role::Opening) {
                // Logs open roughly in order: waiting for the last one saves looking at the request once for each.
                opening = target.id.filter(|id| cx.now() < deadline && is_opening_to_lead(cx, image, replicas, *id)).or(opening);
            } else if offloads
                && candidate.is_expensive(Rules { config: &partition.config, wall: cx.wall() })
                && let Ok((_, start)) = target.check(image, replicas, submitted)
            {
                items.push(Item { at, candidate: candidate.clone(), config: partition.config.clone(), start });
            }
        }
        if let Some(id) = opening {
            self.opening.insert(conn, (id, deadline));
        } else if !items.is_empty() {
            self.checking.insert(conn);
            self.events.push_back(ProduceEvent::Check { conn, check: Box::new(RecordCheck::new(items, cx.wall())) });
        } else {
            return true;
        }
        false
    }

    /// Takes back a check that the driver has run.
    pub(crate) fn on_checked(&mut self, connections: &mut Connections, conn: ConnId, check: RecordCheck) {
        if self.checking.remove(&conn)
            && let Some(request) = connections.resume(conn)
        {
            check.into_outcomes().into_iter().for_each(|(at, outcome)| request.batches[at] = outcome);
        }
    }

    /// Releases the requests whose log has opened, failed, been deleted or got another leader.
    pub(crate) fn release_opened(&mut self, cx: &Context, image: &Image, replicas: &ReplicaManager, connections: &mut Connections) {
        if !self.opening.is_empty() {
            self.release(cx, connections, |id, _| !is_opening_to_lead(cx, image, replicas, id));
        }
    }

    /// The time that a request has waited counts against its timeout.
    fn release(&mut self, cx: &Context, connections: &mut Connections, is_done: impl Fn(PartitionId, Instant) -> bool) {
        for (conn, (_, deadline)) in self.opening.extract_if(.., |_, (id, deadline)| is_done(*id, *deadline)) {
            if let Some(QueuedRequest { body: Request::Produce(body), arrived, .. }) = connections.resume(conn) {
                body.timeout_ms = i32::try_from(deadline.since(cx.now()).as_millis()).unwrap_or(body.timeout_ms);
                *arrived = cx.now();
            }
        }
    }

    pub(super) fn on_handled(&mut self, conn: ConnId) {
        if self.offloading.contains(&conn) {
            self.events.push_back(ProduceEvent::Decided { conn });
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.opening.values().map(|(_, at)| *at).min().map(|at| (at, "timeout of a produce request that waits for its log"))
    }

    pub(super) fn on_timer(&mut self, cx: &Context, connections: &mut Connections) {
        self.release(cx, connections, |_, deadline| deadline <= cx.now());
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.opening.remove(&conn);
        self.checking.remove(&conn);
        self.offloading.remove(&conn);
    }

    /// The connections that it has state for.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.offloading.iter().chain(&self.checking).chain(self.opening.keys()).copied()
    }
}

/// Whether the metadata names this broker as the partition's leader while its log is not online yet.
fn is_opening_to_lead(cx: &Context, image: &Image, replicas: &ReplicaManager, id: PartitionId) -> bool {
    replicas.get(id).is_some_and(|partition| matches!(partition.role, Role::Opening))
        && image.partition(id).is_some_and(|state| state.leader == Some(cx.me()))
}
