//! Where partitions begin and end, asked of their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::ListOffsetsRequest;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_types::{TimestampMs, TopicPartition};

use crate::error::{AdminError, error_of};
use crate::layout::Layout;

/// Between two questions about a partition whose leader has just changed. It is waited for as long as a silent node is.
const PAUSE: Duration = Duration::from_millis(200);

/// A place in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The first record that is still there.
    Start,
    /// Behind the last record.
    End,
    /// Behind the last record that no open transaction holds back.
    StableEnd,
    /// The first record of that time or later; the end where there is none.
    Time(TimestampMs),
    /// The record with the largest timestamp.
    Newest,
}

impl Place {
    /// How ListOffsets names it: isolation level and timestamp.
    const fn on_the_wire(self) -> (i8, i64) {
        match self {
            Self::Start => (0, -2),
            Self::End => (0, -1),
            Self::StableEnd => (1, -1),
            Self::Time(time) => (1, time.0),
            Self::Newest => (0, -3),
        }
    }
}

/// What a leader says of a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The offset; −1 where no record is like that.
    pub offset: i64,
    /// The record's timestamp, for a place that is one.
    pub timestamp: TimestampMs,
}

/// What was found, by partition. Partitions whose leader is away or silent are missing.
pub type Offsets = BTreeMap<TopicPartition, Found>;

/// Asks the leaders of partitions for a place in each. All leaders are asked at once; where a partition has just moved, its
/// new leader is asked.
pub fn offsets_at(
    client: &Client,
    layout: &Layout,
    partitions: impl IntoIterator<Item = TopicPartition>,
    place: Place,
    deadline: Deadline,
) -> Result<Offsets, AdminError> {
    let tries_max = (deadline.straggler_max().as_millis() / PAUSE.as_millis()).max(1);
    let mut found = Vec::new();
    let mut wanted: Vec<TopicPartition> = partitions.into_iter().collect();
    let mut newer = None;
    for tries in 1..=tries_max {
        let requests = requests(newer.as_ref().unwrap_or(layout), &wanted, place);
        let mut moved = Vec::new();
        for answer in client.each(requests, deadline).into_values().flatten() {
            for topic in answer.topics {
                let name: Arc<str> = topic.name.into();
                for partition in topic.partitions {
                    let id = TopicPartition::new(Arc::clone(&name), partition.partition_index);
                    match error_of(partition.error_code) {
                        None => {
                            let timestamp = TimestampMs(partition.timestamp);
                            found.push((id, Found { offset: partition.offset, timestamp }));
                        }
                        Some(error) if error.is_retriable() => moved.push(id),
                        Some(_) => {
                            let attempt = format!("cannot ask for offsets of {id}");
                            return Err(AdminError::refused(attempt, partition.error_code, None));
                        }
                    }
                }
            }
        }
        if moved.is_empty() || tries == tries_max || !deadline.pause(PAUSE) {
            break;
        }
        let topics: BTreeSet<&str> = moved.iter().map(|id| &*id.topic).collect();
        newer = Some(Layout::of_remaining(client, topics, deadline)?);
        wanted = moved;
    }
    // The answers are sorted runs, of which a map is built faster than by insertions.
    Ok(found.into_iter().collect())
}

/// What a map by partition has of one topic, in the order of the partitions.
fn within<'a, T>(
    map: &'a BTreeMap<TopicPartition, T>,
    topic: &Arc<str>,
) -> impl Iterator<Item = (i32, &'a T)> + use<'a, T> {
    let id = |index| TopicPartition::new(Arc::clone(topic), index);
    map.range(id(0)..=id(i32::MAX)).map(|(id, value)| (id.partition.0, value))
}

/// Looks up partitions of one topic, which have to be asked for in ascending order. The map is searched once for all of them.
pub(crate) fn in_order<'a, T>(
    map: &'a BTreeMap<TopicPartition, T>,
    topic: &Arc<str>,
) -> impl FnMut(i32) -> Option<&'a T> + use<'a, T> {
    let mut entries = within(map, topic).peekable();
    move |wanted| {
        while entries.next_if(|(index, _)| *index < wanted).is_some() {}
        entries.next_if(|(index, _)| *index == wanted).map(|(_, value)| value)
    }
}

/// Why a partition is missing in [`offsets_at`].
pub fn why_missing(client: &Client, layout: &Layout, id: &TopicPartition, deadline: Deadline) -> AdminError {
    let attempt = format!("cannot read {id}");
    let Some(leader) = layout.partition(id).and_then(|partition| partition.leader) else {
        let reason = "it has no leader; 'chronik status' says why".to_owned();
        return AdminError::Away { attempt, reason };
    };
    // One that was silent is not asked again: the client remembers why.
    let question = ListOffsetsRequest { replica_id: -1, ..ListOffsetsRequest::default() };
    match client.node(leader, &question, deadline) {
        Err(error) => error.into(),
        Ok(_) => AdminError::Away { attempt, reason: "its leader is changing; try again".to_owned() },
    }
}

fn requests(
    layout: &Layout,
    partitions: &[TopicPartition],
    place: Place,
) -> BTreeMap<i32, ListOffsetsRequest> {
    let (isolation_level, timestamp) = place.on_the_wire();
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
