//! The `versions` check: all nodes should run the same release and support the same API versions.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};

use super::Finding;
use crate::layout::Layout;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;
use crate::upgrade::Versions;

const CHECK: &str = "versions";

pub(super) fn check(client: &Client, layout: &Layout, deadline: Deadline) -> Vec<Finding> {
    let versions =
        layout.nodes.iter().filter_map(|node| Some((node.id, client.versions(node.id, deadline).ok()?)));
    let versions: BTreeMap<i32, BTreeMap<i16, (i16, i16)>> = versions.collect();
    let mut newest: BTreeMap<i16, i16> = BTreeMap::new();
    for (api, (_, last)) in versions.values().flatten() {
        let known = newest.entry(*api).or_insert(*last);
        *known = (*known).max(*last);
    }
    let is_older = |supported: &BTreeMap<i16, (i16, i16)>| {
        newest.iter().any(|(api, newest)| supported.get(api).is_none_or(|(_, last)| last < newest))
    };
    let older: Vec<i32> =
        versions.iter().filter(|(_, supported)| is_older(supported)).map(|(node, _)| *node).collect();
    match older.as_slice() {
        [] => Vec::new(),
        [one] => vec![Finding::warning(
            CHECK,
            format!("node {one} runs an older version: the upgrade is not finished"),
        )],
        several => {
            let sentence = format!(
                "nodes {} run an older version: the upgrade is not finished",
                abbreviated_list(several)
            );
            vec![Finding::warning(CHECK, sentence)]
        }
    }
}

/// Reports nodes that run different Chronik releases, even if they support the same API versions.
pub(super) fn check_builds(versions: &Versions) -> Option<Finding> {
    let builds = versions.distinct_builds();
    (1 < builds.len())
        .then(|| Finding::warning(CHECK, format!("the nodes run different releases: {}", builds.join("; "))))
}

/// Notes an upgrade that is not finalized.
pub(super) fn check_finalized(snapshot: &Snapshot) -> Vec<Finding> {
    let Some(versions) = snapshot.versions.as_ref().filter(|it| !it.is_finalized()) else {
        return Vec::new();
    };
    let sentence = format!(
        "the upgrade is not finalized: the cluster can be rolled back, and lacks the features of data format {}",
        versions.data_format_max
    );
    let advice = "once all nodes are upgraded, run 'chronik upgrade finalize'";
    let mut findings = vec![Finding::note(CHECK, sentence).advise(advice)];
    let upgraded = versions.builds.iter().filter(|(_, build)| build.data_format_max.is_some());
    let manual: Vec<String> =
        upgraded.filter(|(_, build)| !build.auto_finalizes).map(|(node, _)| format!("node {node}")).collect();
    if !manual.is_empty() && versions.builds.values().any(|build| build.auto_finalizes) {
        let sentence = format!(
            "upgrade.auto.finalize has no effect, because it is not set on {}",
            abbreviated_list(&manual)
        );
        findings.push(Finding::warning(CHECK, sentence));
    }
    findings
}
