//! `ListGroups` (key 16, versions 0–5): every group that this broker coordinates, by state (KIP-518) and type.

use std::sync::Arc;

use chronik_protocol::messages::list_groups_response::ListedGroup;
use chronik_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct ListGroups;

impl Api for ListGroups {
    type Request = ListGroupsRequest;
    type Response = ListGroupsResponse;

    const VERSIONS: (i16, i16) = (0, 5);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ListGroupsRequest) {
        if broker.groups.may_be_coordinated_elsewhere() {
            // An empty list would look like a cluster without groups.
            let error_code = ErrorCode::CoordinatorNotAvailable.code();
            context.reply(&ListGroupsResponse { error_code, ..Default::default() });
            return;
        }
        let permissions = broker.access_control.permissions(&context);
        let sees_all = permissions.is_visible(Operation::Describe, AclResource::CLUSTER);
        let is_shown = |group: &ListedGroup| {
            sees_all || permissions.is_visible(Operation::Describe, AclResource::group(&group.group_id))
        };
        let mut response = ListGroupsResponse::default();
        for shard in broker.groups.shards_led(context.now) {
            let listed = shard.read(context.now, |coordinator| {
                coordinator.list_groups(&request.states_filter, &request.types_filter)
            });
            match listed {
                Ok(groups) => response.groups.extend(groups.into_iter().filter(is_shown)),
                // Like Kafka, return an error instead of a partial list.
                Err(error) => {
                    response = ListGroupsResponse { error_code: error.code(), ..Default::default() };
                    break;
                }
            }
        }
        context.reply(&response);
    }
}
