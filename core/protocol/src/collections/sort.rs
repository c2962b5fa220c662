//! Sorting with one shared instance of the algorithm. The standard sorts compile to about 10 KiB
//! for each element type and comparison.

use std::cmp::Ordering;

/// Stable sorts like the standard ones, for code that is not hot: they allocate, and compare
/// through a function pointer.
pub trait SharedSort<T> {
    /// Like `sort_by`.
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.shared_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Like `sort`.
    fn shared_sort(&mut self)
    where
        T: Ord,
    {
        self.shared_sort_by(T::cmp);
    }
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        for (a, b) in swaps(self.len(), &|a, b| compare(&self[a], &self[b])) {
            self.swap(a, b);
        }
    }
}

/// The swaps that sort `len` elements, which `compare` compares by their original positions.
#[inline(never)]
fn swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut swaps = Vec::new();
    if (1..len).all(|at| compare(at - 1, at).is_le()) {
        return swaps;
    }
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    // Follows each cycle of the permutation once. A finished position is its own source.
    for start in 0..len {
        let mut at = start;
        while sources[at] != start {
            let source = std::mem::replace(&mut sources[at], at);
            swaps.push((at, source));
            at = source;
        }
        sources[at] = at;
    }
    swaps
}

#[cfg(test)]
mod tests {
    use super::SharedSort as _;
    use proptest::collection::vec;

    proptest::proptest! {
        #[test]
        fn equals_the_standard_stable_sort(mut ours in vec((0..10, 0..100), 0..60)) {
            let mut standard = ours.clone();
            standard.sort_by_key(|pair| pair.0);
            ours.shared_sort_by_key(|pair| pair.0);
            assert_eq!(ours, standard);
        }
    }
}
