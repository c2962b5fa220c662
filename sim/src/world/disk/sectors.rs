//! A power loss during writeback: the sectors of a write reach the disk in any order.
//!
//! An unwritten sector keeps its old content. That is zeros where the file has grown, whether or
//! not its blocks were allocated in advance.

use super::SECTOR;
use crate::random::Random as _;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::rng::Rng;

/// Applies `writes`, each a position and its bytes, to some sectors of `file`. A sector is written
/// whole, so it has a prefix of the writes to it. Returns how many writes are incomplete.
pub(super) fn write_some(file: &mut Vec<u8>, writes: &[(usize, &[u8])], rng: &mut Rng) -> u64 {
    let one_in = [2, 4, 16][rng.random_range(0..3)];
    let mut unwritten = SortedSet::new();
    let mut torn = 0;
    for &(at, bytes) in writes {
        let (end, mut is_torn) = (at + bytes.len(), false);
        file.resize(file.len().max(end), 0);
        for sector in at / SECTOR..end.div_ceil(SECTOR) {
            if unwritten.contains(&sector) || rng.random_ratio(1, one_in) {
                unwritten.insert(sector);
                is_torn = true;
            } else {
                let from = at.max(sector * SECTOR);
                let until = end.min((sector + 1) * SECTOR);
                file[from..until].copy_from_slice(&bytes[from - at..until - at]);
            }
        }
        torn += u64::from(is_torn);
    }
    torn
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sector_has_a_prefix_of_its_writes_whatever_the_others_have() {
        let outcome = |seed| {
            let mut file = vec![9; 100];
            let torn = write_some(
                &mut file,
                &[(100, &[1; 1000]), (1100, &[2; 100])],
                &mut klamm_protocol::rng::stream(seed, "sectors"),
            );
            let parts = [0..100, 100..512, 512..1024, 1024..1100, 1100..1200].map(|part| {
                assert!(file[part.clone()].iter().all(|byte| *byte == file[part.start]));
                file[part.start]
            });
            assert_eq!(
                (file.len(), torn),
                (1200, u64::from(parts[1..4].contains(&0)) + u64::from(parts[4] == 0))
            );
            parts
        };
        let possible = [0, 1].into_iter().flat_map(|first| {
            [0, 1].map(|second| [[0, 0], [1, 0], [1, 2]].map(|[a, b]| [9, first, second, a, b]))
        });
        assert!((0..500).map(outcome).collect::<SortedSet<_>>() == possible.flatten().collect());
    }
}
