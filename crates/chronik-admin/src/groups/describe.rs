//! Fetches the state and members of groups, with the describe request of each group's type.

use std::collections::BTreeMap;

use chronik_client::{Ask, Client, ClientError, Deadline};
use chronik_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, ShareGroupDescribeRequest,
    StreamsGroupDescribeRequestV1, consumer_group_describe_response, describe_groups_response,
    share_group_describe_response, streams_group_describe_response_v1,
};
use chronik_types::ErrorCode;

use super::members::subscribed;
use super::{CLASSIC, CONSUMER, GROUP_TYPES, Group, Member, SHARE, STREAMS, Topology};
use crate::error::{reason, to_error};

/// The state of a group that does not exist.
const DEAD: &str = "Dead";

/// Each group type, with the types to which such a group can be converted.
const CONVERSIONS: [(&str, &[&str]); 4] =
    [(CLASSIC, &[CONSUMER, STREAMS]), (CONSUMER, &[CLASSIC]), (SHARE, &[]), (STREAMS, &[CLASSIC])];

/// The outcome of describing one group.
enum Description {
    /// The group, without its id, coordinator and offsets.
    Found(Box<Group>),
    /// The coordinator has no such group of the requested type.
    NotFound,
    /// The coordinator does not support the requested type.
    Unsupported(String),
    Failed(String),
}

/// Fetches the state and members of listed groups.
pub(crate) fn add_members(client: &Client, groups: &mut [Group], deadline: Deadline) {
    add_members_with(groups, |kind, ids| describe(client, kind, ids, deadline));
}

/// Asks a group's coordinator for its type and state. Returns `None` if the group does not exist.
pub(super) fn find_group(client: &Client, id: &str, deadline: Deadline) -> Result<Option<Group>, String> {
    let found = client.coordinator(id, deadline).map_err(|error| error.to_string())?;
    if to_error(found.error_code).is_some() {
        return Err(format!(
            "it has no coordinator: {}",
            reason(found.error_code, found.error_message.as_deref())
        ));
    }
    // Without a quorum, a coordinator describes only some types.
    let mut failure = None;
    for kind in GROUP_TYPES {
        match describe(client, kind, [(found.node_id, vec![id.to_owned()])].into(), deadline).remove(id) {
            Some(Description::Found(group)) => {
                return Ok(Some(Group { id: id.to_owned(), coordinator: found.node_id, ..*group }));
            }
            Some(Description::Failed(why)) => failure = failure.or(Some(why)),
            Some(Description::NotFound | Description::Unsupported(_)) | None => {}
        }
    }
    failure.map_or(Ok(None), Err)
}

