//! The ACL filters of `DescribeAcls` and `DeleteAcls` requests.

use crate::acls::WILDCARD;
use crate::{Acl, Entry, Operation, Pattern, PatternType, Permission, ResourceType};

/// Selects ACLs by pattern type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Patterns of any type.
    #[default]
    Any,
    /// Every pattern that applies to the resource named in the filter. For `orders`, that includes `*` and the prefix
    /// `ord`.
    Match,
    /// Only patterns of this type.
    Only(PatternType),
}

/// An ACL filter. A field that is `None` matches any value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The resource type.
    pub resource_type: Option<ResourceType>,
    /// The pattern types to match.
    pub patterns: PatternFilter,
    /// The pattern's name, or with [`PatternFilter::Match`] the resource's name.
    pub name: Option<String>,
    /// The principal.
    pub principal: Option<String>,
    /// The client host.
    pub host: Option<String>,
    /// The operation.
    pub operation: Option<Operation>,
    /// The permission.
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Whether `acl` matches this filter.
    pub fn matches(&self, acl: &Acl) -> bool {
        self.matches_pattern(&acl.pattern) && self.matches_entry(&acl.entry)
    }

    /// Returns the filter's pattern, if it can match only one.
    pub(crate) fn single_pattern(&self) -> Option<Pattern> {
        let PatternFilter::Only(pattern_type) = self.patterns else { return None };
        let name = self.name.as_deref()?.into();
        Some(Pattern { resource_type: self.resource_type?, pattern_type, name })
    }

    pub(crate) fn matches_resource_type(&self, resource_type: ResourceType) -> bool {
        self.resource_type.is_none_or(|wanted| wanted == resource_type)
    }

    pub(crate) fn matches_pattern(&self, pattern: &Pattern) -> bool {
        let type_matches = match self.patterns {
            PatternFilter::Any | PatternFilter::Match => true,
            PatternFilter::Only(wanted) => wanted == pattern.pattern_type,
        };
        let Some(name) = self.name.as_deref() else {
            return type_matches && self.matches_resource_type(pattern.resource_type);
        };
        let name_matches = match (self.patterns, pattern.pattern_type) {
            (PatternFilter::Match, PatternType::Literal) => {
                *pattern.name == *name || *pattern.name == *WILDCARD
            }
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&*pattern.name),
            (PatternFilter::Any | PatternFilter::Only(_), _) => *pattern.name == *name,
        };
        type_matches && name_matches && self.matches_resource_type(pattern.resource_type)
    }

    pub(crate) fn matches_entry(&self, entry: &Entry) -> bool {
        self.principal.as_deref().is_none_or(|wanted| *entry.principal == *wanted)
            && self.host.as_deref().is_none_or(|wanted| *entry.host == *wanted)
            && self.operation.is_none_or(|wanted| wanted == entry.operation)
            && self.permission.is_none_or(|wanted| wanted == entry.permission)
    }
}
