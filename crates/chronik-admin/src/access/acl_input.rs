//! Parses the parts of an ACL from user input, and rejects ACLs that a broker would store but never match.

use std::net::{IpAddr, Ipv4Addr};

use chronik_security::{Acl, Network, Operation, Pattern, PatternType, ResourceType};

use super::is_same_name;

/// Parses an operation such as `Read` or `describe-configs`.
pub fn parse_acl_operation(text: &str) -> Result<Operation, String> {
    let found = Operation::ALL.iter().copied().find(|operation| is_same_name(operation.name(), text));
    found.ok_or_else(|| format!("unknown operation '{text}'; expected one of {}", names(Operation::ALL)))
}

/// Parses a resource type such as `topic` or `TransactionalId`.
pub fn parse_resource_type(text: &str) -> Result<ResourceType, String> {
    let found = ResourceType::ALL.iter().copied().find(|kind| is_same_name(kind.name(), text));
    found.ok_or_else(|| format!("unknown resource type '{text}'"))
}

/// Parses a principal. A name without a type, such as `alice` or `CN=app,O=example`, gets the type `User`. Letters
/// before a colon are a type, so that ACLs of any type can be selected.
pub fn parse_principal(text: &str) -> Result<String, String> {
    let text = text.trim();
    let typed = text.split_once(':').filter(|(kind, _)| kind.chars().all(|char| char.is_ascii_alphabetic()));
    let (kind, name) = typed.unwrap_or(("User", text));
    if kind.is_empty() || name.is_empty() {
        return Err(format!("invalid principal '{text}'; expected a name such as alice or User:alice"));
    }
    Ok(format!("{kind}:{name}"))
}

/// Parses the host of a new ACL: `*`, an IP address or a CIDR range. Kafka compares single addresses as text, so an
/// IPv6 address is written as Java prints it.
pub fn parse_acl_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text == "*" {
        return Ok(text.to_owned());
    }
    if text.contains('/') {
        Network::parse(text).map_err(|cause| format!("invalid host '{text}': {cause}"))?;
        return Ok(text.to_owned());
    }
    let address: IpAddr =
        text.trim_start_matches('[').trim_end_matches(']').parse().map_err(|_| invalid_host(text))?;
    Ok(match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    })
}

fn invalid_host(text: &str) -> String {
    format!(
        "invalid host '{text}': ACLs match IP addresses, not host names; use '*', an address or a range such as \
         10.0.0.0/8"
    )
}

/// Returns whether two ACL hosts are equal, or spell the same address.
pub fn same_acl_host(left: &str, right: &str) -> bool {
    left == right || parse_acl_host(left).is_ok_and(|left| parse_acl_host(right) == Ok(left))
}

/// Fails if a new ACL could never match a request, in any cluster.
pub fn check_new_acl(acl: &Acl) -> Result<(), String> {
    let (resource_type, operation) = (acl.pattern.resource_type, acl.entry.operation);
    let operations = operations_of(resource_type);
    if operation != Operation::All && !operations.contains(&operation) {
        let (operation, resource_type) = (operation.name(), resource_type.name());
        return Err(format!(
            "operation {operation} does not apply to resource type {resource_type}; use ALL, {}",
            names(operations)
        ));
    }
    check_match(acl)
}

/// Fails if an ACL's principal, host or resource matches nothing. The operation is not checked, because one that does
/// not apply may still imply DESCRIBE.
pub(super) fn check_match(acl: &Acl) -> Result<(), String> {
    if let Some((kind, user)) = acl.entry.principal.split_once(':') {
        if user.is_empty() {
            return Err(format!("the principal '{kind}:' has no name"));
        }
        if kind != "User" && kind.eq_ignore_ascii_case("user") {
            return Err(format!("principal types are case-sensitive; use User:{user}"));
        }
    }
    check_host(&acl.entry.host)?;
    check_pattern(&acl.pattern)
}

