//! A log's entries by offset. Nearly all inserts and lookups are at the end, where a tree is
//! slowest and this map is fastest.

use klamm_protocol::id::Offset;
use klamm_spec::reads::count_before;
use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};

/// A map ordered by offset, with the method names of `BTreeMap`.
#[derive(Clone, Debug)]
pub(crate) struct ByOffset<V>(VecDeque<(Offset, V)>);

impl<V> Default for ByOffset<V> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<V> Extend<(Offset, V)> for ByOffset<V> {
    fn extend<I: IntoIterator<Item = (Offset, V)>>(&mut self, all: I) {
        for (offset, value) in all {
            self.insert(offset, value);
        }
    }
}

impl<V> FromIterator<(Offset, V)> for ByOffset<V> {
    fn from_iter<I: IntoIterator<Item = (Offset, V)>>(all: I) -> Self {
        let mut map = Self::default();
        map.extend(all);
        map
    }
}

impl<V> ByOffset<V> {
    fn below(&self, offset: Offset) -> usize {
        count_before(self.0.len(), |at| self.0[at].0 < offset)
    }

    fn up_to(&self, offset: Offset) -> usize {
        count_before(self.0.len(), |at| self.0[at].0 <= offset)
    }

    pub(crate) fn insert(&mut self, offset: Offset, value: V) {
        let at = self.below(offset);
        match self.0.get_mut(at) {
            Some((stored, old)) if *stored == offset => *old = value,
            Some(_) => self.0.insert(at, (offset, value)),
            None => self.0.push_back((offset, value)),
        }
    }

    pub(crate) fn get(&self, offset: &Offset) -> Option<&V> {
        self.0
            .get(self.below(*offset))
            .filter(|(stored, _)| stored == offset)
            .map(|(_, value)| value)
    }

    pub(crate) fn contains_key(&self, offset: &Offset) -> bool {
        self.get(offset).is_some()
    }

    /// Empty if the range ends before it starts.
    pub(crate) fn range(
        &self,
        range: impl RangeBounds<Offset>,
    ) -> impl DoubleEndedIterator<Item = (&Offset, &V)> {
        let from = match range.start_bound() {
            Bound::Included(offset) => self.below(*offset),
            Bound::Excluded(offset) => self.up_to(*offset),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(offset) => self.up_to(*offset),
            Bound::Excluded(offset) => self.below(*offset),
            Bound::Unbounded => self.0.len(),
        };
        self.0.range(from..to.max(from)).map(|(offset, value)| (offset, value))
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Offset, &V)> {
        self.range(..)
    }

    pub(crate) fn first_key_value(&self) -> Option<(&Offset, &V)> {
        self.iter().next()
    }

    pub(crate) fn last_key_value(&self) -> Option<(&Offset, &V)> {
        self.iter().next_back()
    }

    pub(crate) fn pop_first_if(
        &mut self,
        predicate: impl FnOnce(&V) -> bool,
    ) -> Option<(Offset, V)> {
        self.0.pop_front_if(|(_, value)| predicate(value))
    }

    /// Removes all entries from `offset` on.
    pub(crate) fn truncate(&mut self, offset: Offset) {
        self.0.truncate(self.below(offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedMap;
    use rand::RngExt as _;

    #[test]
    fn count_before_matches_a_binary_search() {
        for len in 0..70 {
            for count in 0..=len {
                assert_eq!(count_before(len, |at| at < count), count, "of {len}");
            }
        }
    }

    #[test]
    fn by_offset_matches_a_sorted_map() {
        let mut rng = klamm_protocol::rng::stream(0, "by offset");
        let mut map = ByOffset::default();
        let mut tree = SortedMap::new();
        for value in 0..3_000 {
            let at = Offset(rng.random_range(0..60));
            let more = rng.random_range(0..20);
            match rng.random_range(0..30) {
                0 => {
                    map.truncate(at);
                    tree.split_off(&at);
                }
                1 => assert_eq!(map.pop_first_if(|_| true), tree.pop_first()),
                _ => {
                    map.insert(at, value);
                    tree.insert(at, value);
                }
            }
            let to = Offset(at.0 + more);
            assert_eq!(
                (map.get(&to), map.last_key_value()),
                (tree.get(&to), tree.last_key_value())
            );
            assert!(
                map.iter().eq(&tree)
                    && map.range(at..to).eq(tree.range(at..to))
                    && map.range(..=to).eq(tree.range(..=to))
            );
        }
    }
}
