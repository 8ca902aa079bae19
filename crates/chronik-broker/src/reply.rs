//! The types that carry a response from the broker to the network layer.

mod record_memory;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::DiskFile;
use smallvec::SmallVec;

pub(crate) use record_memory::{RecordLease, RecordMemory};

/// Receives the reply to one request. It is called at most once, at any time and from any thread, and never blocks.
/// Dropping it without a reply closes the connection.
pub type Responder = Box<dyn FnOnce(Reply) + Send>;

/// The reply to one request.
#[derive(Debug)]
pub enum Reply {
    /// Send this response, in request order.
    Response(Response),
    /// Send this response and then close the connection. The string is the reason to log.
    Last(Response, String),
    /// Send nothing (Produce with `acks=0`).
    Nothing,
    /// Close the connection after all earlier responses are sent. The string is the reason to log.
    Close(String),
}

/// A complete response frame, including its 4-byte length prefix, as a sequence of parts.
#[derive(Debug, Default)]
pub struct Response {
    /// The parts, in order. Only a response with records has more than one.
    pub parts: SmallVec<ResponsePart, 1>,
}

impl Response {
    /// The length of all parts in bytes.
    pub fn len_bytes(&self) -> u64 {
        self.parts.iter().map(ResponsePart::len_bytes).sum()
    }
}

impl From<Bytes> for Response {
    fn from(bytes: Bytes) -> Self {
        Self { parts: SmallVec::from([ResponsePart::Bytes(bytes)]) }
    }
}

/// One part of a response.
#[derive(Clone)]
pub enum ResponsePart {
    /// Shared bytes in memory.
    Bytes(Bytes),
    /// An immutable region of a segment file. It stays readable even if the segment is deleted.
    File {
        /// The file.
        file: Arc<dyn DiskFile>,
        /// Where the region starts, in bytes.
        position: u64,
        /// The region's length, in bytes.
        len_bytes: u64,
    },
}

impl ResponsePart {
    /// The part's length in bytes.
    pub fn len_bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { len_bytes, .. } => *len_bytes,
        }
    }
}

impl fmt::Debug for ResponsePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "Bytes({})", bytes.len()),
            Self::File { position, len_bytes, .. } => write!(f, "File({position}+{len_bytes})"),
        }
    }
}
