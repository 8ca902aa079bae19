//! Derives the tasks and the internal topics of a topology from the partition counts of its source topics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use chronik_protocol::messages::streams_group_topology_value::{CopartitionGroup, Subtopology, TopicInfo};
use chronik_types::TopicId;

use super::internal_topics::InternalTopic;
use super::response::StatusCode;
use super::topology::{TASKS_MAX, Topology, inputs, selected};
use crate::group::assignor::sticky::TaskSet;
use crate::group::catalog::SharedCatalog;
use crate::group::modern::metadata_hash::metadata_hash;

/// The maximum number of topics that a status names.
const NAMED_TOPICS_MAX: usize = 5;

/// Why a group has no tasks: a status and its detail.
pub(super) type Problem = (StatusCode, String);

/// The result of applying a topology to the cluster's topics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// The catalog version of `topics`, or `None` before the first lookup.
    version: Option<u64>,
    /// The id and partition count of each required topic that exists.
    topics: BTreeMap<Arc<str>, (TopicId, i32)>,
    pub(super) metadata_hash: i64,
    /// The tasks by subtopology. Empty unless the layout is ready.
    pub(super) tasks: BTreeMap<Arc<str>, TaskSet>,
    pub(super) active_task_count: usize,
    pub(super) problem: Option<Problem>,
    /// The internal topics to create.
    pub(super) missing: Arc<[InternalTopic]>,
}

impl Layout {
    /// Looks up the topics if they may have changed. Returns whether they have.
    pub(super) fn refresh(&mut self, topology: &Topology, catalog: &SharedCatalog) -> bool {
        let version = catalog.version();
        let before = self.version.replace(version);
        if before == Some(version) {
            return false;
        }
        let found = |name: &str| Some((Arc::from(name), catalog.topic(name)?));
        let topics: BTreeMap<_, _> = topology.required_topics().filter_map(found).collect();
        if before.is_some() && topics == self.topics {
            return false;
        }
        *self =
            Self { version: self.version, metadata_hash: metadata_hash(&topics), topics, ..Self::default() };
        self.problem = self.derive(topology).err();
        true
    }

    /// Whether all topics exist with suitable partition counts.
    pub(crate) fn is_ready(&self) -> bool {
        self.version.is_some() && self.problem.is_none()
    }

    /// The partition count of a required topic, if it exists.
    pub(crate) fn partition_count(&self, topic: &str) -> Option<i32> {
        self.topics.get(topic).map(|(_, count)| *count)
    }

    /// The number of active and standby tasks.
    pub(super) fn task_count(&self, standby_replicas: usize) -> usize {
        let copies = |set: &TaskSet| if set.is_stateful { 1 + standby_replicas } else { 1 };
        self.tasks.values().map(|set| set.len().saturating_mul(copies(set))).fold(0, usize::saturating_add)
    }

