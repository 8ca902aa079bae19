//! The authenticated identity of a client.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::Groups;

const ANONYMOUS: &str = "ANONYMOUS";
/// The encoding of the built-in administrator.
const BUILT_IN: &str = "BuiltIn";
/// The start of the encoding of any other user.
const MEMBER: &str = "Member:";
/// Precedes the length of a part of an account.
const ACCOUNT_MARK: char = '+';
/// Begins its text. 0.5.0 reads such a part as a group, which no ACL then names.
const ACCOUNT_PREFIX: char = '\0';

/// A principal type and name, as in `User:alice`, and the groups of the user's session. Comparison is case-sensitive and
/// covers all three, so that nothing that is cached for a principal survives a change of its groups.
///
/// The built-in administrator displays as `User:admin`, but is not equal to a token, certificate or JAAS user of that
/// name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    kind: Arc<str>,
    name: Arc<str>,
    is_built_in: bool,
    groups: Groups,
    account: Uncompared,
}

/// The identity provider's account behind a user name. Unlike the name, it never changes or passes to another person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The token's `iss`.
    pub issuer: Option<String>,
    /// The token's `sub`.
    pub subject: String,
}

/// An account that is no part of its principal's comparison, because ACLs and quotas apply to the name.
#[derive(Clone, Debug, Default)]
struct Uncompared(Option<Arc<Account>>);

impl PartialEq for Uncompared {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Uncompared {}

impl PartialOrd for Uncompared {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Uncompared {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for Uncompared {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Principal {
    /// Kafka's principal type for authenticated clients.
    pub const USER: &str = "User";
    /// The name of the built-in administrator.
    pub const ADMIN: &str = "admin";

    /// Creates a `User` principal.
    pub fn user(name: impl Into<Arc<str>>) -> Self {
        Self {
            kind: Self::USER.into(),
            name: name.into(),
            is_built_in: false,
            groups: Groups::default(),
            account: Uncompared::default(),
        }
    }

    /// The built-in administrator: a client that has authenticated with the node's admin password.
    pub fn built_in_admin() -> Self {
        Self { is_built_in: true, ..Self::user(Self::ADMIN) }
    }

    /// Whether this is the built-in administrator.
    pub fn is_built_in(&self) -> bool {
        self.is_built_in
    }

    /// This user as a member of exactly these groups.
    #[must_use]
    pub fn with_groups(self, groups: Groups) -> Self {
        Self { groups, ..self }
    }

    /// This user without groups, which is the same in all of the user's sessions.
    #[must_use]
    pub fn without_groups(&self) -> Self {
        self.clone().with_groups(Groups::default())
    }

    /// The groups of the user's session.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// This user as the holder of an identity provider's account.
    #[must_use]
    pub fn with_account(self, account: Option<Account>) -> Self {
        Self { account: Uncompared(account.map(Arc::new)), ..self }
    }

    /// The account, if the user has presented a token with a subject. [`Self::encode`] omits it.
    pub fn account(&self) -> Option<&Account> {
        self.account.0.as_deref()
    }

    /// Encodes a user and the groups for another node, as in `Member:5:alice8:payments`. Each name has its length, and
    /// the built-in administrator has a mark of its own, so that no name can forge either (ACCESS-2).
    pub fn encode(&self) -> String {
        if self.is_built_in {
            return BUILT_IN.to_owned();
        }
        let names = std::iter::once(self.name()).chain(self.groups.names());
        names.fold(MEMBER.to_owned(), |text, name| text + &name.len().to_string() + ":" + name)
    }

    /// Like [`Self::encode`], followed by the account's subject and issuer, for the audit log of the other node.
    pub fn encode_with_account(&self) -> String {
        let parts = self.account().into_iter().flat_map(|it| std::iter::once(&it.subject).chain(&it.issuer));
        parts.fold(self.encode(), |text, part| {
            format!("{text}{ACCOUNT_MARK}{}:{ACCOUNT_PREFIX}{part}", ACCOUNT_PREFIX.len_utf8() + part.len())
        })
    }

    /// Reverses both encodings. It also reads the `User:alice` of 0.4.0; see [`Self::vouched_by_node`].
    pub fn decode(text: &str) -> Option<Self> {
        if text == BUILT_IN {
            return Some(Self::built_in_admin());
        }
        // A mapping rule can produce an empty name, which `parse` would reject.
        if let Some(name) = text.strip_prefix("User:") {
            return Some(Self::user(name).vouched_by_node());
        }
        let (mut rest, mut names, mut parts) = (text.strip_prefix(MEMBER)?, Vec::new(), Vec::new());
        while !rest.is_empty() {
            let (length, after) = rest.split_once(':')?;
            let (name, after) = after.split_at_checked(length.parse().ok()?)?;
            if length.starts_with(ACCOUNT_MARK) {
                parts.push(name.strip_prefix(ACCOUNT_PREFIX)?.to_owned());
            } else {
                names.push(name);
            }
            rest = after;
        }
        let (mut names, mut parts) = (names.into_iter(), parts.into_iter());
        let account = parts.next().map(|subject| Account { subject, issuer: parts.next() });
        Some(Self::user(names.next()?).with_groups(Groups::new(names)).with_account(account))
    }

    /// Interprets a principal that a cluster node or its console has sent as text, in which `User:admin` stands for
    /// the built-in administrator.
    #[must_use]
    pub fn vouched_by_node(self) -> Self {
        if self == Self::user(Self::ADMIN) { Self::built_in_admin() } else { self }
    }

    /// The principal of unauthenticated clients: `User:ANONYMOUS`.
    pub fn anonymous() -> Self {
        Self::user(ANONYMOUS)
    }

    /// Whether this is [`Self::anonymous`].
    pub fn is_anonymous(&self) -> bool {
        *self.name == *ANONYMOUS && *self.kind == *Self::USER && self.groups.is_empty()
    }

    /// Parses the format of ACLs and `super.users`: `User:alice`. The name may contain colons.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        if kind.is_empty() || name.is_empty() {
            return None;
        }
        Some(Self { kind: kind.into(), ..Self::user(name) })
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

    #[test]
    fn no_name_forges_a_group_or_the_administrator_in_the_encoding() {
        let names = ["admin", "User:admin", BUILT_IN, "a3:ops", "Group:ops", "a,b c\n", "ü", "", "\0a"];
        for name in names {
            for groups in [Groups::default(), Groups::new(names)] {
                let principal = Principal::user(name).with_groups(groups);
                for account in
                    [None, Some(Account { subject: name.to_owned(), issuer: Some("+1:\0".to_owned()) })]
                {
                    let text = principal.clone().with_account(account.clone()).encode_with_account();
                    let decoded = Principal::decode(&text).unwrap();
                    assert_eq!((&decoded, decoded.account()), (&principal, account.as_ref()));
                }
            }
        }
        let admin = Principal::built_in_admin();
        assert_eq!(Principal::decode(&admin.encode()), Some(admin));
        for text in ["", "Group:a", "Member:", "Member:2:a", "Member:1:ü", "Member:1:ab", "Member:-1:a"] {
            assert_eq!(Principal::decode(text), None, "{text}");
        }
    }
}
