//! `AlterShareGroupOffsets` (key 91, version 0): sets the start offsets of an empty share group.

use std::sync::Arc;

use chronik_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::AllowedTopics;

use super::share_group_describe::check_group;

/// The handler of this API.
pub(super) struct AlterShareGroupOffsets;

impl Api for AlterShareGroupOffsets {
    type Request = AlterShareGroupOffsetsRequest;
    type Response = AlterShareGroupOffsetsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let permissions = broker.access_control.permissions(&context);
        if let Err((error, message)) = check_group(broker, &permissions, Operation::Read, &request.group_id) {
            let (error_code, error_message) = (error.code(), Some(message.to_owned()));
            return context.reply(&Self::Response { error_code, error_message, ..Default::default() });
        }
        broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
            let topics = AllowedTopics {
                topics: broker.groups.topics(),
                permissions,
                operation: Operation::Read,
                are_named: true,
            };
            coordinator.alter_share_group_offsets(now, caller, &request, &topics)
        });
    }
}
