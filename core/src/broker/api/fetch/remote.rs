//! The partitions of a fetch whose records are in the bucket. Each returns at most one cached
//! block.

use super::Fetch;
use super::lookup::{Logs, Lookup};
use super::session::PartitionRequest;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{CachedBlock, ReplicaManager};
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::Offset;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::fetch::{AbortedTransaction, PartitionData};
use klamm_protocol::{guard, probe, required};
use std::ops::Range;

impl Fetch {
    /// Starts the downloads for its next response. A partition that has returned records takes its
    /// turn after the others.
    pub(super) fn request_remote(
        &self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        let logs = Logs { cx, metadata, replicas };
        let is_remote = |(id, request): &(PartitionId, &PartitionRequest)| {
            let is_below_log = logs.replicas.remote().topic(*id).is_some()
                && logs.replicas.log(*id).is_some_and(|log| request.offset < log.start());
            is_below_log
                && matches!(logs.look_up(&self.sender, Some(*id), request).0, Lookup::Remote { .. })
        };
        let requests = self.partitions.iter().take_while(|_| self.sender.replica.is_none());
        let mut remote: Vec<_> =
            requests.filter_map(|request| Some((request.id?, request))).filter(is_remote).collect();
        remote.shared_sort_by_key(|(_, request)| request.turn());
        let ((block_bytes, mut blocks), mut room) =
            (replicas.remote().share(), self.max_bytes.max(1));
        for (id, request) in remote {
            if blocks > 0 && room > 0 && replicas.remote_mut().request(cx, id, request.offset) {
                (blocks, room) =
                    (blocks - 1, room.saturating_sub(block_bytes.min(request.max_bytes.into())));
            }
        }
    }
}

/// Adds the batches of `offsets` that fit into `limit`, or the first one if `may_exceed`. Returns
/// their size, and the offset after them.
pub(super) fn add_block(
    data: &mut PartitionData,
    block: CachedBlock<'_>,
    offsets: Range<Offset>,
    limit: u64,
    may_exceed: bool,
) -> Option<(u64, Offset)> {
    let fits = |bytes: usize| bytes as u64 <= limit || required!(RemoteExceedsLimit, may_exceed);
    let (bytes, next) =
        block.read(offsets.start, offsets.end, limit).filter(|(bytes, _)| fits(bytes.len()))?;
    if let Some(listed) = guard!(RemoteAbortsFromLocal, data.aborted_transactions.as_mut()) {
        let aborted =
            block.aborted.iter().filter(|txn| txn.last >= offsets.start && txn.first < next);
        *listed = aborted
            .map(|txn| AbortedTransaction { producer_id: txn.producer, first_offset: txn.first })
            .collect();
        listed.shared_sort_by_key(|txn| txn.first_offset);
    }
    probe!("a fetch returns records from the bucket");
    let len = bytes.len() as u64;
    data.records = Some(bytes.into());
    Some((len, next))
}
