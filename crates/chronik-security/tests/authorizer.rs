//! The authorizer against a plain loop over a list of ACLs, with random rules.

use std::net::{IpAddr, Ipv4Addr};

use chronik_security::{
    Acl, AclFilter, Acls, Asker, Authorizer, Entry, Operation, Pattern, PatternFilter, PatternType,
    Permission, Principal, Resource, ResourceType,
};
use proptest::prelude::*;
use proptest::sample::select;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

fn acl() -> impl Strategy<Value = Acl> {
    let pattern = (
        select(vec![ResourceType::Topic, ResourceType::Topic, ResourceType::Topic, ResourceType::Group]),
        select(PatternType::ALL),
        "[ab*]{1,4}",
    );
    let entry = (
        select(vec!["User:al", "User:bo", "User:*", "Group:al"]),
        select(vec!["*", "*", "10.0.0.7", "10.0.0.8", "::ffff:10.0.0.7"]),
        select(vec![
            Operation::All,
            Operation::Read,
            Operation::Write,
            Operation::Describe,
            Operation::Alter,
            Operation::AlterConfigs,
            Operation::DescribeConfigs,
        ]),
        select(vec![Permission::Allow, Permission::Allow, Permission::Deny]),
    );
    (pattern, entry).prop_map(
        |((resource_type, pattern_type, name), (principal, host, operation, permission))| Acl {
            pattern: Pattern { resource_type, pattern_type, name: name.into() },
            entry: Entry { principal: principal.into(), host: host.into(), operation, permission },
        },
    )
}

/// The model: its sentences, one after the other.
fn decide(
    acls: &[Acl],
    is_open: bool,
    principal: &str,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    if principal == "User:root" {
        return true;
    }
    let is_about = |acl: &&Acl| {
        acl.pattern.resource_type == resource.resource_type
            && match acl.pattern.pattern_type {
                PatternType::Literal => [resource.name, "*"].contains(&&*acl.pattern.name),
                PatternType::Prefixed => resource.name.starts_with(&*acl.pattern.name),
            }
    };
    let named: Vec<&Acl> = acls.iter().filter(is_about).collect();
    let is_for = |entry: &Entry| {
        [principal, "User:*"].contains(&&*entry.principal)
            && ["*", "10.0.0.7", "::ffff:10.0.0.7"].contains(&&*entry.host)
    };
    let matches = |permission: Permission, operations: &[Operation]| {
        named.iter().any(|acl| {
            let entry = &acl.entry;
            is_for(entry) && entry.permission == permission && operations.contains(&entry.operation)
        })
    };
    let describing = [Operation::Read, Operation::Write, Operation::Delete, Operation::Alter];
    let allowing: &[Operation] = if operation == Operation::Describe {
        &describing
    } else if operation == Operation::DescribeConfigs {
        &[Operation::AlterConfigs]
    } else {
        &[]
    };
    let exact = [operation, Operation::All];
    if matches(Permission::Deny, &exact) {
        return false;
    }
    matches(Permission::Allow, &exact) || matches(Permission::Allow, allowing) || is_open && named.is_empty()
}

/// All names of up to five letters, of which `z` stands in no ACL.
fn names() -> Vec<String> {
    let mut names = vec![String::new()];
    for at in 0.. {
        let Some(name) = names.get(at).filter(|name| name.len() < 5).cloned() else { break };
        names.extend("ab*z".chars().map(|letter| format!("{name}{letter}")));
    }
    names.remove(0);
    names
}

