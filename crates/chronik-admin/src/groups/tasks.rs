//! The tasks of the members of a streams group (KIP-1071).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use chronik_protocol::messages::streams_group_describe_response_v1::{Assignment, TaskIds};
use chronik_types::TopicPartition;
use serde::{Serialize, Serializer};

use super::topology::{Subtopology, Topology};

/// A task, which Kafka Streams writes as `0_3`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    /// The subtopology's id.
    pub subtopology: Arc<str>,
    /// The partition of the input topics.
    pub partition: i32,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}

impl Serialize for TaskId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A member's current or target assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tasks {
    /// The tasks that process records.
    pub active: BTreeSet<TaskId>,
    /// The tasks that keep a copy of the state.
    pub standby: BTreeSet<TaskId>,
    /// The tasks that restore the state before they become active.
    pub warmup: BTreeSet<TaskId>,
}

impl Tasks {
    pub(super) fn read(assignment: Assignment) -> Self {
        let ids = |tasks: Vec<TaskIds>| {
            let ids = tasks.into_iter().flat_map(|it| {
                let id: Arc<str> = it.subtopology_id.into();
                it.partitions
                    .into_iter()
                    .map(move |partition| TaskId { subtopology: Arc::clone(&id), partition })
            });
            ids.collect()
        };
        Self {
            active: ids(assignment.active_tasks),
            standby: ids(assignment.standby_tasks),
            warmup: ids(assignment.warmup_tasks),
        }
    }

    /// Returns the partitions that the active tasks read, sorted.
    pub(super) fn input_partitions(&self, topology: &Topology) -> Vec<TopicPartition> {
        let partitions = self.active.iter().flat_map(|task| {
            let subtopology = topology.subtopologies.iter().find(|it| it.id == task.subtopology);
            let topics = subtopology.into_iter().flat_map(Subtopology::input_topics);
            topics.map(|topic| TopicPartition::new(Arc::clone(topic), task.partition))
        });
        let mut partitions: Vec<_> = partitions.collect();
        partitions.sort();
        partitions
    }
}

/// The properties that only a member of a streams group has.
#[derive(Clone, Debug, Default, Serialize)]
pub struct StreamsMember {
    /// The id of the application instance. Each of its stream threads is a member.
    pub process_id: String,
    /// The `application.server` for interactive queries.
    pub endpoint: Option<String>,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// The current assignment. It omits the tasks that the member has been told to revoke.
    pub tasks: Tasks,
    /// The target assignment.
    pub target_tasks: Tasks,
    /// Whether the member has yet to reach the group's assignment epoch, which requires revoking its other tasks.
    pub is_behind: bool,
}
