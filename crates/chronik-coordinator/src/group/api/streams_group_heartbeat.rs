//! `StreamsGroupHeartbeat` (88), versions 0–1: the only membership request of streams groups (KIP-1071).

use chronik_protocol::messages::{StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1};
use chronik_types::{ErrorCode, Now};

use crate::group::consumer::member::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::modern::Rejection;
use crate::group::response::{Response, bounded_message};
use crate::group::streams::topology::{SUBTOPOLOGY_ID_BYTES_MAX, TASKS_MAX};
use crate::runtime::RequestContext;

/// The maximum number of a member's client tags.
const CLIENT_TAGS_MAX: usize = 100;

impl GroupCoordinator {
    /// Handles a `StreamsGroupHeartbeat`. If the response has the status for missing internal topics, the broker
    /// continues with [`Self::missing_internal_topics`].
    pub fn streams_group_heartbeat(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &StreamsGroupHeartbeatRequestV1,
    ) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        let outcome = self.check_streams_heartbeat(request).and_then(|()| {
            if request.member_epoch < JOIN_EPOCH {
                self.end_streams_membership(now, request, &mut fx)
            } else {
                self.continue_streams_membership(now, context, request, &mut fx)
            }
        });
        let (response, write) = outcome.unwrap_or_else(|Rejection(error, message)| {
            let (error_code, error_message) = (error.code(), message.map(bounded_message));
            (StreamsGroupHeartbeatResponseV1 { error_code, error_message, ..Default::default() }, None)
        });
        let response = Response::StreamsGroupHeartbeat(Box::new(response));
        env!(self, now, fx).reply_after(write, context.waiter(), response);
        fx
    }

    fn check_streams_heartbeat(&self, request: &StreamsGroupHeartbeatRequestV1) -> Result<(), Rejection> {
        if let Some(problem) = invalid_field(request) {
            Err(Rejection::new(ErrorCode::InvalidRequest, problem))
        } else if let Some(problem) = exceeded_limit(request) {
            Err(Rejection::new(ErrorCode::PolicyViolation, problem))
        } else {
            Ok(self.check_writing()?)
        }
    }
}

/// Describes the first field that violates the protocol.
fn invalid_field(request: &StreamsGroupHeartbeatRequestV1) -> Option<&'static str> {
    let is_blank = |text: &str| text.trim().is_empty();
    let (epoch, is_join) = (request.member_epoch, request.member_epoch == JOIN_EPOCH);
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let mut subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    [
        (is_blank(&request.member_id), "MemberId must not be empty."),
        (is_blank(&request.group_id), "GroupId must not be empty."),
        (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId must not be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId must not be empty."),
        (is_join && request.rebalance_timeout_ms == -1, "A join must have RebalanceTimeoutMs."),
        (
            is_join && lists.iter().any(|list| list.as_ref().is_none_or(|tasks| !tasks.is_empty())),
            "A join must have empty lists of ActiveTasks, StandbyTasks and WarmupTasks.",
        ),
        (is_join != request.topology.is_some(), "A join must have a Topology, and other heartbeats must not."),
        (epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(), "MemberEpoch -2 requires an InstanceId."),
        (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch must not be below -2."),
        (
            lists.iter().any(|list| list.is_some() != request.active_tasks.is_some()),
            "ActiveTasks, StandbyTasks and WarmupTasks must be all null or all present.",
        ),
        (
            subtopologies.any(|subtopology| !subtopology.source_topic_regex.is_empty()),
            "Streams groups do not support patterns as sources. Name the topics, or use group.protocol=classic.",
        ),
    ]
    .into_iter()
    .find_map(|(is_invalid, problem)| is_invalid.then_some(problem))
}

/// Describes the first list that is too long.
fn exceeded_limit(request: &StreamsGroupHeartbeatRequestV1) -> Option<String> {
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let task_counts = lists.into_iter().flatten().map(|list| list.iter().map(|it| it.partitions.len()).sum());
    let offsets = [&request.task_offsets, &request.task_end_offsets].into_iter().flatten();
    if request.client_tags.as_ref().is_some_and(|tags| CLIENT_TAGS_MAX < tags.len()) {
        Some(format!("A member may have {CLIENT_TAGS_MAX} client tags. Remove some."))
    } else if task_counts.chain(offsets.clone().map(Vec::len)).any(|count| TASKS_MAX < count) {
        Some(format!("A list of tasks or task offsets may have {TASKS_MAX} entries."))
    } else if offsets.flatten().any(|offset| SUBTOPOLOGY_ID_BYTES_MAX < offset.subtopology_id.len()) {
        Some(format!("The subtopology id of a task offset exceeds {SUBTOPOLOGY_ID_BYTES_MAX} bytes."))
    } else {
        None
    }
}
