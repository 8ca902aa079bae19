//! `LeaveGroup` (key 13, versions 0–5): members leave their group, several at once from version 3 on (KIP-345).

use std::sync::Arc;

use chronik_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct LeaveGroup;

impl Api for LeaveGroup {
    type Request = LeaveGroupRequest;
    type Response = LeaveGroupResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: LeaveGroupRequest) {
        if !broker
            .access_control
            .permissions(&context)
            .authorize(Operation::Read, AclResource::group(&request.group_id))
        {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&LeaveGroupResponse { error_code, ..Default::default() });
            return;
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.leave_group(now, caller, &request)
        });
    }
}
