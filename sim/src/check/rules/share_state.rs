//! A new share coordinator that loads the log has the state of the current one.

use crate::check::rule::{Node, ReplicaChange, Rule};
use crate::plan::transactions::SHARE_STATE;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId};

/// A comparison loads the whole log, so the next one waits until that has grown by this fraction.
const GROWTH_DIVISOR: i64 = 8;

/// The log end offset from which each partition is compared again.
#[derive(Debug, Default)]
pub(crate) struct ShareState(SortedMap<PartitionId, Offset>);

impl Rule for ShareState {
    fn after_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let (partition, start, end) = (change.partition, change.log.start(), change.log.end());
        if &*partition.topic != SHARE_STATE || change.leader().is_none() {
            return Ok(());
        }
        let replica = &node.state().replicas[&partition.id];
        let due = self.0.entry(partition.id).or_default();
        if end < *due || partition.high_watermark() < end || start < replica.known_from() {
            return Ok(());
        }
        *due = end.plus((end.0 - start.0) / GROWTH_DIVISOR + 1);
        match node.view.lost_share_state(partition, &mut replica.content.batches(start..)) {
            Some(lost) => {
                Err(format!("a new coordinator would not load all of the state [{lost}]"))
            }
            None => Ok(()),
        }
    }
}
