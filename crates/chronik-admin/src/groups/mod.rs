//! Consumer, share and streams groups: members, offsets and lag.

mod describe;
mod detail;
mod fetch;
mod members;
mod out_of_range;
mod share;
mod tasks;
mod topology;

use serde::Serialize;

pub(crate) use describe::add_members;
pub use detail::{GroupDetail, GroupPartition, describe_group, describe_groups};
pub(crate) use fetch::add_details;
pub use fetch::{Group, GroupList, fetch_groups, fetch_selected_groups, list_groups};
pub use members::Member;
pub(crate) use members::assigned;
pub use out_of_range::{OutOfRange, Outside, Progress};
pub use share::ShareLag;
pub(crate) use share::offsets_request as share_offsets_request;
pub use tasks::{StreamsMember, TaskId, Tasks};
pub use topology::{NotReady, Subtopology, Topology};

use crate::counts::RecordCounts;
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::Offsets;

/// The type of groups that use the KIP-848 consumer protocol.
pub(crate) const CONSUMER: &str = "consumer";
/// The type of classic groups. It is also assumed if a broker is too old to report types.
pub(crate) const CLASSIC: &str = "classic";
/// The type of share groups (KIP-932).
pub(crate) const SHARE: &str = "share";
/// The type of groups that use the KIP-1071 streams protocol.
pub(crate) const STREAMS: &str = "streams";

/// The names of all group types.
pub const GROUP_TYPES: [&str; 4] = [CLASSIC, CONSUMER, SHARE, STREAMS];

/// A group's entry in the group list.
#[derive(Clone, Debug, Serialize)]
pub struct GroupSummary {
    /// The group id.
    pub group: String,
    /// Kafka's name for the group state, such as `Stable`.
    pub state: String,
    /// The group type: `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The number of members.
    pub member_count: usize,
    /// The reason why the members are unknown. Their number is then 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members_error: Option<String>,
    /// The reason why some or all start offsets of a share group are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offsets_error: Option<String>,
    /// The total lag, or `None` if the coordinator or a partition leader did not respond.
    pub lag: Option<u64>,
    /// Whether `lag` is only an upper bound, because it may include markers and other offsets without a record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lag_bound: bool,
    /// The reason why the consumers cannot continue at the group's offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub out_of_range: Option<OutOfRange>,
    /// The topics for which the group has offsets or assignments, or that its topology reads.
    pub topics: Vec<String>,
}

impl Group {
    /// Returns the reason if this is a streams group that is not ready. `layout` must have all topics.
    pub fn not_ready(&self, layout: &Layout) -> Option<NotReady> {
        let topology = self.topology.as_ref().filter(|_| self.state == topology::NOT_READY)?;
        Some(topology.explain_not_ready(layout))
    }

    /// Summarizes the group.
    pub fn summary(
        &self,
        layout: &Layout,
        starts: &Offsets,
        ends: &Offsets,
        counts: &RecordCounts,
    ) -> GroupSummary {
        let lag = self.lag(layout, starts, ends, counts);
        GroupSummary {
            group: self.id.clone(),
            state: self.state.clone(),
            kind: self.kind.clone(),
            coordinator: self.coordinator,
            member_count: self.members.len(),
            members_error: self.members_error.clone(),
            offsets_error: self.offsets_error.clone(),
            lag: lag.map(|it| it.records),
            is_lag_bound: lag.is_some_and(|it| it.is_bound),
            out_of_range: self.out_of_range(starts, ends),
            topics: self.topics().into_iter().map(ToString::to_string).collect(),
        }
    }
}

/// Builds the error for a group that does not exist.
pub(crate) fn no_group(id: &str) -> AdminError {
    AdminError::Invalid(format!("group {id} does not exist; run 'chronik group list' to see all groups"))
}
