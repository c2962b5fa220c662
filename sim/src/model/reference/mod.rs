//! The reference model: Kafka as a single sequential machine that never fails. It has no replicas,
//! disks or timers, and uses only the codec of the broker's code. A cluster is correct if this
//! machine could have given each client response at some moment between the request and the
//! response.
//!
//! It takes a step whenever the cluster commits a batch, so that no order has to be searched for.
//! Of all errors it checks only OFFSET_OUT_OF_RANGE. `klamm_spec` checks the others on the idle
//! cluster, and `klamm_spec::reads` has the rules that both apply.

mod fetch;
mod groups;
mod list_offsets;
mod log;
#[cfg(test)]
mod tests;

use groups::Groups;
use klamm_log::partition::Owner;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Uuid};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::{Record, Records};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::{ApiKey, Request, Response};
use log::Logs;

/// More than any batch of a run holds.
const RECORDS_BYTES_MAX: usize = 64 << 20;

/// The model's logical time, which advances with each request and each commit.
pub(crate) type Moment = u64;

/// What the model needs to know about the responding node.
pub(crate) trait Responder {
    fn node(&self) -> u32;
    /// The partition of a topic that is identified by name or by id. `None` if it has no
    /// guarantees.
    fn partition(&self, name: &str, id: Uuid, index: PartitionIndex) -> Option<PartitionId>;
    /// The name of a topic that is identified by name or by id.
    fn name<'a>(&'a self, name: &'a str, id: Uuid) -> &'a str;
    /// The newest epoch of a partition, if the node has led in it since before the request. Any
    /// other node may be stale, because Kafka has no leases.
    fn leads(&self, id: PartitionId) -> Option<LeaderEpoch>;
    /// The records below may have to be downloaded first.
    fn uploaded(&self, _: PartitionId) -> Offset {
        Offset::ZERO
    }
}

/// A client's outstanding request.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) sent_at: Moment,
    request: Request,
}

/// The machine, with all of its past states.
#[derive(Debug, Default)]
pub(crate) struct Reference {
    now: Moment,
    logs: Logs,
    groups: Groups,
    sessions: fetch::Sessions,
}

impl Reference {
    pub(crate) fn now(&self) -> Moment {
        self.now
    }

    /// The next batch of a partition is committed.
    pub(crate) fn commit(&mut self, id: PartitionId, owner: Owner, batch: &Batch) -> Verdict {
        self.now += 1;
        match owner {
            Owner::Controller => return Ok(()),
            Owner::Coordinator => self.groups.commit(self.now, id, batch)?,
            Owner::Clients => {}
        }
        self.logs.append(self.now, id, batch)
    }

    /// A node's replica now starts at this offset.
    pub(crate) fn on_log_start(&mut self, node: u32, id: PartitionId, start: Offset) {
        self.logs.set_start(self.now, node, id, start);
    }

    /// A node has opened a tiered log, and serves its local records until it has the manifest. As
    /// in any log, a crash can have undone retention.
    pub(crate) fn on_local_start(&mut self, node: u32, id: PartitionId, start: Offset) {
        if start < *self.logs.starts(node, id, self.now + 1).start() {
            self.on_log_start(node, id, start);
        }
    }

    /// The group, the topic, the partition and the offset of each commit that counts now.
    pub(crate) fn committed_offsets(
        &self,
    ) -> impl Iterator<Item = (&str, &str, PartitionIndex, Offset)> {
        self.groups.offsets()
    }

    /// Registers a client's request. `None` if the model does not check it.
    pub(crate) fn on_request(&mut self, request: &Request) -> Option<PendingRequest> {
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
    pub(crate) fn check_response(
        &mut self,
        PendingRequest { sent_at, request }: &PendingRequest,
        response: &Response,
        responder: &impl Responder,
    ) -> Verdict {
        let logs = &self.logs;
        let groups = &self.groups;
        let sent_at = *sent_at;
        match (request, response) {
            (Request::Produce(request), Response::Produce(response)) => {
                logs.check_produce(request, response, responder)
            }
            (Request::Fetch(request), Response::Fetch(response)) => {
                self.sessions.check_fetch(logs, sent_at, request, response, responder)
            }
            (Request::ListOffsets(request), Response::ListOffsets(response)) => {
                list_offsets::check_list_offsets(logs, sent_at, request, response, responder)
            }
            (Request::OffsetCommit(request), Response::OffsetCommit(response)) => {
                groups.check_offset_commit(sent_at, request, response, responder)
            }
            (Request::OffsetFetch(request), Response::OffsetFetch(response)) => {
                groups.check_offset_fetch(sent_at, request, response, responder)
            }
            (Request::SyncGroup(request), Response::SyncGroup(response)) => {
                groups.check_sync_group(sent_at, request, response, responder)
            }
            (
                Request::ConsumerGroupHeartbeat(request),
                Response::ConsumerGroupHeartbeat(response),
            ) => groups.check_heartbeat(sent_at, request, response, responder),
            _ => Err(format!("a {} request got a response of another API", request.api().name())),
        }
    }
}

/// The records of a batch that a broker has accepted.
pub(crate) fn records_of(batch: &Batch) -> Vec<Record> {
    let records = Records::of(batch, RECORDS_BYTES_MAX).and_then(Iterator::collect);
    records.expect("a batch that a broker has accepted is valid")
}

/// The offset of the producer's first marker in these batches, and whether it commits.
pub(crate) fn transaction_end<'a>(
    producer: ProducerId,
    batches: impl Iterator<Item = &'a Batch>,
) -> Option<(Offset, bool)> {
    let markers = batches.filter_map(|it| Some((it.header().base_offset, Marker::of(it)?)));
    klamm_spec::reads::transaction_end(producer, markers)
}
