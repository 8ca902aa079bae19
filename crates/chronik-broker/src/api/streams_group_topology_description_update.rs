//! `StreamsGroupTopologyDescriptionUpdate` (key 93, version 0): stores a description of a topology (KIP-1331).
//!
//! Kafka needs a Java plug-in for that. Like Kafka without one, this broker never requests a description, and rejects
//! any that it receives.

use std::sync::Arc;

use chronik_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    StreamsGroupTopologyDescriptionUpdateResponse as Response,
};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct StreamsGroupTopologyDescriptionUpdate;

impl Api for StreamsGroupTopologyDescriptionUpdate {
    type Request = Request;
    type Response = Response;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Request) {
        let group = AclResource::group(&request.group_id);
        let (error, message) =
            if broker.access_control.permissions(&context).authorize(Operation::Read, group) {
                (ErrorCode::UnsupportedVersion, "This broker does not store topology descriptions.")
            } else {
                rejection(ResourceType::Group)
            };
        let (error_code, error_message) = (error.code(), Some(message.to_owned()));
        context.reply(&Response { error_code, error_message, ..Default::default() });
    }
}
