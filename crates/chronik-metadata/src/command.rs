//! Entries of the metadata log: batches of commands.
//!
//! They are Protocol Buffers messages: fields may be added and read by older nodes as absent. What an older node
//! would get wrong by ignoring it comes with a higher format version instead, which the older node refuses.

use prost::Message;

use crate::records::Command;

/// The most commands in one batch: a topic of 30,000 partitions takes three each and one more.
pub const COMMANDS_PER_BATCH_MAX: usize = 100_000;

/// One entry of the metadata log: commands that are applied together or not at all.
#[derive(Clone, PartialEq, Message)]
pub struct CommandBatch {
    /// The format of the batch; a node that does not know it stops rather than guess.
    #[prost(uint32, tag = "1")]
    pub format_version: u32,
    /// Names the request behind the batch, so that one sent twice is applied once.
    #[prost(message, optional, tag = "2")]
    pub request_id: Option<RequestId>,
    /// The commands, in order; each sees what those before it did.
    #[prost(message, repeated, tag = "3")]
    pub commands: Vec<Command>,
    /// Whoever sent the request waits for none of its own requests below this sequence number, so that what they
    /// gave may be forgotten.
    #[prost(uint64, tag = "4")]
    pub answered_below: u64,
}

impl CommandBatch {
    /// A batch without a request id, in the first format. Whoever proposes it gives it the image's.
    pub fn new(commands: Vec<Command>) -> Self {
        Self { format_version: 1, request_id: None, commands, answered_below: 0 }
    }

    /// The same batch under a request id.
    #[must_use]
    pub fn with_request_id(mut self, request_id: RequestId) -> Self {
        self.request_id = Some(request_id);
        self
    }
}

/// Names one request of one process for good.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RequestId {
    /// The node that took the request from its client.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// Drawn at random when that node's process started.
    #[prost(fixed64, tag = "2")]
    pub incarnation: u64,
    /// Counts that process's requests.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}
