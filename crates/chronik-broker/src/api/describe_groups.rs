//! `DescribeGroups` (key 15, versions 0–6): state, members and assignments of groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::describe_groups_response::DescribedGroup;
use chronik_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::authorized_operations::{GROUP_OPERATIONS, OPERATIONS_UNKNOWN};

/// The first version with error messages.
const MESSAGES_FROM: i16 = 6;

/// The handler of this API.
pub(super) struct DescribeGroups;

impl Api for DescribeGroups {
    type Request = DescribeGroupsRequest;
    type Response = DescribeGroupsResponse;

    const VERSIONS: (i16, i16) = (0, 6);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeGroupsRequest) {
        let version = context.version();
        let permissions = broker.access_control.permissions(&context);
        let mut named = BTreeSet::new();
        let groups = request
            .groups
            .iter()
            // Skip duplicates: a group id is cheap to repeat, but its member list can be large.
            .filter(|group_id| named.insert(group_id.as_str()))
            .map(|group_id| {
                let resource = AclResource::group(group_id);
                if !permissions.authorize(Operation::Describe, resource) {
                    let (error, text) = rejection(ResourceType::Group);
                    return DescribedGroup {
                        error_code: error.code(),
                        error_message: (MESSAGES_FROM <= version).then(|| text.to_owned()),
                        group_id: group_id.clone(),
                        ..Default::default()
                    };
                }
                let shard = broker.groups.shard_of(context.now, group_id);
                let mut group =
                    shard.read(context.now, |coordinator| coordinator.describe_group(version, group_id));
                let is_requested =
                    request.include_authorized_operations && group.error_code == ErrorCode::None.code();
                group.authorized_operations = if is_requested {
                    permissions.operations(resource, GROUP_OPERATIONS)
                } else {
                    OPERATIONS_UNKNOWN
                };
                group
            })
            .collect();
        context.reply(&DescribeGroupsResponse { groups, ..Default::default() });
    }
}
