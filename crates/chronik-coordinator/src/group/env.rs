//! What a group may reach beside itself, and what takes place with the commit of a write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_types::ProducerId;

use crate::group::classic::Member;
use crate::group::offsets::OffsetKey;
use crate::group::timers::Timer;
use crate::runtime::WriteId;
use crate::{GroupConfig, GroupCoordinator, Response, runtime};

/// The surroundings of a group during one call.
pub(crate) type Env<'a> = runtime::Env<'a, GroupCoordinator>;
/// What a call to the group coordinator brings about.
pub(crate) type Effects = runtime::Effects<Response>;
/// A write of groups or offsets that is neither committed nor failed.
pub(crate) type PendingWrite = runtime::PendingWrite<Changes, Response>;

impl runtime::Parts for GroupCoordinator {
    type Timer = Timer;
    type Changes = Changes;

    fn write_timeout_ms(config: &GroupConfig) -> u64 {
        config.offsets_commit_timeout_ms
    }
}

/// What takes place with the commit of a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// Slots in which the write has staged a value.
    pub(crate) offsets: Vec<OffsetKey>,
    /// Whose transaction ends in this partition, and whether it is committed.
    pub(crate) ends: Option<(ProducerId, bool)>,
    pub(crate) groups: Vec<Change>,
    /// The write that holds the reply, if this is an earlier part of the same request.
    pub(crate) last_part: Option<WriteId>,
}

impl From<Vec<Change>> for Changes {
    fn from(groups: Vec<Change>) -> Self {
        Self { groups, ..Self::default() }
    }
}

/// What is to happen to a group once a write is decided.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The group exists from now on. `member_id` is the one whose `JoinGroup` made it.
    Created { group: Arc<str>, member_id: Option<Arc<str>> },
    /// The group has no members any more.
    Emptied { group: Arc<str> },
    /// Members have gone, and their partitions are not assigned to the others yet.
    Departed { group: Arc<str> },
    /// The group is gone.
    Deleted { group: Arc<str> },
    /// The leader's assignment for a generation.
    Assigned { group: Arc<str>, generation: i32, assignments: BTreeMap<Arc<str>, Bytes> },
    /// A static member has a new id. `before` is the member under its old id, and `leader` the id of the group's leader then.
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
