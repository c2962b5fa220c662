//! A replica that is written off with its log stays in the last known ELR while the ISR is below `min.insync.replicas`.
//!
//! Nothing is committed in that state, so its log is complete apart from the corrupt batches. It is the best copy if the others start uncleanly.

use super::{Oracle, min_isr};
use crate::show;
use klamm_core::broker::View;
use klamm_core::controller::image::Partition as Decided;
use klamm_core::controller::{Image, directory};
use klamm_core::id::BrokerId;
use klamm_core::invariant::Verdict;
use klamm_core::partition::PartitionId;
use klamm_core::wire::api::assign_replicas_to_dirs::AssignReplicasToDirsRequest;

/// Apache Kafka's nodes do not announce this, and keep only the last leader in the last known ELR.
const LOG_END_REPORTS: &str = "klamm.log.end.reports";

impl Oracle {
    pub(super) fn on_assignments_sent(&mut self, node: u32, view: View<'_>, request: &AssignReplicasToDirsRequest) {
        let is_lost = |dir| [directory::LOST, directory::UNOPENED].contains(&dir);
        for topic in request.directories.iter().filter(|dir| is_lost(dir.id)).flat_map(|dir| &dir.topics) {
            for id in topic.partitions.iter().map(|data| PartitionId { topic: topic.topic_id, index: data.partition_index }) {
                let is_open = view.partition(id).is_some_and(|partition| partition.open_log().is_some());
                // An earlier request without a log may be the one that the controller accepts.
                *self.seen(node).lost_with_log.entry(id).or_insert(true) &= is_open;
            }
        }
    }

    /// Judges only a single change, because the ISR may have been sufficient between two.
    pub(super) fn check_written_off(&self, image: &Image, topic: &str, id: PartitionId, before: &Decided, after: &Decided) -> Verdict {
        let is_below_min = min_isr(image, topic).is_some_and(|min| after.isr.len() < after.min_isr(min));
        if !is_below_min || after.partition_epoch != before.partition_epoch + 1 || self.may_lose(image, id) {
            return Ok(());
        }
        let is_written_off = |member| after.directory(member) == Some(directory::LOST) && before.directory(member) != Some(directory::LOST);
        let has_log =
            |member: BrokerId| self.nodes.get(&member.0.cast_unsigned()).is_some_and(|it| it.lost_with_log.get(&id) == Some(&true));
        let mut members = before.isr.iter().chain(&before.elr).copied();
        match members.find(|member| is_written_off(*member) && has_log(*member) && !after.last_known_elr.contains(member)) {
            Some(member) if has_only_klamm_nodes(image) => {
                Err(format!("a replica that still has its log is not in the last known ELR [broker {member}] {}", show::partition(after)))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn has_only_klamm_nodes(image: &Image) -> bool {
    image.brokers().values().all(|broker| broker.features.contains_key(LOG_END_REPORTS))
        && image.controllers().values().all(|controller| controller.features.keys().any(|name| name.starts_with("klamm.")))
}
