//! In page-cache mode, a replica discards committed records only if they would still survive one
//! power loss.

use super::Oracle;
use klamm_core::broker::View;
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::Offset;

impl Oracle {
    pub(super) fn track_synced(&mut self, node: u32, partition: &Partition) {
        if let Some(log) = partition.open_log()
            && self.loses_page_cache
        {
            self.node_mut(node).synced.insert(partition.id, log.synced());
        }
    }

    pub(super) fn check_discard(&self, node: u32, view: View<'_>, op: &StoreOp) -> Verdict {
        let StoreOp::Restart { log, at } = op else { return Ok(()) };
        let is_loss_ahead =
            self.loses_page_cache && !self.nodes.values().any(|node_state| node_state.has_lost);
        let Some(partition) =
            view.by_log(*log).filter(|it| is_loss_ahead && it.id != View::METADATA)
        else {
            return Ok(());
        };
        let id = partition.id;
        let durable = |of: &u32| {
            self.nodes[of].replicas.get(&id).map_or(Offset::ZERO, |replica| replica.durable)
        };
        let needed = durable(&node).min(self.committed_high(id));
        let holders: Vec<u32> = self
            .nodes
            .keys()
            .copied()
            .filter(|other| *other != node && durable(other) >= needed)
            .collect();
        let is_synced = |holder: &u32| {
            self.nodes[holder].synced.get(&id).is_some_and(|synced| *synced >= needed)
        };
        if needed <= *at
            || holders.len() > 1
            || holders.iter().any(is_synced)
            || self.may_lose(view.image(), id)
        {
            return Ok(());
        }
        Err(format!(
            "{}: discarded committed records that only one other replica has, and not synced [up \
             to offset {needed}]",
            partition.folder()
        ))
    }
}
