//! `OffsetDelete` (key 47, version 0): deletes a group's offsets for topics that it is not subscribed to (KIP-496).

use std::sync::Arc;

use chronik_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::AllowedTopics;

/// The handler of this API.
pub(super) struct OffsetDelete;

impl Api for OffsetDelete {
    type Request = OffsetDeleteRequest;
    type Response = OffsetDeleteResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: OffsetDeleteRequest) {
        let permissions = broker.access_control.permissions(&context);
        if !permissions.authorize(Operation::Delete, AclResource::group(&request.group_id)) {
            let error_code = ErrorCode::GroupAuthorizationFailed.code();
            context.reply(&OffsetDeleteResponse { error_code, ..Default::default() });
            return;
        }
        let topics = broker.groups.topics();
        let topics = AllowedTopics { topics, permissions, operation: Operation::Read, are_named: true };
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            coordinator.offset_delete(now, caller, &request, &topics)
        });
    }
}
