//! Decides what somebody may do, by ACLs as Kafka's `StandardAuthorizer` reads them.
//!
//! In this order: a super user may do everything; what a DENY matches is refused; what an ALLOW matches is allowed; a resource that no
//! ACL of anybody matches is open to all where the configuration says so; everything else is refused.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::acls::{Entries, WILDCARD};
use crate::{Acls, Entry, Operation, PatternType, Permission, Principal, ResourceType};

/// The principal of ACLs that are for everybody.
const EVERYBODY: &str = "User:*";
/// What Kafka calls the cluster where a resource needs a name.
const CLUSTER_NAME: &str = "kafka-cluster";

/// Something that somebody wants to do something to.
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

/// Somebody who wants something, as ACLs name him.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asker {
    principal: Principal,
    /// The principal as text.
    text: String,
    host: IpAddr,
}

impl Asker {
    /// Whoever comes from an address as this principal.
    pub fn new(principal: Principal, host: IpAddr) -> Self {
        Self { text: principal.to_string(), principal, host: host.to_canonical() }
    }

    /// Who it is.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The address.
    pub fn host(&self) -> IpAddr {
        self.host
    }

    /// What is said of somebody in particular and of everybody, where it is about this address.
    fn entries<'a>(&'a self, entries: &'a Entries) -> impl Iterator<Item = &'a Entry> {
        let of_everybody = entries.of(EVERYBODY).filter(|_| self.text != EVERYBODY);
        entries.of(&self.text).chain(of_everybody).filter(|entry| {
            let is_here = |host: IpAddr| host.to_canonical() == self.host;
            *entry.host == *WILDCARD || entry.host.parse().is_ok_and(is_here)
        })
    }
}

impl Entry {
    /// Whether it says something of an operation. To be allowed to read, write, delete or alter something is to be allowed to see it;
    /// who is denied one of these may see it all the same.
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

/// What holds whatever ACLs there are.
#[derive(Clone, Debug, Default)]
pub struct Authorizer {
    super_users: BTreeSet<Principal>,
    is_open_without_acls: bool,
}

impl Authorizer {
    /// One with these super users; `is_open_without_acls` is Kafka's `allow.everyone.if.no.acl.found`.
    pub fn new(super_users: impl IntoIterator<Item = Principal>, is_open_without_acls: bool) -> Self {
        Self { super_users: super_users.into_iter().collect(), is_open_without_acls }
    }

    /// Whether somebody may do everything.
    pub fn is_super_user(&self, principal: &Principal) -> bool {
        self.super_users.contains(principal)
    }

    /// Whether somebody may do something to a resource.
    pub fn allows(&self, acls: &Acls, asker: &Asker, operation: Operation, resource: Resource<'_>) -> bool {
        if self.is_super_user(&asker.principal) {
            return true;
        }
        let (mut is_allowed, mut has_acls) = (false, false);
        for entries in acls.matching(resource) {
            has_acls = true;
            for entry in asker.entries(entries).filter(|entry| entry.covers(operation)) {
                match entry.permission {
                    Permission::Deny => return false,
                    Permission::Allow => is_allowed = true,
                }
            }
        }
        is_allowed || self.is_open_without_acls && !has_acls
    }

    /// Whether there may be a resource of this type to which somebody may do something: Kafka's `authorizeByResourceType`.
    ///
    /// A DENY of `orders` shuts out whoever may write to `orders-1` alone, if it is for a prefix. Several DENYs that only together leave
    /// no name are not put together.
    pub fn allows_any(
        &self,
        acls: &Acls,
        asker: &Asker,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        if self.is_super_user(&asker.principal) {
            return true;
        }
        let says = |entries: &Entries, permission: Permission| {
            asker.entries(entries).any(|entry| entry.permission == permission && entry.covers(operation))
        };
        let of_all = acls.exactly(resource_type, PatternType::Literal, WILDCARD);
        if of_all.is_some_and(|entries| says(entries, Permission::Deny)) {
            return false;
        }
        if of_all.is_none() && self.is_open_without_acls {
            return true;
        }
        let is_allowed = |(pattern, entries): (crate::Pattern, &Entries)| {
            if !says(entries, Permission::Allow) {
                return false;
            }
            let is_literal = pattern.pattern_type == PatternType::Literal;
            if is_literal && *pattern.name == *WILDCARD {
                return true;
            }
            let is_denied_itself = is_literal && says(entries, Permission::Deny);
            let mut above = acls.prefixes_of(Resource { resource_type, name: &pattern.name });
            !is_denied_itself && !above.any(|entries| says(entries, Permission::Deny))
        };
        acls.patterns(|found, _| found == resource_type).any(is_allowed)
    }
}
