//! `SyncGroup` (key 14, versions 0–5): the leader gives the assignment, the others wait for theirs.

use std::sync::Arc;

use chronik_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use chronik_security::Resource as Secured;
use chronik_types::ErrorCode;

use crate::api::row::{Api, Needs, Operation, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The row of this API.
pub(super) struct SyncGroup;

impl Api for SyncGroup {
    type Request = SyncGroupRequest;
    type Response = SyncGroupResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const NEEDS: Option<Needs> = Some(Needs { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: SyncGroupRequest) {
        if !broker.guard.rights(&context).may(Operation::Read, Secured::group(&request.group_id)) {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&SyncGroupResponse { error_code, ..Default::default() });
            return;
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, asked| {
            coordinator.sync_group(now, asked, &request)
        });
    }
}
