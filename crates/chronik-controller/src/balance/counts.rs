//! Step 3: balances replicas so that the nodes' counts differ by at most one.
//!
//! While two nodes differ by two or more, a replica moves from the most loaded node to the least loaded one that can
//! accept it. It is taken from the topic in which the source has the largest surplus. For example, if node 1 has 8
//! replicas of topic a and 2 of topic b, and node 2 has 4 and 2, two replicas of topic a move.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::layout::{Layout, LayoutNode};
use super::path::{Hop, Search};

/// Balances the replica counts. Replicas that this plan has just added move first, because redirecting them costs no
/// extra copy.
pub(super) fn balance(layout: &mut Layout) {
    balance_pool(layout, |position| &position.gained);
    balance_pool(layout, |position| &position.held);
}

/// Selects the partitions of a node that may move.
type Pool = fn(&LayoutNode) -> &BTreeSet<usize>;

fn balance_pool(layout: &mut Layout, pool: Pool) {
    // A move that racks or disks prevent may become possible after other moves, so repeat until a round moves nothing.
    loop {
        let mut candidates = Candidates::new(layout, pool);
        let mut is_done = true;
        while let Some(hop) = candidates.next(layout) {
            layout.replace(hop);
            is_done = false;
        }
        let mut search = Search::new(layout.nodes.len());
        while let Some(path) = search.path(
            &layout.active_nodes,
            |node| layout.count(node),
            |from, is_new| hops(layout, pool, from, is_new),
        ) {
            if !apply_path(layout, &path) {
                break;
            }
            is_done = false;
        }
        if is_done {
            return;
        }
    }
}

/// Applies the hops of a path. Two hops of one partition can conflict; then all are undone and the result is `false`.
fn apply_path(layout: &mut Layout, path: &[Hop]) -> bool {
    for (done_count, hop) in path.iter().enumerate() {
        if !layout.can_move(*hop) {
            for Hop { part, from, to } in path.iter().take(done_count).rev().copied() {
                layout.replace(Hop { part, from: to, to: from });
            }
            return false;
        }
        layout.replace(*hop);
    }
    true
}

/// Returns one hop from `from` to each unvisited node that it can reach.
fn hops(layout: &Layout, pool: Pool, from: usize, is_new: &dyn Fn(usize) -> bool) -> Vec<Hop> {
    let mut hops = Vec::new();
    // Group by rack, because most partitions can move to all nodes of a rack or to none.
    let mut sought: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for to in layout.active_nodes.iter().copied().filter(|node| is_new(*node)) {
        sought.entry(layout.nodes[to].rack).or_default().push(to);
    }
    for part in pool(&layout.nodes[from]).iter().copied() {
        if sought.is_empty() {
            break;
        }
        sought.retain(|rack, nodes| {
            if layout.can_change_rack(part, from, *rack) {
                let hop = |to: usize| Hop { part, from, to };
                hops.extend(nodes.extract_if(.., |to| layout.can_receive(hop(*to))).map(hop));
            }
            !nodes.is_empty()
        });
    }
    hops
}

/// The candidate moves between nodes, computed when a pair is first compared.
struct Candidates {
    pool: Pool,
    /// The partitions that a node could move to a rack, regardless of the destination node.
    by_rack: BTreeMap<(usize, usize), Vec<usize>>,
    by_pair: BTreeMap<(usize, usize), Pair>,
    /// Least loaded first.
    nodes: Vec<usize>,
    /// The nodes that cannot receive a replica from any node with two more. This never reverts, because those nodes'
    /// counts only fall.
    are_saturated: Vec<bool>,
}

/// The candidate moves from one node to another.
struct Pair {
    /// Partitions grouped by topic, smallest first.
    parts: Vec<usize>,
    candidates: BinaryHeap<Candidate>,
}

/// The candidate moves of one topic between two nodes. The greatest candidate is used first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// How many more replicas of the topic the source has. It only falls as replicas move, and is refreshed at the top
    /// of the heap.
    surplus: isize,
    topic: Reverse<usize>,
    /// The start of its range in [`Pair::parts`].
    start: usize,
    /// The exclusive end of that range.
    end: usize,
}

impl Candidates {
    fn new(layout: &Layout, pool: Pool) -> Self {
        let are_saturated = vec![false; layout.nodes.len()];
        let nodes = layout.active_nodes.clone();
        Self { pool, by_rack: BTreeMap::new(), by_pair: BTreeMap::new(), nodes, are_saturated }
    }

    fn next(&mut self, layout: &Layout) -> Option<Hop> {
        self.nodes.sort_by_key(|node| layout.load(*node));
        loop {
            let to = self.nodes.iter().copied().find(|node| !self.are_saturated[*node])?;
            for position in (0..self.nodes.len()).rev() {
                let from = self.nodes[position];
                if layout.count(from) < layout.count(to) + 2 {
                    break;
                }
                if let Some(part) = self.between(layout, from, to) {
                    return Some(Hop { part, from, to });
                }
            }
            self.are_saturated[to] = true;
        }
    }

    fn between(&mut self, layout: &Layout, from: usize, to: usize) -> Option<usize> {
        let rack = layout.nodes[to].rack;
        let (pool, by_rack) = (self.pool, &mut self.by_rack);
        let pair = self.by_pair.entry((from, to)).or_insert_with(|| {
            let of_rack = by_rack.entry((from, rack)).or_insert_with(|| {
                let parts = pool(&layout.nodes[from]).iter().copied();
                parts.filter(|part| layout.can_change_rack(*part, from, rack)).collect()
            });
            Pair::new(layout, of_rack, from, to)
        });
        while let Some(mut candidate) = pair.candidates.peek_mut() {
            let surplus = layout.topic_surplus(candidate.topic.0, from, to);
            if surplus < candidate.surplus {
                candidate.surplus = surplus;
                continue;
            }
            if candidate.start == candidate.end {
                PeekMut::pop(candidate);
                continue;
            }
            // Break ties by size: move a large replica from a fuller disk, and a small one to a fuller disk.
            let position = if layout.is_fuller(from, to) {
                candidate.end -= 1;
                candidate.end
            } else {
                candidate.start += 1;
                candidate.start - 1
            };
            let part = pair.parts[position];
            if layout.can_move(Hop { part, from, to }) {
                return Some(part);
            }
        }
        None
    }
}

impl Pair {
    fn new(layout: &Layout, of_rack: &[usize], from: usize, to: usize) -> Self {
        let can_receive = |part: &usize| layout.can_receive(Hop { part: *part, from, to });
        let mut parts: Vec<usize> = of_rack.iter().copied().filter(can_receive).collect();
        let mut candidates = Vec::new();
        let mut start = 0;
        for parts in parts.chunk_by_mut(|one, other| layout.parts[*one].topic == layout.parts[*other].topic) {
            parts.sort_by_key(|part| layout.parts[*part].bytes);
            let end = start + parts.len();
            let topic = layout.parts[parts[0]].topic;
            let surplus = layout.topic_surplus(topic, from, to);
            candidates.push(Candidate { surplus, topic: Reverse(topic), start, end });
            start = end;
        }
        Self { parts, candidates: candidates.into() }
    }
}
