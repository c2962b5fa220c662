//! Each metadata image that a node applies equals that of the other nodes, and its changes keep the
//! invariants of brokers and partitions.

use crate::check::Facts;
use crate::check::facts::{IMAGES_COMPARED_UP_TO, hash, min_isr};
use crate::check::rule::{Node, PartitionChange, Rule};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{Partition as PartitionState, ResourceKind};
use klamm_metadata::invariant::{self, Monotonic, Verdict};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;

#[derive(Debug)]
pub(crate) struct Metadata {
    /// The hash of the image at each offset.
    images: SortedMap<Offset, u64>,
    registrations: Monotonic<i32, i64>,
}

impl Default for Metadata {
    fn default() -> Self {
        Self { images: SortedMap::new(), registrations: Monotonic::new("broker epoch") }
    }
}

impl Metadata {
    pub(super) fn compare(&mut self, applied: Offset, image: &Image) -> Verdict {
        let hash = hash(image);
        if *self.images.entry(applied).or_insert(hash) != hash {
            return Err(format!("the metadata image at offset {applied} differs between nodes"));
        }
        Ok(())
    }
}

impl Rule for Metadata {
    fn on_applied(&mut self, node: Node<'_>) -> Verdict {
        let (applied, image) = (node.view.applied(), node.view.image());
        // A large cluster compares a sample of its images.
        let stride = (image.brokers().len() * image.counts().0 / IMAGES_COMPARED_UP_TO + 1) as i64;
        if stride == 1 || (applied.0 % stride == 0 && node.id.is_multiple_of(16)) {
            self.compare(applied, image)?;
        }
        Ok(())
    }

    fn on_metadata(&mut self, Facts { image, .. }: &Facts, _: &Image) -> Verdict {
        for (id, broker) in image.brokers() {
            self.registrations.advance(id.0, broker.epoch)?;
        }
        let topics = image.configured().filter(|it| it.kind == ResourceKind::Topic);
        match topics.map(|it| &it.name).find(|name| image.topic(name).is_none()) {
            Some(name) => {
                Err(format!("topic {name} has configuration overrides, but does not exist"))
            }
            None => Ok(()),
        }
    }

    fn on_partition(
        &mut self,
        Facts { image, .. }: &Facts,
        change: &PartitionChange<'_>,
    ) -> Verdict {
        let PartitionChange { topic, former, state, .. } = *change;
        match former {
            Some(former) => invariant::partition_change(former, state)?,
            None => check_new_partition(image, change)?,
        }
        let is_confirmed = former.is_some_and(|former| must_be_confirmed(former, state));
        let min = if is_confirmed { min_isr(image, topic) } else { None };
        invariant::partition(state, min, |id| image.is_active(id))
    }
}

/// A new partition has at least as many replicas as the smallest other one of its topic.
fn check_new_partition(image: &Image, change: &PartitionChange<'_>) -> Verdict {
    let PartitionChange { id, before, state, .. } = *change;
    let topics = [before, image].into_iter().filter_map(|image| image.topic_by_id(id.topic));
    let others = topics.flat_map(|it| &it.partitions).filter(|(index, _)| **index != id.index);
    if Some(state.replicas.len()) < others.map(|(_, other)| other.replicas.len()).min() {
        let what =
            "the partition was created with fewer replicas than the topic's other partitions";
        return Err(what.to_owned());
    }
    Ok(())
}

/// Whether a sufficient ISR must have an empty ELR after this step: the leader expanded the ISR, or
/// only `min.insync.replicas` changed. After a change by the controller the ELR stays until the
/// leader confirms the ISR, and `replication` checks that nothing is committed without it.
fn must_be_confirmed(before: &PartitionState, after: &PartitionState) -> bool {
    let is_expanded = before.leader == after.leader && before.isr.len() < after.isr.len();
    before == after || (is_expanded && after.partition_epoch == before.partition_epoch + 1)
}
