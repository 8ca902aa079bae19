//! Step 4: balances preferred leaderships so that the nodes' counts differ by at most one. No data is copied.
//!
//! A leadership moves by swapping the first replica with another one. The cheapest leaderships move first, and costlier
//! ones only if those do not suffice.

use std::collections::BTreeMap;

use super::layout::Layout;
use super::types::{Lead, NodeState};
use super::way::{Hop, Search};

/// Balances the preferred leaderships.
pub(super) fn level(layout: &mut Layout) {
    let mut leads = Leads::of(layout);
    for heaviest in [Lead::Light, Lead::InTurn, Lead::Coordinates] {
        leads.offer(layout, heaviest);
        let mut search = Search::new(layout.nodes.len());
        while let Some(way) = leads.way(layout, &mut search) {
            for hop in way {
                leads.pass_on(layout, hop);
            }
        }
    }
}

struct Leads {
    /// How many partitions each node leads.
    counts: Vec<usize>,
    /// For each pair of nodes, the partitions that the first leads and the second could lead, by cost. Entries become
    /// stale when a leadership moves, and are dropped lazily.
    offers: Vec<BTreeMap<usize, BTreeMap<Lead, Vec<usize>>>>,
}

impl Leads {
    fn of(layout: &Layout) -> Self {
        let mut counts = vec![0; layout.nodes.len()];
        for leader in layout.parts.iter().filter_map(|part| part.replicas.first()) {
            counts[*leader] += 1;
        }
        Self { counts, offers: vec![BTreeMap::new(); layout.nodes.len()] }
    }

    /// Also allows leaderships of this cost to move.
    fn offer(&mut self, layout: &Layout, weight: Lead) {
        for (number, part) in layout.parts.iter().enumerate() {
            if part.lead == weight {
                self.offer_one(layout, number);
            }
        }
    }

    fn offer_one(&mut self, layout: &Layout, number: usize) {
        let part = &layout.parts[number];
        let mut takers = part.replicas.iter().filter(|node| layout.nodes[**node].state == NodeState::Takes);
        let Some(leader) = takers.next().filter(|node| part.replicas.first() == Some(node)) else { return };
        for other in takers {
            self.offers[*leader].entry(*other).or_default().entry(part.lead).or_default().push(number);
        }
    }

    fn way(&mut self, layout: &Layout, search: &mut Search) -> Option<Vec<Hop>> {
        let (counts, offers) = (&self.counts, &mut self.offers);
        search.way(
            &layout.takers,
            |node| counts[node],
            |from, is_new| {
                let others = offers[from].iter_mut().filter(|(to, _)| is_new(**to));
                let hop = |(to, by_weight): (&usize, &mut BTreeMap<Lead, Vec<usize>>)| {
                    let part = by_weight.values_mut().find_map(|parts| {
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

    fn pass_on(&mut self, layout: &mut Layout, hop: Hop) {
        let replicas = &mut layout.parts[hop.part].replicas;
        if let Some(place) = replicas.iter().position(|node| *node == hop.to) {
            replicas.swap(0, place);
            self.counts[hop.from] -= 1;
            self.counts[hop.to] += 1;
            self.offer_one(layout, hop.part);
        }
    }
}
