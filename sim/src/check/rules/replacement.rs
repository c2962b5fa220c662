//! A replica that the controller has written off is emptied, and keeps its replaced segments. The
//! leader may be corrupt where those are intact, so they must stay until the new log has their
//! committed offsets.

use crate::check::rule::{Node, Rule};
use klamm_core::broker::Effect;
use klamm_log::log::replaced;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::directory;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId, Ticket};

/// The logs that are re-replicated, each with the end of the committed records that it had.
#[derive(Debug, Default)]
pub(crate) struct Replacement(SortedMap<PartitionId, Offset>);

impl Rule for Replacement {
    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        // A full disk has no room for both the old and the new log.
        if let Effect::Note { text, .. } = effect
            && let Some((folder, _)) = text.split_once(": deleting its replaced segments early")
        {
            for it in node.view.partitions().filter(|it| it.folder() == folder) {
                self.0.remove(&it.id);
            }
        }
        Ok(())
    }

    fn on_store_op(&mut self, node: Node<'_>, _: Ticket, op: &StoreOp) -> Verdict {
        let Node { view, facts, .. } = node;
        if let StoreOp::Create { log, .. } = op
            && let Some(partition) = view.by_log(*log)
        {
            self.0.remove(&partition.id);
        } else if let StoreOp::Restart { log, .. } = op
            && let Some(id) = view.by_log(*log).map(|partition| partition.id)
            && let Some(state) = facts.image.partition(id)
            && state.directory(view.id()) == Some(directory::LOST)
        {
            let held = node.replica(id).map_or(Offset::ZERO, |replica| replica.durable);
            self.0.entry(id).or_insert(held.min(facts.committed_high(id)));
        } else if let StoreOp::Remove { name, .. } = op
            && let Some((folder, below)) = replaced::parse(name)
            && let mut named = view.partitions().filter(|it| it.folder() == folder)
            && let Some((id, end)) = named.find_map(|it| Some((it.id, it.open_log()?.durable())))
            && let Some(&needed) = self.0.get(&id)
        {
            if end >= needed || node.may_lose(id) {
                self.0.remove(&id);
            } else if end < below {
                return Err(format!(
                    "{folder}: the old log had offsets up to {needed}, and is deleted when the \
                     new one ends at {end}"
                ));
            }
        }
        Ok(())
    }
}
