//! The strongly connected components and the shortest cycles of a graph. It does not depend on what
//! nodes and edges mean.

use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::{EdgeFiltered, EdgeRef as _};
use std::collections::{BTreeMap, VecDeque};

/// A directed graph whose edges carry a set of bits.
pub(super) struct Graph(DiGraph<(), u8>);

impl Graph {
    pub(super) fn new(nodes: usize, edges: &[(u32, u32, u8)]) -> Self {
        let mut graph = DiGraph::with_capacity(nodes, edges.len());
        for _ in 0..nodes {
            graph.add_node(());
        }
        // petgraph visits the newest edge first, and the first of parallel edges names a step.
        graph.extend_with_edges(edges.iter().rev().copied());
        Self(graph)
    }

    pub(super) fn nodes(&self) -> u32 {
        u32::try_from(self.0.node_count()).expect("nodes are counted in 32 bits")
    }

    fn out(&self, node: u32) -> impl Iterator<Item = (u32, u8)> {
        self.0.edges(node.into()).map(|edge| (number_of(edge.target()), *edge.weight()))
    }

    /// The components of more than one node, over the edges that share a bit with `mask`.
    pub(super) fn components(&self, mask: u8) -> Vec<Vec<u32>> {
        let masked = EdgeFiltered::from_fn(&self.0, |edge| edge.weight() & mask != 0);
        let cyclic = kosaraju_scc(&masked).into_iter().filter(|members| members.len() > 1);
        cyclic.map(|members| members.into_iter().map(number_of).collect()).collect()
    }

    /// The graph among `members` alone: its node i is `members[i]` here.
    pub(super) fn select(&self, members: &[u32]) -> Self {
        let numbers: BTreeMap<u32, u32> = members.iter().copied().zip(0..).collect();
        let mut edges = Vec::new();
        for (from, member) in (0..).zip(members) {
            let inside = |(to, bits)| Some((from, *numbers.get(&to)?, bits));
            edges.extend(self.out(*member).filter_map(inside));
        }
        Self::new(members.len(), &edges)
    }

    /// A shortest cycle through `start`: its nodes, and the bits of the edge out of each.
    pub(super) fn cycle(&self, start: u32, mask: u8) -> Option<Vec<(u32, u8)>> {
        let mut predecessors = BTreeMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for (to, bits) in self.out(node).filter(|(_, bits)| bits & mask != 0) {
                if to == start {
                    return Some(walk_back(&predecessors, start, node, bits));
                }
                predecessors.entry(to).or_insert_with(|| {
                    queue.push_back(to);
                    (node, bits)
                });
            }
        }
        None
    }
}

fn number_of(node: NodeIndex) -> u32 {
    u32::try_from(node.index()).expect("nodes are counted in 32 bits")
}

fn walk_back(
    predecessors: &BTreeMap<u32, (u32, u8)>,
    start: u32,
    last: u32,
    closing: u8,
) -> Vec<(u32, u8)> {
    let mut path = vec![(last, closing)];
    let mut node = last;
    while node != start {
        let (before, bits) = predecessors[&node];
        path.push((before, bits));
        node = before;
    }
    path.reverse();
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_and_cycles_of_a_small_graph() {
        // 0 → 1 → 2 → 0 by bit 1, but 2 → 0 only by bit 2; 3 → 4 → 3 by bit 1; 5 alone with an edge
        // into 3.
        let graph =
            Graph::new(6, &[(0, 1, 1), (1, 2, 1), (2, 0, 2), (3, 4, 1), (4, 3, 1), (5, 3, 1)]);
        let sorted = |mut components: Vec<Vec<u32>>| {
            components.iter_mut().for_each(|c| c.sort_unstable());
            components.sort();
            components
        };
        assert_eq!(sorted(graph.components(3)), [vec![0, 1, 2], vec![3, 4]]);
        assert_eq!(sorted(graph.components(1)), [vec![3, 4]]);
        assert_eq!(graph.cycle(1, 3), Some(vec![(1, 1), (2, 2), (0, 1)]));
        assert_eq!(graph.cycle(1, 1), None);
    }

    #[test]
    fn a_selection_keeps_the_edges_among_its_members() {
        let graph = Graph::new(5, &[(0, 1, 1), (1, 2, 1), (2, 0, 1), (4, 2, 1), (2, 4, 2)]);
        let part = graph.select(&[4, 2]);
        assert_eq!(part.cycle(0, 3), Some(vec![(0, 1), (1, 2)]));
        assert_eq!(part.nodes(), 2);
    }

    #[test]
    fn a_long_path_needs_no_deep_stack() {
        let n = 200_000;
        let mut edges: Vec<(u32, u32, u8)> = (0..n - 1).map(|i| (i, i + 1, 1)).collect();
        edges.push((n - 1, 0, 1));
        let components = Graph::new(n as usize, &edges).components(1);
        assert_eq!(components.len(), 1);
        assert_eq!(components[0].len(), n as usize);
    }
}
