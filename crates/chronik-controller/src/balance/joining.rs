//! The nodes that have yet to receive their share of replicas. The list is stored in the metadata, so balancing resumes
//! after a restart of the whole cluster.

use std::collections::BTreeSet;

use chronik_metadata::{ConfigResource, MetadataImage, SetConfig};
use chronik_types::NodeId;

/// The cluster-wide broker config that lists the joining nodes. An operator can set it to start a rebalance, or delete
/// it to leave the replicas where they are.
pub const NODES_JOINING_CONFIG: &str = "cluster.nodes.joining";

/// The nodes in [`NODES_JOINING_CONFIG`].
pub fn joining(image: &MetadataImage) -> BTreeSet<NodeId> {
    let list = image.config(&ConfigResource::BrokerDefault, NODES_JOINING_CONFIG).unwrap_or_default();
    list.split(',').filter_map(|id| id.trim().parse().ok()).map(NodeId).collect()
}

/// Returns the command that sets the list to `nodes`, or `None` if it is unchanged.
pub fn set_joining(image: &MetadataImage, nodes: &BTreeSet<NodeId>) -> Option<SetConfig> {
    if joining(image) == *nodes {
        return None;
    }
    let all = ConfigResource::BrokerDefault;
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let present = image.config(&all, NODES_JOINING_CONFIG).map(str::to_owned);
    let value = (!ids.is_empty()).then(|| ids.join(","));
    Some(SetConfig::new(&all, NODES_JOINING_CONFIG, value).expecting(present.as_ref()))
}
