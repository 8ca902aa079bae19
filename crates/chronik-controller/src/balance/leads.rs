//! Step 4: each node is to lead as many partitions as any other, or one more. Nothing is copied for it.
//!
//! A lead goes to another replica of its partition, which swaps places with the first in the list. Light leads go first, and heavier ones
//! only where these do not suffice.

use std::collections::BTreeMap;

use super::layout::Layout;
use super::types::{Lead, NodeState};
use super::way::{Hop, Search};

/// Evens out who leads.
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
    /// For each node, and each other, the partitions that the first leads and the second could, by how heavy they are. Some are out of
    /// date, as another leads them now: they are dropped when they are come across.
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

    /// Allows leads of this weight to go, too.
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
