//! Checks each metadata image that a node applies: it equals that of the other nodes, and its
//! changes keep the invariants of brokers and partitions.

use super::replica::Replica;
use super::{IMAGES_COMPARED_UP_TO, MIN_ISR, Oracle, is_in_known_directory, min_isr};
use klamm_explore::show;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Partition as PartitionState;
use klamm_metadata::controller::image::{Resource, ResourceKind, Topic};
use klamm_metadata::invariant::{self, Verdict};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, PartitionIndex};
use std::hash::{Hash as _, Hasher as _};

impl Oracle {
    pub(super) fn check_image(&mut self, node: u32, applied: Offset, image: &Image) -> Verdict {
        // A large cluster compares a sample of its images.
        let stride = (image.brokers().len() * image.counts().0 / IMAGES_COMPARED_UP_TO + 1) as i64;
        if stride == 1 || (applied.0 % stride == 0 && node.is_multiple_of(16)) {
            let mut hasher = crate::world::trace::Trace::default();
            image.hash(&mut hasher);
            self.images.assign(applied, hasher.finish()).map_err(|_| {
                format!("the metadata image at offset {applied} differs between nodes")
            })?;
        }
        if applied <= self.applied {
            return Ok(());
        }
        for (id, broker) in image.brokers() {
            self.registrations.advance(id.0, broker.epoch)?;
        }
        let is_orphan =
            |of: &&Resource| of.kind == ResourceKind::Topic && image.topic(&of.name).is_none();
        if let Some(of) = image.configured().find(is_orphan) {
            return Err(format!(
                "topic {} has configuration overrides, but does not exist",
                of.name
            ));
        }
        self.applied = applied;
        let before = std::mem::replace(&mut self.image, image.clone());
        if let Some(rules) = &mut self.rules {
            rules.on_metadata(&before, image);
        }
        self.features.on_metadata(&before, image);
        self.announced.on_metadata(image);
        let mut changed: Vec<_> = image.changed_topics(&before).collect();
        if before.counts().0
            + changed.iter().filter(|topic| before.topic_by_id(topic.id).is_none()).count()
            != image.counts().0
        {
            self.deleted.extend(
                before
                    .topics()
                    .filter(|topic| image.topic_by_id(topic.id).is_none())
                    .map(|topic| topic.name.to_string()),
            );
        }
        let is_reconfigured =
            |of: &Resource| image.properties(of).get(MIN_ISR) != before.properties(of).get(MIN_ISR);
        if image.has_elr() != before.has_elr()
            || image.configured().chain(before.configured()).any(is_reconfigured)
        {
            changed = image.topics().collect();
        }
        for topic in changed {
            self.check_topic_change(&before, image, topic)?;
        }
        Ok(())
    }

    /// Checks the partitions of a topic whose state or `min.insync.replicas` may have changed.
    fn check_topic_change(&self, before: &Image, image: &Image, topic: &Topic) -> Verdict {
        let is_min_unchanged = min_isr(image, &topic.name) == min_isr(before, &topic.name);
        for (index, state) in &topic.partitions {
            let id = PartitionId { topic: topic.id, index: *index };
            if before.partition(id) != Some(state) || !is_min_unchanged {
                self.check_partition_change((before, image), topic, *index, is_min_unchanged)
                    .map_err(|what| format!("{}-{index}: {what}", topic.name))?;
            }
        }
        Ok(())
    }

    fn check_partition_change(
        &self,
        (before, image): (&Image, &Image),
        topic: &Topic,
        index: PartitionIndex,
        is_min_unchanged: bool,
    ) -> Verdict {
        let id = PartitionId { topic: topic.id, index };
        let state = &topic.partitions[&index];
        let former = before.partition(id);
        if let Some(former) = former {
            invariant::partition_change(former, state)?;
            self.check_recorded_start(&topic.name, id, &former.tiered_start, &state.tiered_start)?;
        } else {
            check_new_partition([before, image], id, state)?;
        }
        if is_min_unchanged {
            self.check_written_off((before, image), &topic.name, id)?;
        }
        let is_confirmed = former.is_some_and(|former| must_be_confirmed(former, state));
        let min = if is_confirmed { min_isr(image, &topic.name) } else { None };
        invariant::partition(state, min, |id| image.is_active(id))?;
        self.check_electable_replicas(id)?;
        self.check_counted_replicas(id)
    }

    /// Every electable replica has all committed records.
    pub(super) fn check_electable_replicas(&self, id: PartitionId) -> Verdict {
        let image = &self.image;
        let Some(state) = image.partition(id) else { return Ok(()) };
        if self.may_lose(image, id) {
            return Ok(());
        }
        let PartitionState { isr, elr, .. } = state;
        let Some(committed_log) = self.committed_logs.get(&id) else { return Ok(()) };
        let none = Replica::default();
        for member in isr.iter().chain(elr) {
            let Some(node_state) =
                u32::try_from(member.0).ok().and_then(|node| self.nodes.get(&node))
            else {
                continue;
            };
            // A replica in a directory that its broker no longer has cannot be elected.
            if self.has_lost(*member, node_state, id)
                || (node_state.lost.contains(&id) && !is_in_known_directory(image, state, *member))
            {
                continue;
            }
            // It is elected only if no other member has a longer log.
            if node_state.has_old_disks && state.unverified.contains(member) {
                continue;
            }
            let replica = node_state.replicas.get(&id).unwrap_or(&none);
            let held = committed_log.check_durable_on(replica).and_then(|()| {
                invariant::has_assigned_directory(state, *member, committed_log.high)
            });
            held.map_err(|what| {
                format!(
                    "broker {member} is electable (ISR {}, ELR {}): {what}",
                    show::list(isr),
                    show::list(elr)
                )
            })?;
        }
        Ok(())
    }
}

/// A new partition has at least as many replicas as the smallest other one of its topic.
fn check_new_partition(images: [&Image; 2], id: PartitionId, state: &PartitionState) -> Verdict {
    let partitions = images
        .into_iter()
        .filter_map(|image| image.topic_by_id(id.topic))
        .flat_map(|topic| &topic.partitions);
    let others = partitions.filter(|(index, _)| **index != id.index);
    let fewest = others.map(|(_, other)| other.replicas.len()).min();
    if fewest.is_some_and(|fewest| state.replicas.len() < fewest) {
        let what =
            "the partition was created with fewer replicas than the topic's other partitions";
        return Err(what.to_owned());
    }
    Ok(())
}

/// Whether a sufficient ISR must have an empty ELR after this step: the leader expanded the ISR, or
/// only `min.insync.replicas` changed. After a change by the controller the ELR stays until the
/// leader confirms the ISR, and `check_electable_replicas` checks that nothing is committed
/// without it.
fn must_be_confirmed(before: &PartitionState, after: &PartitionState) -> bool {
    let is_expanded = before.leader == after.leader && before.isr.len() < after.isr.len();
    before == after || (is_expanded && after.partition_epoch == before.partition_epoch + 1)
}
