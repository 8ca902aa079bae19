//! The memory that a group counts toward its node's limits. The constants are estimates that include the map entries
//! and timers of each item.

use std::sync::Arc;

use chronik_types::{Limit, Usage};

use super::{Group, Member, Protocol};
use crate::group::limits::GroupLimits;

/// The overhead of a group that has members, excluding the members, in bytes.
pub(crate) const ACTIVE_GROUP_BYTES: usize = 2_048;
/// The overhead of a member or pending member, excluding its strings and metadata, in bytes.
const MEMBER_BYTES: usize = 768;
/// The overhead of a protocol or subscribed topic, excluding its name and metadata, in bytes.
const ITEM_BYTES: usize = 80;
/// Copies of a member id: its own, and those in timers.
const ID_COPY_COUNT: usize = 3;

/// A group's part of `max.groups` and `max.group.members.bytes`.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupUsage {
    count: Usage,
    members: Usage,
    /// The memory of pending member ids. It is kept as a sum, because a burst of joins may create thousands.
    pending_bytes: u64,
}

/// The memory of a member without its protocols and assignment, in bytes.
pub(crate) fn member_bytes(id: &str) -> u64 {
    (MEMBER_BYTES + ID_COPY_COUNT * id.len()) as u64
}

/// The memory of a member's protocols, in bytes.
pub(crate) fn protocols_bytes(protocols: &[Protocol]) -> u64 {
    protocols.iter().map(|protocol| (ITEM_BYTES + protocol.name.len() + protocol.metadata.len()) as u64).sum()
}

fn total_bytes(member: &Member) -> u64 {
    let instance_bytes = member.instance_id.as_deref().map_or(0, str::len);
    let other_bytes = instance_bytes + member.client_id.len() + member.assignment.len();
    member_bytes(&member.id) + protocols_bytes(&member.protocols) + other_bytes as u64
}

impl Group {
    /// Adds a pending member id.
    pub(crate) fn add_pending(&mut self, member_id: Arc<str>) {
        let bytes = member_bytes(&member_id);
        if self.pending_members.insert(member_id) {
            self.usage.pending_bytes += bytes;
        }
    }

    /// Removes a pending member id, if present.
    pub(super) fn remove_pending(&mut self, member_id: &str) {
        if self.pending_members.remove(member_id) {
            self.usage.pending_bytes -= member_bytes(member_id);
        }
    }

    /// Updates the usage after the group was created or its members have changed. Dropping the group releases it.
    pub(crate) fn update_usage(&mut self, limits: &GroupLimits) {
        let members: u64 = self.members().map(total_bytes).sum();
        let pending = self.usage.pending_bytes;
        let topics: usize =
            self.subscribed_topics.iter().flatten().map(|(topic, _)| ITEM_BYTES + topic.len()).sum();
        let base = if self.members.is_empty() { 0 } else { ACTIVE_GROUP_BYTES };
        let GroupUsage { count, members: bytes, .. } = &mut self.usage;
        count.attach(&limits.groups);
        // An empty group keeps its protocol type, which may be as long as an id.
        count.set(
            Limit::count_of_id(&self.id) + self.protocol_type.as_deref().map_or(1, Limit::count_of_id) - 1,
        );
        bytes.attach(&limits.members);
        bytes.set(members + pending + (topics + base) as u64);
    }
}
