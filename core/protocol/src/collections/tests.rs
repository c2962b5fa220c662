//! Applies the same random operations to our containers and to the standard ones.

use super::{SortedMap, SortedSet};
use crate::rng::{self, Rng};
use rand::RngExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound;

/// Evaluates an expression on both containers of a pair, and compares the results.
macro_rules! same {
    ($pair:ident, |$it:ident| $body:expr) => {
        assert_eq!(
            {
                let $it = &mut $pair.0;
                $body
            },
            {
                let $it = &mut $pair.1;
                $body
            },
            "{}",
            stringify!($body)
        )
    };
}

fn bounds(rng: &mut Rng, start: u32) -> (Bound<u32>, Bound<u32>) {
    let end = start + rng.random_range(1..80);
    let mut bound = |key| {
        [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][rng.random_range(0..3)]
    };
    (bound(start), bound(end))
}

/// Takes items from the ends that the bits of `pattern` name.
fn from_both_ends<I: DoubleEndedIterator>(mut items: I, pattern: u32) -> Vec<I::Item> {
    (0..)
        .map_while(|bit| {
            if pattern.rotate_right(bit) & 1 == 0 { items.next() } else { items.next_back() }
        })
        .collect()
}

#[test]
fn a_map_behaves_like_a_btree_map() {
    for seed in 0..40 {
        let rng = &mut rng::stream(seed, "map");
        // Large values make the chunks short.
        let mut pair = (SortedMap::<u32, [u32; 20]>::new(), BTreeMap::<u32, [u32; 20]>::new());
        for step in 0..2000_u32 {
            let key = [rng.random_range(0..20), rng.random_range(0..400), step, 2000 - step]
                [seed as usize % 4];
            let (old, value, pattern) =
                (key.saturating_sub(rng.random_range(0..60)), [step; 20], rng.random::<u32>());
            let range = bounds(rng, old);
            match rng.random_range(0..200) {
                0 => same!(pair, |map| map.retain(|key, _| (key / 40 + step) % 3 > 0)),
                1 | 2 => same!(pair, |map| Vec::from_iter(
                    map.extract_if(range, |key, _| key % 50 > 5).take(40)
                )),
                3 => same!(pair, |map| Vec::from_iter(map.split_off(&old))),
                4 => same!(pair, |map| *map = map.split_off(&old)),
                5 => same!(pair, |map| map
                    .values_mut()
                    .zip(0..)
                    .for_each(|(value, at)| value[0] = at)),
                6 => same!(pair, |map| from_both_ends(map.iter_mut(), pattern)),
                7 => same!(pair, |map| from_both_ends(map.clone().into_values(), pattern)),
                8 => same!(pair, |map| BuildHasherDefault::<DefaultHasher>::new().hash_one(map)),
                9..30 => same!(pair, |map| from_both_ends(map.range(range), pattern)),
                30..40 => same!(pair, |map| map.pop_first()),
                40..60 => same!(pair, |map| (map.remove(&old), map.remove_entry(&key))),
                60..120 => same!(pair, |map| *map
                    .entry(key)
                    .and_modify(|value| value[1] += 1)
                    .or_insert(value)),
                _ => same!(pair, |map| map.insert(key, value)),
            }
            same!(pair, |map| (
                map.len(),
                map.first_key_value(),
                map.last_key_value(),
                map.get(&old),
                map.get_key_value(&key)
            ));
            same!(pair, |map| map.get_mut(&old));
        }
        same!(pair, |map| format!("{map:?} {:?}", map.keys()));
        assert_eq!(pair.0, pair.1.into_iter().rev().collect());
    }
}

#[test]
fn a_set_behaves_like_a_btree_set() {
    let rng = &mut rng::stream(0, "set");
    let mut pair = (SortedSet::new(), BTreeSet::new());
    for _ in 0..5000 {
        let item = rng.random_range(0..1000);
        let range = bounds(rng, item);
        match rng.random_range(0..100) {
            0 => same!(pair, |set| Vec::from_iter(set.difference(&(0..item).collect()).copied())),
            1 => same!(pair, |set| Vec::from_iter(
                set.extract_if(range, |other| other % 9 == item % 9)
            )),
            2..10 => same!(pair, |set| from_both_ends(set.range(range), item)),
            10..25 => same!(pair, |set| (set.remove(&item), set.pop_first())),
            _ => same!(pair, |set| set.insert(item)),
        }
        same!(pair, |set| (set.len(), set.first(), set.last(), set.contains(&item)));
    }
    same!(pair, |set| (format!("{set:?}"), Vec::from_iter(std::mem::take(set))));
}

#[test]
fn a_range_that_ends_before_its_start_is_empty() {
    let set: SortedSet<u32> = (0..500).collect();
    for (start, end) in [(5, 5), (6, 5), (400, 5), (900, 5)] {
        assert_eq!(set.range((Bound::Excluded(start), Bound::Excluded(end))).next(), None);
    }
}
