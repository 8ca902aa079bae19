//! All ACLs of a cluster, in the order in which decisions and filters look for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::{Acl, AclFilter, Entry, Pattern, PatternType, Resource, ResourceType};

/// As a literal name: all resources. As a principal's name: everybody of its kind. As a host: every address.
pub(crate) const WILDCARD: &str = "*";

/// All ACLs of a cluster: immutable where shared, and cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acls {
    /// No kind of pattern is in it without a name.
    by_kind: RedBlackTreeMapSync<(ResourceType, PatternType), Names>,
}

/// The patterns of one kind.
#[derive(Clone, Debug, Default, PartialEq)]
struct Names {
    /// No name is in it without an entry.
    by_name: RedBlackTreeMapSync<Arc<str>, Entries>,
    /// How many names there are of each length in bytes. Of a resource's name, only beginnings of these lengths are looked up.
    counts_by_length: RedBlackTreeMapSync<usize, usize>,
}

/// What is said of one pattern, by the principal.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Entries(RedBlackTreeMapSync<Arc<str>, Arc<BTreeSet<Entry>>>);

impl Entries {
    /// What is said of one principal.
    pub(crate) fn of(&self, principal: &str) -> impl Iterator<Item = &Entry> {
        self.0.get(principal).into_iter().flat_map(|entries| entries.iter())
    }

    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().flat_map(|entries| entries.iter())
    }
}

impl Names {
    fn insert(&mut self, name: &Arc<str>, entry: Entry) -> bool {
        let known = self.by_name.get(name);
        let mut entries = known.cloned().unwrap_or_default();
        let mut of_principal = entries.0.get(&entry.principal).cloned().unwrap_or_default();
        let principal = Arc::clone(&entry.principal);
        if !Arc::make_mut(&mut of_principal).insert(entry) {
            return false;
        }
        if known.is_none() {
            let count = self.counts_by_length.get(&name.len()).copied().unwrap_or_default();
            self.counts_by_length.insert_mut(name.len(), count.saturating_add(1));
        }
        entries.0.insert_mut(principal, of_principal);
        self.by_name.insert_mut(Arc::clone(name), entries);
        true
    }

    fn remove(&mut self, name: &Arc<str>, entry: &Entry) -> bool {
        let Some(mut entries) = self.by_name.get(name).cloned() else { return false };
        let Some(mut of_principal) = entries.0.get(&entry.principal).cloned() else { return false };
        if !Arc::make_mut(&mut of_principal).remove(entry) {
            return false;
        }
        if of_principal.is_empty() {
            entries.0.remove_mut(&entry.principal);
        } else {
            entries.0.insert_mut(Arc::clone(&entry.principal), of_principal);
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

    /// The names that `name` begins with, the whole of it among them.
    fn beginnings_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Entries> {
        let lengths = self.counts_by_length.keys().take_while(|length| **length <= name.len());
        lengths.filter_map(|length| self.by_name.get(name.get(..*length)?))
    }
}

impl Acls {
    /// Adds one; `false` where it is there.
    pub fn insert(&mut self, acl: Acl) -> bool {
        let Acl { pattern, entry } = acl;
        let kind = (pattern.resource_type, pattern.pattern_type);
        let mut names = self.by_kind.get(&kind).cloned().unwrap_or_default();
        let is_new = names.insert(&pattern.name, entry);
        if is_new {
            self.by_kind.insert_mut(kind, names);
        }
        is_new
    }

    /// Removes one; `false` where there is none such.
    pub fn remove(&mut self, acl: &Acl) -> bool {
        let kind = (acl.pattern.resource_type, acl.pattern.pattern_type);
        let Some(mut names) = self.by_kind.get(&kind).cloned() else { return false };
        if !names.remove(&acl.pattern.name, &acl.entry) {
            return false;
        }
        if names.by_name.is_empty() {
            self.by_kind.remove_mut(&kind);
        } else {
            self.by_kind.insert_mut(kind, names);
        }
        true
    }

    /// Whether this one is there.
    pub fn contains(&self, acl: &Acl) -> bool {
        let Pattern { resource_type, pattern_type, name } = &acl.pattern;
        let entries = self.exactly(*resource_type, *pattern_type, name);
        entries.is_some_and(|entries| entries.of(&acl.entry.principal).any(|entry| *entry == acl.entry))
    }

    /// All of them, in order.
    pub fn iter(&self) -> impl Iterator<Item = Acl> + '_ {
        self.patterns(|_, _| true)
            .flat_map(|(pattern, entries)| entries.iter().map(move |entry| of(&pattern, entry)))
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_kind.is_empty()
    }

    /// Those that a filter lets through, in order. A filter for one pattern looks at that alone.
    pub fn select(&self, filter: &AclFilter) -> Vec<Acl> {
        let mut found = Vec::new();
        if let Some(pattern) = filter.only_pattern() {
            let entries = self.exactly(pattern.resource_type, pattern.pattern_type, &pattern.name);
            let entries = entries.into_iter().flat_map(Entries::iter);
            found.extend(entries.filter(|entry| filter.has_entry(entry)).map(|entry| of(&pattern, entry)));
            return found;
        }
        for (pattern, entries) in self.patterns(|resource_type, _| filter.has_type(resource_type)) {
            if filter.has_pattern(&pattern) {
                let entries = entries.iter().filter(|entry| filter.has_entry(entry));
                found.extend(entries.map(|entry| of(&pattern, entry)));
            }
        }
        found
    }

    /// What is said of exactly this pattern.
    pub(crate) fn exactly(
        &self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &str,
    ) -> Option<&Entries> {
        self.by_kind.get(&(resource_type, pattern_type))?.by_name.get(name)
    }

    /// What is said of every pattern that matches a resource: one look-up for its name, one for `*`, and one for each length that
    /// prefixes have.
    pub(crate) fn matching<'a>(&'a self, resource: Resource<'a>) -> impl Iterator<Item = &'a Entries> {
        let Resource { resource_type, name } = resource;
        let literal = self.exactly(resource_type, PatternType::Literal, name);
        let all = self.exactly(resource_type, PatternType::Literal, WILDCARD).filter(|_| name != WILDCARD);
        literal.into_iter().chain(all).chain(self.prefixes_of(resource))
    }

    /// What is said of every prefix that a resource's name begins with.
    pub(crate) fn prefixes_of<'a>(&'a self, resource: Resource<'a>) -> impl Iterator<Item = &'a Entries> {
        let prefixed = self.by_kind.get(&(resource.resource_type, PatternType::Prefixed));
        prefixed.into_iter().flat_map(move |names| names.beginnings_of(resource.name))
    }

    /// The patterns of the kinds that are wanted, in order.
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

fn of(pattern: &Pattern, entry: &Entry) -> Acl {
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
    fn what_is_added_is_there_once_until_it_is_removed() {
        let (alice, bob) = (acl("orders", "User:alice"), acl("orders", "User:bob"));
        let mut acls = Acls::default();
        assert!(acls.insert(alice.clone()) && acls.insert(bob.clone()) && !acls.insert(alice.clone()));
        let before = acls.clone();
        assert!(acls.remove(&alice) && !acls.remove(&alice));
        assert!(acls.contains(&bob) && !acls.contains(&alice));
        assert_eq!(acls.iter().collect::<Vec<_>>(), std::slice::from_ref(&bob));
        assert!(acls.remove(&bob) && acls.is_empty());
        assert_eq!(acls, Acls::default());
        assert_eq!(before.iter().count(), 2, "what is shared stays");
    }
}
