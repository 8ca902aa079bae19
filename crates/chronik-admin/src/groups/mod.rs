//! Consumer groups: their members, where they stand, and how far behind.

mod detail;
mod gather;
mod members;

use serde::Serialize;

pub use detail::{GroupDetail, GroupPartition, describe_group, members_refusal};
pub(crate) use gather::add_details;
pub use gather::{Gathered, GatheredGroup, gather_groups};
pub use members::Member;

use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::Offsets;

/// A group in a list.
#[derive(Clone, Debug, Serialize)]
pub struct GroupSummary {
    /// Its id.
    pub group: String,
    /// Its state by Kafka's name, such as `Stable`.
    pub state: String,
    /// `classic` or `consumer`, by the protocol of its members.
    #[serde(rename = "type")]
    pub kind: String,
    /// The node that coordinates it.
    pub coordinator: i32,
    /// How many members it has.
    pub member_count: usize,
    /// Records that it has not read; `None` where some partition's leader or the coordinator does not tell.
    pub lag: Option<u64>,
    /// The topics that it reads, by commits and assignments.
    pub topics: Vec<String>,
}

impl GatheredGroup {
    /// The group in one line.
    pub fn summary(&self, layout: &Layout, starts: &Offsets, ends: &Offsets) -> GroupSummary {
        GroupSummary {
            group: self.id.clone(),
            state: self.state.clone(),
            kind: self.kind.clone(),
            coordinator: self.coordinator,
            member_count: self.members.len(),
            lag: self.lag(layout, starts, ends),
            topics: self.topics().into_iter().map(ToString::to_string).collect(),
        }
    }
}

/// What a question about a group that does not exist is answered with.
pub(crate) fn no_group(id: &str) -> AdminError {
    AdminError::Wrong(format!("there is no group {id}; 'chronik group list' shows all"))
}
