//! RESPONSES: every request is completed exactly once. The clients report unexpected errors themselves.

use chronik_coordinator::{Completion, Response};
use chronik_types::ErrorCode;

use super::commit::Committer;
use crate::consumer_groups::network::Message;
use crate::consumer_groups::plan::GROUP;
use crate::consumer_groups::request::{Body, Request};
use crate::consumer_groups::summary;
use crate::consumer_groups::world::World;
use crate::harness::error;

/// A request that the coordinator has yet to complete, with the state just after it was handled.
pub(in crate::consumer_groups) struct OpenRequest {
    pub(in crate::consumer_groups) request: Request,
    pub(in crate::consumer_groups) conversions: u64,
    /// The position in the order of arrival, which is also the offset of a commit.
    pub(super) arrival: i64,
    pub(super) committer: Option<Committer>,
    /// Whether the sender of a `ConsumerGroupHeartbeat` was a member.
    is_from_member: bool,
}

impl OpenRequest {
    pub(in crate::consumer_groups) fn must_be_rejected(&self) -> bool {
        self.committer == Some(Committer::FormerOwner)
    }
}

impl World {
    pub(in crate::consumer_groups) fn open_request(&mut self, request: Request) {
        let committer = if let Body::Commit(commit) = &request.body {
            self.committer(request.client, commit)
        } else {
            None
        };
        let is_from_member = matches!(&request.body, Body::ConsumerHeartbeat(body)
            if self.observed.member_epoch(&body.member_id).is_some());
        let (conversions, arrival) = (self.observed.conversions, self.arrival_count);
        self.open
            .insert(request.id, OpenRequest { request, conversions, arrival, committer, is_from_member });
    }

    /// Checks a response, and sends it to its client.
    pub(in crate::consumer_groups) fn complete_request(
        &mut self,
        completion: Completion<Response>,
    ) -> Result<(), String> {
        let Completion { request_id, response } = completion;
        self.harness.trace.record(format_args!(
            "response {}: {}",
            request_id.0,
            summary::response(&response)
        ));
        let Some(open) = self.open.remove(&request_id) else {
            return Err(format!("RESPONSES: request {} is completed twice", request_id.0));
        };
        match (&open.request.body, &response) {
            (Body::Commit(commit), Response::OffsetCommit(response)) => {
                return self.check_commit(&open, commit, error(response.topics[0].partitions[0].error_code));
            }
            // The holder of an instance id must be able to repeat its join.
            (Body::ConsumerHeartbeat(request), Response::ConsumerGroupHeartbeat(response))
                if !(open.is_from_member
                    && error(response.error_code) == ErrorCode::UnreleasedInstanceId) =>
            {
                self.check_response_epoch(&open, request, response)?;
            }
            (Body::Join(_), Response::JoinGroup(_))
            | (Body::Sync(_), Response::SyncGroup(_))
            | (Body::Heartbeat(_), Response::Heartbeat(_))
            | (Body::Leave(_), Response::LeaveGroup(_)) => {}
            _ => {
                let (request, response) = (summary::request(&open.request), summary::response(&response));
                return Err(format!("RESPONSES: {request} got {response}"));
            }
        }
        self.transmit(Message::Response(open.request, Box::new(response)))
    }

    /// Checks, with no write pending, that requests wait only for the rebalance of a classic group.
    pub(super) fn check_only_rebalance_waits(&self) -> Result<(), String> {
        let state = self.harness.coordinator.describe_group(5, GROUP).group_state;
        let may_wait = |open: &OpenRequest| {
            state.ends_with("Rebalance")
                && matches!(open.request.body, Body::Join(_) | Body::Sync(_) | Body::Leave(_))
        };
        match self.open.values().find(|open| !may_wait(open)) {
            Some(open) => Err(format!("RESPONSES: {} is never completed", summary::request(&open.request))),
            None => Ok(()),
        }
    }
}
