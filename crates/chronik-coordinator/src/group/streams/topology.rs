//! The topology of a streams group: its subtopologies, and the topics that each reads and writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::messages::StreamsGroupTopologyValue;
use chronik_protocol::messages::streams_group_heartbeat_request_v1 as request;
use chronik_protocol::messages::streams_group_topology_value::{
    CopartitionGroup, Subtopology, TopicConfig, TopicInfo,
};
use chronik_types::ErrorCode;

use crate::group::modern::{RECORD_BYTES_MAX, Rejection};
use crate::group::records::value;

/// The maximum number of tasks in a group. With the next two limits, any assignment fits in one record.
pub(crate) const TASKS_MAX: usize = 50_000;
/// The maximum number of subtopologies.
const SUBTOPOLOGIES_MAX: usize = 1_000;
/// The maximum length of a subtopology id. Kafka Streams uses numbers.
pub(crate) const SUBTOPOLOGY_ID_BYTES_MAX: usize = 64;
/// The maximum number of topic names, topic configs and entries of copartition groups in a topology.
const ENTRIES_MAX: usize = 50_000;
/// The memory of one such entry or one subtopology, here and in the layout, excluding its strings, in bytes.
const ENTRY_BYTES: usize = 256;
/// The number of times that a string of the topology may be in memory.
const STRING_COPY_COUNT: usize = 3;

/// A topology. One that was loaded has not passed [`Topology::of_request`], so its users must tolerate any content.
#[derive(Clone, Debug)]
pub(crate) struct Topology {
    /// Subtopologies and topic configs are sorted, so that equal topologies have equal records.
    pub(crate) record: StreamsGroupTopologyValue,
    /// The position of the subtopology that reads each source topic and repartition topic.
    readers: BTreeMap<String, usize>,
    record_bytes: usize,
    entry_count: usize,
}

impl Topology {
    pub(super) fn new(mut record: StreamsGroupTopologyValue) -> Self {
        record.subtopologies.sort_by(|a, b| id_order(&a.subtopology_id).cmp(&id_order(&b.subtopology_id)));
        let (mut readers, mut entry_count) = (BTreeMap::new(), 0);
        for (at, subtopology) in record.subtopologies.iter_mut().enumerate() {
            let changelogs = subtopology.state_changelog_topics.iter_mut();
            for topic in changelogs.chain(&mut subtopology.repartition_source_topics) {
                topic.topic_configs.sort_by(|a, b| a.key.cmp(&b.key));
                entry_count += 1 + topic.topic_configs.len();
            }
            entry_count += subtopology.source_topics.len() + subtopology.repartition_sink_topics.len();
            for group in &subtopology.copartition_groups {
                entry_count += 1 + group.source_topics.len() + group.repartition_source_topics.len();
            }
            readers.extend(inputs(subtopology).map(|name| (name.to_owned(), at)));
        }
        Self { record_bytes: value(&record).len(), record, readers, entry_count }
    }

    /// Converts and validates the topology of a joining member.
    pub(super) fn of_request(sent: &request::Topology) -> Result<Self, Rejection> {
        let invalid = |problem: String| {
            Rejection::new(ErrorCode::StreamsInvalidTopology, format!("The topology is invalid: {problem}."))
        };
        if SUBTOPOLOGIES_MAX < sent.subtopologies.len() {
            return Err(invalid(format!("it has more than {SUBTOPOLOGIES_MAX} subtopologies")));
        }
        let subtopologies = sent.subtopologies.iter().map(stored_subtopology).collect();
        let topology = Self::new(StreamsGroupTopologyValue { epoch: sent.epoch, subtopologies });
        topology.validate().map_err(invalid)?;
        Ok(topology)
    }

    fn validate(&self) -> Result<(), String> {
        if self.record.epoch < 0 {
            return Err("its epoch is negative".to_owned());
        } else if RECORD_BYTES_MAX < self.record_bytes || ENTRIES_MAX < self.entry_count {
            return Err(format!(
                "it exceeds {RECORD_BYTES_MAX} bytes or {ENTRIES_MAX} topics and configs; split the application"
            ));
        }
        let mut ids = BTreeSet::new();
        for (at, subtopology) in self.record.subtopologies.iter().enumerate() {
            let id = &subtopology.subtopology_id;
            if SUBTOPOLOGY_ID_BYTES_MAX < id.len() {
                return Err(format!("a subtopology id exceeds {SUBTOPOLOGY_ID_BYTES_MAX} bytes"));
            } else if !ids.insert(id) {
                return Err(format!("two subtopologies have the id {id}"));
            } else if let Some(name) = inputs(subtopology).find(|name| self.readers.get(*name) != Some(&at)) {
                return Err(format!("two subtopologies read the topic {name}"));
            }
            validate_subtopology(subtopology).map_err(|problem| format!("subtopology {id} {problem}"))?;
        }
        let counts = self.repartition_counts(|_| 1);
        match self.repartition_topics().find(|topic| !counts.contains_key(topic.name.as_str())) {
            Some(topic) => Err(format!(
                "the repartition topic {} has no partition count, and no source topic leads to it",
                topic.name
            )),
            None => Ok(()),
        }
    }

