//! Finds the ACLs, new or stored, that match no request in a given cluster, or probably not the intended ones.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, Deadline};
use chronik_security::{Acl, Groups, Permission, Principal};

use super::acl_input::check_match;
use super::group_acls::{group_acl_warning, names_group, why_no_groups};
use super::{AclBinding, list_acls};
use crate::configs::{Config, Resource, Source, describe_configs};
use crate::error::AdminError;
use crate::probe::{cluster_operations, is_chronik, responding_nodes};
use crate::text::shell_quote;

/// The principal with which the import of a Kafka volume keeps a resource closed. It matches no client on purpose.
const PLACEHOLDER: &str = "Placeholder:no-client";

/// The settings that create the built-in administrator, unless `security` is `off`.
const ADMIN_SETTINGS: [&str; 4] =
    ["admin.password", "admin.password.file", "cluster.secret", "cluster.secret.file"];

/// The super users of one node, each with the warning about an ACL for it.
pub(crate) struct SuperUsers(BTreeMap<String, String>);

impl SuperUsers {
    /// The result is empty if the node does not tell the user.
    pub(crate) fn fetch(client: &Client, deadline: Deadline) -> Self {
        Self(super_user_warnings(client, deadline))
    }

    /// Returns the warning if an ACL's principal ignores it, or may do so. Only the identity provider knows a group's
    /// members.
    pub(crate) fn warning(&self, acl: &Acl) -> Option<String> {
        let principal = &*acl.entry.principal;
        self.0.get(principal).cloned().or_else(|| {
            let groups: Vec<&str> =
                self.0.keys().map(String::as_str).filter(|it| it.starts_with(Groups::PREFIX)).collect();
            let is_user = principal.strip_prefix("User:").is_some_and(|user| user != "*");
            (is_user && acl.entry.permission == Permission::Deny && !groups.is_empty()).then(|| {
                format!(
                    "the DENY has no effect while {principal} is a super user through {} in super.users; to find such \
                     sessions, run: chronik user sessions {}",
                    groups.join(" or "),
                    shell_quote(principal)
                )
            })
        })
    }
}

fn super_user_warnings(client: &Client, deadline: Deadline) -> BTreeMap<String, String> {
    // A denied request would be written to the audit log.
    let may_ask = cluster_operations(client, deadline).unwrap_or_default().may_describe_configs();
    let Some(node) = may_ask.then(|| responding_nodes(client, deadline).next()).flatten() else {
        return BTreeMap::new();
    };
    let described =
        describe_configs(client, &[Resource::Node(node)], None, deadline.at_most(deadline.straggler_max()));
    let configs: Vec<Config> = described.unwrap_or_default().into_iter().flatten().flatten().collect();
    let value = |name: &str| {
        configs.iter().find(|it| it.name == name).and_then(|it| it.value.clone()).unwrap_or_default()
    };
    let mut warnings = BTreeMap::new();
    let has_admin =
        configs.iter().any(|it| it.source == Source::Static && ADMIN_SETTINGS.contains(&it.name.as_str()));
    if has_admin && !value("security").eq_ignore_ascii_case("off") {
        let admin = Principal::built_in_admin().to_string();
        let warning =
            format!("{admin} is a super user, and ignores ACLs, if it logs in with the admin password");
        warnings.insert(admin, warning);
    }
    for user in value("super.users").split(';').map(str::trim).filter(|user| !user.is_empty()) {
        let warning =
            format!("{user} is a super user, and ignores ACLs; to restrict it, remove it from super.users");
        warnings.insert(user.to_owned(), warning);
    }
    warnings
}

