//! The log start offset survives a clean shutdown.

use crate::check::Facts;
use crate::check::rule::{Node, ReplicaChange, Rule, Stored};
use klamm_core::broker::Effect;
use klamm_core::broker::io::Halt;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId, Ticket};

#[derive(Debug, Default)]
pub(crate) struct LogStart {
    /// The start offsets of the node's logs when it was stopped cleanly.
    pub(super) stopped: SortedMap<PartitionId, Offset>,
    /// A disk operation of its current process has failed.
    has_failed: bool,
}

impl Rule for LogStart {
    fn on_start(&mut self, _: u32) {
        self.has_failed = false;
    }

    fn on_stored(&mut self, _: &Facts, stored: Stored<'_>) -> Verdict {
        self.has_failed |= !stored.is_ok;
        Ok(())
    }

    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        if matches!(effect, Effect::Halt { why: Halt::Stopped }) && !self.has_failed {
            let all = node.view.partitions();
            self.stopped = all.filter_map(|it| Some((it.id, it.open_log()?.start()))).collect();
        }
        Ok(())
    }

    fn on_store_op(&mut self, node: Node<'_>, _: Ticket, op: &StoreOp) -> Verdict {
        if let StoreOp::Create { log, .. } | StoreOp::Restart { log, .. } = op
            && let Some(partition) = node.view.by_log(*log)
        {
            self.stopped.remove(&partition.id);
        }
        Ok(())
    }

    fn before_replica(&mut self, node: Node<'_>, change: &ReplicaChange<'_>) -> Verdict {
        let (id, start) = (change.partition.id, change.log.start());
        match self.stopped.remove(&id) {
            Some(before) if start < before && !node.state().losses.affect(id) => Err(format!(
                "the log start offset is {start}, but was {before} at the clean shutdown"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