    /// The partition count of each repartition topic before copartitioning: its own, or else the largest that is known
    /// among the inputs of its first writer. Omits topics that no source topic leads to.
    pub(super) fn repartition_counts(&self, source_count: impl Fn(&str) -> i32) -> BTreeMap<&str, i32> {
        let fixed = self.repartition_topics().filter(|topic| 0 < topic.partitions);
        let mut counts: BTreeMap<_, _> = fixed.map(|topic| (topic.name.as_str(), topic.partitions)).collect();
        let subtopologies = &self.record.subtopologies;
        // A subtopology waits until one of its inputs has a count. It is then visited once more.
        let mut unvisited: BTreeSet<usize> = (0..subtopologies.len()).collect();
        let mut waiting = BTreeSet::new();
        while let Some((at, subtopology)) =
            unvisited.pop_first().and_then(|at| Some((at, subtopologies.get(at)?)))
        {
            let repartitioned = subtopology.repartition_source_topics.iter();
            let known = repartitioned.filter_map(|topic| counts.get(topic.name.as_str()).copied());
            let Some(count) = subtopology.source_topics.iter().map(|it| source_count(it)).chain(known).max()
            else {
                waiting.insert(at);
                continue;
            };
            for sink in &subtopology.repartition_sink_topics {
                counts.entry(sink).or_insert(count);
                unvisited.extend(self.readers.get(sink).and_then(|reader| waiting.take(reader)));
            }
        }
        counts
    }

    pub(super) fn repartition_topics(&self) -> impl Iterator<Item = &TopicInfo> {
        self.record.subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics)
    }

    /// The topics that must exist. A name may be repeated.
    pub(super) fn required_topics(&self) -> impl Iterator<Item = &str> {
        self.record.subtopologies.iter().flat_map(|subtopology| {
            let changelogs = subtopology.state_changelog_topics.iter().map(|topic| topic.name.as_str());
            inputs(subtopology).chain(changelogs)
        })
    }

    /// The subtopology that reads a topic.
    pub(super) fn reader_of(&self, topic: &str) -> Option<&Subtopology> {
        self.record.subtopologies.get(*self.readers.get(topic)?)
    }

    pub(super) fn input_topics(&self) -> impl Iterator<Item = &str> {
        self.readers.keys().map(String::as_str)
    }

    pub(super) fn subtopology(&self, id: &Arc<str>) -> Option<&Subtopology> {
        let subtopologies = &self.record.subtopologies;
        let at = subtopologies.binary_search_by_key(&id_order(id), |it| id_order(&it.subtopology_id));
        subtopologies.get(at.ok()?)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        STRING_COPY_COUNT * self.record_bytes
            + ENTRY_BYTES * (self.entry_count + self.record.subtopologies.len())
    }
}

/// Sorts numeric ids by value, which is the order in which Kafka Streams builds its subtopologies.
fn id_order(id: &str) -> (usize, &str) {
    (id.len(), id)
}

/// The source topics and repartition topics that a subtopology reads.
pub(super) fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned).map(String::as_str)
}

/// The entries of `list` that a copartition group names. Skips indexes that are out of range.
pub(super) fn selected<'a, T>(list: &'a [T], indexes: &'a [i16]) -> impl Iterator<Item = &'a T> + Clone {
    indexes.iter().filter_map(|index| list.get(usize::try_from(*index).ok()?))
}

/// An error continues "subtopology X".
fn validate_subtopology(subtopology: &Subtopology) -> Result<(), String> {
    let (sources, repartitioned) = (&subtopology.source_topics, &subtopology.repartition_source_topics);
    let is_in_range = |group: &CopartitionGroup| {
        group.source_topic_regex.is_empty()
            && selected(sources, &group.source_topics).count() == group.source_topics.len()
            && selected(repartitioned, &group.repartition_source_topics).count()
                == group.repartition_source_topics.len()
    };
    let has_bad_count =
        |topic: &&TopicInfo| !usize::try_from(topic.partitions).is_ok_and(|count| count <= TASKS_MAX);
    let mut names = BTreeSet::new();
    if sources.is_empty() && repartitioned.is_empty() {
        Err("reads no topic".to_owned())
    } else if let Some(name) = inputs(subtopology).find(|name| !names.insert(*name)) {
        Err(format!("reads the topic {name} twice"))
    } else if let Some(topic) = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0)
    {
        Err(format!("sets a partition count for the changelog topic {}", topic.name))
    } else if let Some(topic) = repartitioned.iter().find(has_bad_count) {
        Err(format!("needs a partition count from 0 to {TASKS_MAX} for the repartition topic {}", topic.name))
    } else if subtopology.copartition_groups.iter().all(is_in_range) {
        Ok(())
    } else {
        Err("has a copartition group with an index that is out of range".to_owned())
    }
}

fn stored_subtopology(sent: &request::Subtopology) -> Subtopology {
    let config =
        |config: &request::KeyValue| TopicConfig { key: config.key.clone(), value: config.value.clone() };
    let topic = |topic: &request::TopicInfo| TopicInfo {
        name: topic.name.clone(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.iter().map(config).collect(),
    };
    let group = |group: &request::CopartitionGroup| CopartitionGroup {
        source_topics: group.source_topics.clone(),
        source_topic_regex: group.source_topic_regex.clone(),
        repartition_source_topics: group.repartition_source_topics.clone(),
    };
    Subtopology {
        subtopology_id: sent.subtopology_id.clone(),
        source_topics: sent.source_topics.clone(),
        source_topic_regex: sent.source_topic_regex.clone(),
        state_changelog_topics: sent.state_changelog_topics.iter().map(topic).collect(),
        repartition_sink_topics: sent.repartition_sink_topics.clone(),
        repartition_source_topics: sent.repartition_source_topics.iter().map(topic).collect(),
        copartition_groups: sent.copartition_groups.iter().map(group).collect(),
    }
}
