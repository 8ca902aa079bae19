//! The topology of a streams group (KIP-1071), and the reason why such a group is not ready.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::streams_group_describe_response_v1 as described;
use serde::Serialize;

use crate::layout::Layout;
use crate::text::{abbreviated_list, counted, shell_quote};

/// The state of a streams group whose topics do not match its topology.
pub(crate) const NOT_READY: &str = "NotReady";

/// The topics that a Kafka Streams application reads and writes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Topology {
    /// The topology epoch.
    pub epoch: i32,
    /// The subtopologies.
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology, which has one task for each partition of its input topics.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Subtopology {
    /// The id, which is the first part of each task id.
    pub id: Arc<str>,
    /// The application's topics that it reads.
    pub source_topics: Vec<Arc<str>>,
    /// The repartition topics that it reads.
    pub repartition_topics: Vec<Arc<str>>,
    /// The changelog topics of its state stores.
    pub changelog_topics: Vec<Arc<str>>,
}

/// Why a streams group has no tasks. The coordinator reports this only to members, so it is derived from the topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NotReady {
    /// The cause.
    pub reason: String,
    /// A command or an instruction that removes the cause.
    pub remedy: String,
    /// The source topics that do not exist.
    pub missing_source_topics: Vec<Arc<str>>,
    /// The repartition and changelog topics that do not exist.
    pub missing_internal_topics: Vec<Arc<str>>,
}

impl Subtopology {
    /// Returns the source and repartition topics that the tasks read.
    pub(super) fn input_topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.source_topics.iter().chain(&self.repartition_topics)
    }

    /// Describes an existing changelog topic that does not have one partition per task.
    fn mismatched_changelog(&self, layout: &Layout) -> Option<String> {
        let counts: Option<Vec<usize>> = self.input_topics().map(|it| partition_count(layout, it)).collect();
        let task_count = counts?.into_iter().max()?;
        self.changelog_topics.iter().find_map(|name| {
            let count = partition_count(layout, name).filter(|count| *count != task_count)?;
            Some(format!(
                "changelog topic {name} has {}, but needs {task_count}",
                counted(count, "partition")
            ))
        })
    }

    /// Lists the input topics with their partition counts, if these differ.
    fn uneven_inputs(&self, layout: &Layout) -> Option<String> {
        let counts = || self.input_topics().filter_map(|name| Some((name, partition_count(layout, name)?)));
        let (fewest, most) = (counts().min_by_key(|it| it.1)?, counts().max_by_key(|it| it.1)?);
        (fewest.1 != most.1).then(|| {
            format!("{} has {} and {} has {}", fewest.0, counted(fewest.1, "partition"), most.0, most.1)
        })
    }
}

fn partition_count(layout: &Layout, topic: &str) -> Option<usize> {
    layout.topics.get(topic).map(|topic| topic.partitions.len())
}

impl Topology {
    pub(super) fn read(topology: described::Topology) -> Self {
        let names = |topics: Vec<described::TopicInfo>| topics.into_iter().map(|it| it.name.into()).collect();
        let subtopologies = topology.subtopologies.into_iter().flatten().map(|it| Subtopology {
            id: it.subtopology_id.into(),
            source_topics: it.source_topics.into_iter().map(Arc::from).collect(),
            repartition_topics: names(it.repartition_source_topics),
            changelog_topics: names(it.state_changelog_topics),
        });
        Self { epoch: topology.epoch, subtopologies: subtopologies.collect() }
    }

    /// Returns the application's topics that the topology reads.
    pub fn source_topics(&self) -> BTreeSet<&Arc<str>> {
        self.subtopologies.iter().flat_map(|it| &it.source_topics).collect()
    }

    /// Returns the repartition and changelog topics. A source topic that also serves as a changelog is not internal.
    pub fn internal_topics(&self) -> BTreeSet<&Arc<str>> {
        let all = self.subtopologies.iter();
        let topics = all.flat_map(|it| it.repartition_topics.iter().chain(&it.changelog_topics)).collect();
        &topics - &self.source_topics()
    }

