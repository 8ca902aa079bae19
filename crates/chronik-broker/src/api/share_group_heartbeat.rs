//! `ShareGroupHeartbeat` (key 76, version 1): joins, stays in or leaves a share group, and returns the assignment.

use std::sync::Arc;

use chronik_coordinator::GroupType;
use chronik_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

use super::consumer_group_heartbeat::authorize;

/// The handler of this API.
pub(super) struct ShareGroupHeartbeat;

impl Api for ShareGroupHeartbeat {
    type Request = ShareGroupHeartbeatRequest;
    type Response = ShareGroupHeartbeatResponse;

    const VERSIONS: (i16, i16) = (1, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ShareGroupHeartbeatRequest) {
        let topics = request.subscribed_topic_names.as_deref();
        let checked = broker
            .groups
            .check_protocol(GroupType::Share)
            .and_then(|()| authorize(broker, &context, &request.group_id, topics));
        if let Err((error, message)) = checked {
            let (error_code, error_message) = (error.code(), Some(message.to_owned()));
            return context.reply(&ShareGroupHeartbeatResponse {
                error_code,
                error_message,
                ..Default::default()
            });
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.share_group_heartbeat(now, caller, &request)
        });
    }
}
