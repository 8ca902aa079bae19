//! Builds the response to a heartbeat: the assignment, the statuses, the endpoints and the next interval.

use std::sync::Arc;

use chronik_protocol::messages::StreamsGroupHeartbeatResponseV1;
use chronik_protocol::messages::streams_group_heartbeat_response_v1::{
    Endpoint, EndpointToPartitions, Status, TaskIds, TopicPartition,
};

use super::StreamsGroup;
use super::heartbeat::Heartbeat;
use super::member::{Current, Member, Role, by_subtopology, to_lists};
use super::topology::inputs;
use crate::group::env::Env;
use crate::group::modern::epochs::precedes;
use crate::group::response::bounded_message;

/// The first version whose clients know [`StatusCode::MissingClientTags`].
const CLIENT_TAGS_VERSION: i16 = 1;

/// The code of a status in a `StreamsGroupHeartbeat` response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum StatusCode {
    /// The member's topology epoch is behind the group's.
    StaleTopology = 0,
    /// A source topic does not exist.
    MissingSourceTopics = 1,
    /// The partition counts do not suit the topology.
    IncorrectlyPartitionedTopics = 2,
    /// A repartition topic or changelog topic does not exist yet.
    MissingInternalTopics = 3,
    /// A member has requested that all members shut down.
    ShutdownApplication = 4,
    /// The target assignment waits for the initial rebalance delay or the assignment interval.
    AssignmentDelayed = 5,
    /// The member lacks a tag of `rack.aware.assignment.tags`.
    MissingClientTags = 6,
}

impl StreamsGroup {
    pub(super) fn response(
        &self,
        env: &Env<'_>,
        heartbeat: &Heartbeat<'_>,
        (id, member): (&Arc<str>, &Member),
        has_assignment: bool,
    ) -> StreamsGroupHeartbeatResponseV1 {
        let settings = &heartbeat.settings;
        let [active_tasks, standby_tasks, warmup_tasks] = if has_assignment {
            let entry = |subtopology_id, partitions| TaskIds { subtopology_id, partitions };
            to_lists(&member.current.roles(), entry).map(Some)
        } else {
            [None, None, None]
        };
        // A joining member may have the epoch of a deleted group.
        let has_endpoints = heartbeat.request.endpoint_information_epoch != self.endpoint_epoch
            || heartbeat.is_join() && 0 < self.endpoint_count;
        StreamsGroupHeartbeatResponseV1 {
            member_id: id.to_string(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: settings.timing.heartbeat_interval_ms,
            task_offset_interval_ms: settings.task_offset_interval_ms,
            acceptable_recovery_lag: settings.acceptable_recovery_lag,
            status: Some(self.statuses(env, heartbeat, member)),
            active_tasks,
            standby_tasks,
            warmup_tasks,
            endpoint_information_epoch: self.endpoint_epoch,
            partitions_by_user_endpoint: has_endpoints.then(|| self.endpoints()),
            ..Default::default()
        }
    }

    fn statuses(&self, env: &Env<'_>, heartbeat: &Heartbeat<'_>, member: &Member) -> Vec<Status> {
        let mut statuses = Vec::new();
        let mut add = |code: StatusCode, detail: String| {
            statuses.push(Status { status_code: code as i8, status_detail: bounded_message(detail) });
        };
        let own_epoch = member.metadata.topology_epoch;
        if let Some(epoch) = self.topology.as_ref().map(|it| it.record.epoch).filter(|it| own_epoch < *it) {
            let detail = format!("The member has topology epoch {own_epoch}, but the group has {epoch}.");
            add(StatusCode::StaleTopology, detail);
        }
        if precedes(self.assignment_epoch, self.epoch) {
            let is_initial = env.now.monotonic < self.delayed_until;
            let cause = if is_initial { "initial rebalance delay" } else { "assignment interval" };
            add(StatusCode::AssignmentDelayed, format!("The next assignment waits for the {cause}."));
        }
        if let Some((code, detail)) = &self.layout.problem {
            let cause = self.creation.error.as_ref().map_or_default(|error| format!(" {error}"));
            add(*code, format!("{detail}{cause}"));
        }
        if let Some(requester) = &self.shutdown_requester {
            let detail =
                format!("Member {requester} has failed and requested a shutdown of the application.");
            add(StatusCode::ShutdownApplication, detail);
        }
        let expected = heartbeat.settings.rack_aware_tags.iter().map(String::as_str);
        let missing: Vec<_> = expected.filter(|tag| !member.metadata.tags.contains_key(*tag)).collect();
        if !missing.is_empty() && CLIENT_TAGS_VERSION <= heartbeat.context.api_version {
            let detail =
                format!("The member lacks the client tags {}. Set client.tag.<name>.", missing.join(", "));
            add(StatusCode::MissingClientTags, detail);
        }
        statuses
    }

    /// The partitions of each member that has an endpoint, for interactive queries.
    fn endpoints(&self) -> Vec<EndpointToPartitions> {
        let entry = |Member { metadata, current, .. }: &Member| {
            let (host, port) = metadata.endpoint.clone()?;
            Some(EndpointToPartitions {
                user_endpoint: Endpoint { host, port },
                active_partitions: self.input_partitions(current, true),
                standby_partitions: self.input_partitions(current, false),
            })
        };
        self.members.values().filter_map(entry).collect()
    }

    /// The existing input partitions of a member's active tasks, or of its other tasks.
    fn input_partitions(&self, current: &Current, of_active: bool) -> Vec<TopicPartition> {
        let tasks = current.roles().filter(|(_, role)| (*role == Role::Active) == of_active);
        let mut topics = Vec::new();
        for (id, indexes) in by_subtopology(tasks.map(|(task, _)| task)) {
            let subtopology = self.topology.as_ref().and_then(|topology| topology.subtopology(id));
            for topic in subtopology.into_iter().flat_map(inputs) {
                let count = self.layout.partition_count(topic).unwrap_or(0);
                let partitions: Vec<_> = indexes.iter().copied().take_while(|index| *index < count).collect();
                if !partitions.is_empty() {
                    topics.push(TopicPartition { topic: topic.to_owned(), partitions });
                }
            }
        }
        topics
    }
}
