//! The shortest way on which nodes can pass something on until one that has too few gets it.
//!
//! Node 1 has 5, node 2 has 4 and node 3 has 3. Where 1 can give nothing to 3, it gives one to 2, and 2 gives another to 3. A node
//! from which no way leads to one with at least two fewer is settled, and so is all that can be reached from it.

use std::collections::VecDeque;

/// One partition goes from one node to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hop {
    pub(super) part: usize,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// Looks for ways between nodes.
pub(super) struct Search {
    is_settled: Vec<bool>,
}

impl Search {
    pub(super) fn new(node_count: usize) -> Self {
        Self { is_settled: vec![false; node_count] }
    }

    /// The hops from the node with the most that has a way, the last hop first. `hops` gives all hops from a node to nodes that are still
    /// of interest, one for each of them.
    pub(super) fn way(
        &mut self,
        nodes: &[usize],
        count: impl Fn(usize) -> usize,
        mut hops: impl FnMut(usize, &dyn Fn(usize) -> bool) -> Vec<Hop>,
    ) -> Option<Vec<Hop>> {
        let least = nodes.iter().map(|node| count(*node)).min()?;
        loop {
            let open = nodes.iter().copied().filter(|node| !self.is_settled[*node]);
            // Of several the one with the lowest id.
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
