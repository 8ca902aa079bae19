//! Requests that one node passes on to another. They carry who has asked, and not the rights of the node: it stands in the place of the
//! client's id, as in `10.0.0.7 User:alice`.

use std::net::{IpAddr, Ipv4Addr};

use chronik_security::{Asker, Principal};

use crate::context::RequestContext;

/// The client id under which a request is passed on.
pub(crate) fn client_id(context: &RequestContext) -> String {
    let connection = &context.connection;
    format!("{} {}", connection.peer.ip().to_canonical(), connection.principal())
}

/// Who has asked the other node. Where that did not say so, nobody in particular.
pub(super) fn asker(context: &RequestContext) -> Asker {
    let named = context.header.client_id.as_deref().and_then(|id| {
        let (host, principal) = id.split_once(' ')?;
        Some(Asker::new(Principal::parse(principal)?, host.parse().ok()?))
    });
    named.unwrap_or_else(|| Asker::new(Principal::anonymous(), IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}
