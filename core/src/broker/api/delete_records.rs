//! `DeleteRecords` (KIP-107): advances the log start offset, and responds when every live replica
//! has checkpointed it. The smallest checkpointed start is the response's low watermark (Kafka's
//! `DelayedDeleteRecords`). Followers learn the new start, and report their own, in fetches.

use super::delayed::{Delayed, local_deadline};
use crate::broker::config::ms;
use crate::broker::context::{Context, Deadline};
use crate::broker::replica::ReplicaManager;
use klamm_log::partition::leader::Leader;
use klamm_metadata::controller::Image;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{ConnId, Offset, PartitionIndex};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use klamm_protocol::{mutant, probe};

#[derive(Clone, Copy, Debug)]
struct Wait {
    id: PartitionId,
    /// The offset that the low watermark must reach.
    to: Offset,
    /// The positions of the topic and the partition in the response.
    at: (usize, usize),
}

#[derive(Clone, Debug, Default)]
struct PendingDelete {
    /// A partition that still waits has the result that applies on a timeout.
    response: DeleteRecordsResponse,
    waits: Vec<Wait>,
    local_deadline: Instant,
}

impl PendingDelete {
    /// Completes the partitions that need not wait any longer. Returns whether all are complete.
    fn update(&mut self, image: &Image, replicas: &ReplicaManager) -> bool {
        self.waits.retain(|wait| {
            let result = &mut self.response.topics[wait.at.0].partitions[wait.at.1];
            match low_watermark(image, replicas, wait.id) {
                Ok(low) if low < wait.to => return true,
                Ok(low) => (result.low_watermark, result.error_code) = (low, ErrorCode::NONE),
                Err(code) => result.error_code = code,
            }
            false
        });
        self.waits.is_empty()
    }

    /// Whether the last partition is tiered and still waits. Each recorded start wakes the request,
    /// so checking all partitions each time would be quadratic.
    fn awaits_last_start(&self, image: &Image, replicas: &ReplicaManager) -> bool {
        let last = self.waits.last().filter(|wait| replicas.remote().topic(wait.id).is_some());
        last.is_some_and(|wait| {
            low_watermark(image, replicas, wait.id).is_ok_and(|low| low < wait.to)
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DeleteRecordsHandler {
    delayed: Delayed<PendingDelete>,
    is_woken: bool,
}

impl DeleteRecordsHandler {
    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        token: Token,
        body: &DeleteRecordsRequest,
    ) {
        let mut pending =
            PendingDelete { local_deadline: local_deadline(cx), ..Default::default() };
        for topic in &body.topics {
            let mut partitions = Vec::new();
            for request in &topic.partitions {
                let advanced = advance_start(
                    cx,
                    image,
                    replicas,
                    &topic.name,
                    request.partition_index,
                    request.offset,
                );
                pending.waits.extend(advanced.map(|(id, to)| Wait {
                    id,
                    to,
                    at: (pending.response.topics.len(), partitions.len()),
                }));
                let error_code = advanced.err().unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
                partitions.push(DeleteRecordsPartitionResult {
                    partition_index: request.partition_index,
                    low_watermark: Offset::UNKNOWN,
                    error_code,
                });
            }
            pending
                .response
                .topics
                .push(DeleteRecordsTopicResult { name: topic.name.clone(), partitions });
        }
        if pending.update(image, replicas) {
            return cx.reply(token, pending.response);
        }
        probe!("deleted records wait for the followers");
        self.delayed.insert(token, cx.now().after(ms(body.timeout_ms.into())), pending);
    }

    /// A low watermark may have moved: after a checkpoint, a fetch, a change of leadership, or the
    /// fencing of a follower.
    pub(crate) fn wake(&mut self) {
        self.is_woken = !self.delayed.is_empty();
    }

    /// Responds to the requests that are complete since `wake`.
    pub(crate) fn resume(&mut self, cx: &mut Context, image: &Image, replicas: &ReplicaManager) {
        if std::mem::take(&mut self.is_woken) {
            let completed = self.delayed.remove_if(|pending| {
                !pending.awaits_last_start(image, replicas) && pending.update(image, replicas)
            });
            for (token, pending) in completed {
                cx.reply(token, pending.response);
            }
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.delayed.deadline("DeleteRecords timeout")
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context, image: &Image, replicas: &ReplicaManager) {
        while let Some((token, mut pending)) = self.delayed.pop_expired(cx) {
            let is_local = |wait: &Wait| {
                let is_deleted = |leader: &&Leader| {
                    replicas.remote().log_start(wait.id, &leader.log) >= Some(wait.to)
                };
                replicas
                    .leader(wait.id)
                    .filter(is_deleted)
                    .is_some_and(|leader| lowest_start(image, leader, wait.to) == wait.to)
            };
            pending.update(image, replicas);
            pending.waits.retain(is_local);
            if pending.waits.is_empty() || cx.now() >= pending.local_deadline {
                cx.reply(token, pending.response);
            } else {
                self.delayed.insert(token, pending.local_deadline, pending);
            }
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.delayed.remove_connection(conn);
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.delayed.connections()
    }
}

/// Raises a log's start offset to `to`, where -1 means the high watermark. Returns the partition
/// and that offset.
fn advance_start(
    cx: &mut Context,
    image: &Image,
    replicas: &mut ReplicaManager,
    topic: &str,
    index: PartitionIndex,
    to: Offset,
) -> Result<(PartitionId, Offset), ErrorCode> {
    let id = PartitionId {
        topic: image.topic(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.id,
        index,
    };
    if name::is_internal(topic) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let (partition, leader) = replicas.hosted_leader(image, Some(id))?;
    if partition.config.cleanup.compact && !partition.config.cleanup.delete {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let to = if to == Offset::UNKNOWN { leader.high_watermark() } else { to };
    if to < Offset::ZERO || to > leader.high_watermark() {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    replicas.delete_records(cx, id, to);
    Ok((id, to))
}

/// The smallest checkpointed log start offset of all live replicas, or the one that the metadata
/// has for a tiered partition.
fn low_watermark(
    image: &Image,
    replicas: &ReplicaManager,
    id: PartitionId,
) -> Result<Offset, ErrorCode> {
    let (partition, leader) = replicas.hosted_leader(image, Some(id))?;
    let local =
        lowest_start(image, leader, replicas.storage().durable_start(partition.dir, &leader.log));
    let (remote, log) = (replicas.remote(), &leader.log);
    Ok(local.min(remote.log_start(id, log).unwrap_or(remote.recorded_start(id, log))))
}

/// The smallest of `own` and the log start offsets of the live followers.
fn lowest_start(image: &Image, leader: &Leader, own: Offset) -> Offset {
    mutant!(DeleteIgnoresFollowers, return own);
    leader.isr().map_or(own, |isr| {
        isr.low_watermark(own, |id| {
            image.brokers().get(&id).is_some_and(|broker| !broker.is_fenced)
        })
    })
}
