//! Ids, offsets, epochs, timestamps, limits and error codes that all other crates share, the checksum, and the decoder
//! of text files.
//!
//! This crate does not parse requests, read a clock or access a disk. Each quantity that Kafka
//! sends as a plain integer has its own type, so that a leader epoch cannot be passed as a partition epoch.

mod checksum;
mod error_code;
mod ids;
pub mod invariant;
mod limit;
pub mod log_event;
pub mod text;
mod time;
mod topic;

pub use checksum::{checked_text, crc32c, crc32c_append, with_checksum};
pub use error_code::ErrorCode;
pub use ids::{
    BrokerEpoch, LeaderEpoch, LogIndex, NodeId, Offset, PartitionEpoch, PartitionIndex, ProducerEpoch,
    ProducerId, Term,
};
pub use limit::{Limit, LimitKind, LimitReached, Usage};
pub use time::{MonotonicMs, Now, TimestampMs};
pub use topic::{DiskId, TOPIC_NAME_BYTES_MAX, TopicId, TopicNameError, TopicPartition, validate_topic_name};

/// The rack id of a fetch for statistics. In the audit log it is a sample, or no event if a node's console sends it.
pub const COUNTING_RACK: &str = "chronik-count";
/// The rack id with which other clients count records. A node with an audit log then returns no key, value or header, and
/// so has no data access to log. Add no third special rack: a new purpose gets its own API (ADR 89).
pub const OUTLINE_RACK: &str = "chronik-outline";