/// Fails if an ACL matches no request. Otherwise returns the warnings about names that are probably mistakes.
pub(crate) fn review_acl(acl: &Acl, is_chronik: bool) -> Result<Vec<String>, String> {
    if &*acl.entry.principal == PLACEHOLDER {
        return Ok(Vec::new());
    }
    check_match(acl)?;
    let (principal, resource) = (&*acl.entry.principal, &*acl.pattern.name);
    let (kind, user) = principal.split_once(':').unwrap_or(("", principal));
    let mut warnings = Vec::new();
    if is_chronik && kind.eq_ignore_ascii_case("group") {
        if !principal.starts_with(Groups::PREFIX) {
            return Err(format!("principal types are case-sensitive; use Group:{user}"));
        }
        if user == "*" {
            return Err("Group:* is not a wildcard; name each group, or User:* for all users".to_owned());
        }
    } else if kind != Principal::USER {
        let cause = format!("the principal '{principal}' has the type '{kind}'");
        let remedy = format!("for a user of that name, write User:{principal}");
        if is_chronik {
            return Err(format!("{cause}, but the only types are User and Group; {remedy}"));
        }
        warnings.push(format!("{cause}, which only a plug-in gives to a client; {remedy}"));
    }
    if user.starts_with("User:") {
        warnings.push(format!("'{principal}' is the user named '{user}'; write 'User:' once"));
    }
    // A comma within a value of a distinguished name is escaped.
    if user.trim() != user || user.contains('=') && user.replace("\\,", "").contains(", ") {
        warnings.push(format!("the spaces in '{principal}' are part of the name, which must match exactly"));
    }
    if user.len() > 1 && user.ends_with('*') {
        warnings.push(format!("the '*' in '{principal}' is not a wildcard; name each user, or '*' for all"));
    }
    if resource.len() > 1 && resource.ends_with('*') {
        warnings
            .push(format!("the '*' in '{resource}' is not a wildcard; use a prefixed pattern without it"));
    }
    for name in [principal, resource].into_iter().filter(|name| name.contains(',') && !name.contains('=')) {
        warnings.push(format!("'{name}' is one name, not a list; give each name separately"));
    }
    Ok(warnings)
}

/// The doubts about new ACLs.
#[derive(Debug)]
pub struct AclReview {
    /// The warnings, each once.
    pub warnings: Vec<String>,
    /// Whether a warning is about a DENY, so that its principal may keep the access.
    pub has_doubtful_deny: bool,
}

/// Fails if a new ACL would match no request in this cluster.
pub fn review_new_acls(
    client: &Client,
    acls: &[AclBinding],
    deadline: Deadline,
) -> Result<AclReview, AdminError> {
    let reviewer = AclReviewer::fetch(client, acls, deadline)?;
    let (mut warnings, mut has_doubtful_deny) = (BTreeSet::new(), false);
    for acl in acls {
        let review = reviewer.review(acl).map_err(AdminError::Invalid)?;
        has_doubtful_deny |= review.has_doubtful_deny;
        warnings.extend(review.warnings);
    }
    Ok(AclReview { warnings: warnings.into_iter().collect(), has_doubtful_deny })
}

/// The facts about a cluster that decide whether some ACLs have an effect.
pub(crate) struct AclReviewer {
    is_chronik: bool,
    super_users: SuperUsers,
    group_warning: Option<String>,
}

impl AclReviewer {
    pub(crate) fn fetch<'a>(
        client: &Client,
        acls: impl IntoIterator<Item = &'a AclBinding>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        Ok(Self {
            is_chronik: is_chronik(client, deadline)?,
            super_users: SuperUsers::fetch(client, deadline),
            group_warning: group_acl_warning(client, acls, deadline),
        })
    }

    /// Reviews one of these ACLs. Fails if it would match no request.
    pub(crate) fn review(&self, acl: &AclBinding) -> Result<AclReview, String> {
        let mut warnings = review_acl(&acl.0, self.is_chronik)?;
        warnings.extend(self.super_users.warning(&acl.0));
        warnings.extend(self.group_warning.clone().filter(|_| names_group(acl)));
        let has_doubtful_deny = acl.0.entry.permission == Permission::Deny && !warnings.is_empty();
        Ok(AclReview { warnings, has_doubtful_deny })
    }
}

