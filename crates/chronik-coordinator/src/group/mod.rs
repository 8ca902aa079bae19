//! The group coordinator: consumer groups and their committed offsets, stored in `__consumer_offsets`.
//!
//! `coordinator` holds the state of one partition of that topic, and `api` has one file per request. `classic` is the
//! state machine of one group under the classic protocol (`JoinGroup` and `SyncGroup`), and `consumer` that under the
//! consumer protocol (`ConsumerGroupHeartbeat`).

mod api;
mod assignor;
mod catalog;
mod classic;
mod config;
mod consumer;
mod coordinator;
mod env;
mod limits;
mod member_id;
mod offset_writes;
mod offsets;
mod rebalance;
mod records;
mod response;
mod stats;
mod timers;
mod topics;

pub use api::{offset_fetch_error, offset_fetch_groups, offset_fetch_response};
pub use assignor::Assignor;
pub use catalog::{Catalog, SharedCatalog};
pub use config::GroupConfig;
pub use consumer::config::{ConsumerGroupConfig, GroupOverrides, MigrationPolicy};
pub use consumer::regexes::ResolvedRegex;
pub use coordinator::GroupCoordinator;
pub use limits::GroupLimits;
pub use rebalance::RebalanceCounts;
pub use records::ReplayError;
pub use response::Response;
pub use stats::GroupStats;
pub use topics::Topics;
