//! The text lines about applied changes, and the client that they name.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::RequestHeader;
use chronik_security::Principal;

use super::event::Actor;

/// The maximum number of characters logged of a client id, which can be 32 KB long.
const CLIENT_ID_CHARS_MAX: usize = 100;

/// The logger for a kind of change.
#[derive(Clone, Copy)]
pub(crate) enum Logger {
    Security,
    Topics,
    Configs,
    Schemas,
}

impl Logger {
    pub(crate) fn log(self, line: &str) {
        match self {
            Self::Security => tracing::info!(target: "audit", "{line}"),
            Self::Topics => tracing::info!(target: "audit::topics", "{line}"),
            Self::Configs => tracing::info!(target: "audit::configs", "{line}"),
            Self::Schemas => tracing::info!(target: "audit::schemas", "{line}"),
        }
    }
}

/// The sender of a request. Displays as `client 'admin-1' at 10.0.0.7:50312`, prefixed with `User:alice, ` if the
/// client is authenticated.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    principal: Arc<Principal>,
    client_id: String,
    address: SocketAddr,
    pub(crate) api_key: ApiKey,
}

impl Requester {
    pub(crate) fn new(principal: Arc<Principal>, address: SocketAddr, header: &RequestHeader) -> Self {
        let client_id = header.client_id.as_deref().unwrap_or_default();
        let client_id = client_id.chars().take(CLIENT_ID_CHARS_MAX).flat_map(char::escape_debug).collect();
        Self { principal, client_id, address, api_key: header.api_key }
    }

    pub(crate) fn actor(&self) -> Actor<'_> {
        (&self.principal, self.address.ip())
    }

    /// Logs a change that has been applied.
    pub(crate) fn log(&self, logger: Logger, change: &str) {
        logger.log(&format!("{change} for {self}"));
    }
}

impl fmt::Display for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self.principal != Principal::anonymous() {
            write!(f, "{}, ", self.principal)?;
        }
        write!(f, "client '{}' at {}", self.client_id, self.address)
    }
}
