//! Limits on the total groups, members and offsets of all group coordinators of a node (ADR 35).
//!
//! Only requests are checked. A load accepts everything in the log.

use std::sync::Arc;

use chronik_types::{ErrorCode, Limit, LimitKind, MonotonicMs};

/// Existing groups may grow to this multiple of a limit, so that they keep working while new groups are rejected, and
/// after this node has taken over another's groups.
const EXISTING_GROUPS_FACTOR: u64 = 2;

/// The limits. Clones share them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// `max.groups`.
    pub groups: Arc<Limit>,
    /// `max.group.members.bytes`.
    pub members: Arc<Limit>,
    /// `max.group.offsets.bytes`.
    pub offsets: Arc<Limit>,
}

impl Default for GroupLimits {
    fn default() -> Self {
        Self {
            groups: Limit::new(LimitKind::Groups),
            members: Limit::new(LimitKind::GroupMembers),
            offsets: Limit::new(LimitKind::GroupOffsets),
        }
    }
}

impl GroupLimits {
    /// Checks that a group may be created.
    pub(crate) fn admit_group(&self, now: MonotonicMs, group: &str) -> Result<(), ErrorCode> {
        let needs = [(&self.groups, Limit::count_of_id(group)), (&self.members, 1), (&self.offsets, 1)];
        match needs.into_iter().find(|(limit, amount)| !limit.allows(*amount)) {
            Some((limit, _)) => Err(refuse(limit, now, group, "a new group")),
            None => Ok(()),
        }
    }

    /// Checks that a group's members may use `bytes` more.
    pub(crate) fn admit_members(&self, now: MonotonicMs, group: &str, bytes: u64) -> Result<(), ErrorCode> {
        if may_grow(&self.members, bytes) {
            Ok(())
        } else {
            Err(refuse(&self.members, now, group, "more members or member metadata"))
        }
    }

    /// Checks that a group's offsets may use `bytes` more.
    pub(crate) fn admit_offsets(&self, now: MonotonicMs, group: &str, bytes: u64) -> Result<(), ErrorCode> {
        if may_grow(&self.offsets, bytes) {
            Ok(())
        } else {
            Err(refuse(&self.offsets, now, group, "more offsets or offset metadata"))
        }
    }
}

fn may_grow(limit: &Limit, bytes: u64) -> bool {
    bytes == 0 || limit.used().saturating_add(bytes) <= limit.max().saturating_mul(EXISTING_GROUPS_FACTOR)
}

fn refuse(limit: &Limit, now: MonotonicMs, group: &str, subject: &str) -> ErrorCode {
    limit.refuse(now, |reached| tracing::warn!(group, "Refused {subject}: {reached}")).error_code()
}
