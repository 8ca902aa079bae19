//! The cluster's ACLs, indexed for authorization decisions and filters.

use std::collections::BTreeSet;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::{Acl, AclFilter, Entry, Groups, Pattern, PatternType, Resource, ResourceType};

/// The wildcard. It matches every resource as a literal name, every principal as a user name, and every address as a
/// host.
pub(crate) const WILDCARD: &str = "*";

/// All ACLs of a cluster. This is a persistent data structure: clones are cheap, and changing one does not affect the
/// others.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acls {
    /// Never contains an empty index.
    by_kind: RedBlackTreeMapSync<(ResourceType, PatternType), NameIndex>,
    /// The number of ACLs of each `Group:` principal that has any.
    pub(crate) group_counts: RedBlackTreeMapSync<Arc<str>, usize>,
}

/// The ACLs of one resource type and pattern type, indexed by name.
#[derive(Clone, Debug, Default, PartialEq)]
struct NameIndex {
    /// Never contains a name without entries.
    by_name: RedBlackTreeMapSync<Arc<str>, Entries>,
    /// The number of names of each length in bytes. Prefix matching looks up only prefixes of these lengths.
    counts_by_length: RedBlackTreeMapSync<usize, usize>,
}

/// The entries of one pattern, indexed by principal.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Entries(RedBlackTreeMapSync<Arc<str>, Arc<BTreeSet<Entry>>>);

impl Entries {
    /// Returns the entries for one principal.
    pub(crate) fn for_principal(&self, principal: &str) -> impl Iterator<Item = &Entry> {
        self.0.get(principal).into_iter().flat_map(|entries| entries.iter())
    }

    /// Returns the entries for any of these groups.
    pub(crate) fn for_groups<'a>(&'a self, groups: &'a Groups) -> impl Iterator<Item = &'a Entry> {
        groups.select(&self.0).into_iter().flat_map(|(_, entries)| entries.iter())
    }

    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().flat_map(|entries| entries.iter())
    }
}

impl NameIndex {
    fn insert(&mut self, name: &Arc<str>, entry: Entry) -> bool {
        let known = self.by_name.get(name);
        let mut entries = known.cloned().unwrap_or_default();
        let mut principal_entries = entries.0.get(&entry.principal).cloned().unwrap_or_default();
        let principal = Arc::clone(&entry.principal);
        if !Arc::make_mut(&mut principal_entries).insert(entry) {
            return false;
        }
        if known.is_none() {
            let count = self.counts_by_length.get(&name.len()).copied().unwrap_or_default();
            self.counts_by_length.insert_mut(name.len(), count.saturating_add(1));
        }
        entries.0.insert_mut(principal, principal_entries);
        self.by_name.insert_mut(Arc::clone(name), entries);
        true
    }

    fn remove(&mut self, name: &Arc<str>, entry: &Entry) -> bool {
        let Some(mut entries) = self.by_name.get(name).cloned() else { return false };
        let Some(mut principal_entries) = entries.0.get(&entry.principal).cloned() else { return false };
        if !Arc::make_mut(&mut principal_entries).remove(entry) {
            return false;
        }
        if principal_entries.is_empty() {
            entries.0.remove_mut(&entry.principal);
        } else {
            entries.0.insert_mut(Arc::clone(&entry.principal), principal_entries);
        }
        if !entries.0.is_empty() {
            self.by_name.insert_mut(Arc::clone(name), entries);
            return true;
        }
        self.by_name.remove_mut(name);
        match self.counts_by_length.get(&name.len()).copied() {
            Some(count) if 1 < count => {
                self.counts_by_length.insert_mut(name.len(), count.saturating_sub(1));
            }
            Some(_) | None => _ = self.counts_by_length.remove_mut(&name.len()),
        }
        true
    }

    /// Returns the entries of every name that is a prefix of `name`, including `name` itself.
    fn prefix_entries<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Entries> {
        let lengths = self.counts_by_length.keys().take_while(|length| **length <= name.len());
        lengths.filter_map(|length| self.by_name.get(name.get(..*length)?))
    }
}

impl Acls {
    /// Adds an ACL. Returns `false` if it already exists.
    pub fn insert(&mut self, acl: Acl) -> bool {
        let Acl { pattern, entry } = acl;
        let kind = (pattern.resource_type, pattern.pattern_type);
        let mut names = self.by_kind.get(&kind).cloned().unwrap_or_default();
        let principal = Arc::clone(&entry.principal);
        let is_new = names.insert(&pattern.name, entry);
        if is_new {
            self.count_group(&principal, 1);
            self.by_kind.insert_mut(kind, names);
        }
        is_new
    }

    /// Removes an ACL. Returns `false` if it does not exist.
    pub fn remove(&mut self, acl: &Acl) -> bool {
        let kind = (acl.pattern.resource_type, acl.pattern.pattern_type);
        let Some(mut names) = self.by_kind.get(&kind).cloned() else { return false };
        if !names.remove(&acl.pattern.name, &acl.entry) {
            return false;
        }
        self.count_group(&acl.entry.principal, -1);
        if names.by_name.is_empty() {
            self.by_kind.remove_mut(&kind);
        } else {
            self.by_kind.insert_mut(kind, names);
        }
        true
    }

