//! The context that a group uses during a call, and the changes that the commit of a write applies.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_types::ProducerId;

use crate::group::classic::Member;
use crate::group::offsets::OffsetKey;
use crate::group::timers::Timer;
use crate::runtime::WriteId;
use crate::{GroupConfig, GroupCoordinator, Response, runtime};

/// The context of a group during one call.
pub(crate) type Env<'a> = runtime::Env<'a, GroupCoordinator>;
/// The effects of a call to the group coordinator.
pub(crate) type Effects = runtime::Effects<Response>;
/// A write of groups or offsets that is neither committed nor failed.
pub(crate) type PendingWrite = runtime::PendingWrite<Changes, Response>;

impl runtime::CoordinatorTypes for GroupCoordinator {
    type Timer = Timer;
    type Changes = Changes;

    fn write_timeout_ms(config: &GroupConfig) -> u64 {
        config.offsets_commit_timeout_ms
    }
}

/// The changes that the commit of a write applies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// Slots in which the write has staged a value.
    pub(crate) offsets: Vec<OffsetKey>,
    /// The producer whose transaction ends in this partition, and whether the transaction commits.
    pub(crate) ends: Option<(ProducerId, bool)>,
    pub(crate) groups: Vec<Change>,
    /// The consumer group, share group or streams group whose changed records it writes.
    pub(crate) modern_group: Option<Arc<str>>,
    /// The write that holds the response, if this is an earlier part of the same request.
    pub(crate) last_part: Option<WriteId>,
}

impl From<Vec<Change>> for Changes {
    fn from(groups: Vec<Change>) -> Self {
        Self { groups, ..Self::default() }
    }
}

/// A change to a group, applied if its write commits and rolled back if it fails.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The group is created. `member_id` is the member whose `JoinGroup` created it.
    Created { group: Arc<str>, member_id: Option<Arc<str>> },
    /// The group has become empty.
    Emptied { group: Arc<str> },
    /// Members have departed, and their partitions are not reassigned yet.
    Departed { group: Arc<str> },
    /// The group is deleted.
    Deleted { group: Arc<str> },
    /// The leader's assignment for a generation.
    Assigned { group: Arc<str>, generation: i32, assignments: BTreeMap<Arc<str>, Bytes> },
    /// A static member has a new id. `before` is the member under its old id, and `leader` the group leader's id at
    /// that time.
    Replaced { group: Arc<str>, generation: i32, new_id: Arc<str>, before: Box<Member>, leader: String },
}

impl Change {
    /// The group that it changes.
    pub(crate) fn group(&self) -> &Arc<str> {
        match self {
            Self::Created { group, .. }
            | Self::Emptied { group }
            | Self::Departed { group }
            | Self::Deleted { group }
            | Self::Assigned { group, .. }
            | Self::Replaced { group, .. } => group,
        }
    }
}
