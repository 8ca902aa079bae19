//! What can go wrong between a client and a node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::FrameError;
use thiserror::Error;

use crate::address::Address;

/// Why a node gave no answer. Each says what was attempted, where, and what may help.
#[derive(Debug, Error)]
pub enum ClientError {
    /// There is nothing to connect to.
    #[error("there is no address to connect to")]
    NoAddress,
    /// The name has no address.
    #[error("the name {} is not known here", address.host)]
    Unknown {
        /// What was to be reached.
        address: Address,
    },
    /// Nobody accepted the connection.
    #[error("{address} cannot be reached: {}", plain(source))]
    Connect {
        /// What was to be reached.
        address: Address,
        /// What the operating system says.
        #[source]
        source: io::Error,
    },
    /// The port is of another protocol.
    #[error("{address} speaks {protocol}; clients of Kafka use another port, mostly 9092")]
    Speaks {
        /// What was asked.
        address: Address,
        /// What it speaks.
        protocol: &'static str,
    },
    /// The client was not let in.
    #[error("{address} does not let this client in: {reason}")]
    NotLetIn {
        /// What was asked.
        address: Address,
        /// What the node said, or what is wrong with its answer.
        reason: String,
    },
    /// The connection ended before the answer.
    #[error(
        "{address} closed the connection instead of answering {request}; is this the port for clients, and do they have to log \
         in there (--command-config)?"
    )]
    Closed {
        /// What was asked.
        address: Address,
        /// What for.
        request: &'static str,
    },
    /// The connection broke.
    #[error("the connection to {address} broke during {request}: {}", plain(source))]
    Broken {
        /// What was asked.
        address: Address,
        /// What for.
        request: &'static str,
        /// What the operating system says.
        #[source]
        source: io::Error,
    },
    /// The answer took too long.
    #[error("{address} did not answer {request} within {} s", seconds(*limit))]
    Timeout {
        /// What was asked.
        address: Address,
        /// What for.
        request: &'static str,
        /// How long it had.
        limit: Duration,
    },
    /// The node does not know such a request, or no version of it that this client speaks.
    #[error("{address} does not offer {api_key} in a version that this client speaks")]
    Unsupported {
        /// What was asked.
        address: Address,
        /// The API.
        api_key: ApiKey,
    },
    /// The answer, or the request, is not what the protocol says.
    #[error("{address} and this client do not understand each other about {request}")]
    Protocol {
        /// What was asked.
        address: Address,
        /// What for.
        request: &'static str,
        /// What is wrong.
        #[source]
        source: Box<FrameError>,
    },
    /// The answer is longer than any should be.
    #[error("{address} announced an answer of {length} bytes to {request}, which cannot be")]
    Length {
        /// What was asked.
        address: Address,
        /// What for.
        request: &'static str,
        /// The length that it announced.
        length: i32,
    },
    /// A node that the cluster names cannot be asked at the address that it advertises.
    #[error("node {node} cannot be reached at {address}, where it sends its clients: {}", source.cause())]
    Advertised {
        /// The node.
        node: i32,
        /// Its advertised address.
        address: Address,
        /// What went wrong.
        #[source]
        source: Box<Self>,
    },
    /// The node has been asked before, within the same deadline.
    #[error(transparent)]
    Again(Arc<Self>),
    /// The cluster does not name that node.
    #[error("node {0} is away")]
    NodeAway(i32),
}

impl ClientError {
    /// What went wrong, without saying again where.
    fn cause(&self) -> String {
        if let Self::Connect { source, .. } = self { plain(source) } else { self.to_string() }
    }

    /// Whether the node never saw the request, so that another may be asked.
    pub fn is_unsent(&self) -> bool {
        match self {
            Self::NoAddress
            | Self::Unknown { .. }
            | Self::Connect { .. }
            | Self::Advertised { .. }
            | Self::NodeAway(_) => true,
            Self::Again(error) => error.is_unsent(),
            Self::Speaks { .. }
            | Self::Closed { .. }
            | Self::Broken { .. }
            | Self::Timeout { .. }
            | Self::Unsupported { .. }
            | Self::NotLetIn { .. }
            | Self::Protocol { .. }
            | Self::Length { .. } => false,
        }
    }

    /// Whether no node answered, as opposed to an answer that says no.
    pub fn is_silence(&self) -> bool {
        match self {
            Self::NoAddress
            | Self::Unknown { .. }
            | Self::Connect { .. }
            | Self::Closed { .. }
            | Self::Broken { .. }
            | Self::Timeout { .. }
            | Self::NodeAway(_)
            | Self::Speaks { .. } => true,
            Self::Advertised { source, .. } => source.is_silence(),
            Self::Again(error) => error.is_silence(),
            Self::Unsupported { .. }
            | Self::NotLetIn { .. }
            | Self::Protocol { .. }
            | Self::Length { .. } => false,
        }
    }
}

/// What the operating system says, without its number.
fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_lowercase(),
        None => text,
    }
}

fn seconds(limit: Duration) -> String {
    let tenths = limit.as_millis().div_ceil(100);
    if tenths.is_multiple_of(10) {
        (tenths / 10).to_string()
    } else {
        format!("{}.{}", tenths / 10, tenths % 10)
    }
}
