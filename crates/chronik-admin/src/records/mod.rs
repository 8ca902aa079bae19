//! Reads records in timestamp order, reads the latest records, produces records, and replays dead letters.

mod base64;
mod dead_letter;
mod decode;
mod display;
mod filter;
mod isolation;
mod json;
mod partitioner;
mod producer;
mod reader;
mod replay;
mod retention;
mod sample;
mod tail;
mod topic_rules;
mod write_check;

use std::sync::Arc;

use bytes::Bytes;
use chronik_types::TimestampMs;

pub use dead_letter::{dead_letter_origin, dead_letter_partition, is_share_letter, with_error_headers};
pub(crate) use decode::{Aborted, copy as copy_record};
pub use display::{hex, is_binary, schema_id};
pub use filter::Filter;
pub use isolation::{HeldBack, Isolation};
pub use partitioner::Partitioner;
pub use producer::{BATCH_BYTES_MAX, NewRecord, Producer, RecordMetadata, init_producer};
pub use reader::{Range, Reader};
pub use replay::{
    IncompleteReplay, OffsetRanges, Originals, PlannedReplay, Replay, ReplayOptions, ReplayPlan,
    ReplayProgress,
};
pub use retention::TimestampCheck;
pub use tail::last_records;
pub use write_check::{PartitionSource, WriteCheck, WriteTool};

/// A record header. Names may repeat.
pub type RecordHeader = (Bytes, Option<Bytes>);

/// A record read from a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The timestamp, or -1 if the record has none.
    pub timestamp: TimestampMs,
    /// The key.
    pub key: Option<Bytes>,
    /// The value. `None` is a tombstone, which differs from an empty value.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<RecordHeader>,
}
