//! Finds the topics that are read-only mirrors.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeLinksRequest;

use crate::configs::describe_own_resources;

/// The config resource that maps each mirror to its link.
const RESOURCE: (i8, &str) = (120, "");

/// Returns the link of each read-only mirror, by topic, from the first of `nodes` that can list them.
pub(crate) fn mirror_links(
    client: &Client,
    nodes: impl IntoIterator<Item = i32>,
    deadline: Deadline,
) -> BTreeMap<String, String> {
    let listed = nodes.into_iter().find_map(|node| {
        let deadline = deadline.at_most(deadline.straggler_max());
        // Kafka would log an error for the unknown resource type.
        if client.version_at::<DescribeLinksRequest>(node, deadline).ok()?.is_none() {
            return Some(Vec::new());
        }
        describe_own_resources(client, Some(node), RESOURCE, "cannot list the mirrors", deadline).ok()?
    });
    listed.into_iter().flatten().flatten().filter_map(|config| Some((config.name, config.value?))).collect()
}
