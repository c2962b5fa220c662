//! A replica that is written off while its log is open stays in the last known ELR while the ISR is
//! below `min.insync.replicas`.
//!
//! Nothing is committed in that state, so its log is complete apart from the corrupt batches. It is
//! the best copy if the others start uncleanly.

use super::{Oracle, min_isr};
use klamm_explore::show;
use klamm_log::partition::{Loss, Partition, Role};
use klamm_metadata::controller::{Image, directory};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;

/// Apache Kafka's nodes do not announce this, and keep only the last leader in the last known ELR.
const LOG_END_REPORTS: &str = "klamm.log.end.reports";

impl Oracle {
    /// A broker closes a log when it is written off, which may be before any node shows that
    /// metadata.
    pub(super) fn track_open_log(&mut self, node: u32, partition: &Partition) {
        let open = &mut self.node_mut(node).open_logs;
        if partition.open_log().is_some() {
            open.insert(partition.id);
        } else if !matches!(partition.role, Role::Offline { loss: Loss::Replaceable, .. }) {
            open.remove(&partition.id);
        }
    }

    /// Whether the process that is registered in `image` has the log open.
    fn has_open_log(&self, image: &Image, broker: BrokerId, id: PartitionId) -> bool {
        let node = self.nodes.get(&broker.0.cast_unsigned()).zip(image.brokers().get(&broker));
        node.is_some_and(|(node_state, registered)| {
            node_state.incarnation == registered.incarnation && node_state.open_logs.contains(&id)
        })
    }

    /// Judges only a single change, because the ISR may have been sufficient between two.
    pub(super) fn check_written_off(
        &self,
        (earlier, image): (&Image, &Image),
        topic: &str,
        id: PartitionId,
    ) -> Verdict {
        let Some((before, after)) = earlier.partition(id).zip(image.partition(id)) else {
            return Ok(());
        };
        let is_below_min =
            min_isr(image, topic).is_some_and(|min| after.isr.len() < after.min_isr(min));
        if !is_below_min
            || after.partition_epoch != before.partition_epoch + 1
            || self.may_lose(image, id)
        {
            return Ok(());
        }
        let is_written_off = |member| {
            after.directory(member) == Some(directory::LOST)
                && before.directory(member) != Some(directory::LOST)
        };
        let has_log = |member| self.has_open_log(earlier, member, id);
        let mut members = before.isr.iter().chain(&before.elr).copied();
        match members.find(|member| {
            is_written_off(*member) && has_log(*member) && !after.last_known_elr.contains(member)
        }) {
            Some(member) if has_only_klamm_nodes(image) => Err(format!(
                "a replica that still has its log is not in the last known ELR [broker {member}] \
                 {}",
                show::partition(after)
            )),
            Some(_) | None => Ok(()),
        }
    }
}

fn has_only_klamm_nodes(image: &Image) -> bool {
    image.brokers().values().all(|broker| broker.features.contains_key(LOG_END_REPORTS))
        && image
            .controllers()
            .values()
            .all(|controller| controller.features.keys().any(|name| name.starts_with("klamm.")))
}
