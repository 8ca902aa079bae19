//! Records: reading them in the order of their times, the last of them, and writing new ones.

mod base64;
mod decode;
mod json;
mod producer;
mod reader;
mod tail;

use std::sync::Arc;

use bytes::Bytes;
use chronik_types::TimestampMs;

pub use producer::{BATCH_BYTES_MAX, NewRecord, Producer, Sent};
pub use reader::{Range, Reader};
pub use tail::last_records;

/// A header of a record. Names may be there twice.
pub type RecordHeader = (Bytes, Option<Bytes>);

/// A record as it lies in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: i32,
    /// Its place there.
    pub offset: i64,
    /// Its time; −1 where it has none.
    pub timestamp: TimestampMs,
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value; `None` is a tombstone, and no empty text.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<RecordHeader>,
}
