//! The entries of the metadata log: batches of commands.
//!
//! They are Protocol Buffers messages, so older nodes ignore added fields. A field that is unsafe to ignore requires a
//! higher format version, which older nodes reject.

use prost::Message;

use crate::records::Command;

/// The maximum number of commands in a batch. A topic with 30,000 partitions needs three per partition, plus one.
pub const COMMANDS_PER_BATCH_MAX: usize = 100_000;

/// One entry of the metadata log: commands that are applied atomically.
#[derive(Clone, PartialEq, Message)]
pub struct CommandBatch {
    /// The batch's format version. A node that does not support it stops.
    #[prost(uint32, tag = "1")]
    pub format_version: u32,
    /// Identifies the request, so that a duplicate is applied only once.
    #[prost(message, optional, tag = "2")]
    pub request_id: Option<RequestId>,
    /// The commands, in order. Each sees the effects of the earlier ones.
    #[prost(message, repeated, tag = "3")]
    pub commands: Vec<Command>,
    /// The sender has completed all its requests below this sequence number, so their outcomes can be discarded.
    #[prost(uint64, tag = "4")]
    pub answered_below: u64,
}

impl CommandBatch {
    /// Creates a batch in format 1, without a request id. Proposing it sets the image's format.
    pub fn new(commands: Vec<Command>) -> Self {
        Self { format_version: 1, request_id: None, commands, answered_below: 0 }
    }

    /// Sets the request id.
    #[must_use]
    pub fn with_request_id(mut self, request_id: RequestId) -> Self {
        self.request_id = Some(request_id);
        self
    }
}

/// Uniquely identifies one request of one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RequestId {
    /// The node that received the request from a client.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// A random number chosen when that node's process started.
    #[prost(fixed64, tag = "2")]
    pub incarnation: u64,
    /// The request's sequence number within that process.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}
