//! Finds out why a Chronik cluster gives no client a group.

use chronik_client::{Client, Deadline};
use chronik_security::Groups;

use super::AclBinding;
use crate::configs::BrokerSettings;
use crate::probe::cluster_operations;
use crate::upgrade::Versions;

/// The setting that enables groups. It may have a listener's prefix.
pub(crate) const GROUPS_CLAIM: &str = "sasl.oauthbearer.groups.claim.name";
/// The first data format in which groups apply.
const GROUPS_FORMAT: i16 = 12;

/// Returns a warning if one of these ACLs names a group, and no node can match it. Such an ACL is not an error, because
/// it may be created before the groups are enabled.
pub(crate) fn group_acl_warning<'a>(
    client: &Client,
    acls: impl IntoIterator<Item = &'a AclBinding>,
    deadline: Deadline,
) -> Option<String> {
    let group =
        acls.into_iter().map(|acl| &acl.0.entry.principal).find(|it| it.starts_with(Groups::PREFIX))?;
    let versions =
        Versions::fetch(client, client.nodes().into_iter().map(|node| node.id), deadline).ok()??;
    let cause = if versions.data_format < GROUPS_FORMAT {
        format!(
            "groups require data format {GROUPS_FORMAT}; upgrade all nodes and run 'chronik upgrade finalize'"
        )
    } else {
        // A denied request would be written to the audit log.
        let may_ask = cluster_operations(client, deadline).unwrap_or_default().may_describe_configs();
        let BrokerSettings(nodes) = may_ask.then(|| BrokerSettings::fetch(client, deadline))?;
        if nodes.is_empty()
            || nodes.values().flatten().any(|it| it.name.ends_with(GROUPS_CLAIM) && it.value.is_some())
        {
            return None;
        }
        format!("no node reads groups from tokens; set {GROUPS_CLAIM} on every node")
    };
    Some(format!("the ACLs for {group} and any other group match no request: {cause}"))
}
