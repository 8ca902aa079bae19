//! Names the ACLs that `link promote --deny-writes` leaves at a source, which block its producers after a failback.
//!
//! Nothing marks such an ACL as a link's, so only the operator removes it.

use std::collections::BTreeSet;
use std::fmt::Display;

use chronik_client::{Client, Deadline};
use chronik_security::{Acl, Operation, PatternType, Permission, ResourceType};

use super::describe_link;
use crate::access::{AclBinding, list_acls};
use crate::text::{abbreviated_list, shell_quote};

/// The maximum number of topics that a suggested command names.
const NAMED_TOPICS_MAX: usize = 100;

/// Iterates over the topics that have an ACL of this kind for all users and hosts.
fn topics_with(acls: &[AclBinding], kind: (Permission, Operation)) -> impl Iterator<Item = &str> {
    acls.iter().filter_map(move |AclBinding(Acl { pattern, entry })| {
        let is_for_topic =
            (pattern.resource_type, pattern.pattern_type) == (ResourceType::Topic, PatternType::Literal);
        let is_for_all = (&*entry.principal, &*entry.host) == ("User:*", "*");
        (is_for_topic && is_for_all && (entry.permission, entry.operation) == kind).then_some(&*pattern.name)
    })
}

/// Returns the topics that `is_meant` selects, and that have the DENY of a promotion.
pub(crate) fn denied_topics(acls: &[AclBinding], is_meant: impl Fn(&str) -> bool) -> Vec<&str> {
    topics_with(acls, (Permission::Deny, Operation::Write)).filter(|topic| is_meant(topic)).collect()
}

/// Returns the command that removes the DENY of these topics from the cluster at `address`.
pub(crate) fn removal_command(address: impl Display, topics: &[&str]) -> String {
    let selection = if topics.len() <= NAMED_TOPICS_MAX {
        format!("--topic {}", shell_quote(&topics.join(",")))
    } else {
        "--resource-pattern-type literal".to_owned()
    };
    let address = shell_quote(&address.to_string());
    format!("chronik acl delete -b {address} --deny-principal '*' --operation write {selection}")
}

/// Returns a warning if this cluster denies writes to some of its mirrors, or of its promoted topics.
pub(super) fn destination_warning(client: &Client, topics: &[String], deadline: Deadline) -> Option<String> {
    if topics.is_empty() {
        return None;
    }
    let acls = list_acls(client, deadline).ok()?;
    let topics: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
    let denied = denied_topics(&acls, |topic| topics.contains(topic));
    if denied.is_empty() {
        return None;
    }
    let is_opened =
        topics_with(&acls, (Permission::Allow, Operation::All)).any(|topic| denied.contains(&topic));
    let allow =
        if is_opened { " That promotion may also have added the ALLOW for User:* beside it." } else { "" };
    Some(format!(
        "Producers cannot write to {} here, even after the promotion: an ACL denies WRITE to User:*, as an earlier \
         `link promote --deny-writes` leaves it.{allow} To remove the DENY, run: {}",
        abbreviated_list(&denied),
        removal_command(client.entry(), &denied)
    ))
}

/// Says what a promotion of these topics with `--deny-writes` has left at the link's source.
pub fn source_deny_notice(client: &Client, link: &str, topics: &[String], deadline: Deadline) -> String {
    let source =
        describe_link(client, link, false, deadline).map_or_else(|_| "SOURCE".to_owned(), |it| it.source);
    let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
    format!(
        "the source keeps the ACLs that deny WRITE on these topics to User:*; before producers return to it, run: {}",
        removal_command(source, &topics)
    )
}
