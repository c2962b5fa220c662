//! Replicas in the order of their partition ids. A fetch without a session looks up each of its
//! partitions several times, so a lookup searches only among topics, and then indexes an array.

use klamm_log::partition::Partition;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionId, PartitionIndex, Uuid};
use std::ops::{Bound, Index, RangeBounds as _};

/// A topic has an array for each range of this many partitions, so that a high index takes little
/// memory.
const PAGE_LEN: i32 = 1024;

/// A topic, and the number of the range.
type PageId = (Uuid, i32);
/// It ends with a replica.
type Page = Vec<Option<Box<Partition>>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ByTopic(SortedMap<PageId, Page>);

fn locate(&PartitionId { topic, index: PartitionIndex(index) }: &PartitionId) -> (PageId, usize) {
    ((topic, index.div_euclid(PAGE_LEN)), index.rem_euclid(PAGE_LEN).unsigned_abs() as usize)
}

fn replicas(page: &Page) -> impl Iterator<Item = &Partition> {
    page.iter().filter_map(Option::as_deref)
}

impl ByTopic {
    pub(crate) fn get(&self, id: &PartitionId) -> Option<&Partition> {
        let (page, at) = locate(id);
        self.0.get(&page)?.get(at)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, id: &PartitionId) -> Option<&mut Partition> {
        let (page, at) = locate(id);
        self.0.get_mut(&page)?.get_mut(at)?.as_deref_mut()
    }

    pub(crate) fn contains_key(&self, id: &PartitionId) -> bool {
        self.get(id).is_some()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &PartitionId> {
        self.values().map(|partition| &partition.id)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Partition> {
        self.0.values().flat_map(replicas)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.0.values_mut().flatten().filter_map(Option::as_deref_mut)
    }

    pub(crate) fn values_from(
        &self,
        start: Bound<PartitionId>,
    ) -> impl Iterator<Item = &Partition> {
        let (first, skipped) = match start {
            Bound::Included(id) | Bound::Excluded(id) => locate(&id),
            Bound::Unbounded => ((Uuid::ZERO, i32::MIN), 0),
        };
        let slots = self
            .0
            .range(first..)
            .flat_map(move |(id, page)| page.iter().skip(if *id == first { skipped } else { 0 }));
        slots
            .filter_map(Option::as_deref)
            .filter(move |partition| (start, Bound::Unbounded).contains(&partition.id))
    }

    pub(super) fn of_topic(&self, topic: Uuid) -> impl Iterator<Item = &Partition> {
        self.0.range((topic, i32::MIN)..=(topic, i32::MAX)).flat_map(|(_, page)| replicas(page))
    }

    pub(super) fn insert(&mut self, partition: Partition) {
        let (page, at) = locate(&partition.id);
        let page = self.0.entry(page).or_default();
        page.resize_with(page.len().max(at + 1), || None);
        if let Some(before) = page[at].replace(Box::new(partition)) {
            panic!("{} was created twice", before.folder());
        }
    }

    pub(super) fn remove(&mut self, id: &PartitionId) -> Option<Partition> {
        let (page_id, at) = locate(id);
        let page = self.0.get_mut(&page_id)?;
        let partition = page.get_mut(at)?.take()?;
        while page.pop_if(|slot| slot.is_none()).is_some() {}
        if page.is_empty() {
            self.0.remove(&page_id);
        }
        Some(*partition)
    }
}

impl Index<&PartitionId> for ByTopic {
    type Output = Partition;

    fn index(&self, id: &PartitionId) -> &Partition {
        self.get(id).expect("this broker has a replica of the partition")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{Fixture, ME, T0};
    use proptest::collection::vec;
    use std::collections::BTreeSet;

    proptest::proptest! {
        #[test]
        fn equals_an_ordered_set(steps in vec((0..3u8, -3..7, proptest::bool::ANY), 0..60)) {
            let template = Fixture::hosting(&[ME], &[ME]).replicas.table()[&T0].clone();
            let (mut ours, mut model) = (ByTopic::default(), BTreeSet::new());
            for (topic, index, is_removal) in steps {
                let id = PartitionId { topic: Uuid([topic; 16]), index: PartitionIndex(index * 400) };
                assert_eq!(ours.get(&id).map(|it| it.id), model.get(&id).copied());
                assert_eq!(ours.get_mut(&id).map(|it| it.id), model.get(&id).copied());
                if is_removal {
                    assert_eq!(ours.remove(&id).map(|it| it.id), model.take(&id));
                } else if model.insert(id) {
                    ours.insert(Partition { id, ..template.clone() });
                }
                assert!(ours.keys().eq(&model) && ours.values_mut().map(|it| &it.id).eq(&model));
                assert!(ours.of_topic(id.topic).map(|it| &it.id).eq(model.iter().filter(|it| it.topic == id.topic)));
                for start in [Bound::Included(id), Bound::Excluded(id), Bound::Unbounded] {
                    assert!(ours.values_from(start).map(|it| &it.id).eq(model.range((start, Bound::Unbounded))));
                }
                assert!(ours.0.values().all(|page| page.last().is_some_and(Option::is_some)));
            }
        }
    }
}
