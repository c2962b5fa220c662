//! A replica that is written off while its log is open stays in the last known ELR while the ISR is
//! below `min.insync.replicas`.
//!
//! Nothing is committed in that state, so its log is complete apart from the corrupt batches. It is
//! the best copy if the others start uncleanly.

use crate::check::Facts;
use crate::check::facts::min_isr;
use crate::check::rule::{Node, PartitionChange, Rule};
use klamm_explore::show;
use klamm_log::partition::{Loss, Role};
use klamm_metadata::controller::{Image, directory};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{BrokerId, PartitionId, Uuid};

/// Apache Kafka's nodes do not announce this, and keep only the last leader in the last known ELR.
const LOG_END_REPORTS: &str = "klamm.log.end.reports";

/// The incarnation of each node's current process, and the logs that this one has open.
#[derive(Debug, Default)]
pub(crate) struct LastKnownElr(SortedMap<u32, (Uuid, SortedSet<PartitionId>)>);

impl Rule for LastKnownElr {
    fn on_formatted(&mut self, _: &Facts, node: u32) {
        self.0.remove(&node);
    }

    fn on_start(&mut self, node: u32) {
        self.0.remove(&node);
    }

    /// A broker closes a log when it is written off, which may be before any node shows that
    /// metadata.
    fn after_event(&mut self, Node { id, view, .. }: Node<'_>) -> Verdict {
        let (_, open) = self.0.entry(id).or_insert_with(|| (view.incarnation(), SortedSet::new()));
        for partition in view.touched() {
            if partition.open_log().is_some() {
                open.insert(partition.id);
            } else if !matches!(partition.role, Role::Offline { loss: Loss::Replaceable, .. }) {
                open.remove(&partition.id);
            }
        }
        Ok(())
    }

    /// Judges only a single change, because the ISR may have been sufficient between two.
    fn on_partition(&mut self, facts: &Facts, change: &PartitionChange<'_>) -> Verdict {
        let PartitionChange { topic, id, former: Some(former), state, .. } = *change else {
            return Ok(());
        };
        let is_dropped = |member: &&BrokerId| {
            state.directory(**member) == Some(directory::LOST)
                && former.directory(**member) != Some(directory::LOST)
                && self.has_open_log(change.before, **member, id)
                && !state.last_known_elr.contains(member)
        };
        if let Some(member) = former.isr.iter().chain(&former.elr).find(is_dropped)
            && state.partition_epoch == former.partition_epoch + 1
            && !change.is_min_isr_changed
            && min_isr(&facts.image, topic).is_some_and(|min| state.isr.len() < state.min_isr(min))
            && !facts.may_lose(id)
            && has_only_klamm_nodes(&facts.image)
        {
            return Err(format!(
                "a replica that still has its log is not in the last known ELR [broker {member}] \
                 {}",
                show::partition(state)
            ));
        }
        Ok(())
    }
}

impl LastKnownElr {
    /// Whether the process that is registered in `image` has the log open.
    fn has_open_log(&self, image: &Image, broker: BrokerId, id: PartitionId) -> bool {
        let known = self.0.get(&broker.0.cast_unsigned()).zip(image.brokers().get(&broker));
        known.is_some_and(|((process, open), it)| *process == it.incarnation && open.contains(&id))
    }
}

fn has_only_klamm_nodes(image: &Image) -> bool {
    let mut controllers = image.controllers().values();
    image.brokers().values().all(|broker| broker.features.contains_key(LOG_END_REPORTS))
        && controllers.all(|it| it.features.keys().any(|name| name.starts_with("klamm.")))
}
