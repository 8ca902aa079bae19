//! The partitions whose automatic reassignments an operator has cancelled. The list is stored in the metadata, so that
//! a new controller does not restart them.

use std::collections::BTreeSet;

use chronik_metadata::{ConfigResource, FIRST_EPOCH_FORMAT, MetadataImage, SetConfig};
use chronik_types::{PartitionIndex, TopicId};

/// The cluster-wide broker config that lists them, as `TOPIC_ID:PARTITION`. Only the controller sets it.
pub const MOVES_CANCELLED_CONFIG: &str = "cluster.moves.cancelled";

/// The number of stored partitions, which keeps the value below the 32 KiB of a string. A new controller forgets the others.
const STORED_MAX: usize = 1_000;

/// The partitions in [`MOVES_CANCELLED_CONFIG`].
pub fn cancelled(image: &MetadataImage) -> BTreeSet<(TopicId, PartitionIndex)> {
    let list = image.config(&ConfigResource::BrokerDefault, MOVES_CANCELLED_CONFIG).unwrap_or_default();
    let parse = |item: &str| {
        let (topic, index) = item.split_once(':')?;
        Some((TopicId::parse(topic)?, PartitionIndex(index.parse().ok()?)))
    };
    list.split(',').filter_map(parse).collect()
}

/// Returns the command that sets the list to `keys`, or `None` if it is unchanged or the format has no such list.
pub fn set_cancelled(image: &MetadataImage, keys: &BTreeSet<(TopicId, PartitionIndex)>) -> Option<SetConfig> {
    let all = ConfigResource::BrokerDefault;
    let items: Vec<_> =
        keys.iter().take(STORED_MAX).map(|(topic, index)| format!("{topic}:{index}")).collect();
    let value = (!items.is_empty()).then(|| items.join(","));
    let is_due = FIRST_EPOCH_FORMAT <= image.format_version()
        && image.config(&all, MOVES_CANCELLED_CONFIG) != value.as_deref();
    is_due.then(|| SetConfig::new(&all, MOVES_CANCELLED_CONFIG, value))
}
