//! The replicas that lie on a broker, and which of them may have changed since somebody last looked: whoever looks after each input, at invariants say,
//! need not look at all of them.

use crate::partition::{Partition, PartitionId};
use std::collections::BTreeMap;
use std::collections::btree_map::{Values, ValuesMut};
use std::ops::Deref;

/// More than so many are not told apart.
const TOLD_APART: usize = 64;

/// Replicas by their partitions. Whatever may be changed counts as touched.
#[derive(Clone, Debug, Default)]
pub(super) struct Replicas {
    all: BTreeMap<PartitionId, Partition>,
    touched: Touched,
    /// Those that have begun to lead since.
    elected: Touched,
}

#[derive(Clone, Debug, Default)]
struct Touched {
    /// All of them may have been; `some` says nothing then.
    all: bool,
    /// In their order, each once.
    some: Vec<PartitionId>,
}

impl Touched {
    fn note(&mut self, id: PartitionId) {
        if self.all {
            return;
        }
        let Err(at) = self.some.binary_search(&id) else { return };
        self.some.insert(at, id);
        if self.some.len() > TOLD_APART {
            self.note_all();
        }
    }

    fn note_all(&mut self) {
        self.all = true;
        self.some.clear();
    }
}

impl Deref for Replicas {
    type Target = BTreeMap<PartitionId, Partition>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Replicas {
    pub(super) fn get_mut(&mut self, id: &PartitionId) -> Option<&mut Partition> {
        self.touched.note(*id);
        self.all.get_mut(id)
    }

    pub(super) fn insert(&mut self, id: PartitionId, partition: Partition) -> Option<Partition> {
        self.touched.note(id);
        self.all.insert(id, partition)
    }

    pub(super) fn remove(&mut self, id: &PartitionId) -> Option<Partition> {
        self.all.remove(id)
    }

    pub(super) fn values_mut(&mut self) -> ValuesMut<'_, PartitionId, Partition> {
        self.touched.note_all();
        self.all.values_mut()
    }

    /// Those that may have changed since `forget_touched`, each once.
    pub(super) fn touched(&self) -> impl Iterator<Item = &Partition> {
        let all = if self.touched.all { self.all.values() } else { Values::default() };
        all.chain(self.touched.some.iter().filter_map(|id| self.all.get(id)))
    }

    /// Whether it is among them.
    pub(super) fn is_touched(&self, id: PartitionId) -> bool {
        self.touched.all || self.touched.some.contains(&id)
    }

    /// It begins to lead, which may be over before anybody looks.
    pub(super) fn note_elected(&mut self, id: PartitionId) {
        self.elected.note(id);
    }

    /// Whether it has begun to lead since `forget_touched`, as far as those are told apart.
    pub(super) fn was_elected(&self, id: PartitionId) -> bool {
        self.elected.some.contains(&id)
    }

    /// Whoever looks has looked at all that were touched.
    pub(super) fn forget_touched(&mut self) {
        for noted in [&mut self.touched, &mut self.elected] {
            noted.all = false;
            noted.some.clear();
        }
    }

    /// All are to be looked at, whether they have changed or not.
    pub(super) fn touch_all(&mut self) {
        self.touched.note_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::Broker;
    use crate::broker::view::View;
    use crate::id::{PartitionIndex, Uuid};
    use std::sync::Arc;

    fn id(index: i32) -> PartitionId {
        PartitionId { topic: Uuid([1; 16]), index: PartitionIndex(index) }
    }

    fn replicas(count: i32) -> Replicas {
        let mut broker = Broker::for_tests();
        let config = Arc::new(broker.config.broker.topic_defaults());
        (0..count).for_each(|index| broker.create_partition(&"t".into(), id(index), &config));
        broker.partitions.remove(&View::METADATA);
        broker.forget_touched();
        broker.partitions
    }

    fn touched(replicas: &Replicas) -> Vec<i32> {
        replicas.touched().map(|partition| partition.id.index.0).collect()
    }

    #[test]
    fn who_was_elected_is_known_until_somebody_has_looked() {
        let mut replicas = replicas(2);
        replicas.note_elected(id(1));
        assert_eq!([0, 1].map(|index| replicas.was_elected(id(index))), [false, true]);
        replicas.forget_touched();
        assert!(!replicas.was_elected(id(1)));
    }

    #[test]
    fn what_may_have_changed_is_touched_until_somebody_has_looked() {
        let mut replicas = replicas(4);
        assert!(touched(&replicas).is_empty());
        for index in [2, 0, 2, 9] {
            replicas.get_mut(&id(index));
        }
        assert_eq!(touched(&replicas), [0, 2], "once each, in their order, and none that is not here");
        replicas.forget_touched();
        assert!(touched(&replicas).is_empty());
        assert_eq!(replicas.values_mut().count(), 4);
        replicas.get_mut(&id(1));
        assert_eq!(touched(&replicas), [0, 1, 2, 3]);
    }

    #[test]
    fn where_nobody_looks_nothing_is_kept() {
        let mut replicas = replicas(100);
        assert!((0..100).all(|index| replicas.get_mut(&id(index)).is_some()));
        assert_eq!((replicas.touched.some.len(), replicas.touched().count()), (0, 100));
    }
}
