//! The client's errors.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::FrameError;
use thiserror::Error;

use crate::address::Address;

/// The protocols of a Kafka port, in [`ClientError::Speaks`].
pub(crate) const TLS: &str = "TLS";
pub(crate) const PLAINTEXT: &str = "plaintext, not TLS";

/// The reason a request to a node failed.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The list of bootstrap addresses is empty.
    #[error("no bootstrap address to connect to")]
    NoAddress,
    /// The host name cannot be resolved.
    #[error("cannot resolve host name {}", address.host)]
    Unknown {
        /// The node's address.
        address: Address,
    },
    /// The connection could not be established.
    #[error("cannot connect to {address}: {}", without_errno(source))]
    Connect {
        /// The node's address.
        address: Address,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The port serves another protocol.
    #[error("{address} speaks {protocol}; {}", protocol_remedy(protocol))]
    Speaks {
        /// The node's address.
        address: Address,
        /// The detected protocol.
        protocol: &'static str,
    },
    /// Authentication failed.
    #[error("cannot authenticate to {address}: {reason}")]
    NotLetIn {
        /// The node's address.
        address: Address,
        /// The node's error message, or the problem with its response.
        reason: String,
    },
    /// The node closed the connection without responding.
    #[error(
        "{address} closed the connection without responding to {request}; check that this is the client port \
         and whether it requires authentication (--command-config)"
    )]
    Closed {
        /// The node's address.
        address: Address,
        /// The request name.
        request: &'static str,
    },
    /// The connection failed during a request.
    #[error("the connection to {address} failed during {request}: {}", without_errno(source))]
    Broken {
        /// The node's address.
        address: Address,
        /// The request name.
        request: &'static str,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The request timed out.
    #[error("{address} did not respond to {request} within {} s", seconds(*limit))]
    Timeout {
        /// The node's address.
        address: Address,
        /// The request name.
        request: &'static str,
        /// The timeout.
        limit: Duration,
    },
    /// The node supports no version of the API that this client does.
    #[error("{address} does not support {api_key} in any version that this client uses")]
    Unsupported {
        /// The node's address.
        address: Address,
        /// The API.
        api_key: ApiKey,
    },
    /// The request cannot be encoded, or the response cannot be decoded.
    #[error("protocol error with {address}: cannot encode the {request} request or decode its response")]
    Protocol {
        /// The node's address.
        address: Address,
        /// The request name.
        request: &'static str,
        /// The codec error.
        #[source]
        source: Box<FrameError>,
    },
    /// The response length is negative or exceeds the limit.
    #[error("{address} sent a {request} response with an invalid length of {length} bytes")]
    Length {
        /// The node's address.
        address: Address,
        /// The request name.
        request: &'static str,
        /// The announced length.
        length: i32,
    },
    /// A node is unreachable at its advertised address.
    #[error("cannot connect to node {node} at its advertised address {address}: {}", source.cause())]
    Advertised {
        /// The node id.
        node: i32,
        /// The advertised address.
        address: Address,
        /// The underlying error.
        #[source]
        source: Box<Self>,
    },
    /// A node's cached error, which is returned for further requests under the same deadline.
    #[error(transparent)]
    Again(Arc<Self>),
    /// The metadata does not list the node.
    #[error("node {0} is offline")]
    NodeAway(i32),
}

impl ClientError {
    /// Describes the cause without repeating the address.
    pub(crate) fn cause(&self) -> String {
        if let Self::Connect { source, .. } = self { without_errno(source) } else { self.to_string() }
    }

    /// Returns whether the request was never sent, so that it is safe to send it to another node.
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

    /// Returns whether the protocol cannot express the request, as if a name is too long.
    pub fn is_unencodable(&self) -> bool {
        matches!(self, Self::Protocol { source, .. } if matches!(**source, FrameError::Encode { .. }))
    }

    /// Returns whether no broker responded, as opposed to rejecting the request or sending an invalid response.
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

fn protocol_remedy(protocol: &str) -> &'static str {
    match protocol {
        TLS => "set security.protocol to SSL or SASL_SSL in --command-config",
        PLAINTEXT => "set security.protocol to PLAINTEXT or SASL_PLAINTEXT in --command-config",
        _ => "Kafka clients use a different port, usually 9092",
    }
}

/// Formats an I/O error without its error number, and a TLS error with its remedy.
fn without_errno(error: &io::Error) -> String {
    let text = chronik_tls::explain(error);
    match text.split_once(" (os error") {
        Some((message, _)) => message.to_lowercase(),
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
