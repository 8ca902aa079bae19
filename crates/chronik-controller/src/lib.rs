//! The controller's decisions, as pure functions from an image and a request to commands or an [`ApiError`].
//!
//! The metadata state machine makes no decisions. They are all made here, before a batch is proposed: name validation,
//! placement, leader election and config validation. This crate does not propose, wait, read a clock or use randomness.

mod api_error;
pub mod balance;
pub mod configs;
mod elections;
mod fencing;
mod handovers;
mod log_comparison;
mod placement;
mod quorum;
mod ranking;
mod reassignment;
mod removal;
mod requested_elections;
mod roles;
mod standings;
mod successors;
mod topics;
mod withdrawal;

pub use api_error::ApiError;
pub use chronik_metadata::{META_TOPIC, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
pub use elections::{BrokerChanges, TopicRules, elections};
pub use fencing::fencing_commands;
pub use handovers::{demotion_elections, preferred_elections};
pub use log_comparison::{REPORT_WAIT_MS, ReportDeadlines, compares_logs};
pub use placement::{Placer, Replicas};
pub use quorum::{
    ALIVE_TIMEOUT_MS, LEARNER_ACTIVE_MS, MemberStatus, NodeHealth, QuorumView, VOTER_OFFLINE_MS, next_change,
    wanted_voter_count,
};
pub use ranking::{LEADER_RACKS, Preferences, Ranking};
pub use reassignment::{
    REASSIGNMENTS_PER_REQUEST_MAX, ReassignmentCompletion, RequestedReassignments, complete_reassignment,
};
pub use removal::{holds_replicas, next_removal, removal_blockers};
pub use requested_elections::{ElectionError, ElectionType, RequestedElections};
pub use roles::{TopicOperation, allows, check, precedes_leadership, promotion_error};
pub use standings::{DemotionSettings, NodeHistory, describe_impairment};
pub use topics::{
    NewTopic, PARTITIONS_PER_REQUEST_MAX, PlannedTopic, TopicDefaults, check_configs, is_internal_topic,
    is_listed_topic, plan_former_topic, plan_topic,
};
pub use withdrawal::Withdrawal;
