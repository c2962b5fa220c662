//! A leader below `min.insync.replicas` resumes committing only once its own metadata shows the
//! larger ISR.
//!
//! The controller's response can overtake the metadata log, which may raise the minimum first. The
//! ELR would then lack the records that the leader commits in between (KIP-966). The leader cannot
//! rule that out, so it is wrong even if no such change is on its way.

use crate::check::rule::{Node, ReplicaChange, Rule};
use klamm_explore::show;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::PartitionId;

/// The partitions whose ISR has been below the minimum, while the node's metadata has not shown the
/// end of that.
#[derive(Debug, Default)]
pub(crate) struct MinIsr(SortedSet<PartitionId>);

impl Rule for MinIsr {
    fn after_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let id = change.partition.id;
        let Some((_, isr)) = change.leader() else { return Ok(()) };
        if change.is_new_leadership {
            self.0.remove(&id);
        }
        let Some(known) = node.view.image().partition(id) else { return Ok(()) };
        let min = known.replicas.len().min(change.partition.config.min_insync_replicas as usize);
        let is_ahead = self.0.remove(&id)
            && isr.partition_epoch() > known.partition_epoch
            && known.isr.len() < min;
        if is_ahead || isr.is_under_min() {
            self.0.insert(id);
        }
        if is_ahead && change.has_advanced {
            return Err(format!(
                "records were committed while the leader's metadata has an ISR below the minimum \
                 {}",
                show::partition(known)
            ));
        }
        Ok(())
    }
}
