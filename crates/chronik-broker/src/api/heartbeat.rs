//! Heartbeat (key 12, versions 0–4): keeps a member's session alive, and reports whether its group is rebalancing.

use std::sync::Arc;

use chronik_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct Heartbeat;

impl Api for Heartbeat {
    type Request = HeartbeatRequest;
    type Response = HeartbeatResponse;

    const VERSIONS: (i16, i16) = (0, 4);
    const RUNS_CONCURRENTLY: bool = true;
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: HeartbeatRequest) {
        if !broker
            .access_control
            .permissions(&context)
            .authorize(Operation::Read, AclResource::group(&request.group_id))
        {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&HeartbeatResponse { error_code, ..Default::default() });
            return;
        }
        broker.cluster.check_member(false, context.connection.peer);
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.heartbeat(now, caller, &request)
        });
    }
}
