//! The model under faults: Kafka as a single sequential machine that never fails, with all of its
//! past states. It has no replicas, disks or timers. A cluster is correct if this machine could
//! have given each client response at some moment between the request and the response.
//!
//! It takes a step whenever the cluster commits a batch, so that no order has to be searched for.
//! This module finds the range of states for a response, and [`super::log::States`] has the rules
//! of reads. Of all errors, only OFFSET_OUT_OF_RANGE is checked under faults.

mod groups;
mod logs;
#[cfg(test)]
mod tests;

use super::log::{Log, Sessions};
use super::register::{Moment, Register, since};
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionId, PartitionIndex, Uuid};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

type Verdict = Result<(), String>;

/// What the model needs to know about the responding node.
pub trait Responder {
    /// Its id.
    fn node(&self) -> u32;
    /// The partition of a topic that is identified by name or by id. `None` if it has no
    /// guarantees.
    fn partition(&self, name: &str, id: Uuid, index: PartitionIndex) -> Option<PartitionId>;
    /// The name of a topic that is identified by name or by id.
    fn name<'a>(&'a self, name: &'a str, id: Uuid) -> &'a str;
    /// The newest epoch of a partition, if the node has led in it since before the request. Any
    /// other node may be stale, because Kafka has no leases.
    fn leads(&self, id: PartitionId) -> Option<LeaderEpoch>;
    /// Whether any record of the topic may have been removed.
    fn is_compacted(&self, topic: &str) -> bool;
    /// The records below may have to be downloaded first.
    fn uploaded(&self, _: PartitionId) -> Offset {
        Offset::ZERO
    }
}

/// A client's outstanding request.
#[derive(Debug)]
pub struct PendingRequest {
    /// When it was registered.
    pub sent_at: Moment,
    request: Request,
}

/// The machine, with all of its past states.
#[derive(Debug, Default)]
pub struct Reference {
    now: Moment,
    logs: BTreeMap<PartitionId, Log>,
    /// The log start offsets that each node's replica has had. Replicas delete independently.
    starts: BTreeMap<(u32, PartitionId), Register<Offset>>,
    groups: BTreeMap<String, groups::Group>,
    sessions: Sessions,
}

/// The check of one response.
struct Check<'a, R> {
    model: &'a mut Reference,
    sent_at: Moment,
    responder: &'a R,
}

impl Reference {
    /// The moment of the last request or commit.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.now
    }

    /// The next batch of a partition is committed.
    ///
    /// # Errors
    /// If it does not continue the log.
    #[inline]
    pub fn commit(&mut self, id: PartitionId, batch: &Batch) -> Verdict {
        self.now += 1;
        self.logs.entry(id).or_default().commit(self.now, batch)
    }

    /// A node's replica now starts at this offset.
    pub fn on_log_start(&mut self, node: u32, id: PartitionId, start: Offset) {
        self.starts.entry((node, id)).or_default().write(self.now, None, Some(start));
    }

    /// A node has opened a tiered log, and serves its local records until it has the manifest. As
    /// in any log, a crash can have undone retention.
    pub fn on_local_start(&mut self, node: u32, id: PartitionId, start: Offset) {
        if start < *self.starts(node, id, self.now + 1).start() {
            self.on_log_start(node, id, start);
        }
    }

    /// The lowest and the highest log start offset of a replica since that moment.
    #[inline]
    fn starts(&self, node: u32, id: PartitionId, moment: Moment) -> RangeInclusive<Offset> {
        let starts = since(moment, self.starts.get(&(node, id))).flatten().copied();
        starts.clone().min().unwrap_or_default()..=starts.max().unwrap_or_default()
    }

    /// Registers a client's request. `None` if the model does not check it.
    #[inline]
    pub fn on_request(&mut self, request: &Request) -> Option<PendingRequest> {
        use ApiKey as A;
        self.now += 1;
        let known = [
            A::Produce,
            A::Fetch,
            A::ListOffsets,
            A::OffsetCommit,
            A::OffsetFetch,
            A::SyncGroup,
            A::ConsumerGroupHeartbeat,
        ];
        known
            .contains(&request.api())
            .then(|| PendingRequest { sent_at: self.now, request: request.clone() })
    }

    /// Checks that the model could have given this response.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check_response(
        &mut self,
        PendingRequest { sent_at, request }: &PendingRequest,
        response: &Response,
        responder: &impl Responder,
    ) -> Verdict {
        use {Request as Q, Response as R};
        let mut check = Check { model: self, sent_at: *sent_at, responder };
        match (request, response) {
            (Q::Produce(request), R::Produce(it)) => check.produce(request, it),
            (Q::Fetch(request), R::Fetch(it)) => check.fetch(request, it),
            (Q::ListOffsets(request), R::ListOffsets(it)) => check.list_offsets(request, it),
            (Q::OffsetCommit(request), R::OffsetCommit(it)) => check.offset_commit(request, it),
            (Q::OffsetFetch(request), R::OffsetFetch(it)) => check.offset_fetch(request, it),
            (Q::SyncGroup(request), R::SyncGroup(it)) => check.sync(request, it),
            (Q::ConsumerGroupHeartbeat(request), R::ConsumerGroupHeartbeat(it)) => {
                check.heartbeat(request, it)
            }
            _ => Err(format!("a {} request got a response of another API", request.api().name())),
        }
    }
}
