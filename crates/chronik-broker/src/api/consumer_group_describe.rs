//! `ConsumerGroupDescribe` (key 69, versions 0–1): epochs, members and assignments of consumer groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::GroupType;
use chronik_protocol::messages::consumer_group_describe_response::DescribedGroup;
use chronik_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;

use super::authorized_operations::GROUP_OPERATIONS;

/// The handler of this API.
pub(super) struct ConsumerGroupDescribe;

impl Api for ConsumerGroupDescribe {
    type Request = ConsumerGroupDescribeRequest;
    type Response = ConsumerGroupDescribeResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ConsumerGroupDescribeRequest) {
        let permissions = broker.access_control.permissions(&context);
        let describe = |group_id: &str| {
            broker.groups.check_protocol(GroupType::Consumer)?;
            let resource = AclResource::group(group_id);
            if !permissions.authorize(Operation::Describe, resource) {
                return Err(rejection(ResourceType::Group));
            }
            if group_id.is_empty() {
                return Err((ErrorCode::InvalidGroupId, "The group id must not be empty."));
            }
            let shard = broker.groups.shard_of(context.now, group_id);
            let mut group =
                shard.read(context.now, |coordinator| coordinator.describe_consumer_group(group_id));
            let assignments =
                group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
            let topics: BTreeSet<&str> = assignments
                .flat_map(|it| &it.topic_partitions)
                .map(|topic| topic.topic_name.as_str())
                .collect();
            if !topics
                .into_iter()
                .all(|name| permissions.authorize(Operation::Describe, AclResource::topic(name)))
            {
                return Err(rejection(ResourceType::Topic));
            }
            if request.include_authorized_operations && group.error_code == ErrorCode::None.code() {
                group.authorized_operations = permissions.operations(resource, GROUP_OPERATIONS);
            }
            Ok(group)
        };
        let mut named = BTreeSet::new();
        // Skip duplicates: a group id is cheap to repeat, but its member list can be large.
        let groups =
            request.group_ids.iter().filter(|group_id| named.insert(group_id.as_str())).map(|group_id| {
                describe(group_id).unwrap_or_else(|(error, message): (ErrorCode, &str)| DescribedGroup {
                    error_code: error.code(),
                    error_message: Some(message.to_owned()),
                    group_id: group_id.clone(),
                    ..Default::default()
                })
            });
        let groups = groups.collect();
        context.reply(&ConsumerGroupDescribeResponse { groups, ..Default::default() });
    }
}
