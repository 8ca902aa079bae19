//! The subscriptions and assignments that classic consumers embed in `JoinGroup` and `SyncGroup`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::consumer_protocol_assignment::TopicPartition;
use chronik_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription, Message};
use chronik_protocol::wire::Reader;

use super::member::{Partition, by_topic};
use crate::group::catalog::SharedCatalog;
use crate::group::records::encode;

/// The fields of a subscription that a consumer group uses.
#[derive(Default)]
pub(super) struct Subscription {
    pub(super) topics: Arc<BTreeSet<Arc<str>>>,
    pub(super) rack_id: Option<String>,
    pub(super) owned: BTreeSet<Partition>,
}

/// Reads a message after its version. A newer version only adds fields at the end.
pub(crate) fn read<M: Message>(bytes: &Bytes) -> Option<M> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16().ok()?;
    M::decode(&mut reader, version.min(M::MAX_VERSION)).ok()
}

/// The partitions among these that exist.
fn existing<'a>(
    catalog: &SharedCatalog,
    topics: impl Iterator<Item = (&'a String, &'a Vec<i32>)>,
) -> BTreeSet<Partition> {
    let known = topics.filter_map(|(name, indexes)| Some((catalog.topic(name)?, indexes)));
    known
        .flat_map(|((id, count), indexes)| {
            indexes.iter().filter(move |at| (0..count).contains(*at)).map(move |at| (id, *at))
        })
        .collect()
}

/// Returns `None` if the subscription is malformed.
pub(super) fn read_subscription(catalog: &SharedCatalog, bytes: &Bytes) -> Option<Subscription> {
    let read: ConsumerProtocolSubscription = read(bytes)?;
    Some(Subscription {
        owned: existing(catalog, read.owned_partitions.iter().map(|topic| (&topic.topic, &topic.partitions))),
        topics: Arc::new(read.topics.into_iter().map(Arc::from).collect()),
        rack_id: read.rack_id.filter(|rack_id| !rack_id.is_empty()),
    })
}

/// Returns the partitions of an assignment, or why a consumer group cannot hold it.
pub(super) fn read_assignment(
    catalog: &SharedCatalog,
    bytes: &Bytes,
) -> Result<BTreeSet<Partition>, &'static str> {
    if bytes.is_empty() {
        return Ok(BTreeSet::new());
    }
    let read: ConsumerProtocolAssignment = read(bytes).ok_or("a member's assignment is malformed")?;
    if read.user_data.is_some_and(|data| !data.is_empty()) {
        return Err("its custom assignor's user data would be lost; switch to a default assignor first");
    }
    Ok(existing(catalog, read.assigned_partitions.iter().map(|topic| (&topic.topic, &topic.partitions))))
}

/// Encodes an assignment in the version of the member's `subscription`.
pub(super) fn write_assignment(
    catalog: &SharedCatalog,
    subscription: &[u8],
    partitions: impl IntoIterator<Item = Partition>,
) -> Bytes {
    let version = subscription.first_chunk().map_or(0, |version| i16::from_be_bytes(*version));
    let version = version.clamp(0, ConsumerProtocolAssignment::MAX_VERSION);
    let topics = by_topic(partitions).into_iter().filter_map(|(id, indexes)| {
        Some(TopicPartition {
            topic: catalog.topic_name(id)?.to_string(),
            partitions: Vec::from_iter(indexes),
        })
    });
    encode(
        version,
        &ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data: None },
        version,
    )
}
