//! The group coordinator: consumer groups and their committed offsets, stored in `__consumer_offsets`.
//!
//! `coordinator` holds the state of one partition of that topic, and `api` has one file per request. `classic` is the
//! state machine of one group under the classic protocol (`JoinGroup` and `SyncGroup`), and `consumer`, `share` and
//! `streams` are those of the other group types. `modern` has what these three have in common.

mod api;
mod assignor;
mod catalog;
mod classic;
mod config;
mod consumer;
mod coordinator;
mod disconnects;
mod env;
mod limits;
mod member_id;
mod modern;
mod offset_writes;
mod offsets;
mod rebalance;
mod records;
mod response;
mod share;
mod stats;
mod streams;
mod timers;
mod topics;

pub use api::{CopiedOffset, offset_fetch_error, offset_fetch_groups, offset_fetch_response};
pub use catalog::{Catalog, SharedCatalog};
pub use config::GroupConfig;
pub use consumer::regexes::ResolvedRegex;
pub use coordinator::GroupCoordinator;
pub use limits::GroupLimits;
pub use modern::GroupType;
pub use modern::timing::GroupOverrides;
pub use rebalance::RebalanceCounts;
pub use records::ReplayError;
pub(crate) use records::encode;
#[cfg(test)]
pub(crate) use records::tests::golden;
pub use response::Response;
pub use share::state_changes::{StateChange, StateChangeId};
pub use stats::{FirstGroups, GroupStats};
pub use streams::config::StreamsOverrides;
pub use streams::internal_topics::InternalTopic;
pub use streams::response::StatusCode as StreamsStatus;
pub use topics::Topics;
