//! Identifies the client that requested a change, for the log.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use chronik_security::Principal;

use crate::context::RequestContext;

/// The maximum number of characters logged of a client id, which can be 32 KB long.
const CLIENT_ID_CHARS_MAX: usize = 100;

/// The sender of a request. Displays as `client 'admin-1' at 10.0.0.7:50312`, prefixed with `User:alice, ` if the
/// client is authenticated.
#[derive(Clone, Debug)]
pub(super) struct Requester {
    principal: Arc<Principal>,
    client_id: String,
    address: SocketAddr,
}

impl Requester {
    pub(super) fn of(context: &RequestContext) -> Self {
        let client_id = context.header.client_id.as_deref().unwrap_or_default();
        let client_id = client_id.chars().take(CLIENT_ID_CHARS_MAX).flat_map(char::escape_debug).collect();
        Self { principal: context.connection.principal(), client_id, address: context.connection.peer }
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
