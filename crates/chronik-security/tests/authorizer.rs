//! Property tests that compare the authorizer with a linear scan over random ACLs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use chronik_security::{
    Acl, AclFilter, Acls, Authorizer, Entry, Groups, Operation, Pattern, PatternFilter, PatternType,
    Permission, Principal, Requester, Resource, ResourceType,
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
        select(vec!["User:al", "User:bo", "User:*", "Group:al", "Group:ops", "Group:*"]),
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

/// The reference model: applies the authorization rules in order.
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
    let matches_resource = |acl: &&Acl| {
        acl.pattern.resource_type == resource.resource_type
            && match acl.pattern.pattern_type {
                PatternType::Literal => [resource.name, "*"].contains(&&*acl.pattern.name),
                PatternType::Prefixed => resource.name.starts_with(&*acl.pattern.name),
            }
    };
    let named: Vec<&Acl> = acls.iter().filter(matches_resource).collect();
    let matches_requester = |entry: &Entry| {
        [principal, "User:*"].contains(&&*entry.principal)
            && ["*", "10.0.0.7", "::ffff:10.0.0.7"].contains(&&*entry.host)
    };
    let matches = |permission: Permission, operations: &[Operation]| {
        named.iter().any(|acl| {
            let entry = &acl.entry;
            matches_requester(entry)
                && entry.permission == permission
                && operations.contains(&entry.operation)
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

/// Returns all names of up to five characters. `z` appears in no ACL.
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
    fn acls_of_a_group_apply_like_those_of_its_member(
        listed in prop::collection::vec(acl(), 0..24),
        removed_count in 0..4_usize,
        groups in prop::sample::subsequence(vec!["al", "ops", "OPS", "bo", "*", "wheel"], 0..4),
        user in select(vec!["al", "ops", "Group:ops", "wheel"]),
        name in "[ab]{1,2}",
        operation in select(Operation::ALL),
    ) {
        let authorizer = Authorizer::new(Principal::parse("Group:wheel"), false);
        let mut acls = Acls::default();
        for acl in &listed {
            acls.insert(acl.clone());
        }
        for acl in listed.iter().take(removed_count) {
            acls.remove(acl);
        }
        let (own, is_super_user) = (format!("User:{user}"), groups.contains(&"wheel"));
        let mut named: BTreeSet<&str> = is_super_user.then_some("wheel").into_iter().collect();
        let mut rewritten: Vec<Acl> = acls.iter().collect();
        for Acl { entry, .. } in &mut rewritten {
            if let Some(group) = groups.iter().find(|it| **it != "*" && *entry.principal == format!("Group:{it}")) {
                named.insert(group);
                entry.principal = own.as_str().into();
            }
        }
        let member = Principal::user(user).with_groups(Groups::new(groups.iter().copied()));
        prop_assert_eq!(authorizer.named_groups(&acls, &member), named);
        prop_assert_eq!(
            authorizer.allows(&acls, &Requester::new(member.clone(), HOST), operation, Resource::topic(&name)),
            is_super_user || decide(&rewritten, false, &own, operation, Resource::topic(&name))
        );
    }

    #[test]
    fn decisions_match_the_reference_model(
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
        let requester = Requester::new(Principal::parse(principal).unwrap(), HOST);
        let resource = Resource { resource_type, name: &name };
        prop_assert_eq!(
            authorizer.allows(&acls, &requester, operation, resource),
            decide(&left, is_open, principal, operation, resource)
        );
        let mut all: Vec<Acl> = left;
        all.sort();
        all.dedup();
        prop_assert_eq!(acls.iter().collect::<Vec<_>>(), all);
    }

    /// A principal that may write to at least one topic may get a producer id.
    #[test]
    fn allows_any_matches_exhaustive_search(
        acls in prop::collection::vec(acl(), 0..8),
        is_open in any::<bool>(),
        principal in select(vec!["User:al", "User:eve", "User:root"]),
    ) {
        let authorizer = Authorizer::new([Principal::user("root")], is_open);
        let mut all = Acls::default();
        for acl in &acls {
            all.insert(acl.clone());
        }
        let requester = Requester::new(Principal::parse(principal).unwrap(), HOST);
        let is_allowed = |name: &String| authorizer.allows(&all, &requester, Operation::Write, Resource::topic(name));
        prop_assert_eq!(
            authorizer.allows_any(&all, &requester, Operation::Write, ResourceType::Topic),
            names().iter().any(is_allowed)
        );
    }

    #[test]
    fn select_returns_exactly_the_matching_acls(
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
        let wanted: Vec<Acl> = all.iter().filter(|acl| filter.matches(acl)).collect();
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

/// With `allow.everyone.if.no.acl.found=true`, one user's ACL on a topic denies all other users (KAFKA-18766). A
/// prefixed `*` is an ordinary character and does not match every topic.
#[test]
fn one_acl_denies_other_users_and_prefixed_star_is_literal() {
    let mut acls = Acls::default();
    acls.insert(allow("orders", PatternType::Literal, "User:alice"));
    acls.insert(allow("*", PatternType::Prefixed, "User:bob"));
    let authorizer = Authorizer::new([], true);
    let is_allowed = |user: &str, topic: &str| {
        let requester = Requester::new(Principal::user(user), HOST);
        authorizer.allows(&acls, &requester, Operation::Read, Resource::topic(topic))
    };
    assert!(is_allowed("alice", "orders") && !is_allowed("bob", "orders"));
    assert!(is_allowed("bob", "payments"), "no ACL matches the topic");
    let closed = Authorizer::new([], false);
    let bob = Requester::new(Principal::user("bob"), HOST);
    assert!(!closed.allows(&acls, &bob, Operation::Read, Resource::topic("payments")));
    assert!(closed.allows(&acls, &bob, Operation::Read, Resource::topic("*payments")));
}
