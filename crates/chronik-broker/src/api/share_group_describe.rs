//! `ShareGroupDescribe` (key 77, version 1): epochs, members and assignments of share groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::GroupType;
use chronik_protocol::messages::share_group_describe_response::DescribedGroup;
use chronik_protocol::messages::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::{Permissions, rejection};
use crate::broker::Broker;
use crate::context::RequestContext;

use super::authorized_operations::GROUP_OPERATIONS;

/// The handler of this API.
pub(super) struct ShareGroupDescribe;

impl Api for ShareGroupDescribe {
    type Request = ShareGroupDescribeRequest;
    type Response = ShareGroupDescribeResponse;

    const VERSIONS: (i16, i16) = (1, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ShareGroupDescribeRequest) {
        let permissions = broker.access_control.permissions(&context);
        let describe = |group_id: &str| {
            check_group(broker, &permissions, Operation::Describe, group_id)?;
            let shard = broker.groups.leased_shard_of(context.now, group_id);
            let mut group = shard.read(context.now, |coordinator| coordinator.describe_share_group(group_id));
            let assigned = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
            let topics: BTreeSet<&str> = assigned.map(|topic| topic.topic_name.as_str()).collect();
            if !topics
                .into_iter()
                .all(|name| permissions.authorize(Operation::Describe, AclResource::topic(name)))
            {
                return Err(rejection(ResourceType::Topic));
            }
            if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
                group.authorized_operations =
                    permissions.operations(AclResource::group(group_id), GROUP_OPERATIONS);
            }
            Ok(group)
        };
        let mut named = BTreeSet::new();
        // Skip duplicates: a group id is cheap to repeat, but its member list can be large.
        let groups =
            request.group_ids.iter().filter(|group_id| named.insert(group_id.as_str())).map(|group_id| {
                describe(group_id).unwrap_or_else(|(error, message)| DescribedGroup {
                    error_code: error.code(),
                    error_message: Some(message.to_owned()),
                    group_id: group_id.clone(),
                    ..Default::default()
                })
            });
        let groups = groups.collect();
        context.reply(&ShareGroupDescribeResponse { groups, ..Default::default() });
    }
}

/// Checks that share groups are enabled, and that the client may apply `operation` to a group with a valid id.
pub(super) fn check_group(
    broker: &Broker,
    permissions: &Permissions<'_>,
    operation: Operation,
    group_id: &str,
) -> Result<(), (ErrorCode, &'static str)> {
    broker.groups.check_protocol(GroupType::Share)?;
    if !permissions.authorize(operation, AclResource::group(group_id)) {
        Err(rejection(ResourceType::Group))
    } else if group_id.is_empty() {
        Err((ErrorCode::InvalidGroupId, "The group id must not be empty."))
    } else {
        Ok(())
    }
}
