//! Which faults come next, and on whom: chance, and nothing else. Touches no node.

use super::Nemesis;
use crate::run::world::Ways;
use klamm_protocol::rng::Rng;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use std::collections::BTreeSet;
use std::fmt;

/// The faults that `mixed` mixes.
const MIX: &[Nemesis] = &[
    Nemesis::Kill,
    Nemesis::Pause,
    Nemesis::Partition,
    Nemesis::OneWay,
    Nemesis::Partial,
    Nemesis::Ring,
    Nemesis::Restart,
    Nemesis::Clock,
    Nemesis::Slow,
    Nemesis::Reassign,
    Nemesis::Membership,
    Nemesis::Deploy,
];
/// So many come at once at most.
const AT_ONCE_MAX: usize = 3;
/// One round in so many of `mixed` brings no fault.
const NONE_ONE_IN: u32 = 4;

/// On whom a fault falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Controller,
    One,
    Minority,
    Majority,
    All,
}

/// One fault.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: Nemesis,
    pub(super) target: Target,
    pub(super) nodes: BTreeSet<u32>,
    /// What is cut, if it cuts.
    pub(super) ways: Ways,
}

/// Who stands out in the cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Known {
    pub(super) leader: Option<u32>,
    pub(super) controller: Option<u32>,
}

/// The kinds of the next round. Named kinds occur together in every round; `mixed` draws them each
/// time.
pub(super) fn kinds(asked: &[Nemesis], rng: &mut Rng) -> Vec<Nemesis> {
    if !asked.contains(&Nemesis::Mixed) {
        return asked.iter().copied().filter(|kind| *kind != Nemesis::None).collect();
    }
    if rng.random_ratio(1, NONE_ONE_IN) {
        return Vec::new();
    }
    let count = rng.random_range(1..=AT_ONCE_MAX);
    some(MIX, count, rng)
}

/// One fault of this kind, somewhere in a cluster of these nodes.
pub(super) fn fault(kind: Nemesis, ids: &[u32], known: Known, rng: &mut Rng) -> Fault {
    let target = target(kind, rng);
    let nodes = nodes(target, ids, known, rng);
    let ways = match kind {
        Nemesis::Partition => both(&apart(&nodes, ids, rng.random())),
        Nemesis::OneWay => turned(apart(&nodes, ids, rng.random()), rng.random()),
        Nemesis::Partial => both(&one_pair(ids, rng)),
        Nemesis::Ring => both(&ring(ids, rng)),
        Nemesis::Mixed
        | Nemesis::None
        | Nemesis::Kill
        | Nemesis::Pause
        | Nemesis::Restart
        | Nemesis::Swap
        | Nemesis::Clock
        | Nemesis::Slow
        | Nemesis::Reassign
        | Nemesis::Membership
        | Nemesis::Deploy
        | Nemesis::DiskFull
        | Nemesis::DiskHang
        | Nemesis::DiskSlow
        | Nemesis::PowerLoss => Ways::new(),
    };
    Fault { kind, target, nodes, ways }
}

fn target(kind: Nemesis, rng: &mut Rng) -> Target {
    let all = [
        Target::Leader,
        Target::Controller,
        Target::One,
        Target::Minority,
        Target::Majority,
        Target::All,
    ];
    // A majority cut off is a minority cut off, and all nodes on one side are no partition.
    let choice = if kind.cuts() {
        &all[..4]
    } else if kind == Nemesis::Swap {
        &all[..3]
    } else if kind == Nemesis::PowerLoss {
        // A power loss usually hits all nodes at once.
        &all[4..]
    } else {
        &all[..]
    };
    *choice.choose(rng).expect("there are some")
}

fn nodes(target: Target, ids: &[u32], known: Known, rng: &mut Rng) -> BTreeSet<u32> {
    let minority = (ids.len().max(2) - 1) / 2;
    let count = match target {
        Target::Leader | Target::Controller | Target::One => 1,
        Target::Minority => minority.max(1),
        Target::Majority => ids.len() / 2 + 1,
        Target::All => ids.len(),
    };
    let named = match target {
        Target::Leader => known.leader,
        Target::Controller => known.controller,
        Target::One | Target::Minority | Target::Majority | Target::All => None,
    };
    // Old news may name one that has left.
    let named = named.filter(|node| ids.contains(node));
    named.map_or_else(|| some(ids, count, rng).into_iter().collect(), |node| BTreeSet::from([node]))
}

