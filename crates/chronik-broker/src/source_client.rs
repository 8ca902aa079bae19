//! The client interface for requests from this broker to the source cluster of a link.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

/// One of the connections to a broker of the source. A fetch may be parked there, so it has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceChannel {
    /// Fetches of records.
    Records,
    /// Requests for groups and their offsets.
    Groups,
    /// Requests for the offsets of single groups, which need not wait for the responses to earlier ones.
    Offsets(usize),
    /// All other requests.
    Control,
}

/// Called once with the response frame, without its length prefix, or with one line that names the cause of the failure
/// and contains no credential. It does not block.
pub type SourceCallback = Box<dyn FnOnce(Result<Bytes, String>) + Send>;

/// Sends requests to the brokers of one source. Dropping it closes its connections.
pub trait SourceClient: Send + Sync {
    /// Sends a complete frame, including its length prefix, after connecting and authenticating if necessary. Requests to
    /// one address on one channel are sent in order. Never blocks, and every call ends within a deadline of
    /// the implementation.
    fn call(&self, address: &(String, u16), channel: SourceChannel, frame: Bytes, done: SourceCallback);

    /// Returns the milliseconds between the first and the last byte of a channel's latest response.
    fn transfer_ms(&self, _address: &(String, u16), _channel: SourceChannel) -> u64 {
        0
    }
}

/// Creates the clients of links.
pub trait SourceConnector: Send + Sync {
    /// Creates a client from a link's settings, without connecting. The error names the setting, but not its value.
    fn open(&self, settings: &BTreeMap<String, Vec<u8>>) -> Result<Arc<dyn SourceClient>, String>;
}