/// Returns the stored ACLs that match no request, and the warnings about those that cannot be checked.
pub fn ineffective_acls(
    client: &Client,
    deadline: Deadline,
) -> Result<(Vec<AclBinding>, Vec<String>), AdminError> {
    let (mut acls, is_chronik) = (list_acls(client, deadline)?, is_chronik(client, deadline)?);
    let cause =
        if is_chronik && acls.iter().any(names_group) { why_no_groups(client, deadline) } else { Ok(None) };
    acls.retain(|acl| {
        review_acl(&acl.0, is_chronik).is_err() || names_group(acl) && matches!(cause, Ok(Some(_)))
    });
    Ok((acls, cause.err().into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use chronik_security::{Entry, Operation, Pattern, PatternType, ResourceType};

    use super::*;

    fn acl(principal: &str, host: &str, resource_type: ResourceType, name: &str) -> Acl {
        let (operation, permission) = (Operation::All, Permission::Deny);
        Acl {
            pattern: Pattern { resource_type, pattern_type: PatternType::Literal, name: name.into() },
            entry: Entry { principal: principal.into(), host: host.into(), operation, permission },
        }
    }

    #[test]
    fn other_principal_types_fail_on_chronik_and_get_a_warning_on_kafka() {
        for principal in ["system:serviceaccount:shop:api", "spiffe://example.org/shop"] {
            let (remedy, denied) =
                (format!("User:{principal}"), acl(principal, "*", ResourceType::Topic, "t"));
            assert!(review_acl(&denied, true).unwrap_err().ends_with(&remedy));
            assert!(review_acl(&denied, false).unwrap().concat().ends_with(&remedy));
            assert_eq!(review_acl(&acl(&remedy, "*", ResourceType::Topic, "t"), true), Ok(Vec::new()));
        }
    }

    #[test]
    fn principals_hosts_and_resources_that_match_nothing_fail_everywhere() {
        for (principal, host, resource_type, name) in [
            ("user:alice", "*", ResourceType::Topic, "t"),
            ("User:", "*", ResourceType::Topic, "t"),
            ("User:a", "db.example", ResourceType::Topic, "t"),
            ("User:a", "0.0.0.0", ResourceType::Topic, "t"),
            ("User:a", "0:0:0:0:0:0:0:0", ResourceType::Topic, "t"),
            ("User:a", "[::1]", ResourceType::Topic, "t"),
            ("User:a", "*", ResourceType::Topic, "a,b"),
            ("User:a", "*", ResourceType::User, "bob"),
        ] {
            review_acl(&acl(principal, host, resource_type, name), false).unwrap_err();
        }
        for host in ["0.0.0.0/0", "10.0.0.1", "fe80::1%2"] {
            assert_eq!(
                review_acl(&acl("User:*", host, ResourceType::User, "User:bob"), true),
                Ok(Vec::new())
            );
        }
    }

    #[test]
    fn names_that_are_probably_mistakes_get_a_warning() {
        for (principal, group, count) in [
            (PLACEHOLDER, "g", 0),
            ("User:app-*", "g", 1),
            ("User:User:a", "g", 1),
            ("User: a", "g", 1),
            ("User:CN=a, O=b", "g", 1),
            ("User:a,b", "g*", 2),
            ("User:CN=*.a,O=b\\, Inc.", "*", 0),
        ] {
            let warnings = review_acl(&acl(principal, "*", ResourceType::Group, group), true).unwrap();
            assert_eq!(warnings.len(), count, "{warnings:?}");
        }
    }

    #[test]
    fn groups_need_an_exact_name_on_chronik_and_a_plug_in_on_kafka() {
        let review =
            |principal, is_chronik| review_acl(&acl(principal, "*", ResourceType::Topic, "t"), is_chronik);
        assert_eq!(review("Group:/shop/a b", true), Ok(Vec::new()));
        assert!(review("Group:*", true).unwrap_err().contains("User:*"));
        assert!(review("group:a", true).unwrap_err().ends_with("Group:a"));
        assert!(review("Group:a", false).unwrap().concat().contains("plug-in"));
    }
}