    fn count_group(&mut self, principal: &Arc<str>, step: isize) {
        if principal.starts_with(Groups::PREFIX) {
            match self.group_counts.get(principal).copied().unwrap_or_default().saturating_add_signed(step) {
                0 => _ = self.group_counts.remove_mut(principal),
                count => self.group_counts.insert_mut(Arc::clone(principal), count),
            }
        }
    }

    /// Whether this exact ACL exists.
    pub fn contains(&self, acl: &Acl) -> bool {
        let Pattern { resource_type, pattern_type, name } = &acl.pattern;
        let entries = self.get(*resource_type, *pattern_type, name);
        entries.is_some_and(|entries| {
            entries.for_principal(&acl.entry.principal).any(|entry| *entry == acl.entry)
        })
    }

    /// Iterates over all ACLs in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = Acl> + '_ {
        self.patterns(|_, _| true)
            .flat_map(|(pattern, entries)| entries.iter().map(move |entry| to_acl(&pattern, entry)))
    }

    /// Whether there are no ACLs.
    pub fn is_empty(&self) -> bool {
        self.by_kind.is_empty()
    }

    /// Returns the ACLs that match `filter`, in sorted order. A filter for a single pattern needs only one lookup.
    pub fn select(&self, filter: &AclFilter) -> Vec<Acl> {
        let mut found = Vec::new();
        if let Some(pattern) = filter.single_pattern() {
            let entries = self.get(pattern.resource_type, pattern.pattern_type, &pattern.name);
            let entries = entries.into_iter().flat_map(Entries::iter);
            found.extend(
                entries.filter(|entry| filter.matches_entry(entry)).map(|entry| to_acl(&pattern, entry)),
            );
            return found;
        }
        for (pattern, entries) in
            self.patterns(|resource_type, _| filter.matches_resource_type(resource_type))
        {
            if filter.matches_pattern(&pattern) {
                let entries = entries.iter().filter(|entry| filter.matches_entry(entry));
                found.extend(entries.map(|entry| to_acl(&pattern, entry)));
            }
        }
        found
    }

    /// Returns the entries of exactly this pattern.
    pub(crate) fn get(
        &self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &str,
    ) -> Option<&Entries> {
        self.by_kind.get(&(resource_type, pattern_type))?.by_name.get(name)
    }

    /// Returns the entries of every pattern that matches `resource`. This takes one lookup for its name, one for `*`,
    /// and one for each distinct prefix length.
    pub(crate) fn matching<'a>(&'a self, resource: Resource<'a>) -> impl Iterator<Item = &'a Entries> {
        let Resource { resource_type, name } = resource;
        let literal = self.get(resource_type, PatternType::Literal, name);
        let all = self.get(resource_type, PatternType::Literal, WILDCARD).filter(|_| name != WILDCARD);
        literal.into_iter().chain(all).chain(self.prefixes_of(resource))
    }

    /// Returns the entries of every prefixed pattern that matches `resource`.
    pub(crate) fn prefixes_of<'a>(&'a self, resource: Resource<'a>) -> impl Iterator<Item = &'a Entries> {
        let prefixed = self.by_kind.get(&(resource.resource_type, PatternType::Prefixed));
        prefixed.into_iter().flat_map(move |names| names.prefix_entries(resource.name))
    }

    /// Iterates in sorted order over the patterns whose resource type and pattern type satisfy `is_wanted`.
    pub(crate) fn patterns(
        &self,
        is_wanted: impl Fn(ResourceType, PatternType) -> bool,
    ) -> impl Iterator<Item = (Pattern, &Entries)> {
        let kinds =
            self.by_kind.iter().filter(move |((resource, pattern), _)| is_wanted(*resource, *pattern));
        kinds.flat_map(|(&(resource_type, pattern_type), names)| {
            let pattern =
                move |name: &Arc<str>| Pattern { resource_type, pattern_type, name: Arc::clone(name) };
            names.by_name.iter().map(move |(name, entries)| (pattern(name), entries))
        })
    }
}

fn to_acl(pattern: &Pattern, entry: &Entry) -> Acl {
    Acl { pattern: pattern.clone(), entry: entry.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Operation, Permission};

    fn acl(name: &str, principal: &str) -> Acl {
        let pattern = Pattern {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            name: name.into(),
        };
        let entry = Entry {
            principal: principal.into(),
            host: WILDCARD.into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        Acl { pattern, entry }
    }

    #[test]
    fn insert_and_remove_are_idempotent_and_leave_clones_unchanged() {
        let (alice, bob) = (acl("orders", "User:alice"), acl("orders", "User:bob"));
        let mut acls = Acls::default();
        assert!(acls.insert(alice.clone()) && acls.insert(bob.clone()) && !acls.insert(alice.clone()));
        let before = acls.clone();
        assert!(acls.remove(&alice) && !acls.remove(&alice));
        assert!(acls.contains(&bob) && !acls.contains(&alice));
        assert_eq!(acls.iter().collect::<Vec<_>>(), std::slice::from_ref(&bob));
        assert!(acls.remove(&bob) && acls.is_empty());
        assert_eq!(acls, Acls::default());
        assert_eq!(before.iter().count(), 2, "the clone is unchanged");
    }
}
