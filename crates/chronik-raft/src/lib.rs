//! The metadata log as one Raft group: elections, replication, its files on disk.
//!
//! What its entries mean is `chronik-metadata`'s: a [`RaftHandle`] is the [`chronik_metadata::MetadataLog`] of a node.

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
