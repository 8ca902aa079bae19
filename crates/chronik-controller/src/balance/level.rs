//! Step 3: each node is to have as many replicas as any other, or one more.
//!
//! While two nodes differ by two or more, one replica goes from the fullest to the emptiest that may have it, of the topic of
//! which the one has the most more than the other. For example node 1 has 8 of topic a and 2 of topic b, and node 2 has 4 and 2:
//! two go, both of topic a.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::layout::{Layout, Place};
use super::way::{Hop, Search};

/// Evens out how many replicas nodes have. What a node would only get by this plan goes on to another without a further copy, so that
/// these go first.
pub(super) fn level(layout: &mut Layout) {
    level_by(layout, |place| &place.gained);
    level_by(layout, |place| &place.held);
}

/// Which of a node's partitions may go.
type Pool = fn(&Place) -> &BTreeSet<usize>;

fn level_by(layout: &mut Layout, pool: Pool) {
    // What racks or disks prevent may be possible after other replicas have gone. So this ends with a round in which nothing goes.
    loop {
        let mut offers = Offers::new(layout, pool);
        let mut is_done = true;
        while let Some(hop) = offers.next(layout) {
            layout.replace(hop);
            is_done = false;
        }
        let mut search = Search::new(layout.nodes.len());
        while let Some(way) = search.way(
            &layout.takers,
            |node| layout.count(node),
            |from, is_new| hops(layout, pool, from, is_new),
        ) {
            if !walk(layout, &way) {
                break;
            }
            is_done = false;
        }
        if is_done {
            return;
        }
    }
}

/// Passes replicas on. Two of one partition can be in each other's way: then nothing is changed.
fn walk(layout: &mut Layout, way: &[Hop]) -> bool {
    for (done_count, hop) in way.iter().enumerate() {
        if !layout.may_go(*hop) {
            for Hop { part, from, to } in way.iter().take(done_count).rev().copied() {
                layout.replace(Hop { part, from: to, to: from });
            }
            return false;
        }
        layout.replace(*hop);
    }
    true
}

/// One hop from a node to each of the new ones to which there is any.
fn hops(layout: &Layout, pool: Pool, from: usize, is_new: &dyn Fn(usize) -> bool) -> Vec<Hop> {
    let mut hops = Vec::new();
    // By rack, as most partitions may go to all nodes of one or to none.
    let mut sought: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for to in layout.takers.iter().copied().filter(|node| is_new(*node)) {
        sought.entry(layout.nodes[to].rack).or_default().push(to);
    }
    for part in pool(&layout.nodes[from]).iter().copied() {
        if sought.is_empty() {
            break;
        }
        sought.retain(|rack, nodes| {
            if layout.may_change_rack(part, from, *rack) {
                let hop = |to: usize| Hop { part, from, to };
                hops.extend(nodes.extract_if(.., |to| layout.may_get(hop(*to))).map(hop));
            }
            !nodes.is_empty()
        });
    }
    hops
}

/// What nodes could give each other, sorted out when two of them are first compared.
struct Offers {
    pool: Pool,
    /// What a node could give to a rack, whoever gets it there.
    by_rack: BTreeMap<(usize, usize), Vec<usize>>,
    by_pair: BTreeMap<(usize, usize), Pair>,
    /// The emptiest first.
    nodes: Vec<usize>,
    /// Those that nobody with two more can give anything. As others only get fewer, that stays so.
    are_served: Vec<bool>,
}

/// What one node could give another.
struct Pair {
    /// Partitions by topic, and the smallest first.
    parts: Vec<usize>,
    offers: BinaryHeap<Offer>,
}

/// What one node could give another of one topic. The greatest is the one to begin with.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// How many more of the topic the giver has. It only falls while replicas go, and is corrected when the offer is the greatest.
    lead: isize,
    topic: Reverse<usize>,
    /// Where its partitions are in [`Pair::parts`], from here…
    start: usize,
    /// …to before this.
    end: usize,
}

impl Offers {
    fn new(layout: &Layout, pool: Pool) -> Self {
        let are_served = vec![false; layout.nodes.len()];
        let nodes = layout.takers.clone();
        Self { pool, by_rack: BTreeMap::new(), by_pair: BTreeMap::new(), nodes, are_served }
    }

    fn next(&mut self, layout: &Layout) -> Option<Hop> {
        self.nodes.sort_by_key(|node| layout.load(*node));
        loop {
            let to = self.nodes.iter().copied().find(|node| !self.are_served[*node])?;
            for place in (0..self.nodes.len()).rev() {
                let from = self.nodes[place];
                if layout.count(from) < layout.count(to) + 2 {
                    break;
                }
                if let Some(part) = self.between(layout, from, to) {
                    return Some(Hop { part, from, to });
                }
            }
            self.are_served[to] = true;
        }
    }

    fn between(&mut self, layout: &Layout, from: usize, to: usize) -> Option<usize> {
        let rack = layout.nodes[to].rack;
        let (pool, by_rack) = (self.pool, &mut self.by_rack);
        let pair = self.by_pair.entry((from, to)).or_insert_with(|| {
            let of_rack = by_rack.entry((from, rack)).or_insert_with(|| {
                let parts = pool(&layout.nodes[from]).iter().copied();
                parts.filter(|part| layout.may_change_rack(*part, from, rack)).collect()
            });
            Pair::new(layout, of_rack, from, to)
        });
        while let Some(mut offer) = pair.offers.peek_mut() {
            let lead = layout.lead_in_topic(offer.topic.0, from, to);
            if lead < offer.lead {
                offer.lead = lead;
                continue;
            }
            if offer.start == offer.end {
                PeekMut::pop(offer);
                continue;
            }
            // Bytes decide among equals: a large one from a fuller disk, a small one to a fuller disk.
            let place = if layout.is_fuller(from, to) {
                offer.end -= 1;
                offer.end
            } else {
                offer.start += 1;
                offer.start - 1
            };
            let part = pair.parts[place];
            if layout.may_go(Hop { part, from, to }) {
                return Some(part);
            }
        }
        None
    }
}

impl Pair {
    fn new(layout: &Layout, of_rack: &[usize], from: usize, to: usize) -> Self {
        let may_get = |part: &usize| layout.may_get(Hop { part: *part, from, to });
        let mut parts: Vec<usize> = of_rack.iter().copied().filter(may_get).collect();
        let mut offers = Vec::new();
        let mut start = 0;
        for parts in parts.chunk_by_mut(|one, other| layout.parts[*one].topic == layout.parts[*other].topic) {
            parts.sort_by_key(|part| layout.parts[*part].bytes);
            let end = start + parts.len();
            let topic = layout.parts[parts[0]].topic;
            let lead = layout.lead_in_topic(topic, from, to);
            offers.push(Offer { lead, topic: Reverse(topic), start, end });
            start = end;
        }
        Self { parts, offers: offers.into() }
    }
}
