//! The random decisions of one step.

use rand::{RngExt as _, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::cell::RefCell;
use std::ops::RangeInclusive;

/// Methods take `&self`, so that draws can be nested.
pub(crate) struct Draw(RefCell<ChaCha8Rng>);

impl Draw {
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(stream);
        Self(RefCell::new(rng))
    }

    pub(crate) fn range(&self, range: RangeInclusive<i64>) -> i64 {
        self.0.borrow_mut().random_range(range)
    }

    pub(crate) fn below(&self, end: usize) -> usize {
        self.range(0..=end as i64 - 1) as usize
    }

    /// True in `percent` of 100 draws.
    pub(crate) fn chance(&self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn pick<T: Clone>(&self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    /// One of the values, unless there are none.
    pub(crate) fn any<T>(&self, values: impl IntoIterator<Item = T>) -> Option<T> {
        let mut values: Vec<T> = values.into_iter().collect();
        (!values.is_empty()).then(|| values.swap_remove(self.below(values.len())))
    }

    /// `usual` in nine of ten draws, and otherwise one of `rare`.
    pub(crate) fn mostly<T: Clone>(&self, usual: T, rare: &[T]) -> T {
        if self.chance(90) { usual } else { self.pick(rare) }
    }
}
