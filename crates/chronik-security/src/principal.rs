//! The authenticated identity of a client.

use std::fmt;
use std::sync::Arc;

/// A principal type and name, as in `User:alice`. Comparison covers both and is case-sensitive.
///
/// The built-in administrator displays as `User:admin`, but is not equal to a token, certificate or JAAS user of that
/// name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    kind: Arc<str>,
    name: Arc<str>,
    is_built_in: bool,
}

impl Principal {
    /// Kafka's principal type for authenticated clients.
    pub const USER: &str = "User";
    /// The name of the built-in administrator.
    pub const ADMIN: &str = "admin";

    /// Creates a `User` principal.
    pub fn user(name: impl Into<Arc<str>>) -> Self {
        Self { kind: Self::USER.into(), name: name.into(), is_built_in: false }
    }

    /// The built-in administrator: a client that has authenticated with the node's admin password.
    pub fn built_in_admin() -> Self {
        Self { is_built_in: true, ..Self::user(Self::ADMIN) }
    }

    /// Whether this is the built-in administrator.
    pub fn is_built_in(&self) -> bool {
        self.is_built_in
    }

    /// Interprets a principal that a cluster node or its console has sent as text, in which `User:admin` stands for
    /// the built-in administrator.
    #[must_use]
    pub fn vouched_by_node(self) -> Self {
        if self == Self::user(Self::ADMIN) { Self::built_in_admin() } else { self }
    }

    /// The principal of unauthenticated clients: `User:ANONYMOUS`.
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// Parses the format of ACLs and `super.users`: `User:alice`. The name may contain colons.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        if kind.is_empty() || name.is_empty() {
            return None;
        }
        Some(Self { kind: kind.into(), name: name.into(), is_built_in: false })
    }

    /// The principal type, such as `User`.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The name, without the type.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principal_round_trips_through_its_string_form() {
        for text in ["User:alice", "User:CN=alice,OU=a:b", "Group:x", "User:*"] {
            assert_eq!(Principal::parse(text).map(|principal| principal.to_string()).as_deref(), Some(text));
        }
        for text in ["", "alice", ":alice", "User:"] {
            assert_eq!(Principal::parse(text), None, "{text}");
        }
        assert_eq!(Principal::anonymous().to_string(), "User:ANONYMOUS");
    }
}
