//! The handshake with which a node's console acts on behalf of a logged-in console user.
//!
//! The console sends [`Visitor::BEGINNING`] and completes a TLS handshake with the node keys, which proves that it
//! belongs to the cluster. It then identifies the user with a two-byte length and a string such as `visitor 10.0.0.7
//! User:alice`. ACLs, quotas and the audit log attribute all later requests to that user.

use std::net::IpAddr;

use chronik_security::Principal;

/// Distinguishes this message from others that nodes send under the same keys. It is part of the wire format.
const TAG: &str = "visitor ";

/// A user of the console.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visitor {
    /// The authenticated user, with the groups of the session.
    pub principal: Principal,
    /// The browser's IP address.
    pub address: IpAddr,
}

impl Visitor {
    /// The first byte of a console connection. No Kafka or browser request starts with it.
    pub const BEGINNING: u8 = b'V';

    /// Encodes the user identification with its length prefix. Returns `None` if the name is too long.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        // 0.4.0 reads only the short form. The users that it cannot express exist only after finalization.
        let short = Some(self.principal.to_string()).filter(|it| {
            self.principal.account().is_none() && Principal::decode(it).as_ref() == Some(&self.principal)
        });
        let text = format!(
            "{TAG}{} {}",
            self.address,
            short.unwrap_or_else(|| self.principal.encode_with_account())
        );
        Some([&u16::try_from(text.len()).ok()?.to_be_bytes(), text.as_bytes()].concat())
    }

    /// Parses a user identification without its length prefix.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (address, principal) = std::str::from_utf8(bytes).ok()?.strip_prefix(TAG)?.split_once(' ')?;
        Some(Self { principal: Principal::decode(principal)?, address: address.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::Groups;

    use super::*;

    #[test]
    fn only_the_built_in_administrator_is_sent_as_user_admin() {
        for (principal, text) in [
            (Principal::built_in_admin(), "User:admin"),
            (Principal::user("admin"), "Member:5:admin"),
            (Principal::user("al"), "User:al"),
            (Principal::user("al").with_groups(Groups::new(["a b"])), "Member:2:al3:a b"),
        ] {
            let user = Visitor { principal, address: [127, 0, 0, 1].into() };
            let bytes = user.encode().unwrap();
            assert_eq!(String::from_utf8_lossy(&bytes[2..]), format!("visitor 127.0.0.1 {text}"));
            assert_eq!(Visitor::parse(&bytes[2..]), Some(user));
        }
    }
}
