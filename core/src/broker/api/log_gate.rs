//! Holds a client's request at the head of its connection for local I/O that Kafka would have
//! finished by then:
//!
//! - the opening of a log that the metadata already assigns to this broker;
//! - the commit of the connection's earlier writes, where no other replica is in sync.
//!
//! The fetches and markers of other brokers never wait here. They cover many partitions, and are
//! retried.

use super::connections::{Connections, QueuedRequest};
use crate::broker::config::ms;
use crate::broker::context::{Context, Deadline};
use crate::broker::replica::ReplicaManager;
use klamm_log::partition::Role;
use klamm_metadata::controller::Image;
use klamm_metadata::security::Identity;
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_protocol::Request;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, Offset, PartitionIndex, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::{probe, required};
use std::time::Duration;

/// How long a request may wait, unless it has a longer timeout.
const WAIT: Duration = Duration::from_secs(1);

/// What a request waits for.
#[derive(Clone, Copy, Debug)]
enum Wait {
    Leader(PartitionId),
    AnyReplica(PartitionId),
    HighWatermark(PartitionId, Offset),
}

impl Wait {
    fn is_pending(self, cx: &Context, image: &Image, replicas: &ReplicaManager) -> bool {
        match self {
            Self::Leader(id) => {
                replicas.get(id).map_or_else(
                    || replicas.is_being_created(image, id),
                    |partition| matches!(partition.role, Role::Opening),
                ) && image.partition(id).is_some_and(|state| state.leader == Some(cx.me()))
            }
            Self::AnyReplica(id) => replicas.is_being_created(image, id),
            Self::HighWatermark(id, offset) => replicas.leader(id).is_some_and(|it| {
                it.high_watermark() < offset
                    && it.isr().is_some_and(|isr| {
                        !isr.is_under_min() && isr.maximal_members().all(|id| *id == cx.me())
                    })
            }),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogGate {
    /// What each connection still waits for, and until when.
    waiting: SortedMap<ConnId, (Vec<Wait>, Instant)>,
    /// The connections that have written with acks=0 or acks=1 since their last read.
    has_written: SortedSet<ConnId>,
}

impl LogGate {
    /// Whether the request at the head of `conn` can be handled now. If not, the gate resumes the
    /// connection later. `restricted` is its sender, if ACLs apply to it: a wait must not reveal
    /// that a topic exists.
    pub(super) fn admits(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &ReplicaManager,
        (conn, restricted): (ConnId, Option<&Identity>),
        request: &mut QueuedRequest,
    ) -> bool {
        if self.waiting.contains_key(&conn) {
            return false;
        }
        let follows_writes = if let Request::Produce(body) = &request.body {
            self.has_written.extend((body.acks != -1).then_some(conn));
            false
        } else {
            matches!(
                request.body,
                Request::Fetch(_) | Request::ListOffsets(_) | Request::DeleteRecords(_)
            ) && self.has_written.remove(&conn)
        };
        if !follows_writes && replicas.are_all_online() {
            return true;
        }
        let may_describe = |id: PartitionId| {
            restricted.zip(image.topic_by_id(id.topic)).is_none_or(|(identity, topic)| {
                cx.authorizer().allows(
                    image.security().acls(),
                    identity,
                    Operation::DESCRIBE,
                    ResourceType::TOPIC,
                    &topic.name,
                )
            })
        };
        let mut waits = Vec::new();
        visit_logs(image, request, |id, wait| {
            let written = if follows_writes { replicas.leader(id) } else { None };
            let wait = written.map_or(wait, |leader| Wait::HighWatermark(id, leader.log.end()));
            if wait.is_pending(cx, image, replicas) && may_describe(id) {
                waits.push(wait);
            }
        });
        if required!(LogNotAwaited, waits.is_empty()) {
            return true;
        }
        let deadline = *request.log_deadline.get_or_insert_with(|| {
            request.arrived.after(
                timeout_ms(&mut request.body)
                    .map_or(WAIT, |timeout| ms((*timeout).into()).max(WAIT)),
            )
        });
        if cx.now() < deadline {
            probe!("a request waits for a log to open or to be synced");
            self.waiting.insert(conn, (waits, deadline));
        }
        cx.now() >= deadline
    }

    /// Resumes the connections whose wait is over. The time that a request has waited counts
    /// against its timeout.
    pub(crate) fn release(
        &mut self,
        cx: &Context,
        image: &Image,
        replicas: &ReplicaManager,
        connections: &mut Connections,
    ) {
        let released = self.waiting.extract_if(.., |_, (waits, deadline)| {
            while waits.pop_if(|wait| !wait.is_pending(cx, image, replicas)).is_some() {}
            waits.is_empty() || *deadline <= cx.now()
        });
        for (conn, _) in released {
            if let Some(QueuedRequest { body, arrived, .. }) = connections.resume(conn)
                && let Some(timeout) = timeout_ms(body)
            {
                let waited = cx.now().since(std::mem::replace(arrived, cx.now()));
                *timeout = i32::try_from(ms((*timeout).into()).saturating_sub(waited).as_millis())
                    .unwrap_or(*timeout);
            }
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.waiting
            .values()
            .map(|(_, at)| *at)
            .min()
            .map(|at| (at, "timeout of a request that waits for its log"))
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.waiting.remove(&conn);
        self.has_written.remove(&conn);
    }

    /// The connections that it has state for.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.keys().chain(&self.has_written).copied()
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other requests that need a log have no timeout"
)]
fn timeout_ms(request: &mut Request) -> Option<&mut i32> {
    match request {
        Request::Produce(body) => Some(&mut body.timeout_ms),
        Request::Fetch(body) => Some(&mut body.max_wait_ms),
        Request::DeleteRecords(body) => Some(&mut body.timeout_ms),
        _ => None,
    }
}

/// Calls `visit` for each partition whose log a client's request needs.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other requests need no log")]
fn visit_logs(image: &Image, request: &QueuedRequest, mut visit: impl FnMut(PartitionId, Wait)) {
    let mut topic = |wait: fn(PartitionId) -> Wait,
                     name: &str,
                     id: Uuid,
                     indexes: &mut dyn Iterator<Item = PartitionIndex>| {
        let topic = image.topic(name).map_or(id, |topic| topic.id);
        for index in indexes {
            let id = PartitionId { topic, index };
            visit(id, wait(id));
        }
    };
    match &request.body {
        Request::Produce(body) => {
            for t in &body.topic_data {
                let mut indexes = t.partition_data.iter().map(|p| p.index);
                topic(Wait::Leader, &t.name, t.topic_id, &mut indexes);
            }
        }
        Request::Fetch(body) if body.replica_id.0 < 0 && body.replica_state.replica_id.0 < 0 => {
            for t in &body.topics {
                let mut indexes = t.partitions.iter().map(|p| p.partition);
                topic(Wait::Leader, &t.topic, t.topic_id, &mut indexes);
            }
        }
        Request::ListOffsets(body) => {
            for t in &body.topics {
                let mut indexes = t.partitions.iter().map(|p| p.partition_index);
                topic(Wait::Leader, &t.name, Uuid::ZERO, &mut indexes);
            }
        }
        Request::OffsetForLeaderEpoch(body) => {
            for t in &body.topics {
                let mut indexes = t.partitions.iter().map(|p| p.partition);
                topic(Wait::Leader, &t.topic, Uuid::ZERO, &mut indexes);
            }
        }
        Request::DeleteRecords(body) => {
            for t in &body.topics {
                let mut indexes = t.partitions.iter().map(|p| p.partition_index);
                topic(Wait::Leader, &t.name, Uuid::ZERO, &mut indexes);
            }
        }
        Request::AlterReplicaLogDirs(body) => {
            for t in body.dirs.iter().flat_map(|dir| &dir.topics) {
                topic(Wait::AnyReplica, &t.name, Uuid::ZERO, &mut t.partitions.iter().copied());
            }
        }
        Request::DescribeProducers(body) => {
            for t in &body.topics {
                let mut indexes = t.partition_indexes.iter().copied();
                topic(Wait::AnyReplica, &t.name, Uuid::ZERO, &mut indexes);
            }
        }
        _ => {}
    }
}