fn check_host(host: &str) -> Result<(), String> {
    if host == "*" || Network::parse(host).is_ok() {
        return Ok(());
    }
    let without_zone = host.split_once('%').map_or(host, |(address, _)| address);
    let address: IpAddr = without_zone.parse().map_err(|_| invalid_host(host))?;
    if address.is_unspecified() || address.is_multicast() || address == Ipv4Addr::BROADCAST {
        return Err(format!("no client connects from the host {host}; use '*' for all hosts"));
    }
    Ok(())
}

fn check_pattern(pattern: &Pattern) -> Result<(), String> {
    let (resource_type, name) = (pattern.resource_type, &*pattern.name);
    if name.is_empty() {
        return Err("the resource name is empty; use '*' for all resources of a type".to_owned());
    }
    if name == "*" {
        return match pattern.pattern_type {
            PatternType::Literal => Ok(()),
            PatternType::Prefixed => Err("'*' matches all resources only as a literal pattern".to_owned()),
        };
    }
    let is_part_of_type = pattern.pattern_type == PatternType::Prefixed && "User".starts_with(name);
    if resource_type == ResourceType::User && !name.contains(':') && !is_part_of_type {
        return Err(format!("'{name}' matches no user: the resource is a principal; use User:{name}"));
    }
    let is_legal = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    // A name that starts with `@` is a subject of the schema registry.
    if resource_type == ResourceType::Topic && !name.starts_with('@') && !name.chars().all(is_legal) {
        return Err(match name.strip_suffix('*') {
            Some(prefix) => format!("'{name}' matches no topic; use the prefixed pattern '{prefix}'"),
            None => format!(
                "'{name}' matches no topic: topic names contain only letters, digits, '.', '_' and '-'"
            ),
        });
    }
    Ok(())
}

/// Returns the operations that brokers check on a resource type.
const fn operations_of(resource_type: ResourceType) -> &'static [Operation] {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe, DescribeConfigs,
        DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
    };
    match resource_type {
        ResourceType::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
        ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
        ResourceType::Cluster => {
            &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
        }
        ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
        ResourceType::DelegationToken => &[Describe],
        ResourceType::User => &[CreateTokens, DescribeTokens],
    }
}

fn names(operations: &[Operation]) -> String {
    operations.iter().map(|operation| operation.name()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_without_a_type_are_users() {
        for (text, expected) in [
            ("alice", "User:alice"),
            (" User:alice ", "User:alice"),
            ("*", "User:*"),
            ("Group:ops", "Group:ops"),
            ("CN=urn:app,O=example", "User:CN=urn:app,O=example"),
        ] {
            assert_eq!(parse_principal(text).as_deref(), Ok(expected));
        }
        for text in ["", "User:", ":alice"] {
            parse_principal(text).unwrap_err();
        }
    }

    #[test]
    fn hosts_are_addresses_in_javas_form_or_ranges() {
        for (text, expected) in [
            ("*", "*"),
            ("::1", "0:0:0:0:0:0:0:1"),
            ("[2001:DB8::1]", "2001:db8:0:0:0:0:0:1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("2001:db8::/32", "2001:db8::/32"),
        ] {
            assert_eq!(parse_acl_host(text).as_deref(), Ok(expected));
        }
        for text in ["localhost", "10.0.0.*", "10.0.0.0/33", "10.0.0.1:9092", "::ffff:10.0.0.0/104", ""] {
            parse_acl_host(text).unwrap_err();
        }
        assert!(same_acl_host("::1", "0:0:0:0:0:0:0:1") && same_acl_host("db", "db"));
        assert!(!same_acl_host("db", "web") && !same_acl_host("*", "10.0.0.1"));
    }

    #[test]
    fn operations_accept_the_spellings_of_kafka_and_rpk() {
        for text in ["DescribeConfigs", "describe_configs", "describe-configs", "DESCRIBE_CONFIGS"] {
            assert_eq!(parse_acl_operation(text), Ok(Operation::DescribeConfigs));
        }
        assert!(parse_acl_operation("produce").unwrap_err().contains("WRITE"));
    }
}
