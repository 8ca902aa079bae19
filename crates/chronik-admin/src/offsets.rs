//! Looks up partition offsets with `ListOffsets`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::ListOffsetsRequest;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_types::{TimestampMs, TopicPartition};

use crate::error::{AdminError, to_error};
use crate::layout::Layout;

/// The retry backoff after a leader change. Retries last as long as the wait for an unresponsive node.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The offset to look up in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Start,
    /// The first offset on the leader's disk. Earlier records of a tiered partition are in remote storage.
    LocalStart,
    /// The high watermark.
    End,
    /// The last stable offset.
    StableEnd,
    /// The first record with this timestamp or a later one.
    Time(TimestampMs),
    /// Like `Time`, but also among the records beyond the last stable offset.
    UncommittedTime(TimestampMs),
    /// The record with the largest timestamp.
    Newest,
    /// Any timestamp of the protocol, including its special values, with `read_uncommitted`.
    Raw(i64),
}

impl OffsetSpec {
    /// Returns the isolation level and timestamp for the `ListOffsets` request.
    const fn to_wire(self) -> (i8, i64) {
        match self {
            Self::Start => (0, -2),
            Self::LocalStart => (0, -4),
            Self::End => (0, -1),
            Self::StableEnd => (1, -1),
            Self::Time(time) => (1, time.0),
            Self::UncommittedTime(time) => (0, time.0),
            Self::Newest => (0, -3),
            Self::Raw(timestamp) => (0, timestamp),
        }
    }
}

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    /// The offset, or -1 if no record matches.
    pub offset: i64,
    /// The record's timestamp, for lookups by timestamp.
    pub timestamp: TimestampMs,
}

/// Lookup results by partition. Partitions whose leader is offline or unreachable are omitted.
pub type Offsets = BTreeMap<TopicPartition, OffsetAndTimestamp>;

/// Looks up an offset in each partition, querying all leaders concurrently. Retries with the new leader after a leader
/// change.
pub fn offsets_at(
    client: &Client,
    layout: &Layout,
    partitions: impl IntoIterator<Item = TopicPartition>,
    spec: OffsetSpec,
    deadline: Deadline,
) -> Result<Offsets, AdminError> {
    let tries_max = (deadline.straggler_max().as_millis() / RETRY_BACKOFF.as_millis()).max(1);
    let mut found = Vec::new();
    let mut wanted: Vec<TopicPartition> = partitions.into_iter().collect();
    let mut refreshed = None;
    for tries in 1..=tries_max {
        let requests = requests(refreshed.as_ref().unwrap_or(layout), &wanted, spec);
        let mut moved = Vec::new();
        for response in client.each(requests, deadline).into_values().flatten() {
            for topic in response.topics {
                let name: Arc<str> = topic.name.into();
                for partition in topic.partitions {
                    let id = TopicPartition::new(Arc::clone(&name), partition.partition_index);
                    match to_error(partition.error_code) {
                        None => {
                            let timestamp = TimestampMs(partition.timestamp);
                            found.push((id, OffsetAndTimestamp { offset: partition.offset, timestamp }));
                        }
                        Some(error) if error.is_retriable() => moved.push(id),
                        Some(_) => {
                            let operation = format!("cannot list the offsets of {id}");
                            return Err(AdminError::rejected(operation, partition.error_code, None));
                        }
                    }
                }
            }
        }
        if moved.is_empty() || tries == tries_max || !deadline.pause(RETRY_BACKOFF) {
            break;
        }
        let topics: BTreeSet<&str> = moved.iter().map(|id| &*id.topic).collect();
        refreshed = Some(Layout::fetch_existing(client, topics, deadline)?);
        wanted = moved;
    }
    // The responses form sorted runs, so collecting them is faster than inserting them one by one.
    Ok(found.into_iter().collect())
}

/// Looks up the local start offsets of topics. Errors are ignored, because brokers before Kafka 3.5 reject the query.
pub(crate) fn local_starts<'a>(
    client: &Client,
    layout: &Layout,
    topics: impl Iterator<Item = &'a str>,
    deadline: Deadline,
) -> Offsets {
    let ids = topics.filter_map(|name| layout.topics.get_key_value(name)).flat_map(|(name, topic)| {
        topic.partitions.iter().map(|partition| TopicPartition::new(Arc::clone(name), partition.index))
    });
    offsets_at(client, layout, ids, OffsetSpec::LocalStart, deadline).unwrap_or_default()
}

/// Iterates over one topic's entries in partition order.
fn within<'a, T>(
    map: &'a BTreeMap<TopicPartition, T>,
    topic: &Arc<str>,
) -> impl Iterator<Item = (i32, &'a T)> + use<'a, T> {
    let id = |index| TopicPartition::new(Arc::clone(topic), index);
    map.range(id(0)..=id(i32::MAX)).map(|(id, value)| (id.partition.0, value))
}

/// Returns a lookup function for one topic's partitions, which must be called with ascending indexes. It searches the
/// map only once.
pub(crate) fn in_partition_order<'a, T>(
    map: &'a BTreeMap<TopicPartition, T>,
    topic: &Arc<str>,
) -> impl FnMut(i32) -> Option<&'a T> + use<'a, T> {
    let mut entries = within(map, topic).peekable();
    move |wanted| {
        while entries.next_if(|(index, _)| *index < wanted).is_some() {}
        entries.next_if(|(index, _)| *index == wanted).map(|(_, value)| value)
    }
}

/// Returns the reason why [`offsets_at`] omitted a partition.
pub fn missing_offset_error(
    client: &Client,
    layout: &Layout,
    id: &TopicPartition,
    deadline: Deadline,
) -> AdminError {
    let operation = format!("cannot read {id}");
    let Some(leader) = layout.partition(id).and_then(|partition| partition.leader) else {
        let reason = "the partition has no leader; run 'chronik status' for details".to_owned();
        return AdminError::Unavailable { operation, reason };
    };
    // If the leader was unreachable, the client returns the cached error without sending this request.
    let request = ListOffsetsRequest { replica_id: -1, ..ListOffsetsRequest::default() };
    match client.node(leader, &request, deadline) {
        Err(error) => error.into(),
        Ok(_) => {
            AdminError::Unavailable { operation, reason: "its leader is changing; try again".to_owned() }
        }
    }
}

fn requests(
    layout: &Layout,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> BTreeMap<i32, ListOffsetsRequest> {
    let (isolation_level, timestamp) = spec.to_wire();
    let mut requests: BTreeMap<i32, ListOffsetsRequest> = BTreeMap::new();
    for id in partitions {
        let Some(leader) = layout.partition(id).and_then(|partition| partition.leader) else { continue };
        let request = requests.entry(leader).or_insert_with(|| ListOffsetsRequest {
            replica_id: -1,
            isolation_level,
            ..ListOffsetsRequest::default()
        });
        if request.topics.last().is_none_or(|topic| *topic.name != *id.topic) {
            request.topics.push(ListOffsetsTopic { name: id.topic.to_string(), partitions: Vec::new() });
        }
        if let Some(topic) = request.topics.last_mut() {
            topic.partitions.push(ListOffsetsPartition {
                partition_index: id.partition.0,
                timestamp,
                ..ListOffsetsPartition::default()
            });
        }
    }
    requests
}
