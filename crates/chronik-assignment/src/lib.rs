//! Round-robin assignment of partition replicas to brokers.
//!
//! - [`assign`] is the basic rule: replica *r* of partition *p* is broker *(p + r) mod n*.
//! - [`cluster::assign`] applies the same rule in a running cluster: it spreads small topics and allows for offline
//!   brokers.
//! - [`cluster::assign_spread`] also varies each leader's followers. The controller uses it.
//! - [`validate_manual`] checks an assignment that a client supplies.
//!
//! If every broker has a rack and there are at least two racks, the replicas of a partition are spread over as many
//! racks as possible.
//!
//! All functions are pure. The same brokers and the same request give the same assignment on every node.

pub mod cluster;
mod manual;
mod ring;
mod round_robin;
mod spread;

pub use manual::validate_manual;
pub use round_robin::{assign, clamp_replication_factor};

use chronik_types::{ErrorCode, NodeId};
use thiserror::Error;

/// A live broker that can receive replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// The node id.
    pub node: NodeId,
    /// The rack, if one is configured.
    pub rack: Option<String>,
}

impl Candidate {
    /// Returns a candidate that has no rack.
    pub fn without_rack(node: NodeId) -> Self {
        Self { node, rack: None }
    }
}

/// Why partitions cannot be assigned as requested. The text is returned to the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AssignmentError {
    /// The replication factor is less than 1.
    #[error("the replication factor must be at least 1, not {asked}")]
    ReplicationFactorTooSmall {
        /// The requested replication factor.
        asked: i32,
    },
    /// There are fewer live brokers than replicas.
    #[error("the replication factor {asked} is larger than the number of live brokers, {live_count}")]
    ReplicationFactorTooLarge {
        /// The requested replication factor.
        asked: i32,
        /// The number of live brokers.
        live_count: usize,
    },
    /// A partition number would be negative or exceed `i32::MAX`.
    #[error("cannot assign {count} partitions starting at partition {first}: the range is invalid")]
    InvalidPartitionCount {
        /// The first requested partition.
        first: i32,
        /// The requested number of partitions.
        count: i32,
    },
    /// A partition's list of replicas is empty.
    #[error("partition {partition} has no replicas")]
    NoReplicas {
        /// The partition.
        partition: i32,
    },
    /// A node appears twice in a replica list.
    #[error("partition {partition} has node {node} more than once among its replicas")]
    DuplicateReplica {
        /// The partition.
        partition: i32,
        /// The node.
        node: NodeId,
    },
    /// A replica is not a registered broker.
    #[error("partition {partition} is assigned to node {node}, which is not a registered broker")]
    UnknownBroker {
        /// The partition.
        partition: i32,
        /// The node.
        node: NodeId,
    },
    /// No replica of a partition is on an active broker.
    #[error("all replicas of partition {partition} are on brokers that are fenced or shutting down")]
    NoLiveReplica {
        /// The partition.
        partition: i32,
    },
    /// The replica lists differ in length.
    #[error("partition {partition} has {found} replicas, but the other partitions have {expected}")]
    UnevenReplicas {
        /// The partition.
        partition: i32,
        /// Its number of replicas.
        found: usize,
        /// The number of replicas of the partitions before it.
        expected: usize,
    },
    /// A partition number is missing or repeated.
    #[error("partitions must be numbered consecutively from {first}, but found partition {partition}")]
    NotConsecutive {
        /// The expected first partition.
        first: i32,
        /// The first partition that breaks the sequence.
        partition: i32,
    },
}

impl AssignmentError {
    /// Returns the Kafka error code for the response.
    pub const fn error_code(&self) -> ErrorCode {
        match self {
            Self::ReplicationFactorTooSmall { .. } | Self::ReplicationFactorTooLarge { .. } => {
                ErrorCode::InvalidReplicationFactor
            }
            Self::InvalidPartitionCount { .. } => ErrorCode::InvalidPartitions,
            Self::NoReplicas { .. }
            | Self::DuplicateReplica { .. }
            | Self::UnknownBroker { .. }
            | Self::NoLiveReplica { .. }
            | Self::UnevenReplicas { .. }
            | Self::NotConsecutive { .. } => ErrorCode::InvalidReplicaAssignment,
        }
    }
}
