//! `JoinGroup` (key 11, versions 0–9): adds a member to its group. The response waits for the rebalance.

use std::sync::Arc;

use chronik_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The first version with a nullable protocol name.
const NULLS_FROM: i16 = 7;

/// The handler of this API.
pub(super) struct JoinGroup;

impl Api for JoinGroup {
    type Request = JoinGroupRequest;
    type Response = JoinGroupResponse;

    const VERSIONS: (i16, i16) = (0, 9);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: JoinGroupRequest) {
        if !broker
            .access_control
            .permissions(&context)
            .authorize(Operation::Read, AclResource::group(&request.group_id))
        {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            // Earlier versions require a non-null protocol name.
            let protocol_name = (context.version() < NULLS_FROM).then(String::new);
            context.reply(&JoinGroupResponse { error_code, protocol_name, ..Default::default() });
            return;
        }
        broker.cluster.check_member(true, context.connection.peer);
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.join_group(now, caller, &request)
        });
    }
}