    /// Explains why a group with this topology is not ready, given all topics of the cluster.
    pub(crate) fn explain_not_ready(&self, layout: &Layout) -> NotReady {
        let missing = |topics: BTreeSet<&Arc<str>>| -> Vec<Arc<str>> {
            topics.into_iter().filter(|name| !layout.topics.contains_key(*name)).cloned().collect()
        };
        let (sources, internal) = (missing(self.source_topics()), missing(self.internal_topics()));
        let find = |describe: fn(&Subtopology, &Layout) -> Option<String>| {
            self.subtopologies.iter().find_map(|it| describe(it, layout))
        };
        let (reason, remedy) = if !sources.is_empty() {
            let names: Vec<String> = sources.iter().map(|name| shell_quote(name)).collect();
            (
                are_missing("source", &sources),
                format!("chronik topic create {} --if-not-exists", names.join(" ")),
            )
        } else if let Some(mismatch) = find(Subtopology::mismatched_changelog) {
            (
                mismatch,
                "stop the application, and reset it with kafka-streams-application-reset.sh".to_owned(),
            )
        } else if let Some(uneven) = find(Subtopology::uneven_inputs) {
            // Only joined topics must have equal counts, and the coordinator does not report which ones are joined.
            let reason = format!("{uneven}, which prevents joining them");
            let remedy =
                "give joined topics the same number of partitions, or repartition one before the join";
            if internal.is_empty() {
                (reason, remedy.to_owned())
            } else {
                let missing = are_missing("internal", &internal);
                (format!("{missing}; {reason}"), format!("{remedy}; {CREATION_REMEDY}"))
            }
        } else if !internal.is_empty() {
            (are_missing("internal", &internal), CREATION_REMEDY.to_owned())
        } else {
            let reason = "its topics were only just created, or have the wrong number of partitions";
            (reason.to_owned(), "see the application's log for the coordinator's status".to_owned())
        };
        NotReady { reason, remedy, missing_source_topics: sources, missing_internal_topics: internal }
    }
}

const CREATION_REMEDY: &str = "grant the application CREATE on its internal topics, and check that its \
                               replication.factor does not exceed the number of nodes";

fn are_missing(kind: &str, topics: &[Arc<str>]) -> String {
    match topics {
        [only] => format!("{kind} topic {only} does not exist"),
        _ => format!("{kind} topics {} do not exist", abbreviated_list(topics)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Partition, Topic};

    /// Explains a topology that joins `a` and `b` in a store, given the partition counts of the existing topics.
    fn explain(topics: &[(&str, usize)]) -> NotReady {
        let join = Subtopology {
            source_topics: vec!["a".into(), "b".into()],
            changelog_topics: vec!["store".into(), "b".into()],
            ..Subtopology::default()
        };
        let topics = topics.iter().map(|(name, count)| {
            (Arc::from(*name), Topic { is_internal: false, partitions: vec![Partition::default(); *count] })
        });
        let layout = Layout { topics: topics.collect(), ..Layout::default() };
        Topology { epoch: 0, subtopologies: vec![join] }.explain_not_ready(&layout)
    }

    #[test]
    fn missing_source_topics_are_the_first_cause() {
        let wanted = NotReady {
            reason: "source topics a, b do not exist".into(),
            remedy: "chronik topic create a b --if-not-exists".into(),
            missing_source_topics: vec!["a".into(), "b".into()],
            missing_internal_topics: vec!["store".into()],
        };
        assert_eq!(explain(&[]), wanted);
    }

    #[test]
    fn internal_topics_and_partition_counts_are_explained() {
        let uneven = "a has 1 partition and b has 2, which prevents joining them";
        for (topics, wanted) in [
            (&[("a", 2), ("b", 2)][..], "internal topic store does not exist"),
            (&[("a", 2), ("b", 2), ("store", 1)], "changelog topic store has 1 partition, but needs 2"),
            (&[("a", 1), ("b", 2), ("store", 2)], uneven),
            (&[("a", 1), ("b", 2)], &format!("internal topic store does not exist; {uneven}")),
            (
                &[("a", 2), ("b", 2), ("store", 2)],
                "its topics were only just created, or have the wrong number of partitions",
            ),
        ] {
            assert_eq!(explain(topics).reason, wanted);
        }
    }
}
