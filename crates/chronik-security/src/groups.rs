//! The groups that an identity provider gives a user. ACLs name them as `Group:NAME`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::acls::WILDCARD;
use crate::keyed_hash;

/// A set of groups. Cloning and comparing it take constant time.
#[derive(Clone, Debug, Default)]
pub struct Groups(Option<Arc<GroupSet>>);

#[derive(Debug)]
struct GroupSet {
    /// Each as `Group:NAME`. Never empty.
    principals: BTreeSet<String>,
    digest: [u8; 32],
}

impl Groups {
    /// The text before a group's name in ACLs and `super.users`.
    pub const PREFIX: &str = "Group:";

    /// Creates the set with these names. The empty name and `*` are not groups.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let names = names.into_iter().filter(|name| !name.is_empty() && *name != WILDCARD);
        let principals: BTreeSet<String> = names.map(|name| [Self::PREFIX, name].concat()).collect();
        Self((!principals.is_empty()).then(|| {
            let digest = keyed_hash(b"groups", &principals.iter().map(String::as_bytes).collect::<Vec<_>>());
            Arc::new(GroupSet { principals, digest })
        }))
    }

    /// Whether there are no groups.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Iterates over the names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|set| &set.principals).filter_map(|it| it.strip_prefix(Self::PREFIX))
    }

    /// Whether an ACL's principal, such as `Group:payments`, is one of these groups.
    pub fn contains(&self, principal: &str) -> bool {
        self.0.as_ref().is_some_and(|set| set.principals.contains(principal))
    }

    /// Returns the entries of a map whose keys are among these groups. It iterates over the smaller of the two.
    pub(crate) fn select<'a, V>(
        &'a self,
        by_principal: &'a RedBlackTreeMapSync<Arc<str>, V>,
    ) -> Vec<(&'a Arc<str>, &'a V)> {
        let Some(set) = &self.0 else { return Vec::new() };
        if by_principal.size() < set.principals.len() {
            by_principal.iter().filter(|(principal, _)| self.contains(principal)).collect()
        } else {
            set.principals.iter().filter_map(|it| by_principal.get_key_value(it.as_str())).collect()
        }
    }

    fn digest(&self) -> Option<&[u8; 32]> {
        self.0.as_ref().map(|set| &set.digest)
    }
}

impl PartialEq for Groups {
    fn eq(&self, other: &Self) -> bool {
        self.digest() == other.digest()
    }
}

impl Eq for Groups {}

impl PartialOrd for Groups {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Groups {
    fn cmp(&self, other: &Self) -> Ordering {
        self.digest().cmp(&other.digest())
    }
}

impl Hash for Groups {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest().hash(state);
    }
}
