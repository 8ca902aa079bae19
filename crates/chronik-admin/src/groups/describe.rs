//! Fetches the state and members of groups, with the describe request of each group's type.

use std::collections::BTreeMap;

use chronik_client::{Client, ClientError, Deadline};
use chronik_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, consumer_group_describe_response,
    describe_groups_response,
};
use chronik_types::ErrorCode;

use super::{CLASSIC, CONSUMER, Group, Member};
use crate::error::{reason, to_error};

/// The state of a group that does not exist.
const DEAD: &str = "Dead";

/// The outcome of describing one group.
enum Description {
    /// The group, without its id, coordinator and offsets.
    Found(Group),
    /// The coordinator has no such group of the requested type.
    NotFound,
    Failed(String),
}

/// Fetches the state and members of listed groups.
pub(crate) fn add_members(client: &Client, groups: &mut [Group], deadline: Deadline) {
    add_members_with(groups, |kind, ids| describe(client, kind, ids, deadline));
}

fn add_members_with(
    groups: &mut [Group],
    describe: impl Fn(&str, BTreeMap<i32, Vec<String>>) -> BTreeMap<String, Description>,
) {
    let mut described = BTreeMap::new();
    for (kind, other_kind) in [(CLASSIC, CONSUMER), (CONSUMER, CLASSIC)] {
        let mut found = describe(kind, Group::ids_by_coordinator(groups, |group| group.kind == kind));
        // A group may have been converted to the other type since it was listed.
        let missing = Group::ids_by_coordinator(groups, |group| {
            matches!(found.get(&group.id), Some(Description::NotFound))
        });
        found.extend(describe(other_kind, missing));
        described.extend(found);
    }
    for group in groups {
        let Some(description) = described.remove(&group.id) else { continue };
        let Group { id, state, kind, coordinator, commits, .. } = std::mem::take(group);
        let found = match description {
            Description::Found(found) => found,
            Description::NotFound => Group { kind, state: DEAD.to_owned(), ..Group::default() },
            Description::Failed(why) => Group { kind, state, members_error: Some(why), ..Group::default() },
        };
        *group = Group { id, coordinator, commits, ..found };
    }
}

/// Describes groups of one type, given their ids by coordinator.
fn describe(
    client: &Client,
    kind: &str,
    ids: BTreeMap<i32, Vec<String>>,
    deadline: Deadline,
) -> BTreeMap<String, Description> {
    if ids.is_empty() {
        return BTreeMap::new();
    }
    let by_node = ids.iter().map(|(node, ids)| (*node, ids.clone()));
    let mut responses: BTreeMap<i32, Result<Vec<_>, ClientError>> = if kind == CONSUMER {
        let requests = by_node.map(|(node, group_ids)| {
            (node, ConsumerGroupDescribeRequest { group_ids, ..Default::default() })
        });
        let responses = client.each(requests.collect(), deadline).into_iter();
        responses
            .map(|(node, it)| (node, it.map(|it| it.groups.into_iter().map(consumer).collect())))
            .collect()
    } else {
        let requests =
            by_node.map(|(node, groups)| (node, DescribeGroupsRequest { groups, ..Default::default() }));
        let responses = client.each(requests.collect(), deadline).into_iter();
        responses
            .map(|(node, it)| (node, it.map(|it| it.groups.into_iter().map(classic).collect())))
            .collect()
    };
    let mut described = BTreeMap::new();
    for (node, ids) in ids {
        match responses.remove(&node) {
            Some(Ok(groups)) => described.extend(groups),
            // A node without ConsumerGroupDescribe has no consumer groups.
            Some(Err(ClientError::Unsupported { .. })) if kind == CONSUMER => {
                described.extend(ids.into_iter().map(|id| (id, Description::NotFound)));
            }
            Some(Err(error)) => {
                described.extend(ids.into_iter().map(|id| (id, Description::Failed(error.to_string()))));
            }
            None => {}
        }
    }
    described
}

fn classic(group: describe_groups_response::DescribedGroup) -> (String, Description) {
    let description = match to_error(group.error_code) {
        Some(ErrorCode::GroupIdNotFound) => Description::NotFound,
        Some(_) => Description::Failed(reason(group.error_code, group.error_message.as_deref())),
        // Versions before 6 report a missing group without an error.
        None if group.group_state == DEAD => Description::NotFound,
        None => Description::Found(Group {
            state: group.group_state,
            kind: CLASSIC.to_owned(),
            assignor: Some(group.protocol_data).filter(|name| !name.is_empty()),
            members: group.members.into_iter().map(Member::classic).collect(),
            ..Group::default()
        }),
    };
    (group.group_id, description)
}

fn consumer(group: consumer_group_describe_response::DescribedGroup) -> (String, Description) {
    let description = match to_error(group.error_code) {
        // UNSUPPORTED_VERSION means that `group.version` is 0.
        Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) => Description::NotFound,
        Some(_) => Description::Failed(reason(group.error_code, group.error_message.as_deref())),
        None => Description::Found(Group {
            state: group.group_state,
            kind: CONSUMER.to_owned(),
            assignor: Some(group.assignor_name).filter(|name| !name.is_empty()),
            group_epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.into_iter().map(Member::consumer).collect(),
            ..Group::default()
        }),
    };
    (group.group_id, description)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a group that was listed as stable. Each API responds with the given error code and state.
    fn described(listed_kind: &str, as_classic: (i16, &str), as_consumer: (i16, &str)) -> Group {
        let mut groups =
            [Group { id: "g".into(), kind: listed_kind.into(), state: "Stable".into(), ..Group::default() }];
        add_members_with(&mut groups, |kind, ids| {
            let (error_code, state) = if kind == CONSUMER { as_consumer } else { as_classic };
            let respond = |group_id| {
                let group_state = state.to_owned();
                if kind == CONSUMER {
                    consumer(consumer_group_describe_response::DescribedGroup {
                        error_code,
                        group_id,
                        group_state,
                        ..Default::default()
                    })
                } else {
                    classic(describe_groups_response::DescribedGroup {
                        error_code,
                        group_id,
                        group_state,
                        ..Default::default()
                    })
                }
            };
            ids.into_values().flatten().map(respond).collect()
        });
        let [group] = groups;
        group
    }

    #[test]
    fn converted_group_is_described_with_its_new_type() {
        let (not_found, disabled) =
            ((ErrorCode::GroupIdNotFound.code(), ""), (ErrorCode::UnsupportedVersion.code(), ""));
        for (listed, as_classic, as_consumer, wanted) in [
            (CLASSIC, not_found, (0, "Reconciling"), ("g", CONSUMER, "Reconciling")),
            (CLASSIC, (0, DEAD), (0, "Assigning"), ("g", CONSUMER, "Assigning")),
            (CONSUMER, (0, "Empty"), not_found, ("g", CLASSIC, "Empty")),
            (CLASSIC, not_found, disabled, ("g", CLASSIC, DEAD)),
            ("share", not_found, not_found, ("g", "share", "Stable")),
        ] {
            let group = described(listed, as_classic, as_consumer);
            assert_eq!((&*group.id, &*group.kind, &*group.state), wanted);
        }
    }

    #[test]
    fn denied_group_keeps_its_listed_state_and_reports_the_error() {
        let group = described(CONSUMER, (0, DEAD), (ErrorCode::TopicAuthorizationFailed.code(), ""));
        assert_eq!(
            (&*group.state, group.members_error.as_deref()),
            ("Stable", Some("TOPIC_AUTHORIZATION_FAILED"))
        );
        assert!(group.is_active());
    }
}