    /// Sets `tasks` if the topics are ready, or `missing` if only internal topics are missing.
    fn derive(&mut self, topology: &Topology) -> Result<(), Problem> {
        let subtopologies = &topology.record.subtopologies;
        let sources = subtopologies.iter().flat_map(|subtopology| &subtopology.source_topics);
        let absent: BTreeSet<_> = sources.filter(|name| self.partition_count(name).is_none()).collect();
        if !absent.is_empty() {
            let detail = format!("Source topics {} are missing.", summary(absent.iter()));
            return Err((StatusCode::MissingSourceTopics, detail));
        }
        let mut counts = topology.repartition_counts(|name| self.partition_count(name).unwrap_or(0));
        for subtopology in subtopologies {
            for group in &subtopology.copartition_groups {
                self.copartition(subtopology, group, &mut counts)?;
            }
        }
        let planned = |topic: &str| counts.get(topic).copied().unwrap_or(0);
        let mut internal: BTreeMap<&str, (&TopicInfo, i32)> = (topology.repartition_topics())
            .map(|topic| (topic.name.as_str(), (topic, planned(&topic.name))))
            .collect();
        let mut tasks = BTreeMap::new();
        for subtopology in subtopologies {
            let input_counts = inputs(subtopology).map(|it| self.partition_count(it).unwrap_or(planned(it)));
            let count = input_counts.max().unwrap_or(0);
            let changelogs = &subtopology.state_changelog_topics;
            // A table may use its input as its changelog.
            let own = changelogs.iter().filter(|topic| topology.reader_of(&topic.name).is_none());
            internal.extend(own.map(|topic| (topic.name.as_str(), (topic, count))));
            let set = TaskSet { count, is_stateful: !changelogs.is_empty() };
            tasks.insert(subtopology.subtopology_id.as_str().into(), set);
        }
        let task_count = tasks.values().map(|set| set.len()).fold(0, usize::saturating_add);
        if TASKS_MAX < task_count {
            return Err(mismatch(format!(
                "The topology has {task_count} tasks, but a group may have {TASKS_MAX}. Use fewer partitions."
            )));
        }
        self.check_internal_topics(internal.into_values())?;
        (self.tasks, self.active_task_count) = (tasks, task_count);
        Ok(())
    }

    /// Gives the repartition topics of a copartition group one count: that of its source topics, or else a fixed one,
    /// or else the largest.
    fn copartition<'a>(
        &self,
        subtopology: &'a Subtopology,
        group: &'a CopartitionGroup,
        counts: &mut BTreeMap<&'a str, i32>,
    ) -> Result<(), Problem> {
        let count_of = |name: &str| self.partition_count(name).or(counts.get(name).copied()).unwrap_or(0);
        let repartitioned =
            selected(&subtopology.repartition_source_topics, &group.repartition_source_topics);
        let sources = selected(&subtopology.source_topics, &group.source_topics);
        let fixed = repartitioned.clone().filter(|topic| 0 < topic.partitions);
        let given: BTreeMap<&String, i32> = (sources.map(|name| (name, count_of(name))))
            .chain(fixed.map(|topic| (&topic.name, topic.partitions)))
            .collect();
        if given.values().min() != given.values().max() {
            let topics = summary(given.iter().map(|(name, count)| format!("{name} ({count})")));
            return Err(mismatch(format!(
                "The copartitioned topics {topics} have different partition counts. Give them the same count."
            )));
        }
        let largest = || repartitioned.clone().map(|topic| count_of(&topic.name)).max();
        if let Some(count) = given.values().next().copied().or_else(largest) {
            counts.extend(repartitioned.map(|topic| (topic.name.as_str(), count)));
        }
        Ok(())
    }

    /// Compares each internal topic with its expected partition count.
    fn check_internal_topics<'a>(
        &mut self,
        internal: impl Iterator<Item = (&'a TopicInfo, i32)>,
    ) -> Result<(), Problem> {
        let mut missing = Vec::new();
        for (topic, expected) in internal {
            match self.partition_count(&topic.name) {
                None => missing.push(InternalTopic::new(topic, expected)),
                Some(found) if found == expected => {}
                Some(found) => {
                    return Err(mismatch(format!(
                        "The internal topic {} has {found} partitions, but needs {expected}. Reset the application.",
                        topic.name
                    )));
                }
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let detail = format!("Internal topics are missing: {}.", summary(missing.iter().map(|it| &it.name)));
        self.missing = missing.into();
        Err((StatusCode::MissingInternalTopics, detail))
    }
}

fn mismatch(detail: String) -> Problem {
    (StatusCode::IncorrectlyPartitionedTopics, detail)
}

/// Lists the first few topics.
fn summary(topics: impl ExactSizeIterator<Item = impl Display>) -> String {
    let omitted = topics.len().saturating_sub(NAMED_TOPICS_MAX);
    let named = topics.take(NAMED_TOPICS_MAX).map(|topic| topic.to_string()).collect::<Vec<_>>().join(", ");
    if omitted == 0 { named } else { format!("{named} and {omitted} more") }
}
