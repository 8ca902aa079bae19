//! One member of a streams group, and its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::group::classic::member_bytes;
pub(crate) use crate::group::consumer::member::MemberState;
use crate::group::consumer::member::NAME_BYTES;

/// The memory of one task offset, with a subtopology id of the maximum length, in bytes.
const TASK_OFFSET_BYTES: usize = 144;

/// A subtopology id and a partition. The task processes that partition of each of the subtopology's inputs.
pub(crate) type Task = (Arc<str>, i32);
/// The tasks of one member. It has each in one role.
pub(crate) type Tasks = BTreeMap<Task, Role>;

/// What a member does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It processes the task's inputs.
    Active,
    /// It keeps a replica of the task's state.
    Standby,
    /// It builds the state in order to take over the task. Only records written by Kafka assign this role.
    Warmup,
}

impl Role {
    /// The order of the task lists in every message.
    pub(crate) const ALL: [Self; 3] = [Self::Active, Self::Standby, Self::Warmup];
}

/// A task in a current assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) role: Role,
    /// The epoch in which the member received an active task (KIP-1251). 0 in other roles.
    pub(super) since: i32,
}

impl Held {
    pub(super) fn new(role: Role, epoch: i32) -> Self {
        Self { role, since: if role == Role::Active { epoch } else { 0 } }
    }
}

/// A member. Each of its first three parts is one record, and the others are not stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) metadata: Metadata,
    /// The tasks that the assignor wants it to have.
    pub(crate) target: Tasks,
    pub(crate) current: Current,
    pub(crate) offsets: TaskOffsets,
    /// Whether it is believed to have received its assigned tasks.
    pub(super) knows_assignment: bool,
    /// The newest connection on which it has sent a heartbeat.
    pub(super) connection: u64,
}

/// What a member has declared about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) topology_epoch: i32,
    /// Members of one process share a state directory, so they cannot have the same task.
    pub(crate) process_id: Arc<str>,
    /// The host and port for interactive queries.
    pub(crate) endpoint: Option<(String, u16)>,
    pub(crate) tags: Arc<BTreeMap<String, String>>,
}

impl Metadata {
    /// An upper bound on the size of its strings in a record.
    pub(super) fn record_bytes(&self) -> usize {
        let host = self.endpoint.as_ref().map(|(host, _)| host.as_str());
        let optional = [self.instance_id.as_deref(), self.rack_id.as_deref(), host].into_iter().flatten();
        let tags = self.tags.iter().flat_map(|(key, value)| [key.as_str(), value]);
        let strings = optional.chain([self.client_id.as_str(), &self.process_id]).chain(tags);
        strings.map(|text| text.len() + 4).sum()
    }

    pub(super) fn memory_bytes(&self, member_id: &str) -> u64 {
        member_bytes(member_id) + (self.record_bytes() + 2 * NAME_BYTES * self.tags.len()) as u64
    }

    /// Whether the two differ in something that Kafka's assignors may use.
    pub(super) fn differs_for_assignor(&self, other: &Self) -> bool {
        (self.topology_epoch, &self.rack_id, &self.tags, &self.process_id)
            != (other.topology_epoch, &other.rack_id, &other.tags, &other.process_id)
    }
}

/// A member's progress towards its target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: BTreeMap<Task, Held>,
    /// An active task that becomes a standby is both here and in `assigned`.
    pub(super) revoking: BTreeMap<Task, Held>,
}

impl Current {
    /// The assigned tasks, sorted.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (&Task, Role)> + Clone {
        self.assigned.iter().map(|(task, held)| (task, held.role))
    }

    /// The member's entries for a task, assigned or being revoked.
    pub(super) fn entries(&self, task: &Task) -> impl Iterator<Item = &Held> {
        self.assigned.get(task).into_iter().chain(self.revoking.get(task))
    }

    /// The epoch since which the member has had a task as an active one.
    pub(super) fn active_since(&self, task: &Task) -> Option<i32> {
        self.entries(task).find(|held| held.role == Role::Active).map(|held| held.since)
    }
}

/// How much state a member has reported for each task, as sums of changelog offsets.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskOffsets {
    pub(crate) positions: Arc<BTreeMap<Task, i64>>,
    pub(crate) ends: Arc<BTreeMap<Task, i64>>,
}

impl TaskOffsets {
    pub(super) fn memory_bytes(&self) -> u64 {
        (TASK_OFFSET_BYTES * (self.positions.len() + self.ends.len())) as u64
    }
}

/// Groups sorted tasks by subtopology.
pub(super) fn by_subtopology<'a>(tasks: impl Iterator<Item = &'a Task>) -> Vec<(&'a Arc<str>, Vec<i32>)> {
    let mut groups: Vec<(&Arc<str>, Vec<i32>)> = Vec::new();
    for (subtopology, partition) in tasks {
        match groups.last_mut() {
            Some((last, partitions)) if *last == subtopology => partitions.push(*partition),
            _ => groups.push((subtopology, vec![*partition])),
        }
    }
    groups
}

/// Converts sorted tasks to the three lists of a message. `entry` gets a subtopology id and its partitions.
pub(crate) fn to_lists<'a, T>(
    tasks: &(impl Iterator<Item = (&'a Task, Role)> + Clone),
    entry: impl Fn(String, Vec<i32>) -> T,
) -> [Vec<T>; 3] {
    Role::ALL.map(|wanted| {
        let in_role = tasks.clone().filter(|(_, role)| *role == wanted).map(|(task, _)| task);
        by_subtopology(in_role)
            .into_iter()
            .map(|(id, partitions)| entry(id.to_string(), partitions))
            .collect()
    })
}

/// Reads the three lists of a message. A task that is in several gets the role of the first.
pub(super) fn from_lists<T>(lists: [&[T]; 3], entry: impl Fn(&T) -> (&str, &[i32])) -> Tasks {
    let mut tasks = Tasks::new();
    for (role, list) in Role::ALL.into_iter().zip(lists).rev() {
        for (id, partitions) in list.iter().map(&entry) {
            let id: Arc<str> = id.into();
            tasks.extend(partitions.iter().map(|partition| ((Arc::clone(&id), *partition), role)));
        }
    }
    tasks
}
