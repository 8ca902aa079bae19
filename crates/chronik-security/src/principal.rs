//! Who has proved to be on the other side of a connection.

use std::fmt;
use std::sync::Arc;

/// A kind and a name, as in `User:alice`. Two are the same only where both are, in capital and small letters too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    kind: Arc<str>,
    name: Arc<str>,
}

impl Principal {
    /// The kind of all who log in, as Kafka names it.
    pub const USER: &str = "User";

    /// The user of this name.
    pub fn user(name: impl Into<Arc<str>>) -> Self {
        Self { kind: Self::USER.into(), name: name.into() }
    }

    /// Whoever has proved nothing: `User:ANONYMOUS`.
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// A principal as ACLs and `super.users` write it: `User:alice`. The name may have colons itself.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        if kind.is_empty() || name.is_empty() {
            return None;
        }
        Some(Self { kind: kind.into(), name: name.into() })
    }

    /// Its kind, such as `User`.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Its name, without the kind.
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
    fn a_principal_reads_as_it_is_written() {
        for text in ["User:alice", "User:CN=alice,OU=a:b", "Group:x", "User:*"] {
            assert_eq!(Principal::parse(text).map(|principal| principal.to_string()).as_deref(), Some(text));
        }
        for text in ["", "alice", ":alice", "User:"] {
            assert_eq!(Principal::parse(text), None, "{text}");
        }
        assert_eq!(Principal::anonymous().to_string(), "User:ANONYMOUS");
    }
}
