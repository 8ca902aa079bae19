//! Authorizes operations against ACLs, with the semantics of Kafka's `StandardAuthorizer`.
//!
//! An ACL matches if it names the user, `User:*` or one of the user's groups. The first rule that applies decides:
//!
//! 1. A super user is allowed.
//! 2. A matching DENY denies.
//! 3. A matching ALLOW allows.
//! 4. If no ACL of any principal matches the resource and `allow.everyone.if.no.acl.found` is set, the operation is
//!    allowed.
//! 5. Otherwise it is denied.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::acls::{Entries, WILDCARD};
use crate::{Acls, Entry, Groups, Operation, PatternType, Permission, Principal, ResourceType, acl_host};

/// The ACL principal that matches all principals.
const WILDCARD_PRINCIPAL: &str = "User:*";
/// The resource name that Kafka uses for the cluster.
const CLUSTER_NAME: &str = "kafka-cluster";

/// The resource on which an operation is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource<'a> {
    /// Its type.
    pub resource_type: ResourceType,
    /// Its name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Resource<'static> =
        Resource { resource_type: ResourceType::Cluster, name: CLUSTER_NAME };

    /// A topic.
    pub const fn topic(name: &'a str) -> Self {
        Self { resource_type: ResourceType::Topic, name }
    }

    /// A group.
    pub const fn group(name: &'a str) -> Self {
        Self { resource_type: ResourceType::Group, name }
    }

    /// A transactional id.
    pub const fn transactional_id(name: &'a str) -> Self {
        Self { resource_type: ResourceType::TransactionalId, name }
    }
}

/// The principal and host of a request, which ACLs are matched against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requester {
    principal: Principal,
    /// The principal in its `User:alice` form.
    text: String,
    host: IpAddr,
}

impl Requester {
    /// Creates a requester from a principal and its client address.
    pub fn new(principal: Principal, host: IpAddr) -> Self {
        Self { text: principal.to_string(), principal, host: host.to_canonical() }
    }

    /// The principal.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The client address.
    pub fn host(&self) -> IpAddr {
        self.host
    }

    /// Returns the entries for this principal, its groups or the wildcard principal that apply to this host.
    fn entries<'a>(&'a self, entries: &'a Entries) -> impl Iterator<Item = &'a Entry> {
        let wildcard_entries =
            entries.for_principal(WILDCARD_PRINCIPAL).filter(|_| self.text != WILDCARD_PRINCIPAL);
        let own_entries =
            entries.for_principal(&self.text).chain(entries.for_groups(self.principal.groups()));
        own_entries.chain(wildcard_entries).filter(|entry| acl_host::matches(&entry.host, self.host))
    }
}

impl Entry {
    /// Whether this entry applies to `operation`. Allowing Read, Write, Delete or Alter also allows Describe, and
    /// allowing `AlterConfigs` also allows `DescribeConfigs`. A DENY has no such implications.
    fn covers(&self, operation: Operation) -> bool {
        let implied_by: &[Operation] = if operation == Operation::Describe {
            &[Operation::Read, Operation::Write, Operation::Delete, Operation::Alter]
        } else if operation == Operation::DescribeConfigs {
            &[Operation::AlterConfigs]
        } else {
            &[]
        };
        self.operation == Operation::All
            || self.operation == operation
            || self.permission == Permission::Allow && implied_by.contains(&self.operation)
    }
}

/// The static authorization settings: the super users, and the default for resources without ACLs.
#[derive(Clone, Debug, Default)]
pub struct Authorizer {
    super_users: BTreeSet<Principal>,
    /// The groups among the super users, each as `Group:NAME`.
    super_groups: Vec<String>,
    is_open_without_acls: bool,
}

impl Authorizer {
    /// Creates an authorizer. `is_open_without_acls` is Kafka's `allow.everyone.if.no.acl.found`.
    pub fn new(super_users: impl IntoIterator<Item = Principal>, is_open_without_acls: bool) -> Self {
        let super_users: BTreeSet<Principal> = super_users.into_iter().collect();
        let super_groups = super_users
            .iter()
            .map(Principal::to_string)
            .filter(|it| it.starts_with(Groups::PREFIX))
            .collect();
        Self { super_users, super_groups, is_open_without_acls }
    }

    /// Whether `principal` is a super user. `User:admin` includes the built-in administrator, but not vice versa.
    pub fn is_super_user(&self, principal: &Principal) -> bool {
        self.super_users.contains(&principal.without_groups())
            || self.super_groups.iter().any(|group| principal.groups().contains(group))
            || principal.is_built_in() && self.super_users.contains(&Principal::user(Principal::ADMIN))
    }

    /// The names of those of a principal's groups that an ACL or `super.users` names. It takes at most one lookup for
    /// each group, however many ACLs there are.
    pub fn named_groups<'a>(&'a self, acls: &'a Acls, principal: &'a Principal) -> BTreeSet<&'a str> {
        let groups = principal.groups();
        let in_acls = groups.select(&acls.group_counts).into_iter().map(|(group, _)| &**group);
        let in_super_users =
            self.super_groups.iter().map(String::as_str).filter(|group| groups.contains(group));
        in_acls.chain(in_super_users).filter_map(|group| group.strip_prefix(Groups::PREFIX)).collect()
    }

    /// Whether the requester may perform `operation` on `resource`.
    pub fn allows(
        &self,
        acls: &Acls,
        requester: &Requester,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        if self.is_super_user(&requester.principal) {
            return true;
        }
        let (mut is_allowed, mut has_acls) = (false, false);
        for entries in acls.matching(resource) {
            has_acls = true;
            for entry in requester.entries(entries).filter(|entry| entry.covers(operation)) {
                match entry.permission {
                    Permission::Deny => return false,
                    Permission::Allow => is_allowed = true,
                }
            }
        }
        is_allowed || self.is_open_without_acls && !has_acls
    }

    /// Whether the requester may perform `operation` on at least one resource of this type, like Kafka's
    /// `authorizeByResourceType`.
    ///
    /// A DENY for the prefix `orders` overrides an ALLOW for `orders-1`. Each DENY is considered on its own: several
    /// that only together cover every allowed name do not cause a denial.
    pub fn allows_any(
        &self,
        acls: &Acls,
        requester: &Requester,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        if self.is_super_user(&requester.principal) {
            return true;
        }
        let has_permission = |entries: &Entries, permission: Permission| {
            requester.entries(entries).any(|entry| entry.permission == permission && entry.covers(operation))
        };
        let wildcard_entries = acls.get(resource_type, PatternType::Literal, WILDCARD);
        if wildcard_entries.is_some_and(|entries| has_permission(entries, Permission::Deny)) {
            return false;
        }
        if wildcard_entries.is_none() && self.is_open_without_acls {
            return true;
        }
        let is_allowed = |(pattern, entries): (crate::Pattern, &Entries)| {
            if !has_permission(entries, Permission::Allow) {
                return false;
            }
            let is_literal = pattern.pattern_type == PatternType::Literal;
            if is_literal && *pattern.name == *WILDCARD {
                return true;
            }
            let is_denied_itself = is_literal && has_permission(entries, Permission::Deny);
            let mut prefixes = acls.prefixes_of(Resource { resource_type, name: &pattern.name });
            !is_denied_itself && !prefixes.any(|entries| has_permission(entries, Permission::Deny))
        };
        acls.patterns(|found, _| found == resource_type).any(is_allowed)
    }
}
