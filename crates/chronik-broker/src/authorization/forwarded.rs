//! Authorization of requests that one node forwards to another.
//!
//! They run with the original client's permissions, not the node's. The client id field carries the client's address
//! and principal, as in `10.0.0.7 User:alice`.

use std::net::{IpAddr, Ipv4Addr};

use chronik_security::{Principal, Requester};

use crate::context::RequestContext;

/// Returns the client id under which to forward a request.
pub(crate) fn client_id(context: &RequestContext) -> String {
    let connection = &context.connection;
    format!("{} {}", connection.peer.ip().to_canonical(), connection.principal())
}

/// Returns the original client of a forwarded request, or the anonymous principal if the client id cannot be parsed.
pub(super) fn original_requester(context: &RequestContext) -> Requester {
    let named = context.header.client_id.as_deref().and_then(|id| {
        let (host, principal) = id.split_once(' ')?;
        Some(Requester::new(Principal::parse(principal)?, host.parse().ok()?))
    });
    named.unwrap_or_else(|| Requester::new(Principal::anonymous(), IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}
