//! Removes the members of a group, so that it can be changed before the sessions of killed consumers expire.

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::leave_group_request::MemberIdentity;
use chronik_protocol::messages::{
    LeaveGroupRequest, ShareGroupHeartbeatRequest, StreamsGroupHeartbeatRequestV1,
};
use chronik_types::ErrorCode;

use super::RETRY_BACKOFF;
use super::group_offsets::should_retry;
use super::groups::coordinator;
use crate::error::{AdminError, to_error};
use crate::groups::{Group, GroupDetail, Member, SHARE, STREAMS, add_members};
use crate::permissions::{DELETE, READ, require_on_group, require_on_topics};
use crate::text::counted;

/// The member epoch of a heartbeat that leaves the group.
const LEAVE_EPOCH: i32 = -1;
/// The number of members that a message names.
const NAMED_MAX: usize = 5;

/// A change that a group's members would overwrite, or that its coordinator refuses while it has members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupChange<'a> {
    /// Setting offsets. The caller checks the permissions on their topics.
    Reset,
    /// Deleting the group.
    Delete,
    /// Deleting the offsets of these topics.
    DeleteOffsets(&'a [&'a str]),
}

/// The members that are removed before a change. The default removes none.
#[derive(Clone, Debug, Default)]
pub struct Removal {
    group: String,
    kind: String,
    members: Vec<Member>,
}

impl Removal {
    /// Fails if the user's permissions prevent a change, or if the group's members do and `removes_members` is not set.
    pub fn plan(
        client: &Client,
        group: &GroupDetail,
        change: GroupChange<'_>,
        removes_members: bool,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let (verb, permission) = match change {
            GroupChange::Reset => ("reset", READ),
            GroupChange::Delete => ("delete group", DELETE),
            GroupChange::DeleteOffsets(_) => ("delete the offsets of", DELETE),
        };
        let operation = format!("cannot {verb} {}", group.group);
        let removal = Self::of(group, change, removes_members)
            .map_err(|(error, message)| AdminError::rejected(&operation, error.code(), Some(&message)))?;
        let permissions = if removal.members.is_empty() { vec![permission] } else { vec![permission, READ] };
        require_on_group(client, &operation, &permissions, group, deadline)?;
        if let GroupChange::DeleteOffsets(topics) = change {
            require_on_topics(client, &operation, READ, topics.iter().copied(), deadline)?;
        }
        Ok(removal)
    }

    fn of(
        group: &GroupDetail,
        change: GroupChange<'_>,
        removes_members: bool,
    ) -> Result<Self, (ErrorCode, String)> {
        let (error, is_blocked) = match change {
            GroupChange::DeleteOffsets(topics) if !group.is_share() => {
                let is_consumed = |topic: &&str| group.members.iter().any(|member| member.consumes(topic));
                (ErrorCode::GroupSubscribedToTopic, topics.iter().any(is_consumed))
            }
            GroupChange::Reset | GroupChange::Delete | GroupChange::DeleteOffsets(_) => {
                if let Some(why) = group.members_error.as_ref().filter(|_| group.state != "Empty") {
                    let state = &group.state;
                    let message = format!(
                        "the group is {state}; stop its consumers first; its members are unknown: {why}"
                    );
                    return Err((ErrorCode::NonEmptyGroup, message));
                }
                (ErrorCode::NonEmptyGroup, !group.members.is_empty())
            }
        };
        if is_blocked && !removes_members {
            let (count, names) = (counted(group.members.len(), "member"), names(&group.members));
            let remedy = "If they were killed, add --remove-members, or wait until their sessions expire";
            return Err((
                error,
                format!("the group has {count}; stop its consumers first: {names}. {remedy}"),
            ));
        }
        let members = if removes_members { group.members.clone() } else { Vec::new() };
        Ok(Self { group: group.group.clone(), kind: group.kind.clone(), members })
    }

    /// Describes the removal for a plan, unless it removes no members.
    pub fn note(&self) -> Option<String> {
        (!self.members.is_empty()).then(|| {
            let (count, names) = (counted(self.members.len(), "member"), names(&self.members));
            format!("{count} of {} will be removed first: {names}", self.group)
        })
    }

