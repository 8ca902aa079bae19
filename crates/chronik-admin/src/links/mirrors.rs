//! Finds the topics that are read-only mirrors.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::{DescribeLinksRequest, ListMirrorsRequest};

use crate::released::{Route, Target};

/// Returns the link of each read-only mirror, by topic, from the first of `nodes` that can list them.
pub(crate) fn mirror_links(
    client: &Client,
    nodes: impl IntoIterator<Item = i32>,
    deadline: Deadline,
) -> BTreeMap<String, String> {
    let listed = nodes.into_iter().find_map(|node| {
        let deadline = deadline.at_most(deadline.straggler_max());
        // Kafka would log an error for the released form.
        if client.version_at::<DescribeLinksRequest>(node, deadline).ok()?.is_none() {
            return Some(Vec::new());
        }
        let route = Route { client, target: Target::Node(node), deadline };
        route.send(&ListMirrorsRequest {}).ok().filter(|it| it.error_code == 0).map(|it| it.mirrors)
    });
    listed.into_iter().flatten().map(|mirror| (mirror.topic, mirror.link)).collect()
}
