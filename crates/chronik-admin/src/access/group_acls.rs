//! Finds out why a Chronik cluster gives no client a group.

use chronik_client::{Client, Deadline};
use chronik_security::Groups;

use super::AclBinding;
use crate::configs::BrokerSettings;
use crate::probe::{cluster_operations, is_chronik};
use crate::text::abbreviated_list;
use crate::upgrade::Versions;

/// The setting that enables groups. It may have a listener's prefix.
pub(crate) const GROUPS_CLAIM: &str = "sasl.oauthbearer.groups.claim.name";
/// The first data format in which groups apply.
const GROUPS_FORMAT: i16 = 12;
const UNCHECKED: &str = "cannot check whether the ACLs for groups match any request";

/// Returns a warning if one of these ACLs names a group, and some node may not match it. Such an ACL is not an error,
/// because it may be created before the groups are enabled.
pub(crate) fn group_acl_warning<'a>(
    client: &Client,
    acls: impl IntoIterator<Item = &'a AclBinding>,
    deadline: Deadline,
) -> Option<String> {
    let group = &acls.into_iter().find(|acl| names_group(acl))?.0.entry.principal;
    Some(match why_no_groups(client, deadline) {
        Ok(cause) => format!("the ACLs for {group} and any other group match no request: {}", cause?),
        Err(warning) => warning,
    })
}

pub(super) fn names_group(acl: &AclBinding) -> bool {
    acl.0.entry.principal.starts_with(Groups::PREFIX)
}

/// Returns the cause if no node can match a group. Fails with a warning if only some can, or if that is unknown.
pub(super) fn why_no_groups(client: &Client, deadline: Deadline) -> Result<Option<String>, String> {
    if !is_chronik(client, deadline).map_err(|error| format!("{UNCHECKED}: {error}"))? {
        return Ok(None);
    }
    // A denied request would be written to the audit log.
    if !cluster_operations(client, deadline).unwrap_or_default().may_describe_configs() {
        return Err(format!("{UNCHECKED}: that requires DESCRIBE_CONFIGS on the cluster"));
    }
    let versions = Versions::fetch(client, client.nodes().into_iter().map(|node| node.id), deadline);
    let Some(versions) = versions.map_err(|error| format!("{UNCHECKED}: {error}"))? else { return Ok(None) };
    if versions.data_format < GROUPS_FORMAT {
        return Ok(Some(format!(
            "groups require data format {GROUPS_FORMAT}; upgrade all nodes and run 'chronik upgrade finalize'"
        )));
    }
    why_no_claim(&BrokerSettings::fetch(client, deadline), client.nodes().len())
}

fn why_no_claim(BrokerSettings(nodes): &BrokerSettings, node_count: usize) -> Result<Option<String>, String> {
    let lacking: Vec<_> = nodes
        .iter()
        .filter(|(_, configs)| {
            !configs.iter().any(|it| it.name.ends_with(GROUPS_CLAIM) && it.value.is_some())
        })
        .map(|(id, _)| format!("node {id}"))
        .collect();
    if lacking.len() < nodes.len() {
        if lacking.is_empty() {
            return Ok(None);
        }
        Err(format!(
            "the ACLs for groups match no request on {}, so a DENY does not apply there; set {GROUPS_CLAIM} on every node",
            abbreviated_list(&lacking)
        ))
    } else if nodes.len() < node_count {
        Err(format!("{UNCHECKED}: a node has not returned its settings; try again"))
    } else {
        Ok(Some(format!("no node reads groups from tokens; set {GROUPS_CLAIM} on every node")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configs::{Config, Source};

    #[test]
    fn group_acls_are_ineffective_only_if_every_node_has_responded() {
        let settings = BrokerSettings([(1, Vec::new())].into());
        assert!(why_no_claim(&settings, 1).unwrap().unwrap().contains(GROUPS_CLAIM));
        assert!(why_no_claim(&settings, 2).unwrap_err().starts_with(UNCHECKED));
    }

    #[test]
    fn claim_on_only_some_nodes_is_a_warning_and_not_a_cause() {
        let claim = || {
            vec![Config {
                name: GROUPS_CLAIM.to_owned(),
                value: Some("groups".to_owned()),
                source: Source::Static,
                is_read_only: true,
                documentation: None,
            }]
        };
        let check = |other| why_no_claim(&BrokerSettings([(1, claim()), (2, other)].into()), 2);
        assert_eq!(check(claim()), Ok(None));
        assert!(check(Vec::new()).unwrap_err().contains("on node 2, so a DENY does not apply"));
    }
}
