//! Moves replicas from a nearly full disk to emptier ones, by size and regardless of replica counts.
//!
//! A disk counts as full above 80 %, and is drained to below 75 %. No destination is filled to 75 %. This hysteresis
//! keeps replicas from moving back and forth.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::NodeId;

use super::layout::{FILL_PERCENT_MAX, Layout};
use super::path::Hop;
use super::types::Disk;

/// Draining stops once the disk is below this percentage.
const RELIEVED_PERCENT: i128 = 75;
/// How many percentage points emptier another disk must be to justify the copying.
const GAP_PERCENT_MIN: i128 = 20;

/// The nodes whose disks are over 80 % full while another of these disks is 20 points lower.
pub fn full_disks(disks: &BTreeMap<NodeId, Disk>) -> Vec<NodeId> {
    let per_mille = |disk: &Disk| {
        let used_bytes = i128::from(disk.size_bytes.saturating_sub(disk.free_bytes));
        (used_bytes * 1_000).checked_div(disk.size_bytes.into())
    };
    let Some(lowest) = disks.values().filter_map(per_mille).min() else { return Vec::new() };
    let is_full = |fill| FILL_PERCENT_MAX * 10 < fill && lowest + GAP_PERCENT_MIN * 10 <= fill;
    disks.iter().filter(|(_, disk)| per_mille(disk).is_some_and(is_full)).map(|(node, _)| *node).collect()
}

/// Moves replicas off a node until its disk is below the target or no other disk can accept one. Each step picks the
/// smallest replica that suffices, or else the largest.
pub(super) fn relieve(layout: &mut Layout, node: NodeId) {
    let Some(from) = layout.active_nodes.iter().copied().find(|from| layout.nodes[*from].id == node) else {
        return;
    };
    let sized =
        |part: &usize| Some((i128::from(layout.parts[*part].bytes.filter(|bytes| 0 < *bytes)?), *part));
    let mut held: BTreeSet<(i128, usize)> = layout.nodes[from].held.iter().filter_map(sized).collect();
    while let Some(excess) = excess_bytes(layout, from, None).filter(|excess| 0 <= *excess) {
        let Some(&(bytes, part)) = held.range((excess + 1, 0)..).next().or(held.last()) else { return };
        held.remove(&(bytes, part));
        let has_space =
            |to| excess_bytes(layout, to, layout.parts[part].bytes).is_some_and(|excess| excess < 0);
        let hops = layout.active_nodes.iter().map(|to| Hop { part, from, to: *to });
        let hops = hops.filter(|hop| has_space(hop.to) && layout.can_move(*hop));
        if let Some(hop) = hops.reduce(|best, hop| if layout.is_fuller(best.to, hop.to) { hop } else { best })
        {
            layout.replace(hop);
        }
    }
}

/// The bytes above [`RELIEVED_PERCENT`] after adding a replica; `None` if the disk is unknown.
fn excess_bytes(layout: &Layout, node: usize, bytes: Option<u64>) -> Option<i128> {
    layout.disk_with(node, bytes).map(|(free, size)| size - free - size * RELIEVED_PERCENT / 100)
}

#[cfg(test)]
mod tests {
    use chronik_types::{PartitionIndex, TopicId};

    use super::*;
    use crate::balance::{self, LeadershipCost, Node, NodeState, Partition};

    /// Disks of 100 bytes, of nodes 1, 2 and so on.
    fn disks(used: &[u64]) -> BTreeMap<NodeId, Disk> {
        (1..)
            .map(NodeId)
            .zip(used.iter().map(|used| Disk { free_bytes: 100 - used, size_bytes: 100 }))
            .collect()
    }

    /// Drains node 1, given partitions of these sizes on nodes 1 and 2. Returns each moved size and its destination.
    /// `racks` has one letter per node.
    fn relieved(used: &[u64], racks: &str, sizes: &[u64]) -> Vec<(u64, i32)> {
        let node = |((id, disk), rack): (_, char)| Node {
            id,
            rack: Some(rack.into()),
            disk: Some(disk),
            state: NodeState::Active,
        };
        let nodes: Vec<Node> = disks(used).into_iter().zip(racks.chars()).map(node).collect();
        let partition = |(index, bytes): (_, &u64)| Partition {
            topic: TopicId(1),
            index: PartitionIndex(index),
            replicas: vec![NodeId(1), NodeId(2)],
            wanted: 2,
            bytes: Some(*bytes),
            leadership_cost: LeadershipCost::Low,
        };
        let partitions: Vec<Partition> = (0..).zip(sizes).map(partition).collect();
        let plan = balance::relieve_disk(&nodes, &partitions, NodeId(1));
        plan.moves.iter().map(|change| (change.bytes.unwrap(), change.target[0].get())).collect()
    }

    #[test]
    fn a_disk_is_full_over_80_percent_if_another_is_20_points_lower() {
        assert_eq!(full_disks(&disks(&[81, 61, 80])), [NodeId(1)]);
        assert_eq!(full_disks(&disks(&[81, 62])), []);
        assert_eq!(full_disks(&disks(&[80, 0])), []);
        assert_eq!(full_disks(&[(NodeId(1), Disk { free_bytes: 0, size_bytes: 0 })].into()), []);
    }

    #[test]
    fn draining_moves_few_bytes_to_the_emptiest_disks_and_keeps_them_below_75_percent() {
        assert_eq!(relieved(&[85, 0, 30, 20], "abcd", &[1, 10, 11, 40]), [(11, 4)]);
        assert_eq!(relieved(&[85, 0, 25, 20], "abcd", &[1, 3, 4, 8]), [(3, 3), (8, 4)]);
        assert_eq!(relieved(&[95, 0, 60], "abc", &[0, 5, 15, 40]), [(5, 3)]);
        assert_eq!(relieved(&[85, 0, 30, 20], "abab", &[11]), [(11, 3)], "no rack is lost");
    }
}
