//! Counts of operations denied by ACLs.

use std::collections::BTreeMap;
use std::fmt;

use super::exposition::Exposition;
use super::{DenialCounts, NodeSources};

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let DenialCounts { denied, would_deny } = node.broker.denial_counts();
    let mut count = |name: &str, help: &str, counts: &BTreeMap<&str, u64>| {
        if counts.is_empty() {
            return Ok(());
        }
        into.counters(name, help, |sample| {
            counts.iter().try_for_each(|(operation, count)| sample(&[("operation", operation)], *count))
        })
    };
    count("chronik_authorization_denied", "Operations denied by ACLs.", &denied)?;
    count(
        "chronik_authorization_would_deny",
        "Operations allowed in audit-only mode that ACLs will deny once security is enforced.",
        &would_deny,
    )
}
