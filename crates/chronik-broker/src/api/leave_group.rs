//! `LeaveGroup` (key 13, versions 0–5): members leave their group, several at once from version 3 on (KIP-345).

use std::sync::Arc;

use chronik_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};
use chronik_security::Resource as Secured;
use chronik_types::ErrorCode;

use crate::api::row::{Api, Needs, Operation, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The row of this API.
pub(super) struct LeaveGroup;

impl Api for LeaveGroup {
    type Request = LeaveGroupRequest;
    type Response = LeaveGroupResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const NEEDS: Option<Needs> = Some(Needs { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: LeaveGroupRequest) {
        if !broker.guard.rights(&context).may(Operation::Read, Secured::group(&request.group_id)) {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&LeaveGroupResponse { error_code, ..Default::default() });
            return;
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, asked| {
            coordinator.leave_group(now, asked, &request)
        });
    }
}
