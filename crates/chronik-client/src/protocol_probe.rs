//! Finds out whether a node has closed a connection because it does or does not expect TLS.
//!
//! A node does not respond to the wrong protocol, so only a second connection with the other one can tell. That
//! connection carries no credentials.

use std::io::Read as _;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::address::Address;
use crate::connection::Connection;
use crate::deadline::{CONNECT_MAX, Deadline};
use crate::dial::dial;
use crate::error::{ClientError, PLAINTEXT, TLS};
use crate::security::Security;

/// Replaces the error of a connection that was closed at its first request, if the node speaks the other protocol.
pub(crate) fn explain(error: ClientError, security: &Security, deadline: Deadline) -> ClientError {
    let ClientError::Closed { address, request: "ApiVersions" } = &error else { return error };
    let deadline = deadline.at_most(CONNECT_MAX);
    let protocol = if security.has_tls() {
        Connection::open(address, &Security::default(), deadline).ok().map(|_| PLAINTEXT)
    } else {
        (responds_with_tls(address, deadline) == Some(true)).then_some(TLS)
    };
    let address = address.clone();
    protocol.map_or(error, |protocol| ClientError::Speaks { address, protocol })
}

/// Sends the first message of a TLS handshake, and returns whether the response is a TLS handshake or alert.
fn responds_with_tls(address: &Address, deadline: Deadline) -> Option<bool> {
    let builder = ClientConfig::builder_with_provider(chronik_tls::provider(&[]));
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let name = ServerName::try_from(address.host.clone()).ok()?;
    let mut socket = dial(address, deadline).ok()?;
    socket.set_read_timeout(Some(deadline.remaining()?)).ok()?;
    ClientConnection::new(Arc::new(config), name).ok()?.write_tls(&mut socket).ok()?;
    let mut first = [0; 2];
    socket.read_exact(&mut first).ok()?;
    Some(matches!(first, [0x15 | 0x16, 3]))
}
