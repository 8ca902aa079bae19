//! A hand-written Fetch codec for the hot path. Record data goes from the log to the socket without being copied into
//! the response.
//!
//! The generated messages with the same names are equivalent, and tests compare the two codecs.

mod request;
mod response;

pub use request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
pub use response::{
    AbortedTransaction, EpochEndOffset, FetchPartitionResponse, FetchResponse, FetchTopicResponse, Payload,
    Segment, SnapshotId,
};

pub use crate::topic_ref::{LeaderIdAndEpoch, NodeEndpoint, TOPIC_ID_VERSION, TopicRef};
