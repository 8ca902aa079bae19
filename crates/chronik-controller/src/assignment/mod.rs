//! Which nodes hold which partition.
//!
//! Total functions of their arguments: nothing here proposes, looks at a clock or draws a number. The same
//! brokers and the same request give the same placement, on any node and at any time.

mod manual;
mod round_robin;

pub use manual::validate_manual;
pub use round_robin::{Start, assign, clamp_replication_factor};

use chronik_types::{ErrorCode, NodeId};
use thiserror::Error;

/// A broker that partitions can be placed on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// Its node id.
    pub node: NodeId,
    /// The rack that it stands in, where it says so.
    pub rack: Option<String>,
    /// Whether it is in service and stays there, as far as is known. Others may hold replicas and lead nothing yet.
    pub is_active: bool,
}

impl Candidate {
    /// A broker in service that does not say where it stands.
    pub fn without_rack(node: NodeId) -> Self {
        Self { node, rack: None, is_active: true }
    }
}

/// Why partitions cannot be placed as asked; the text is what the client is shown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AssignmentError {
    /// A replication factor below one.
    #[error("the replication factor must be at least 1, not {asked}")]
    ReplicationFactorTooSmall {
        /// The replication factor asked for.
        asked: i32,
    },
    /// There are fewer brokers than replicas.
    #[error(
        "the replication factor {asked} is larger than the number of registered brokers, {registered_count}"
    )]
    ReplicationFactorTooLarge {
        /// The replication factor asked for.
        asked: i32,
        /// The number of registered brokers, those that are away included.
        registered_count: usize,
    },
    /// No broker is in service, so new partitions would have no leader.
    #[error("all brokers are out of service or about to stop: try again when one is back")]
    NoneInService,
    /// A number of partitions that no topic can have.
    #[error("a topic cannot have {count} partitions more")]
    InvalidPartitionCount {
        /// The number of partitions asked for.
        count: i32,
    },
    /// A partition's list of replicas is empty.
    #[error("partition {partition} has no replicas")]
    NoReplicas {
        /// The partition.
        partition: i32,
    },
    /// A node is twice in a partition's list.
    #[error("partition {partition} has node {node} more than once among its replicas")]
    DuplicateReplica {
        /// The partition.
        partition: i32,
        /// The node.
        node: NodeId,
    },
    /// A node in a partition's list is no broker of the cluster.
    #[error("partition {partition} is assigned to node {node}, which is no broker of this cluster")]
    UnknownBroker {
        /// The partition.
        partition: i32,
        /// The node.
        node: NodeId,
    },
    /// None of the nodes in a partition's list is in service.
    #[error("all replicas of partition {partition} are on brokers that are out of service or about to stop")]
    NoLiveReplica {
        /// The partition.
        partition: i32,
    },
    /// The lists differ in length.
    #[error("partition {partition} has {found} replicas, and others have {expected}")]
    UnevenReplicas {
        /// The partition.
        partition: i32,
        /// Its number of replicas.
        found: usize,
        /// The number of replicas of the partitions before it.
        expected: usize,
    },
    /// A partition is missing, or there twice.
    #[error("the assigned partitions must be {first} and up without a gap, and {partition} is out of place")]
    NotConsecutive {
        /// Where the numbers must start.
        first: i32,
        /// The first number out of place.
        partition: i32,
    },
}

impl AssignmentError {
    /// What a Kafka client is told.
    pub const fn error_code(&self) -> ErrorCode {
        match self {
            Self::ReplicationFactorTooSmall { .. }
            | Self::ReplicationFactorTooLarge { .. }
            | Self::NoneInService => ErrorCode::InvalidReplicationFactor,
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