fn add_members_with(
    groups: &mut [Group],
    describe: impl Fn(&str, BTreeMap<i32, Vec<String>>) -> BTreeMap<String, Description>,
) {
    let mut described = BTreeMap::new();
    for (kind, other_kinds) in CONVERSIONS {
        let mut found = describe(kind, Group::ids_by_coordinator(groups, |group| group.kind == kind));
        // A group may have been converted to another type since it was listed.
        for other_kind in other_kinds {
            let missing = Group::ids_by_coordinator(groups, |group| {
                matches!(found.get(&group.id), Some(Description::NotFound | Description::Unsupported(_)))
            });
            let converted = describe(other_kind, missing).into_iter();
            found.extend(
                converted.filter(|(_, it)| matches!(it, Description::Found(_) | Description::Failed(_))),
            );
        }
        described.extend(found);
    }
    for group in groups {
        let Some(description) = described.remove(&group.id) else { continue };
        let Group { id, state, kind, coordinator, commits, .. } = std::mem::take(group);
        let found = match description {
            Description::Found(found) => *found,
            Description::NotFound => Group { kind, state: DEAD.to_owned(), ..Group::default() },
            Description::Unsupported(why) | Description::Failed(why) => {
                Group { kind, state, members_error: Some(why), ..Group::default() }
            }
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
    match kind {
        CONSUMER => describe_with(
            client,
            ids,
            |group_ids| ConsumerGroupDescribeRequest { group_ids, ..Default::default() },
            |response| response.groups.into_iter().map(consumer),
            deadline,
        ),
        SHARE => describe_with(
            client,
            ids,
            |group_ids| ShareGroupDescribeRequest { group_ids, ..Default::default() },
            |response| response.groups.into_iter().map(share),
            deadline,
        ),
        STREAMS => describe_with(
            client,
            ids,
            |group_ids| StreamsGroupDescribeRequestV1 { group_ids, ..Default::default() },
            |response| response.groups.into_iter().map(streams),
            deadline,
        ),
        _ => describe_with(
            client,
            ids,
            |groups| DescribeGroupsRequest { groups, ..Default::default() },
            |response| response.groups.into_iter().map(classic),
            deadline,
        ),
    }
}

/// Sends one request to each coordinator.
fn describe_with<Q: Ask, I: Iterator<Item = (String, Description)>>(
    client: &Client,
    ids: BTreeMap<i32, Vec<String>>,
    request: impl Fn(Vec<String>) -> Q,
    read: impl Fn(Q::Answer) -> I,
    deadline: Deadline,
) -> BTreeMap<String, Description> {
    let requests = ids.iter().map(|(node, ids)| (*node, request(ids.clone())));
    let mut responses = client.each(requests.collect(), deadline);
    let mut described = BTreeMap::new();
    for (node, ids) in ids {
        match responses.remove(&node) {
            Some(Ok(response)) => described.extend(read(response)),
            Some(Err(error)) => {
                let is_unsupported = matches!(error, ClientError::Unsupported { .. });
                let failure = if is_unsupported { Description::Unsupported } else { Description::Failed };
                described.extend(ids.into_iter().map(|id| (id, failure(error.to_string()))));
            }
            None => {}
        }
    }
    described
}

impl Description {
    fn found(group: Group) -> Self {
        Self::Found(Box::new(group))
    }

    /// Returns the outcome for an error code, or `None` for success.
    fn of_error(code: i16, message: Option<&str>) -> Option<Self> {
        let error = to_error(code)?;
        Some(if error == ErrorCode::GroupIdNotFound {
            Self::NotFound
        } else if error == ErrorCode::UnsupportedVersion {
            // The feature of this group type is disabled.
            Self::Unsupported(reason(code, message))
        } else {
            Self::Failed(reason(code, message))
        })
    }
}

fn classic(group: describe_groups_response::DescribedGroup) -> (String, Description) {
    let description = match Description::of_error(group.error_code, group.error_message.as_deref()) {
        Some(failure) => failure,
        // Versions before 6 report a missing group without an error.
        None if group.group_state == DEAD => Description::NotFound,
        None => Description::found(Group {
            state: group.group_state,
            kind: CLASSIC.to_owned(),
            assignor: Some(group.protocol_data).filter(|name| !name.is_empty()),
            classic_topics: (group.members.iter().filter(|_| group.protocol_type == CONSUMER))
                .flat_map(|member| subscribed(&member.member_metadata))
                .collect(),
            members: group.members.into_iter().map(Member::classic).collect(),
            ..Group::default()
        }),
    };
    (group.group_id, description)
}

fn consumer(group: consumer_group_describe_response::DescribedGroup) -> (String, Description) {
    let failure = Description::of_error(group.error_code, group.error_message.as_deref());
    let description = failure.unwrap_or_else(|| {
        Description::found(Group {
            state: group.group_state,
            kind: CONSUMER.to_owned(),
            assignor: Some(group.assignor_name).filter(|name| !name.is_empty()),
            group_epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.into_iter().map(Member::consumer).collect(),
            ..Group::default()
        })
    });
    (group.group_id, description)
}

fn share(group: share_group_describe_response::DescribedGroup) -> (String, Description) {
    let failure = Description::of_error(group.error_code, group.error_message.as_deref());
    let description = failure.unwrap_or_else(|| {
        Description::found(Group {
            state: group.group_state,
            kind: SHARE.to_owned(),
            assignor: Some(group.assignor_name).filter(|name| !name.is_empty()),
            group_epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.into_iter().map(Member::share).collect(),
            ..Group::default()
        })
    });
    (group.group_id, description)
}

fn streams(group: streams_group_describe_response_v1::DescribedGroup) -> (String, Description) {
    let failure = Description::of_error(group.error_code, group.error_message.as_deref());
    let description = failure.unwrap_or_else(|| {
        let topology = group.topology.map_or_default(Topology::read);
        let member = |member| Member::streams(member, &topology, group.assignment_epoch);
        Description::found(Group {
            state: group.group_state,
            kind: STREAMS.to_owned(),
            assignor: group.assignor_name.filter(|name| !name.is_empty()),
            group_epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.into_iter().map(member).collect(),
            topology: Some(topology),
            ..Group::default()
        })
    });
    (group.group_id, description)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOT_FOUND: (i16, &str) = (ErrorCode::GroupIdNotFound.code(), "");
    const DISABLED: (i16, &str) = (ErrorCode::UnsupportedVersion.code(), "");

    /// Describes a group that was listed as stable. The APIs of the given types respond with the given error code and
    /// state, and the others do not find the group.
    fn described(listed_kind: &str, responses: &[(&str, (i16, &str))]) -> Group {
        let mut groups =
            [Group { id: "g".into(), kind: listed_kind.into(), state: "Stable".into(), ..Group::default() }];
        add_members_with(&mut groups, |kind, ids| {
            let (error_code, state) = responses.iter().find(|it| it.0 == kind).map_or(NOT_FOUND, |it| it.1);
            let respond = |group_id| {
                macro_rules! response {
                    ($module:ident) => {
                        $module::DescribedGroup {
                            error_code,
                            group_id,
                            group_state: state.into(),
                            ..Default::default()
                        }
                    };
                }
                match kind {
                    CONSUMER => consumer(response!(consumer_group_describe_response)),
                    SHARE => share(response!(share_group_describe_response)),
                    STREAMS => streams(response!(streams_group_describe_response_v1)),
                    _ => classic(response!(describe_groups_response)),
                }
            };
            ids.into_values().flatten().map(respond).collect()
        });
        let [group] = groups;
        group
    }

    #[test]
    fn converted_group_is_described_with_its_new_type() {
        for (listed, responses, wanted) in [
            (CLASSIC, &[(CONSUMER, (0, "Reconciling"))][..], ("g", CONSUMER, "Reconciling")),
            (CLASSIC, &[(CLASSIC, (0, DEAD)), (CONSUMER, (0, "Assigning"))], ("g", CONSUMER, "Assigning")),
            (CLASSIC, &[(CONSUMER, DISABLED), (STREAMS, (0, "NotReady"))], ("g", STREAMS, "NotReady")),
            (CONSUMER, &[(CLASSIC, (0, "Empty"))], ("g", CLASSIC, "Empty")),
            (STREAMS, &[(CLASSIC, (0, "Empty"))], ("g", CLASSIC, "Empty")),
            (CLASSIC, &[(CONSUMER, DISABLED), (STREAMS, DISABLED)], ("g", CLASSIC, DEAD)),
            (SHARE, &[(SHARE, (0, "Empty"))], ("g", SHARE, "Empty")),
            (SHARE, &[], ("g", SHARE, DEAD)),
            ("future", &[], ("g", "future", "Stable")),
        ] {
            let group = described(listed, responses);
            assert_eq!((&*group.id, &*group.kind, &*group.state), wanted);
        }
    }

    #[test]
    fn group_whose_type_cannot_be_described_is_not_shown_as_deleted() {
        for kind in [SHARE, STREAMS] {
            let group = described(kind, &[(kind, DISABLED)]);
            assert_eq!(
                (&*group.state, group.members_error.as_deref()),
                ("Stable", Some("UNSUPPORTED_VERSION"))
            );
        }
    }

    #[test]
    fn denied_group_keeps_its_listed_state_and_reports_the_error() {
        let group = described(CONSUMER, &[(CONSUMER, (ErrorCode::TopicAuthorizationFailed.code(), ""))]);
        assert_eq!(
            (&*group.state, group.members_error.as_deref()),
            ("Stable", Some("TOPIC_AUTHORIZATION_FAILED"))
        );
        assert!(group.is_active());
    }
}
