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

/// The metadata state machine: the image, and the commands that change it.
pub mod metadata {
    pub use chronik_metadata::*;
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
