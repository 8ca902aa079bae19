//! Detects nodes that register with a different rack, if that leaves partitions in fewer racks than possible.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::MetadataImage;
use chronik_types::NodeId;

/// The rack of each registered node in the last image that was checked.
#[derive(Debug, Default)]
pub(super) struct Racks(BTreeMap<NodeId, Option<String>>);

impl Racks {
    pub(super) fn of(image: &MetadataImage) -> Self {
        Self(image.brokers().map(|broker| (broker.id, broker.rack.clone())).collect())
    }

    /// Returns a node whose rack has changed since the last call, if replicas should move because of that.
    pub(super) fn update(&mut self, image: &MetadataImage) -> Option<NodeId> {
        let before = std::mem::replace(self, Self::of(image));
        let (node, _) =
            self.0.iter().find(|(node, rack)| before.0.get(node).is_some_and(|old| old != *rack))?;
        self.could_spread(image).then_some(*node)
    }

    /// Whether a partition is in fewer racks than it could be. Racks count only if every node has one.
    fn could_spread(&self, image: &MetadataImage) -> bool {
        if self.0.values().any(Option::is_none) {
            return false;
        }
        let rack_count = self.count_racks(self.0.keys());
        image.topics().flat_map(|topic| topic.partitions()).any(|(_, partition)| {
            let replicas = partition.target();
            self.count_racks(replicas.iter()) < replicas.len().min(rack_count)
        })
    }

    fn count_racks<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> usize {
        let racks: BTreeSet<_> = nodes.filter_map(|node| self.0.get(node)).collect();
        racks.len()
    }
}
