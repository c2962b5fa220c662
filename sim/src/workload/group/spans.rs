//! A set of offsets that are mostly contiguous.

use std::collections::BTreeMap;

/// Maps the first offset of each range to its exclusive end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans(BTreeMap<i64, i64>);

impl Spans {
    /// Inserts an offset.
    pub fn add(&mut self, offset: i64) {
        if self.contains(offset) {
            return;
        }
        let end = self.0.remove(&(offset + 1)).unwrap_or(offset + 1);
        match self.0.range_mut(..offset).next_back() {
            Some((_, before)) if *before == offset => *before = end,
            _ => drop(self.0.insert(offset, end)),
        }
    }

    /// Whether the set contains `offset`.
    #[must_use]
    pub fn contains(&self, offset: i64) -> bool {
        self.0.range(..=offset).next_back().is_some_and(|(_, end)| offset < *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ranges_merge() {
        let mut spans = Spans::default();
        for offset in [1, 3, 2, 7, 6, 6] {
            spans.add(offset);
        }
        assert_eq!(spans, Spans([(1, 4), (6, 8)].into()));
        let held: Vec<i64> = (0..10).filter(|offset| spans.contains(*offset)).collect();
        assert_eq!(held, [1, 2, 3, 6, 7]);
    }
}
