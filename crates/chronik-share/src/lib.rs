//! Share partitions (KIP-932): what one share group has consumed of one partition.
//!
//! The partition's leader keeps a [`SharePartition`], which tracks the records in flight. A share coordinator keeps its
//! durable part, a [`ShareState`]. This crate does no IO and reads no clock.

mod partition;
mod state;

pub use partition::{
    AcknowledgeError, AcknowledgeType, Acknowledgement, Acquired, Backoff, Batch, DeadLetters, Demand,
    Settings, SharePartition, Version,
};
pub use state::{NO_EPOCH, NO_START_OFFSET, SharePartitionId, ShareState, StateBatch, StateRequest};

/// The maximum length of a member id, which is that of a UUID.
const MEMBER_ID_CHARS_MAX: usize = 36;

/// Whether a member of a share group may have this id.
pub fn is_valid_member_id(id: &str) -> bool {
    !id.trim().is_empty() && id.chars().nth(MEMBER_ID_CHARS_MAX).is_none()
}