    /// Removes the members, and waits until the group is empty.
    pub fn apply(&self, client: &Client, deadline: Deadline) -> Result<(), AdminError> {
        if self.members.is_empty() {
            return Ok(());
        }
        let operation = format!("cannot remove the members of {}", self.group);
        let mut node = coordinator(client, &self.group, deadline)?;
        for member in &self.members {
            loop {
                let code = self.leave(client, node, member, deadline)?;
                if matches!(to_error(code), None | Some(ErrorCode::UnknownMemberId)) {
                    break;
                }
                if !should_retry(code, deadline) {
                    return Err(AdminError::rejected(operation, code, None));
                }
                node = coordinator(client, &self.group, deadline)?;
            }
        }
        loop {
            let (id, kind) = (self.group.clone(), self.kind.clone());
            let mut group = Group { id, kind, coordinator: node, ..Group::default() };
            add_members(client, std::slice::from_mut(&mut group), deadline);
            if !group.members.is_empty() {
                let reason = format!("{} joined it since; stop its consumers first", names(&group.members));
                return Err(AdminError::Rejected { operation, reason });
            }
            // A classic group first waits for the members that have begun to join.
            if group.state != "PreparingRebalance" || !deadline.pause(RETRY_BACKOFF) {
                return Ok(());
            }
        }
    }

    /// Leaves the group on behalf of a member. Returns the error code.
    fn leave(
        &self,
        client: &Client,
        node: i32,
        member: &Member,
        deadline: Deadline,
    ) -> Result<i16, AdminError> {
        let (group_id, member_id, member_epoch) = (self.group.clone(), member.id.clone(), LEAVE_EPOCH);
        let instance_id = member.instance_id.clone();
        // The audit log recognizes this text. A heartbeat has no reason, but a leaving member's rack id is unused.
        let reason = Some("an operator removed the member".to_owned());
        Ok(match self.kind.as_str() {
            SHARE => {
                let request = ShareGroupHeartbeatRequest {
                    group_id,
                    member_id,
                    member_epoch,
                    rack_id: reason,
                    ..Default::default()
                };
                client.node(node, &request, deadline)?.error_code
            }
            STREAMS => {
                let request = StreamsGroupHeartbeatRequestV1 {
                    group_id,
                    member_id,
                    member_epoch,
                    instance_id,
                    rack_id: reason,
                    ..Default::default()
                };
                client.node(node, &request, deadline)?.error_code
            }
            _ => {
                let members = vec![MemberIdentity { member_id, group_instance_id: instance_id, reason }];
                let request = LeaveGroupRequest { group_id, members, ..Default::default() };
                let response = client.node(node, &request, deadline)?;
                let mut codes = response.members.iter().map(|it| it.error_code);
                codes.find(|code| to_error(*code).is_some()).unwrap_or(response.error_code)
            }
        })
    }
}

fn names(members: &[Member]) -> String {
    let names =
        members.iter().take(NAMED_MAX).map(|member| format!("{} at {}", member.client_id, member.host));
    let names = names.collect::<Vec<_>>().join(", ");
    match members.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::TopicPartition;

    use super::*;
    use crate::counts::RecordCounts;
    use crate::layout::Layout;
    use crate::offsets::Offsets;

    fn plan(
        group: &Group,
        change: GroupChange<'_>,
        removes_members: bool,
    ) -> Result<Option<String>, ErrorCode> {
        let (layout, offsets) = (Layout::default(), Offsets::new());
        let group =
            GroupDetail::assemble(group.clone(), &layout, &offsets, &offsets, &RecordCounts::default());
        Removal::of(&group, change, removes_members).map(|it| it.note()).map_err(|(error, _)| error)
    }

    #[test]
    fn members_prevent_a_change_unless_they_are_removed() {
        let partitions = vec![TopicPartition::new("orders", 0)];
        let member = Member { client_id: "a".into(), host: "h".into(), partitions, ..Member::default() };
        let group = Group { id: "g".into(), members: vec![member], ..Group::default() };
        let (consumed, other) =
            (GroupChange::DeleteOffsets(&["orders"]), GroupChange::DeleteOffsets(&["other"]));
        for change in [GroupChange::Reset, GroupChange::Delete, consumed] {
            assert!(plan(&group, change, false).is_err(), "{change:?}");
            assert_eq!(
                plan(&group, change, true),
                Ok(Some("1 member of g will be removed first: a at h".into()))
            );
        }
        assert_eq!(plan(&group, other, false), Ok(None));
        assert_eq!(plan(&Group { kind: SHARE.into(), ..group }, other, false), Err(ErrorCode::NonEmptyGroup));
    }

    #[test]
    fn unknown_members_cannot_be_removed() {
        let group =
            Group { state: "Stable".into(), members_error: Some("denied".into()), ..Group::default() };
        assert_eq!(plan(&group, GroupChange::Delete, true), Err(ErrorCode::NonEmptyGroup));
        assert_eq!(plan(&Group { state: "Empty".into(), ..group }, GroupChange::Delete, true), Ok(None));
    }
}
