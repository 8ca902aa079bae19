//! The nodes that are to get their share of partitions, as the metadata has them: a cluster that loses power while they wait for it, or
//! are being given it, knows them when it is back.

use std::collections::BTreeSet;

use chronik_metadata::{ConfigResource, MetadataImage, SetConfig};
use chronik_types::NodeId;

/// The config of all brokers that lists them. An operator who sets it has replicas evened out, and one who deletes it leaves them where
/// they are.
pub const NODES_JOINING_CONFIG: &str = "cluster.nodes.joining";

/// The nodes that are listed.
pub fn joining(image: &MetadataImage) -> BTreeSet<NodeId> {
    let list = image.config(&ConfigResource::BrokerDefault, NODES_JOINING_CONFIG).unwrap_or_default();
    list.split(',').filter_map(|id| id.trim().parse().ok()).map(NodeId).collect()
}

/// What makes these the listed nodes, where they are not.
pub fn list_joining(image: &MetadataImage, nodes: &BTreeSet<NodeId>) -> Option<SetConfig> {
    if joining(image) == *nodes {
        return None;
    }
    let all = ConfigResource::BrokerDefault;
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let present = image.config(&all, NODES_JOINING_CONFIG).map(str::to_owned);
    let value = (!ids.is_empty()).then(|| ids.join(","));
    Some(SetConfig::new(&all, NODES_JOINING_CONFIG, value).expecting(present.as_ref()))
}
