//! Heartbeat (12), versions 0–4: keeps a member's session alive, and notifies it of a rebalance.

use chronik_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use chronik_types::{ErrorCode, Now};

use crate::group::classic::State;
use crate::group::coordinator::{GroupCoordinator, env};
use crate::group::env::Effects;
use crate::group::response::Response;
use crate::runtime::RequestContext;

impl GroupCoordinator {
    /// Handles a Heartbeat.
    pub fn heartbeat(&mut self, now: Now, context: &RequestContext, request: &HeartbeatRequest) -> Effects {
        self.record_connection(context, &request.group_id, &request.member_id);
        let mut fx = Effects::default();
        let error = match self.check_heartbeat(request) {
            Err(ErrorCode::UnknownMemberId)
                if self.modern.consumer.contains_key(request.group_id.as_str()) =>
            {
                self.heartbeat_in_consumer_group(now, request, &mut fx).err().unwrap_or(ErrorCode::None)
            }
            // Heartbeats succeed while the coordinator is loading; sessions start once the load completes.
            Err(ErrorCode::CoordinatorLoadInProgress) => ErrorCode::None,
            Err(error) => error,
            Ok(mut state) => {
                if let Some(group) = self.groups.get_mut(request.group_id.as_str()) {
                    let mut env = env!(self, now, fx);
                    group.refresh_session(&mut env, &request.member_id);
                    if state == State::Stable {
                        group.watch_topics(&mut env);
                        state = group.state();
                    }
                }
                match state {
                    State::PreparingRebalance => ErrorCode::RebalanceInProgress,
                    State::Empty => ErrorCode::UnknownMemberId,
                    State::CompletingRebalance | State::Stable => ErrorCode::None,
                }
            }
        };
        let response = HeartbeatResponse { error_code: error.code(), ..Default::default() };
        fx.complete(context.waiter(), Response::Heartbeat(response));
        fx
    }

    fn check_heartbeat(&self, request: &HeartbeatRequest) -> Result<State, ErrorCode> {
        self.check_serving()?;
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        let group = self.groups.get(request.group_id.as_str()).ok_or(ErrorCode::UnknownMemberId)?;
        group.validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(group.state())
    }
}
