//! What a plan is made from, and what it says.

use std::fmt;

use chronik_types::{NodeId, PartitionIndex, TopicId};

/// A node, as far as a plan is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The rack that it stands in. Racks count only where all nodes that take or keep replicas name theirs.
    pub rack: Option<String>,
    /// Its disk, unless it has not reported yet. Unknown is not full, and not empty either.
    pub disk: Option<Disk>,
    /// What may be done with it.
    pub state: NodeState,
}

/// How much a node's disk holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// What is free.
    pub free_bytes: u64,
    /// All of it.
    pub size_bytes: u64,
}

/// Copies stop while a disk has less than this free, in percent, so none is begun that would get there…
const FREE_PERCENT_MIN: i128 = 5;
/// …but on a large disk this is enough to go on writing.
const FREE_BYTES_ENOUGH: i128 = 10_000_000_000;

/// What is to stay free of a disk of this size, in bytes.
pub(super) fn least_free(size_bytes: i128) -> i128 {
    (size_bytes * FREE_PERCENT_MIN / 100).min(FREE_BYTES_ENOUGH)
}

impl Disk {
    /// Sets room aside for a copy that begins now; false where there is not enough.
    pub fn reserve(&mut self, bytes: u64) -> bool {
        let free = i128::from(self.free_bytes) - i128::from(bytes);
        let is_enough = least_free(self.size_bytes.into()) <= free;
        if is_enough {
            self.free_bytes = self.free_bytes.saturating_sub(bytes);
        }
        is_enough
    }
}

/// What may be done with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// In service: it gets replicas and leads, and gives them.
    Takes,
    /// Left alone, as a node that is away for a moment: it keeps what it has, and gets nothing.
    Keeps,
    /// About to leave the cluster: it is to hold nothing, and others can copy from it until then.
    Leaves,
    /// Gone for good, with all that it held.
    Gone,
}

/// A partition, as far as a plan is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Its topic.
    pub topic: TopicId,
    /// Its number.
    pub index: PartitionIndex,
    /// The nodes that are to hold it, the preferred leader first: where it is being moved, those that it moves to.
    pub replicas: Vec<NodeId>,
    /// How many replicas it is to have. More than these are left alone.
    pub wanted: usize,
    /// The size of its log, where it is known. Unknown is not zero.
    pub bytes: Option<u64>,
    /// What another leader would disturb.
    pub lead: Lead,
}

/// How heavy a partition's lead is: leads are evened out with light ones as far as these go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lead {
    /// Nobody minds another leader.
    #[default]
    Light,
    /// Its topic is placed in turn, `[1,2,3]`, `[2,3,1]`, `[3,1,2]`, and would lose that order.
    InTurn,
    /// Groups or transactions are coordinated where it is led, and are loaded anew by another leader.
    Coordinates,
}

/// What is to be done, and what cannot be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// New lists of replicas, in the order in which they are to be reached, each partition once. Partitions that have lost replicas
    /// come first, of these the ones with the fewest left, then the smallest. So with `[1,2,3]` and `[1,4,5]`, and nodes 1 and 2
    /// gone, the first partition has a single replica left and is copied before the second, whatever their sizes.
    pub moves: Vec<Move>,
    /// Partitions that stay without replicas that they should have, or with some where they should have none.
    pub unplaced: Vec<Unplaced>,
}

/// A partition's new list of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition's topic.
    pub topic: TopicId,
    /// The partition's number.
    pub index: PartitionIndex,
    /// The list as it was.
    pub origin: Vec<NodeId>,
    /// The list that is to be.
    pub target: Vec<NodeId>,
    /// The size of one copy, where it is known.
    pub bytes: Option<u64>,
}

impl Move {
    /// The nodes that get a copy. There are none where only the order changes, or a replica that is not needed goes.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(|node| !self.origin.contains(node))
    }
}

/// A partition that cannot be as it should.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unplaced {
    /// The partition's topic.
    pub topic: TopicId,
    /// The partition's number.
    pub index: PartitionIndex,
    /// How many replicas more it should have on nodes that stay.
    pub missing: usize,
    /// Why it has not.
    pub reason: Reason,
}

/// Why a replica cannot be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// All who held it are gone, and nobody has anything to copy. A new replica would be an empty one.
    NothingLeft,
    /// All nodes that take replicas have one of it.
    TooFewNodes,
    /// There are nodes without one, and their disks are too full.
    DisksFull,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NothingLeft => "all nodes that held it are gone",
            Self::TooFewNodes => "there are too few nodes",
            Self::DisksFull => "the disks of the other nodes are too full",
        })
    }
}
