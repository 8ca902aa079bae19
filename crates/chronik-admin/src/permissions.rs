//! Looks up the user's permissions on topics and groups (KIP-430), so that a plan fails where its change would.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, MetadataRequest, ShareGroupDescribeRequest,
    StreamsGroupDescribeRequestV1,
};
use chronik_types::ErrorCode;

use crate::error::{AdminError, to_error};
use crate::groups::{CONSUMER, GroupDetail, SHARE, STREAMS};
use crate::probe::Operations;

/// An operation of an ACL, and the test for it.
pub(crate) type Permission = (&'static str, fn(Operations) -> bool);
pub(crate) const READ: Permission = ("READ", Operations::may_read);
pub(crate) const DELETE: Permission = ("DELETE", Operations::may_delete);

/// Returns the user's operations on topics. Topics for which the cluster reports none are omitted.
pub fn topic_operations<'a>(
    client: &Client,
    names: impl IntoIterator<Item = &'a str>,
    deadline: Deadline,
) -> BTreeMap<String, Operations> {
    let topic = |name: &str| MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(names.into_iter().map(topic).collect()),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..MetadataRequest::default()
    };
    let topics = client.metadata(&request, deadline).map_or_default(|response| response.topics);
    let described = topics.into_iter().filter(|topic| to_error(topic.error_code).is_none());
    described
        .filter_map(|it| Some((it.name?, Operations::from_bits(it.topic_authorized_operations))))
        .collect()
}

/// Fails if the user lacks a permission on one of the topics.
pub(crate) fn require_on_topics<'a>(
    client: &Client,
    operation: &str,
    (permission, is_allowed): Permission,
    names: impl IntoIterator<Item = &'a str>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let denied = topic_operations(client, names, deadline).into_iter().find(|(_, it)| !is_allowed(*it));
    denied.map_or(Ok(()), |(name, _)| {
        let message = format!("it requires {permission} on topic {name}");
        Err(AdminError::rejected(operation, ErrorCode::TopicAuthorizationFailed.code(), Some(&message)))
    })
}

/// Fails if the user may not describe a group, whether or not it exists. Lists only omit such a group.
pub fn require_visible_group(client: &Client, group: &str, deadline: Deadline) -> Result<(), AdminError> {
    // Every broker authorizes the request before it checks that it is the coordinator.
    let request = DescribeGroupsRequest { groups: vec![group.to_owned()], ..Default::default() };
    let (described, denied) = (client.any(&request, deadline), ErrorCode::GroupAuthorizationFailed.code());
    if described.is_ok_and(|response| response.groups.iter().any(|it| it.error_code == denied)) {
        let message = format!("it requires DESCRIBE on group {group}");
        return Err(AdminError::rejected(format!("cannot describe {group}"), denied, Some(&message)));
    }
    Ok(())
}

/// Fails if the user lacks one of the permissions on a group.
pub(crate) fn require_on_group(
    client: &Client,
    operation: &str,
    permissions: &[Permission],
    group: &GroupDetail,
    deadline: Deadline,
) -> Result<(), AdminError> {
    macro_rules! describe {
        ($request:ident, $ids:ident $(, ..$rest:expr)?) => {{
            let request = $request { $ids: vec![group.group.clone()], include_authorized_operations: true $(, ..$rest)? };
            let response = client.node(group.coordinator, &request, deadline).ok();
            let described = response.and_then(|response| response.groups.into_iter().next());
            described.filter(|it| to_error(it.error_code).is_none()).map(|it| it.authorized_operations)
        }};
    }
    let bits = match group.kind.as_str() {
        CONSUMER => describe!(ConsumerGroupDescribeRequest, group_ids),
        SHARE => describe!(ShareGroupDescribeRequest, group_ids),
        STREAMS => describe!(StreamsGroupDescribeRequestV1, group_ids, ..Default::default()),
        _ => describe!(DescribeGroupsRequest, groups),
    };
    let operations = bits.map_or_default(Operations::from_bits);
    let denied = permissions.iter().find(|(_, is_allowed)| !is_allowed(operations));
    denied.map_or(Ok(()), |(permission, _)| {
        let message = format!("it requires {permission} on group {}", group.group);
        Err(AdminError::rejected(operation, ErrorCode::GroupAuthorizationFailed.code(), Some(&message)))
    })
}
