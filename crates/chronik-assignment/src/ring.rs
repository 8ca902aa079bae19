//! The order in which partitions are assigned to brokers, and the choice of replicas for one partition.
//!
//! Brokers are ordered by node id. If every broker has a rack and there are at least two racks, the order interleaves
//! the racks instead: the first broker of each rack, then the second of each, and so on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_types::NodeId;

/// A broker in the ring.
#[derive(Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) node: NodeId,
    /// The index of the broker's rack. If racks are not used, each broker counts as a rack of its own.
    pub(crate) rack: usize,
    pub(crate) is_active: bool,
}

/// Orders brokers, given as node id, rack and whether the broker is active. Of duplicate ids the last one counts.
pub(crate) fn build<'a>(brokers: impl Iterator<Item = (NodeId, Option<&'a str>, bool)>) -> Vec<Slot> {
    let brokers: BTreeMap<NodeId, (Option<&str>, bool)> =
        brokers.map(|(node, rack, is_active)| (node, (rack, is_active))).collect();
    let mut by_rack: BTreeMap<Option<&str>, VecDeque<(NodeId, bool)>> = BTreeMap::new();
    for (&node, &(rack, is_active)) in &brokers {
        by_rack.entry(rack).or_default().push_back((node, is_active));
    }
    if by_rack.contains_key(&None) || by_rack.len() < 2 {
        let slot = |(rack, (node, (_, is_active)))| Slot { node, rack, is_active };
        return brokers.into_iter().enumerate().map(slot).collect();
    }
    let mut ring = Vec::with_capacity(brokers.len());
    while ring.len() < brokers.len() {
        for (rack, nodes) in by_rack.values_mut().enumerate() {
            ring.extend(nodes.pop_front().map(|(node, is_active)| Slot { node, rack, is_active }));
        }
    }
    ring
}

/// Counts the distinct racks in `slots`.
pub(crate) fn rack_count(slots: &[Slot]) -> usize {
    slots.iter().map(|slot| slot.rack).collect::<BTreeSet<_>>().len()
}

/// Assigns `count` partitions. The first starts at position `start` in the ring, and each later one a position further.
pub(crate) fn assign(ring: &[Slot], start: usize, count: usize, replica_count: usize) -> Vec<Vec<NodeId>> {
    let start = start.checked_rem(ring.len()).unwrap_or(0);
    // The replica lists repeat after one round.
    let round: Vec<Vec<NodeId>> = (0..ring.len().min(count))
        .map(|partition| {
            let rotated: Vec<Slot> =
                ring.iter().cycle().skip(start + partition).take(ring.len()).copied().collect();
            choose_replicas(&rotated, replica_count)
        })
        .collect();
    round.iter().cycle().take(count).cloned().collect()
}

/// Chooses the replicas of a partition that starts at `rotated[0]`.
///
/// The choice covers as many racks as possible, and then as many active brokers as possible. One replica of each rack
/// is listed before any further replicas.
fn choose_replicas(rotated: &[Slot], replica_count: usize) -> Vec<NodeId> {
    // Each rack is represented by its first active broker, or by its first broker if none is active.
    let mut representatives: BTreeMap<usize, &Slot> = BTreeMap::new();
    for slot in rotated {
        let chosen = representatives.entry(slot.rack).or_insert(slot);
        if !chosen.is_active && slot.is_active {
            *chosen = slot;
        }
    }
    let (firsts, others): (Vec<&Slot>, Vec<&Slot>) = rotated
        .iter()
        .partition(|slot| representatives.get(&slot.rack).is_some_and(|chosen| chosen.node == slot.node));
    let mut ranked: Vec<(usize, &Slot)> = firsts.iter().chain(&others).copied().enumerate().collect();
    ranked.sort_by_key(|&(position, slot)| (firsts.len() <= position, !slot.is_active, position));
    ranked.truncate(replica_count);
    ranked.sort_unstable_by_key(|&(position, _)| position);
    ranked.into_iter().map(|(_, slot)| slot.node).collect()
}
