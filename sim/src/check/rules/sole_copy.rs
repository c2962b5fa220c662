//! In page-cache mode, a replica discards committed records only if they would still survive one
//! power loss.

use crate::check::Facts;
use crate::check::rule::{Node, Rule};
use klamm_core::broker::View;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{Offset, PartitionId, Ticket};

/// Up to where each log of each node is synced, in a run that loses a page cache.
#[derive(Debug, Default)]
pub(crate) struct SoleCopy(SortedMap<(u32, PartitionId), Offset>);

fn loses_page_cache(facts: &Facts) -> bool {
    facts.is_page_cache_mode && facts.run.as_ref().is_some_and(|run| run.loses_power)
}

impl Rule for SoleCopy {
    fn on_formatted(&mut self, _: &Facts, node: u32) {
        self.0.retain(|(of, _), _| *of != node);
    }

    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        if loses_page_cache(node.facts) {
            let touched = node.view.touched();
            self.0
                .extend(touched.filter_map(|it| Some(((node.id, it.id), it.open_log()?.synced()))));
        }
        Ok(())
    }

    fn on_store_op(&mut self, node: Node<'_>, _: Ticket, op: &StoreOp) -> Verdict {
        let StoreOp::Restart { log, at } = op else { return Ok(()) };
        let Some(partition) = node.view.by_log(*log) else { return Ok(()) };
        let (id, facts) = (partition.id, node.facts);
        let is_loss_ahead =
            loses_page_cache(facts) && !facts.nodes.values().any(|it| it.losses.has_lost);
        let durable = |of| facts.replica(of, id).map_or(Offset::ZERO, |replica| replica.durable);
        let needed = durable(node.id).min(facts.committed_high(id));
        if !is_loss_ahead || id == View::METADATA || needed <= *at || node.may_lose(id) {
            return Ok(());
        }
        let others = facts.nodes.keys().copied().filter(|other| *other != node.id);
        let holders: Vec<u32> = others.filter(|other| durable(*other) >= needed).collect();
        if holders.len() > 1 || holders.iter().any(|it| self.0.get(&(*it, id)) >= Some(&needed)) {
            return Ok(());
        }
        Err(format!(
            "{}: discarded committed records that only one other replica has, and not synced [up \
             to offset {needed}]",
            partition.folder()
        ))
    }
}
