//! A hand-written Produce codec for the hot path. Record data is split off the request frame without copying.
//!
//! The generated messages with the same names are equivalent, and tests compare the two codecs.

mod cursor;
mod request;
mod response;

pub use request::{ProducePartition, ProduceRequest, ProduceTopic};
pub use response::{ProducePartitionResponse, ProduceResponse, ProduceTopicResponse, RecordError};

pub use crate::topic_ref::{LeaderIdAndEpoch, NodeEndpoint, TOPIC_ID_VERSION, TopicRef};