proptest! {
    #[test]
    fn decisions_are_those_of_a_plain_loop(
        listed in prop::collection::vec(acl(), 0..12),
        removed in prop::collection::vec(any::<bool>(), 12),
        is_open in any::<bool>(),
        name in "[ab*]{1,5}",
        principal in select(vec!["User:al", "User:bo", "User:eve", "User:root", "Group:al", "User:*"]),
        operation in select(Operation::ALL),
        resource_type in select(vec![ResourceType::Topic, ResourceType::Group]),
    ) {
        let authorizer = Authorizer::new([Principal::user("root")], is_open);
        let mut acls = Acls::default();
        for acl in &listed {
            acls.insert(acl.clone());
        }
        let gone: Vec<&Acl> = listed.iter().zip(&removed).filter(|(_, gone)| **gone).map(|(acl, _)| acl).collect();
        for acl in &gone {
            acls.remove(acl);
        }
        let left: Vec<Acl> = listed.iter().filter(|acl| !gone.contains(acl)).cloned().collect();
        let asker = Asker::new(Principal::parse(principal).unwrap(), HOST);
        let resource = Resource { resource_type, name: &name };
        prop_assert_eq!(
            authorizer.allows(&acls, &asker, operation, resource),
            decide(&left, is_open, principal, operation, resource)
        );
        let mut all: Vec<Acl> = left;
        all.sort();
        all.dedup();
        prop_assert_eq!(acls.iter().collect::<Vec<_>>(), all);
    }

    /// Whoever may write to any topic at all may have a producer's id.
    #[test]
    fn write_on_any_topic_is_what_trying_all_names_gives(
        acls in prop::collection::vec(acl(), 0..8),
        is_open in any::<bool>(),
        principal in select(vec!["User:al", "User:eve", "User:root"]),
    ) {
        let authorizer = Authorizer::new([Principal::user("root")], is_open);
        let mut all = Acls::default();
        for acl in &acls {
            all.insert(acl.clone());
        }
        let asker = Asker::new(Principal::parse(principal).unwrap(), HOST);
        let may = |name: &String| authorizer.allows(&all, &asker, Operation::Write, Resource::topic(name));
        prop_assert_eq!(
            authorizer.allows_any(&all, &asker, Operation::Write, ResourceType::Topic),
            names().iter().any(may)
        );
    }

    #[test]
    fn a_filter_selects_what_it_lets_through(
        acls in prop::collection::vec(acl(), 0..12),
        resource_type in prop::option::of(select(ResourceType::ALL)),
        patterns in select(vec![
            PatternFilter::Any,
            PatternFilter::Match,
            PatternFilter::Only(PatternType::Literal),
            PatternFilter::Only(PatternType::Prefixed),
        ]),
        name in prop::option::of("[ab*]{1,3}"),
        principal in prop::option::of(select(vec!["User:al", "User:*"])),
        operation in prop::option::of(select(vec![Operation::All, Operation::Read])),
    ) {
        let principal = principal.map(str::to_owned);
        let filter = AclFilter { resource_type, patterns, name, principal, operation, ..AclFilter::default() };
        let mut all = Acls::default();
        for acl in &acls {
            all.insert(acl.clone());
        }
        let wanted: Vec<Acl> = all.iter().filter(|acl| filter.has(acl)).collect();
        prop_assert_eq!(all.select(&filter), wanted);
    }
}

fn allow(name: &str, pattern_type: PatternType, principal: &str) -> Acl {
    Acl {
        pattern: Pattern { resource_type: ResourceType::Topic, pattern_type, name: name.into() },
        entry: Entry {
            principal: principal.into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        },
    }
}

/// Security points 19 and 20.
#[test]
fn one_acl_shuts_out_all_others_and_a_star_as_a_prefix_is_a_letter() {
    let mut acls = Acls::default();
    acls.insert(allow("orders", PatternType::Literal, "User:alice"));
    acls.insert(allow("*", PatternType::Prefixed, "User:bob"));
    let authorizer = Authorizer::new([], true);
    let may = |user: &str, topic: &str| {
        let asker = Asker::new(Principal::user(user), HOST);
        authorizer.allows(&acls, &asker, Operation::Read, Resource::topic(topic))
    };
    assert!(may("alice", "orders") && !may("bob", "orders"));
    assert!(may("bob", "payments"), "no ACL names it");
    let closed = Authorizer::new([], false);
    let bob = Asker::new(Principal::user("bob"), HOST);
    assert!(!closed.allows(&acls, &bob, Operation::Read, Resource::topic("payments")));
    assert!(closed.allows(&acls, &bob, Operation::Read, Resource::topic("*payments")));
}
