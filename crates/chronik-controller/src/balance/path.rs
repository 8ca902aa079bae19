//! Breadth-first search for the shortest chain of moves from an overloaded node to an underloaded one.
//!
//! Suppose that nodes 1, 2 and 3 have 5, 4 and 3 replicas. If none can move from 1 to 3, one moves from 1 to 2 and
//! another from 2 to 3. A node with no path to a node with at least two fewer is settled, and so is every node
//! reachable from it.

use std::collections::VecDeque;

/// The move of one replica or leadership between two nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hop {
    pub(crate) part: usize,
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// The state of a path search.
pub(crate) struct Search {
    is_settled: Vec<bool>,
}

impl Search {
    pub(crate) fn new(node_count: usize) -> Self {
        Self { is_settled: vec![false; node_count] }
    }

    /// Excludes a node from all further paths.
    pub(super) fn settle(&mut self, node: usize) {
        self.is_settled[node] = true;
    }

    /// Finds a path from the most loaded node that has one, and returns it last hop first. `hops` returns one hop from
    /// a node to each unvisited node that it can reach.
    pub(crate) fn path(
        &mut self,
        nodes: &[usize],
        count: impl Fn(usize) -> usize,
        mut hops: impl FnMut(usize, &dyn Fn(usize) -> bool) -> Vec<Hop>,
    ) -> Option<Vec<Hop>> {
        let least = nodes.iter().map(|node| count(*node)).min()?;
        loop {
            let open = nodes.iter().copied().filter(|node| !self.is_settled[*node]);
            // Ties go to the lowest id.
            let start = open.max_by_key(|node| (count(*node), usize::MAX - node))?;
            if count(start) < least + 2 {
                return None;
            }
            let mut hop_to: Vec<Option<Hop>> = vec![None; self.is_settled.len()];
            let mut next = VecDeque::from([start]);
            while let Some(from) = next.pop_front() {
                let is_new = |node: usize| node != start && hop_to[node].is_none() && !self.is_settled[node];
                let found = hops(from, &is_new);
                for hop in &found {
                    hop_to[hop.to] = Some(*hop);
                }
                let ends = found.iter().map(|hop| hop.to).filter(|node| count(*node) + 2 <= count(start));
                if let Some(end) = ends.min_by_key(|node| (count(*node), *node)) {
                    let hops = std::iter::successors(hop_to[end], |hop| hop_to[hop.from]);
                    return Some(hops.collect());
                }
                next.extend(found.iter().map(|hop| hop.to));
            }
            self.is_settled[start] = true;
            for (node, hop) in hop_to.iter().enumerate() {
                self.is_settled[node] |= hop.is_some();
            }
        }
    }
}
