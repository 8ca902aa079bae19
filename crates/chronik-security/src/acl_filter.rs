//! Filters for ACLs, as clients describe and delete them by.

use crate::acls::WILDCARD;
use crate::{Acl, Entry, Operation, Pattern, PatternType, Permission, ResourceType};

/// Which patterns a filter means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// All.
    #[default]
    Any,
    /// All that match a resource of the filter's name: for `orders` also `*` and the prefix `ord`.
    Match,
    /// Those of one type.
    Only(PatternType),
}

/// A filter. What is `None` does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The type of resource.
    pub resource_type: Option<ResourceType>,
    /// Which patterns.
    pub patterns: PatternFilter,
    /// The resource's name, or the pattern's.
    pub name: Option<String>,
    /// For whom the ACL is.
    pub principal: Option<String>,
    /// The address that they come from.
    pub host: Option<String>,
    /// The operation.
    pub operation: Option<Operation>,
    /// The permission.
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Whether it lets an ACL through.
    pub fn has(&self, acl: &Acl) -> bool {
        self.has_pattern(&acl.pattern) && self.has_entry(&acl.entry)
    }

    /// The pattern that it is about, where it is about one.
    pub(crate) fn only_pattern(&self) -> Option<Pattern> {
        let PatternFilter::Only(pattern_type) = self.patterns else { return None };
        let name = self.name.as_deref()?.into();
        Some(Pattern { resource_type: self.resource_type?, pattern_type, name })
    }

    pub(crate) fn has_type(&self, resource_type: ResourceType) -> bool {
        self.resource_type.is_none_or(|wanted| wanted == resource_type)
    }

    pub(crate) fn has_pattern(&self, pattern: &Pattern) -> bool {
        let is_of_type = match self.patterns {
            PatternFilter::Any | PatternFilter::Match => true,
            PatternFilter::Only(wanted) => wanted == pattern.pattern_type,
        };
        let Some(name) = self.name.as_deref() else {
            return is_of_type && self.has_type(pattern.resource_type);
        };
        let is_named = match (self.patterns, pattern.pattern_type) {
            (PatternFilter::Match, PatternType::Literal) => {
                *pattern.name == *name || *pattern.name == *WILDCARD
            }
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&*pattern.name),
            (PatternFilter::Any | PatternFilter::Only(_), _) => *pattern.name == *name,
        };
        is_of_type && is_named && self.has_type(pattern.resource_type)
    }

    pub(crate) fn has_entry(&self, entry: &Entry) -> bool {
        self.principal.as_deref().is_none_or(|wanted| *entry.principal == *wanted)
            && self.host.as_deref().is_none_or(|wanted| *entry.host == *wanted)
            && self.operation.is_none_or(|wanted| wanted == entry.operation)
            && self.permission.is_none_or(|wanted| wanted == entry.permission)
    }
}
