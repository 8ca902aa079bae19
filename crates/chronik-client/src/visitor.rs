//! How the console of a node asks for a visitor who has logged in there.
//!
//! The console sends [`Visitor::BEGINNING`], proves by TLS with the keys of the nodes that it belongs to the cluster, and names the
//! visitor: two bytes of length, then such as `visitor 10.0.0.7 User:alice`. The requests that follow are the visitor's, for ACLs, quotas
//! and the audit log.

use std::net::IpAddr;

use chronik_security::Principal;

/// Tells the introduction from everything else that nodes say with the same keys.
const TAG: &str = "visitor ";

/// A user of the console.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visitor {
    /// Who has logged in.
    pub principal: Principal,
    /// Where the browser is.
    pub address: IpAddr,
}

impl Visitor {
    /// The first byte of such a connection. No request of Kafka's protocol or of a browser begins with it.
    pub const BEGINNING: u8 = b'V';

    /// The introduction with its length; `None` where the name is too long.
    pub(crate) fn introduction(&self) -> Option<Vec<u8>> {
        let text = format!("{TAG}{} {}", self.address, self.principal);
        Some([&u16::try_from(text.len()).ok()?.to_be_bytes(), text.as_bytes()].concat())
    }

    /// Reads an introduction without its length.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (address, principal) = std::str::from_utf8(bytes).ok()?.strip_prefix(TAG)?.split_once(' ')?;
        Some(Self {
            principal: Principal::user(principal.strip_prefix("User:")?),
            address: address.parse().ok()?,
        })
    }
}
