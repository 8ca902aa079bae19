//! Consumer groups: members, committed offsets and lag.

mod describe;
mod detail;
mod fetch;
mod members;

use serde::Serialize;

pub(crate) use describe::add_members;
pub use detail::{GroupDetail, GroupPartition, active_members_error, describe_group};
pub(crate) use fetch::add_details;
pub use fetch::{Group, GroupList, fetch_groups};
pub use members::Member;
pub(crate) use members::assigned;

use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::Offsets;

/// The type of groups that use the KIP-848 consumer protocol.
pub(crate) const CONSUMER: &str = "consumer";
/// The type of classic groups. It is also assumed if a broker is too old to report types.
const CLASSIC: &str = "classic";

/// A group's entry in the group list.
#[derive(Clone, Debug, Serialize)]
pub struct GroupSummary {
    /// The group id.
    pub group: String,
    /// Kafka's name for the group state, such as `Stable`.
    pub state: String,
    /// The group protocol: `classic` or `consumer`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// The number of members.
    pub member_count: usize,
    /// The reason why the members are unknown. Their number is then 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members_error: Option<String>,
    /// The total lag, or `None` if the coordinator or a partition leader did not respond.
    pub lag: Option<u64>,
    /// The topics for which the group has committed offsets or assignments.
    pub topics: Vec<String>,
}

impl Group {
    /// Summarizes the group.
    pub fn summary(&self, layout: &Layout, starts: &Offsets, ends: &Offsets) -> GroupSummary {
        GroupSummary {
            group: self.id.clone(),
            state: self.state.clone(),
            kind: self.kind.clone(),
            coordinator: self.coordinator,
            member_count: self.members.len(),
            members_error: self.members_error.clone(),
            lag: self.lag(layout, starts, ends),
            topics: self.topics().into_iter().map(ToString::to_string).collect(),
        }
    }
}

/// Builds the error for a group that does not exist.
pub(crate) fn no_group(id: &str) -> AdminError {
    AdminError::Invalid(format!("group {id} does not exist; run 'chronik group list' to see all groups"))
}
