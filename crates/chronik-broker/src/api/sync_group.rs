//! `SyncGroup` (key 14, versions 0–5): the group leader submits the assignment, and the other members wait for theirs.

use std::sync::Arc;

use chronik_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct SyncGroup;

impl Api for SyncGroup {
    type Request = SyncGroupRequest;
    type Response = SyncGroupResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SyncGroupRequest) {
        if !broker
            .access_control
            .permissions(&context)
            .authorize(Operation::Read, AclResource::group(&request.group_id))
        {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&SyncGroupResponse { error_code, ..Default::default() });
            return;
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.sync_group(now, caller, &request)
        });
    }
}
