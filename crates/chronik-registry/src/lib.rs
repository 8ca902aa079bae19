//! The schema registry as a pure state machine.
//!
//! Every node replays the registry's topic into a [`State`]. An [`Operation`] is a request of Confluent's REST API. It
//! reads a state, and returns a response or the records to append. Records take effect only through [`State::apply`],
//! and the state does not depend on whether the topic has been compacted.

mod annotations;
mod api;
mod batch;
mod cache;
mod config;
mod content;
mod counters;
mod error;
mod lenient;
mod names;
mod record;
mod references;
mod route;
mod state;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use cache::SchemaCache;
pub use counters::CountersValue;
pub use names::acl_topic;
pub use route::Operation;
pub use state::State;

/// The size of a request's body, in bytes.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The size of a list of schemas in a response, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The size of a new schema's stored text, and of a config, in bytes.
pub const TEXT_BYTES_MAX: usize = 1_000_000;
/// The size of a new subject's qualified name, in bytes.
pub const SUBJECT_BYTES_MAX: usize = 1_024;
/// The ids that each context skips after the log may have lost records.
pub const IDS_SKIPPED_PER_LOSS: i64 = 100_000;
/// The name of the default context.
pub const DEFAULT_CONTEXT: &str = ".";

/// A request of the REST API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The HTTP method.
    pub method: String,
    /// The path and the query, percent-encoded.
    pub target: String,
    /// JSON, or nothing.
    pub body: Bytes,
}

/// A response of the REST API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// JSON, or a schema's text.
    pub body: Bytes,
}

impl Response {
    /// `{"error_code", "message"}`. The first three digits of `code` are the status.
    pub fn error(code: u32, message: &str) -> Self {
        let body = serde_json::json!({ "error_code": code, "message": message }).to_string().into();
        let status = code.to_string().get(..3).and_then(|digits| digits.parse().ok());
        Self { status: status.unwrap_or(500), body }
    }
}

/// A record of the registry's topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// Why a record of the topic was skipped.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Skipped(pub String);

/// The size of a [`State`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The subjects with a version that is not deleted.
    pub subjects: u64,
    /// The ids, in all contexts.
    pub schemas: u64,
    /// The memory of the stored schemas, versions, configs, modes and deleted ids, which the limit applies to.
    pub stored_bytes: u64,
    /// The records that were skipped.
    pub skipped_records: u64,
}

/// What a request does with a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads schemas, configs or modes: DESCRIBE.
    Read,
    /// Registers a schema: WRITE.
    Register,
    /// Deletes a version or the subject: DELETE.
    Delete,
    /// Changes a config or a mode: `ALTER_CONFIGS`.
    Configure,
}

/// The ACLs of a caller. A subject is its qualified name: `orders-value`, or `:.context:orders-value`.
pub trait Permissions {
    /// Whether the request may proceed. A denial is logged and counted.
    fn authorize(&self, action: Action, subject: &str) -> bool;
    /// Whether the caller may read a subject. Nothing is logged, so use it to filter.
    fn is_visible(&self, subject: &str) -> bool;
    /// Whether the caller may make global changes and import: `ALTER_CONFIGS` on the cluster.
    fn authorize_cluster(&self) -> bool;
}

/// How often a log may have lost acknowledged records: in restores, failovers of a link and unclean elections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Identifies the log. A mirror has another id than its source, and its count starts at 0.
    pub log_id: String,
    /// The number of losses.
    pub count: u64,
    /// Advances by at least [`IDS_SKIPPED_PER_LOSS`] when the cluster starts on copies of its directories, and by more
    /// the later that happens. Otherwise it advances slowly, if at all.
    pub copy_position: i64,
}

/// Who may append to the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The caller of [`Operation::execute`]. Its state has every record of the log.
    Local(Losses),
    /// Another node, or this one after it has become the only writer.
    Remote,
    /// No node. The text gives the cause and the remedy.
    ReadOnly(String),
}

/// The inputs of an operation.
pub struct Environment<'a> {
    /// The registry's contents.
    pub state: &'a State,
    /// Parsed schemas.
    pub cache: &'a SchemaCache,
    /// The caller's ACLs.
    pub permissions: &'a dyn Permissions,
    /// Who may append.
    pub writer: &'a Writer,
    /// Called with the `stored_bytes` that a change would lead to, if it adds any. The error names the limit.
    pub check_size: &'a dyn Fn(u64) -> Result<(), String>,
    /// Whether a node runs 0.4.0. Responses then have the GUIDs that it resolves too.
    pub has_release_4_node: bool,
    /// For `/v1/metadata/id`.
    pub cluster_id: &'a str,
    /// The wall-clock time.
    pub now_ms: i64,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing changes.
    Respond(Response),
    /// The operation changes the registry, so the writer must execute it. Only with [`Writer::Remote`].
    NeedsWriter,
    /// Append the records as one batch, and respond once it is committed. Only with [`Writer::Local`].
    Write {
        /// The records, in order.
        records: Vec<Record>,
        /// The response after the commit.
        response: Response,
        /// For the audit log, such as `Registered version 2 of subject 'a' with id 7`. Names are escaped.
        summary: String,
    },
}
