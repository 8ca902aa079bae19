//! The balancer's planner: decides which replicas and leaderships move when a node joins, leaves or is permanently
//! lost, or when partitions have too few replicas.
//!
//! [`plan`] takes nodes and partitions, and returns the new replica lists in execution order. It is a pure function:
//! the same input, in any order, gives the same plan, and the plan for its own result is empty. This keeps a balanced
//! cluster stable.
//!
//! It has four steps, and no step undoes the result of an earlier one:
//! 1. Safety: replace the replicas on leaving or lost nodes, and restore each partition's replication factor.
//! 2. Racks: spread each partition over as many racks as it has replicas, or over all racks.
//! 3. Counts: make the nodes' replica counts differ by at most one.
//! 4. Leaders: do the same for preferred leaderships, by reordering lists. No data is copied.
//!
//! For example, nodes 1 to 3 have `[1,2,3]`, `[2,3,1]`, `[3,1,2]` and `[1,2,3]`, which is 4 replicas each, and node 4
//! joins. 12 replicas on 4 nodes are 3 each, so nodes 1, 2 and 3 each move a replica of a different partition to node
//! 4.

mod cancelled;
mod counts;
mod describe;
mod disks;
mod input;
mod joining;
mod layout;
mod leaders;
pub(crate) mod path;
mod relief;
mod repair;
mod types;

pub use cancelled::{MOVES_CANCELLED_CONFIG, cancelled, set_cancelled};
pub use describe::{Cause, Summary};
pub use disks::DiskReport;
pub use input::{BalanceInput, NodeReports, may_need_repair};
pub use joining::{NODES_JOINING_CONFIG, joining, set_joining};
pub use relief::full_disks;
pub use types::{Disk, LeadershipCost, Move, Node, NodeState, Partition, Plan, Unplaced, UnplacedReason};

use std::collections::BTreeSet;

use chronik_types::NodeId;

use layout::Layout;

/// Runs only the first step of [`plan`]: re-replication, which is urgent after a node is lost.
pub fn repair(nodes: &[Node], partitions: &[Partition]) -> Plan {
    let staying: BTreeSet<NodeId> =
        nodes.iter().filter(|node| node.state <= NodeState::Frozen).map(|node| node.id).collect();
    let is_complete = |partition: &Partition| {
        partition.wanted <= partition.replicas.len()
            && partition.replicas.iter().all(|node| staying.contains(node))
    };
    // Fast path: usually every partition is fully replicated.
    if partitions.iter().all(is_complete) {
        return Plan::default();
    }
    let mut layout = Layout::new(nodes, partitions);
    let unplaced = repair::repair(&mut layout, partitions);
    layout.into_plan(partitions, unplaced)
}

/// Plans moving replicas off a node until its disk is less than 75 % full. Partitions of unknown size stay.
pub fn relieve_disk(nodes: &[Node], partitions: &[Partition], full: NodeId) -> Plan {
    let mut layout = Layout::new(nodes, partitions);
    relief::relieve(&mut layout, full);
    layout.into_plan(partitions, Vec::new())
}

/// Runs only the last step of [`plan`], which copies no data. A partition for which `is_fixed` holds is counted, but
/// keeps its leader.
pub fn balance_leaders(
    nodes: &[Node],
    partitions: &[Partition],
    is_fixed: impl Fn(&Partition) -> bool,
) -> Plan {
    let mut partitions = partitions.to_vec();
    for partition in partitions.iter_mut().filter(|partition| is_fixed(partition)) {
        partition.replicas.truncate(1);
    }
    let mut layout = Layout::new(nodes, &partitions);
    leaders::balance(&mut layout);
    layout.into_plan(&partitions, Vec::new())
}

/// Plans the reassignments, and reports the partitions that cannot be placed.
///
/// Any input is accepted: a duplicate node counts once, a replica on a node that is not in `nodes` counts as lost, and
/// a replication factor of zero counts as one.
pub fn plan(nodes: &[Node], partitions: &[Partition]) -> Plan {
    let mut layout = Layout::new(nodes, partitions);
    // The second round usually changes nothing. It is needed if a later step unblocks an earlier one, for example by
    // freeing space on a disk that was too full. The loop ends because every round but the last adds replicas, adds
    // racks or reduces the imbalance, and none reverts that progress.
    loop {
        let before = layout.begin_round();
        let unplaced = repair::repair(&mut layout, partitions);
        repair::spread_over_racks(&mut layout);
        counts::balance(&mut layout);
        leaders::balance(&mut layout);
        if layout.lists() == before {
            return layout.into_plan(partitions, unplaced);
        }
    }
}
