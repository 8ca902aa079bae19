//! The planner's input and output types.

use std::fmt;

use chronik_types::{NodeId, PartitionIndex, TopicId};

/// The planner's view of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its rack. Racks are used only if all nodes that remain in the cluster have one.
    pub rack: Option<String>,
    /// Its disk; `None` until it has reported. An unknown disk counts as neither full nor empty.
    pub disk: Option<Disk>,
    /// How the planner may use it.
    pub state: NodeState,
}

/// The size and free space of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The free space.
    pub free_bytes: u64,
    /// The total size.
    pub size_bytes: u64,
}

/// Initial syncs pause while a disk has less than this percentage free, so the planner starts none that would reach it.
const FREE_PERCENT_MIN: i128 = 5;
/// On a large disk, this many free bytes suffice instead.
const FREE_BYTES_ENOUGH: i128 = 10_000_000_000;

/// The bytes that must stay free on a disk of this size.
pub(super) fn least_free(size_bytes: i128) -> i128 {
    (size_bytes * FREE_PERCENT_MIN / 100).min(FREE_BYTES_ENOUGH)
}

impl Disk {
    /// Reserves space for a new replica. Returns `false` if there is not enough.
    pub fn reserve(&mut self, bytes: u64) -> bool {
        let free = i128::from(self.free_bytes) - i128::from(bytes);
        let is_enough = least_free(self.size_bytes.into()) <= free;
        if is_enough {
            self.free_bytes = self.free_bytes.saturating_sub(bytes);
        }
        is_enough
    }
}

/// How the planner may use a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// The node can gain and lose replicas and leaderships.
    Active,
    /// The node keeps its replicas and receives none, for example while it is briefly offline.
    Frozen,
    /// The node is being decommissioned. Its replicas must move, and it can still serve as their source.
    Leaving,
    /// The node and its data are permanently lost.
    Gone,
}

/// The planner's view of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Its topic.
    pub topic: TopicId,
    /// Its index.
    pub index: PartitionIndex,
    /// Its replicas, preferred leader first; the target replicas if it is being reassigned.
    pub replicas: Vec<NodeId>,
    /// The desired replica count. Surplus replicas are not removed.
    pub wanted: usize,
    /// The size of its log, if known. An unknown size is not the same as zero.
    pub bytes: Option<u64>,
    /// The cost of changing its leader.
    pub leadership_cost: LeadershipCost,
}

/// The cost of moving a partition's leadership. The planner moves the cheapest ones first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeadershipCost {
    /// A leader change has no side effects.
    #[default]
    Low,
    /// The topic is assigned round-robin (`[1,2,3]`, `[2,3,1]`, `[3,1,2]`) and would lose that order.
    RoundRobin,
    /// The leader is a group or transaction coordinator, and a new leader must reload its state.
    Coordinator,
}

/// The planned reassignments, and the partitions that cannot be placed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The new replica lists in execution order, one per partition. Partitions that have lost replicas come first:
    /// those with the fewest left, then the smallest. With `[1,2,3]` and `[1,4,5]` and nodes 1 and 2 lost, the first
    /// has one replica left and is copied first, regardless of size.
    pub moves: Vec<Move>,
    /// The partitions that still lack replicas, or still have some on leaving or lost nodes.
    pub unplaced: Vec<Unplaced>,
}

/// A planned reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition's topic.
    pub topic: TopicId,
    /// The partition index.
    pub index: PartitionIndex,
    /// The current replicas.
    pub origin: Vec<NodeId>,
    /// The new replicas.
    pub target: Vec<NodeId>,
    /// The size of one replica, if known.
    pub bytes: Option<u64>,
}

impl Move {
    /// The nodes that receive a new replica. Empty if the list is only reordered or shortened.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(|node| !self.origin.contains(node))
    }
}

/// A partition whose replicas cannot all be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unplaced {
    /// The partition's topic.
    pub topic: TopicId,
    /// The partition index.
    pub index: PartitionIndex,
    /// How many replicas it lacks on the remaining nodes.
    pub missing: usize,
    /// The cause.
    pub reason: UnplacedReason,
}

/// Why a replica cannot be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnplacedReason {
    /// All its replicas are lost, so a new replica would have no source and be empty.
    AllReplicasLost,
    /// Every node that can receive replicas already has one.
    TooFewNodes,
    /// The nodes without a replica have too little disk space.
    DisksFull,
}

impl fmt::Display for UnplacedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AllReplicasLost => "all its replicas are lost",
            Self::TooFewNodes => "there are too few nodes",
            Self::DisksFull => "the disks of the other nodes are too full",
        })
    }
}
