//! Which replicas and leaders move when a node joins, leaves or is gone for good, or partitions have too few replicas.
//!
//! [`plan`] takes nodes and partitions, and gives the lists of replicas that are to be, in the order in which they are to be
//! reached. It proposes nothing, looks at no clock and draws no number: the same input, in any order, gives the same plan,
//! and a plan for its own result is always empty. That is what keeps a cluster at rest.
//!
//! It goes through four steps, and none undoes what one before it has reached:
//! 1. Safety: replicas on nodes that leave or are gone get others in their place, and there are as many as are wanted.
//! 2. Racks: each partition stands in as many racks as it has replicas, or in all.
//! 3. Counts: all nodes have equally many replicas, or one more.
//! 4. Leads: the same for how many partitions a node is to lead. Lists are reordered, and nothing is copied.
//!
//! For example nodes 1 to 3 hold `[1,2,3]`, `[2,3,1]`, `[3,1,2]` and `[1,2,3]`, which is 4 replicas each, and node 4 joins.
//! 12 replicas on 4 nodes are 3 each, so that nodes 1, 2 and 3 each give one to node 4, of partitions of their own.

mod describe;
mod disks;
mod joining;
mod layout;
mod leads;
mod level;
mod observed;
mod relief;
mod repair;
mod types;
mod way;

pub use describe::{Cause, Summary};
pub use disks::DiskReport;
pub use joining::{NODES_JOINING_CONFIG, joining, list_joining};
pub use observed::{Observed, Reports};
pub use relief::full_disks;
pub use types::{Disk, Lead, Move, Node, NodeState, Partition, Plan, Reason, Unplaced};

use std::collections::BTreeSet;

use chronik_types::NodeId;

use layout::Layout;

/// The first step of [`plan`] alone, which is urgent where a node is gone: what is to move so that there are as many replicas as are wanted.
pub fn repair(nodes: &[Node], partitions: &[Partition]) -> Plan {
    let staying: BTreeSet<NodeId> =
        nodes.iter().filter(|node| node.state <= NodeState::Keeps).map(|node| node.id).collect();
    let is_whole = |partition: &Partition| {
        partition.wanted <= partition.replicas.len()
            && partition.replicas.iter().all(|node| staying.contains(node))
    };
    // Mostly there is nothing to do, and that is seen at a glance.
    if partitions.iter().all(is_whole) {
        return Plan::default();
    }
    let mut layout = Layout::new(nodes, partitions);
    let unplaced = repair::repair(&mut layout, partitions);
    layout.into_plan(partitions, unplaced)
}

/// What is to move off a node until its disk is less than 75 % full. Partitions of unknown size stay.
pub fn relieve(nodes: &[Node], partitions: &[Partition], full: NodeId) -> Plan {
    let mut layout = Layout::new(nodes, partitions);
    relief::relieve(&mut layout, full);
    layout.into_plan(partitions, Vec::new())
}

/// The last step of [`plan`] alone, which copies nothing. The lead of a partition that `is_fixed` counts, and stays.
pub fn level_leads(nodes: &[Node], partitions: &[Partition], is_fixed: impl Fn(&Partition) -> bool) -> Plan {
    let mut partitions = partitions.to_vec();
    for partition in partitions.iter_mut().filter(|partition| is_fixed(partition)) {
        partition.replicas.truncate(1);
    }
    let mut layout = Layout::new(nodes, &partitions);
    leads::level(&mut layout);
    layout.into_plan(&partitions, Vec::new())
}

/// What is to move, and what cannot be placed. Total: nodes that are named twice count once, replicas on nodes that are not
/// among `nodes` are gone, and a partition that wants no replica wants one.
pub fn plan(nodes: &[Node], partitions: &[Partition]) -> Plan {
    let mut layout = Layout::new(nodes, partitions);
    // Mostly the second round finds nothing. It is needed where a later step makes way for an earlier one: a disk that was too full
    // for a replica has room once another has left it. Each round but the last brings more replicas, more racks or more even
    // counts, and takes nothing of it back, so that there is a last one.
    loop {
        let before = layout.begin_round();
        let unplaced = repair::repair(&mut layout, partitions);
        repair::spread_over_racks(&mut layout);
        level::level(&mut layout);
        leads::level(&mut layout);
        if layout.lists() == before {
            return layout.into_plan(partitions, unplaced);
        }
    }
}
