//! Authorization of requests that one node forwards to another.
//!
//! They run with the original client's permissions, not the node's. The client id field carries the client's address
//! and [encoded principal](Principal::encode). Until the upgrade is finalized, it has the form of 0.4.0, as in
//! `10.0.0.7 User:alice`. There `User:admin` stands for a super user, so any other client of that name has a prefix.

use std::net::{IpAddr, Ipv4Addr};

use chronik_metadata::ACCESS_FORMAT;
use chronik_security::{Principal, Requester};

use super::AccessControl;
use crate::context::RequestContext;

/// Marks a client that is merely named like the built-in administrator.
const NAMESAKE: &str = "namesake ";

/// Returns the client id under which to forward a request.
pub(crate) fn client_id(access_control: &AccessControl, context: &RequestContext) -> String {
    access_control.encode_caller(&context.connection.principal(), context.connection.peer.ip())
}

impl AccessControl {
    /// Describes a client for another node.
    pub(crate) fn encode_caller(&self, principal: &Principal, host: IpAddr) -> String {
        if ACCESS_FORMAT <= self.cluster.metadata.image().format_version() {
            return format!("{} {}", host.to_canonical(), principal.encode_with_account());
        }
        let user = principal.without_groups();
        encode_for_release_4(&user, host, self.cluster.authorizer.is_super_user(&user))
    }
}

/// Returns the original client of a forwarded request, or the anonymous principal if the client id cannot be parsed.
pub(super) fn original_requester(context: &RequestContext) -> Requester {
    let named = context.header.client_id.as_deref().and_then(decode);
    named.unwrap_or_else(|| Requester::new(Principal::anonymous(), IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}

fn encode_for_release_4(principal: &Principal, host: IpAddr, is_super_user: bool) -> String {
    let is_namesake = !is_super_user && *principal == Principal::user(Principal::ADMIN);
    format!("{}{} {principal}", if is_namesake { NAMESAKE } else { "" }, host.to_canonical())
}

/// Returns the client that another node has described.
pub(crate) fn decode(id: &str) -> Option<Requester> {
    let namesake = id.strip_prefix(NAMESAKE);
    let (host, principal) = namesake.unwrap_or(id).split_once(' ')?;
    let principal =
        if namesake.is_some() { Principal::parse(principal) } else { Principal::decode(principal) }?;
    Some(Requester::new(principal, host.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_preserves_the_principal() {
        let host = IpAddr::from([10, 0, 0, 7]);
        for name in ["alice", "admin", "CN=a b", ""] {
            let principal = Principal::user(name);
            assert_eq!(
                decode(&encode_for_release_4(&principal, host, false)),
                Some(Requester::new(principal, host))
            );
        }
        assert_eq!(encode_for_release_4(&Principal::built_in_admin(), host, true), "10.0.0.7 User:admin");
        assert_eq!(decode("10.0.0.7 User:admin"), Some(Requester::new(Principal::built_in_admin(), host)));
    }
}
