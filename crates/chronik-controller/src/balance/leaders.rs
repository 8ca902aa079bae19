//! Step 4: balances preferred leaderships so that the nodes' counts differ by at most one. No data is copied.
//!
//! A leadership moves by swapping the first replica with another one. The cheapest leaderships move first, and costlier
//! ones only if those do not suffice.

use std::collections::BTreeMap;

use super::layout::Layout;
use super::path::{Hop, Search};
use super::types::{LeadershipCost, NodeState};

/// Balances the preferred leaderships.
pub(super) fn balance(layout: &mut Layout) {
    let mut balancer = LeaderBalancer::of(layout);
    for cost in [LeadershipCost::Low, LeadershipCost::RoundRobin, LeadershipCost::Coordinator] {
        balancer.add_candidates(layout, cost);
        let mut search = Search::new(layout.nodes.len());
        while let Some(path) = balancer.path(layout, &mut search) {
            for hop in path {
                balancer.transfer(layout, hop);
            }
        }
    }
}

struct LeaderBalancer {
    /// How many partitions each node leads.
    counts: Vec<usize>,
    /// For each pair of nodes, the partitions that the first leads and the second could lead, by cost. Entries become
    /// stale when a leadership moves, and are dropped lazily.
    candidates: Vec<BTreeMap<usize, BTreeMap<LeadershipCost, Vec<usize>>>>,
}

impl LeaderBalancer {
    fn of(layout: &Layout) -> Self {
        let mut counts = vec![0; layout.nodes.len()];
        for leader in layout.parts.iter().filter_map(|part| part.replicas.first()) {
            counts[*leader] += 1;
        }
        Self { counts, candidates: vec![BTreeMap::new(); layout.nodes.len()] }
    }

    /// Also allows leaderships of this cost to move.
    fn add_candidates(&mut self, layout: &Layout, cost: LeadershipCost) {
        for (number, part) in layout.parts.iter().enumerate() {
            if part.leadership_cost == cost {
                self.add_candidate(layout, number);
            }
        }
    }

    fn add_candidate(&mut self, layout: &Layout, number: usize) {
        let part = &layout.parts[number];
        let mut active_nodes =
            part.replicas.iter().filter(|node| layout.nodes[**node].state == NodeState::Active);
        let Some(leader) = active_nodes.next().filter(|node| part.replicas.first() == Some(node)) else {
            return;
        };
        for other in active_nodes {
            self.candidates[*leader]
                .entry(*other)
                .or_default()
                .entry(part.leadership_cost)
                .or_default()
                .push(number);
        }
    }

    fn path(&mut self, layout: &Layout, search: &mut Search) -> Option<Vec<Hop>> {
        let (counts, candidates) = (&self.counts, &mut self.candidates);
        search.path(
            &layout.active_nodes,
            |node| counts[node],
            |from, is_new| {
                let others = candidates[from].iter_mut().filter(|(to, _)| is_new(**to));
                let hop = |(to, by_cost): (&usize, &mut BTreeMap<LeadershipCost, Vec<usize>>)| {
                    let part = by_cost.values_mut().find_map(|parts| {
                        while parts
                            .last()
                            .is_some_and(|part| layout.parts[*part].replicas.first() != Some(&from))
                        {
                            parts.pop();
                        }
                        parts.last().copied()
                    })?;
                    Some(Hop { part, from, to: *to })
                };
                others.filter_map(hop).collect()
            },
        )
    }

    fn transfer(&mut self, layout: &mut Layout, hop: Hop) {
        let replicas = &mut layout.parts[hop.part].replicas;
        if let Some(position) = replicas.iter().position(|node| *node == hop.to) {
            replicas.swap(0, position);
            self.counts[hop.from] -= 1;
            self.counts[hop.to] += 1;
            self.add_candidate(layout, hop.part);
        }
    }
}
