//! The partitions of a fetch whose records are in the bucket. Each returns at most one cached block.

use super::Fetch;
use super::lookup::{Logs, Lookup};
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{CachedBlock, ReplicaManager};
use crate::collections::SharedSort as _;
use crate::id::Offset;
use crate::wire::api::fetch::{AbortedTransaction, PartitionData};
use crate::{mutant, probe};
use std::ops::Range;

impl Fetch {
    /// Starts the downloads that it needs.
    pub(super) fn request_remote(&self, cx: &mut Context, metadata: &MetadataManager, replicas: &mut ReplicaManager) {
        for request in self.partitions.iter().filter(|_| self.sender.replica.is_none()) {
            let is_below_log =
                |id: &_| replicas.tiered_topic(*id).is_some() && replicas.log(*id).is_some_and(|log| request.offset < log.start());
            if let Some(id) = request.id.filter(is_below_log)
                && let (Lookup::Remote { .. }, _) = (Logs { cx, metadata, replicas }).look_up(&self.sender, Some(id), request)
            {
                replicas.request_remote(cx, id, request.offset);
            }
        }
    }
}

/// Adds the batches of `offsets` that fit into `limit`, or the first one if `may_exceed`. Returns their size, and the offset after them.
pub(super) fn add_block(
    data: &mut PartitionData,
    block: CachedBlock<'_>,
    offsets: Range<Offset>,
    limit: u64,
    may_exceed: bool,
) -> Option<(u64, Offset)> {
    let fits = |bytes: usize| bytes as u64 <= limit || may_exceed || mutant!(RemoteExceedsLimit);
    let (bytes, next) = block.read(offsets.start, offsets.end, limit).filter(|(bytes, _)| fits(bytes.len()))?;
    if let Some(listed) = data.aborted_transactions.as_mut().filter(|_| !mutant!(RemoteAbortsFromLocal)) {
        let aborted = block.aborted.iter().filter(|txn| txn.last >= offsets.start && txn.first < next);
        *listed = aborted.map(|txn| AbortedTransaction { producer_id: txn.producer, first_offset: txn.first }).collect();
        listed.shared_sort_by_key(|txn| txn.first_offset);
    }
    probe!("a fetch returns records from the bucket");
    let len = bytes.len() as u64;
    data.records = Some(bytes.into());
    Some((len, next))
}