pub(super) fn some<T: Copy>(items: &[T], count: usize, rng: &mut Rng) -> Vec<T> {
    let mut items = items.to_vec();
    items.shuffle(rng);
    items.truncate(count);
    items
}

/// From each of `nodes` to each other node, and to the clients if they are cut off too.
fn apart(nodes: &BTreeSet<u32>, ids: &[u32], clients: bool) -> Ways {
    let others = ids.iter().copied().filter(|id| !nodes.contains(id)).chain(clients.then_some(0));
    others.flat_map(|other| nodes.iter().map(move |node| (*node, other))).collect()
}

fn one_pair(ids: &[u32], rng: &mut Rng) -> Ways {
    if let [a, b] = some(ids, 2, rng)[..] { Ways::from([(a, b)]) } else { Ways::new() }
}

/// Each node sees a majority, and no two nodes the same one. Of three nodes that is a row: one pair
/// is cut.
fn ring(ids: &[u32], rng: &mut Rng) -> Ways {
    if ids.len() < 5 {
        return one_pair(ids, rng);
    }
    let mut circle = ids.to_vec();
    circle.shuffle(rng);
    let (len, reach) = (circle.len(), (circle.len() / 2).div_ceil(2));
    let far = |a: usize, b: usize| (b - a).min(len - (b - a)) > reach;
    let pairs = (0..len).flat_map(|a| (a + 1..len).map(move |b| (a, b)));
    pairs.filter(|(a, b)| far(*a, *b)).map(|(a, b)| (circle[a], circle[b])).collect()
}

fn both(ways: &Ways) -> Ways {
    ways.iter().flat_map(|(from, to)| [(*from, *to), (*to, *from)]).collect()
}

fn turned(ways: Ways, turn: bool) -> Ways {
    if turn { ways.into_iter().map(|(from, to)| (to, from)).collect() } else { ways }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |node: &u32| if *node == 0 { "clients".to_owned() } else { format!("n{node}") };
        if self.kind.cuts() {
            let ways: Vec<String> =
                self.ways.iter().map(|(from, to)| format!("{}>{}", name(from), name(to))).collect();
            return f.write_str(&ways.join(" "));
        }
        let no_nodes = [
            (Nemesis::Reassign, "partitions"),
            (Nemesis::Membership, "add or remove a node"),
            (Nemesis::Deploy, "clients"),
        ];
        if let Some((_, what)) = no_nodes.iter().find(|(kind, _)| *kind == self.kind) {
            return f.write_str(what);
        }
        let nodes: Vec<String> = self.nodes.iter().map(name).collect();
        write!(f, "{} ({:?})", nodes.join(" "), self.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::rng::stream;

    #[test]
    fn in_a_ring_each_node_sees_a_majority_and_no_two_the_same() {
        for len in [5_u32, 7, 9] {
            let ids: Vec<u32> = (1..=len).collect();
            let cut = both(&ring(&ids, &mut stream(7, "test")));
            let seen = |id: u32| {
                ids.iter()
                    .copied()
                    .filter(|other| !cut.contains(&(id, *other)))
                    .collect::<BTreeSet<_>>()
            };
            let views: BTreeSet<_> = ids.iter().map(|id| seen(*id)).collect();
            assert_eq!(views.len(), ids.len(), "{cut:?}");
            assert!(views.iter().all(|view| view.len() > ids.len() / 2), "{cut:?}");
        }
    }

    #[test]
    fn mixed_brings_every_fault_and_sometimes_none() {
        let mut rng = stream(1, "test");
        let rounds: Vec<_> = (0..200).map(|_| kinds(&[Nemesis::Mixed], &mut rng)).collect();
        let seen: BTreeSet<_> = rounds.iter().flatten().copied().collect();
        assert_eq!(seen, MIX.iter().copied().collect());
        assert!((30..70).contains(&rounds.iter().filter(|round| round.is_empty()).count()));
    }

    #[test]
    fn a_partition_cuts_a_side_from_the_rest_both_ways() {
        let mut rng = stream(3, "test");
        for _ in 0..50 {
            let fault = fault(
                Nemesis::Partition,
                &[1, 2, 3],
                Known { leader: Some(2), controller: Some(3) },
                &mut rng,
            );
            assert!(fault.ways.iter().all(|(from, to)| fault.ways.contains(&(*to, *from))));
            assert!(
                fault
                    .ways
                    .iter()
                    .all(|(from, to)| fault.nodes.contains(from) != fault.nodes.contains(to))
            );
            assert!(fault.ways.len() >= 4);
        }
    }
}
