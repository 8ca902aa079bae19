//! The `versions` check: all nodes should run the same release and support the same API versions.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};

use super::Finding;
use super::scrape::labelled;
use crate::layout::Layout;
use crate::text::abbreviated_list;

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
pub(super) fn check_builds(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let mut builds: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (node, text) in scrapes {
        for (version, _) in labelled(text, "chronik_build_info") {
            builds.entry(version).or_default().push(*node);
        }
    }
    if builds.len() < 2 {
        return Vec::new();
    }
    let builds: Vec<String> =
        builds.iter().map(|(build, nodes)| format!("{build} on {}", abbreviated_list(nodes))).collect();
    vec![Finding::warning(CHECK, format!("the nodes run different releases: {}", builds.join("; ")))]
}
