//! The `acls` check: finds ACLs that match no request, and topics that a link's promotion has closed to producers.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};

use super::{Finding, Level};
use crate::access::{AclBinding, group_acl_warning, list_acls, review_acl};
use crate::error::AdminError;
use crate::links::{denied_topics, removal_command};
use crate::probe::is_chronik;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

pub(crate) const CHECK: &str = "acls";
/// The maximum number of findings about ACLs that may not match.
const FINDINGS_MAX: usize = 50;

/// Returns `None` if the cluster has no authorizer or the user may not list ACLs, unless the user has named the check.
pub(crate) fn check(
    client: &Client,
    snapshot: &Snapshot,
    is_named: bool,
    deadline: Deadline,
) -> Option<Vec<Finding>> {
    // A denied request would be written to the audit log.
    if !is_named && !snapshot.operations.may_describe() {
        return None;
    }
    let listed = list_acls(client, deadline).and_then(|acls| Ok((acls, is_chronik(client, deadline)?)));
    let (acls, is_chronik) = match listed {
        Ok(listed) => listed,
        Err(AdminError::NoAuthorizer { .. }) => return is_named.then(Vec::new),
        Err(error) => return is_named.then(|| vec![Finding::warning(CHECK, error.to_string())]),
    };
    let mut findings = check_matches(&acls, is_chronik);
    findings.extend(group_acl_warning(client, &acls, deadline).map(|it| Finding::warning(CHECK, it)));
    let denied = denied_topics(&acls, |topic| snapshot.layout.topics.contains_key(topic));
    if !denied.is_empty() {
        let sentence = format!(
            "only super users can write to {}: an ACL denies WRITE to User:*, as after 'link promote --deny-writes'",
            abbreviated_list(&denied)
        );
        let advice =
            format!("if producers should use this cluster: {}", removal_command(client.entry(), &denied));
        findings.push(Finding::note(CHECK, sentence).advise(advice));
    }
    Some(findings)
}

/// Returns one finding for each cause.
fn check_matches(acls: &[AclBinding], is_chronik: bool) -> Vec<Finding> {
    let mut causes: BTreeMap<(Level, String), (&AclBinding, usize)> = BTreeMap::new();
    for acl in acls {
        let (level, found) = match review_acl(&acl.0, is_chronik) {
            Ok(doubts) => (Level::Note, doubts),
            Err(cause) => (Level::Warning, vec![cause]),
        };
        for cause in found {
            causes.entry((level, cause)).or_insert((acl, 0)).1 += 1;
        }
    }
    let findings = causes.into_iter().take(FINDINGS_MAX).map(|((level, cause), (first, count))| {
        let others = if count == 1 { String::new() } else { format!(", like {} more", count - 1) };
        if level == Level::Note {
            return Finding::note(CHECK, format!("the ACL {first} may match no request{others}: {cause}"));
        }
        Finding::warning(CHECK, format!("the ACL {first} matches no request{others}: {cause}"))
            .advise("create the intended ACL, then run: chronik acl delete --ineffective")
    });
    findings.collect()
}
