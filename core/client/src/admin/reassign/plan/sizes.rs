//! Evens out the brokers' bytes by swapping large replicas for small ones, which keeps their
//! numbers and the spread over racks.

use super::{Racks, in_rack};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::id::BrokerId;

/// Brokers count as even within this many bytes, or within a tenth of the larger one's.
const TOLERANCE_BYTES: u64 = 64 << 20;

/// `sizes` has one entry for each of `assignments`.
pub(super) fn balance(racks: &Racks, assignments: &mut [Vec<BrokerId>], sizes: &[u64]) {
    let mut bytes: SortedMap<BrokerId, u64> = racks.keys().map(|id| (*id, 0)).collect();
    for (replicas, size) in assignments.iter().zip(sizes) {
        replicas.iter().for_each(|id| *bytes.entry(*id).or_default() += size);
    }
    let mut by_size: Vec<usize> = (0..sizes.len()).collect();
    by_size.shared_sort_by_key(|index| sizes[*index]);
    loop {
        let mut brokers: Vec<(u64, BrokerId)> =
            bytes.iter().map(|(id, bytes)| (*bytes, *id)).collect();
        brokers.shared_sort();
        let mut pairs = brokers
            .iter()
            .rev()
            .flat_map(|heavy| brokers.iter().map(move |light| (*heavy, *light)));
        let swap = pairs.find_map(|((most, heavy), (least, light))| {
            let gap =
                most.checked_sub(least).filter(|gap| *gap > TOLERANCE_BYTES.max(most / 10))?;
            let movable = |from, to| {
                by_size
                    .iter()
                    .copied()
                    .filter(|index| may_move(racks, &assignments[*index], from, to))
                    .collect::<Vec<_>>()
            };
            best_swap(sizes, &movable(heavy, light), &movable(light, heavy), gap)
                .map(|(large, small)| [(large, heavy, light), (small, light, heavy)])
        });
        let Some(swap) = swap else { return };
        for (index, from, to) in swap {
            assignments[index].iter_mut().filter(|id| **id == from).for_each(|id| *id = to);
            *bytes.entry(from).or_default() -= sizes[index];
            *bytes.entry(to).or_default() += sizes[index];
        }
    }
}

fn may_move(racks: &Racks, replicas: &[BrokerId], from: BrokerId, to: BrokerId) -> bool {
    let others = || replicas.iter().copied().filter(|id| *id != from).collect::<Vec<_>>();
    replicas.contains(&from)
        && !replicas.contains(&to)
        && in_rack(racks, &others(), to) <= in_rack(racks, &others(), from)
}

/// The pair whose sizes differ by closest to half of `gap`. It must shift at least a tenth of the
/// bytes that it copies.
fn best_swap(
    sizes: &[u64],
    outgoing: &[usize],
    incoming: &[usize],
    gap: u64,
) -> Option<(usize, usize)> {
    let candidates = outgoing.iter().flat_map(|large| {
        let ideal = incoming.partition_point(|small| sizes[*small] + gap / 2 < sizes[*large]);
        incoming[ideal.saturating_sub(1)..incoming.len().min(ideal + 1)]
            .iter()
            .map(move |small| (*large, *small))
    });
    let gain = |(large, small): &(usize, usize)| {
        let shift = sizes[*large].saturating_sub(sizes[*small]);
        shift.min(gap.saturating_sub(shift))
    };
    candidates.filter(|pair| gain(pair) > (sizes[pair.0] + sizes[pair.1]) / 10).max_by_key(gain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_replicas_are_spread_without_changing_numbers_or_racks() {
        let racks: Racks =
            (0..).map(BrokerId).zip("aabb".chars().map(|rack| Some(rack.to_string()))).collect();
        let mut assignments: Vec<Vec<BrokerId>> =
            (0..8).map(|index| vec![BrokerId(index % 2), BrokerId(2 + index % 2)]).collect();
        let sizes = [10, 1, 10, 1, 10, 1, 10, 1].map(|gib: u64| gib << 30);
        balance(&racks, &mut assignments, &sizes);
        for id in racks.keys() {
            let held: Vec<u64> = assignments
                .iter()
                .zip(sizes)
                .filter(|(replicas, _)| replicas.contains(id))
                .map(|(_, size)| size >> 30)
                .collect();
            assert_eq!((held.len(), held.iter().sum::<u64>()), (4, 22), "broker {id}");
        }
        assert!(assignments.iter().all(|replicas| racks[&replicas[0]] != racks[&replicas[1]]));
        let before = assignments.clone();
        balance(&racks, &mut assignments, &sizes);
        assert_eq!(assignments, before, "a second run changes nothing");
    }
}
