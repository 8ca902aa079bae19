//! Steps 1 and 2: restores the replication factor on the remaining nodes, and spreads replicas over racks.

use super::layout::Layout;
use super::path::Hop;
use super::types::{NodeState, Partition, Unplaced, UnplacedReason};

/// Adds missing replicas, and returns the partitions that cannot be placed. Those keep their leftovers: a replica on a
/// leaving node is better than none, and a lost node may return.
pub(super) fn repair(layout: &mut Layout, partitions: &[Partition]) -> Vec<Unplaced> {
    let lacks = |part: &usize| {
        let part = &layout.parts[*part];
        part.replicas.len() < part.wanted || !part.leftovers.is_empty()
    };
    let mut lacking: Vec<usize> = (0..layout.parts.len()).filter(lacks).collect();
    // If disk space is short, the partitions with the fewest replicas get it.
    lacking.sort_by_key(|part| {
        let part = &layout.parts[*part];
        (part.replicas.len(), part.bytes.is_none(), part.bytes)
    });
    let mut unplaced: Vec<(usize, Unplaced)> = Vec::new();
    for part in lacking {
        let Err(reason) = add_missing(layout, part) else { continue };
        let missing = layout.parts[part].wanted - layout.parts[part].replicas.len();
        let Partition { topic, index, .. } = partitions[layout.parts[part].input];
        unplaced.push((part, Unplaced { topic, index, missing, reason }));
    }
    unplaced.sort_by_key(|(part, _)| *part);
    unplaced.into_iter().map(|(_, unplaced)| unplaced).collect()
}

fn add_missing(layout: &mut Layout, part: usize) -> Result<(), UnplacedReason> {
    let is_alive = |node: &usize| layout.nodes[*node].state != NodeState::Gone;
    if layout.parts[part].replicas.is_empty() && !layout.parts[part].leftovers.iter().any(is_alive) {
        return Err(UnplacedReason::AllReplicasLost);
    }
    let mut outcome = Ok(());
    while layout.parts[part].replicas.len() < layout.parts[part].wanted {
        match pick_node(layout, part) {
            Ok(node) => layout.add(part, node),
            Err(reason) => {
                outcome = Err(reason);
                break;
            }
        }
    }
    let nodes = &layout.nodes;
    let Some(part) = layout.parts.get_mut(part) else { return outcome };
    let missing_count = part.wanted.saturating_sub(part.replicas.len());
    part.leftovers.sort_by_key(|node| nodes[*node].state);
    part.leftovers.truncate(missing_count);
    outcome
}

/// Picks the node for a new replica. It prefers free disk space, then an unused rack, then the fewest replicas.
fn pick_node(layout: &Layout, part: usize) -> Result<usize, UnplacedReason> {
    let part = &layout.parts[part];
    let mut others =
        layout.active_nodes.iter().copied().filter(|node| !part.replicas.contains(node)).peekable();
    others.peek().ok_or(UnplacedReason::TooFewNodes)?;
    let is_used = |rack| part.replicas.iter().any(|node| layout.nodes[*node].rack == rack);
    let able = others.filter(|node| layout.can_hold(*node, part.bytes));
    let best = able.min_by_key(|node| {
        (!layout.has_space(*node, part.bytes), is_used(layout.nodes[*node].rack), layout.load(*node))
    });
    best.ok_or(UnplacedReason::DisksFull)
}

/// Moves replicas out of racks in which a partition has several, to racks in which it has none.
pub(super) fn spread_over_racks(layout: &mut Layout) {
    for part in 0..layout.parts.len() {
        while let Some(hop) = to_another_rack(layout, part) {
            layout.replace(hop);
        }
    }
}

fn to_another_rack(layout: &Layout, number: usize) -> Option<Hop> {
    let part = &layout.parts[number];
    let rack = |node: &usize| layout.nodes[*node].rack;
    let in_rack = |wanted: usize| part.replicas.iter().filter(|node| rack(node) == wanted).count();
    let crowded = part
        .replicas
        .iter()
        .copied()
        .filter(|node| layout.nodes[*node].state == NodeState::Active && 1 < in_rack(rack(node)));
    let from = crowded.max_by_key(|node| layout.load(*node))?;
    let free = layout.active_nodes.iter().copied().filter(|node| in_rack(rack(node)) == 0);
    let hop = |to: usize| Hop { part: number, from, to };
    free.map(hop).filter(|hop| layout.can_receive(*hop)).min_by_key(|hop| layout.load(hop.to))
}
