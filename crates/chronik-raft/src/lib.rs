//! The metadata log as a single Raft group: elections, replication and on-disk storage.
//!
//! `chronik-metadata` defines the entries and the state machine. A [`RaftHandle`] implements
//! [`chronik_metadata::MetadataLog`] for one node.

mod driver;
mod frame;
pub mod inspect;
mod membership;
mod metrics;
mod node;
mod slog_bridge;
mod store;
mod timeouts;
mod transport;
mod wire;
mod writer;

/// The metadata state machine: the image, and the basic commands. `chronik-metadata` has all of them.
pub mod metadata {
    pub use chronik_metadata::{
        AllocateProducerIds, Application, ApplyError, AssignPartition, BatchOutcome, BeginControlledShutdown,
        BrokerImage, COMMANDS_PER_BATCH_MAX, Command, CommandBatch, CommandError, CommandKind, CommandOutput,
        ConfigMap, ConfigResource, CreateTopic, DeleteTopic, Delta, Endpoint, ExpectedConfig,
        FORMAT_VERSION_MAX, FenceBroker, MetadataImage, PartitionChange, PartitionImage,
        REQUESTS_OUTSTANDING_MAX, RegisterBroker, RequestId, SNAPSHOT_VERSION_MAX, SetClusterId, SetConfig,
        SetFormatVersion, SetPartitionLeader, SnapshotError, TopicImage, UnfenceBroker, UpdateIsr,
    };
}

pub use chronik_metadata::{
    Applied, BarrierDone, InMemoryMetadata, LivenessChange, LivenessListener, MetadataListener, MetadataLog,
    ProposalDone, ProposeError, QuorumState, ReplicaState,
};
pub use driver::{RaftDriver, RaftHandle, TICK_MS};
pub use membership::MembershipError;
pub use metrics::{LATENCY_BUCKETS_MS, LatencyHistogram, RaftMetrics};
pub use node::{
    CONTACT_INTERVAL_MS, CONTACT_TIMEOUT_MS, FENCED_HEARTBEAT_MS, FORMER_LEADER_MS, HEARTBEAT_MS,
    LIVENESS_CHECK_MS, Observer, PROPOSAL_BYTES_MAX, QuorumRecovery, RaftConfig, RaftError, RaftNode,
    SESSION_TIMEOUT_MS, StepError,
};
pub use store::{StoreError, is_store_file};
pub use timeouts::{RaftTimeouts, TimeoutError, TimeoutSettings};
pub use transport::{Dropped, NoPeers, PeerMessage, PeerQueue, Transport};
pub use wire::{MESSAGE_BYTES_MAX, WireError};
pub use writer::RaftWriter;
