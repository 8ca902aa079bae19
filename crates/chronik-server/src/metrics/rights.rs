//! How often clients were refused what no ACL lets them have.

use std::collections::BTreeMap;
use std::fmt;

use super::exposition::Exposition;
use super::{DenialCounts, NodeSources};

pub(super) fn tell(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let DenialCounts { denied, would_deny } = node.broker.denial_counts();
    let mut count = |name: &str, help: &str, counts: &BTreeMap<&str, u64>| {
        if counts.is_empty() {
            return Ok(());
        }
        into.counters(name, help, |sample| {
            counts.iter().try_for_each(|(operation, count)| sample(&[("operation", operation)], *count))
        })
    };
    count("chronik_authorization_denied", "Operations that ACLs did not let clients do.", &denied)?;
    count(
        "chronik_authorization_would_deny",
        "Operations that clients have done although no ACL lets them: they will be refused once the switch to a secured cluster is over.",
        &would_deny,
    )
}
