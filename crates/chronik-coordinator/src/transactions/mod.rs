//! Kafka's transaction coordinator (KIP-98, KIP-890): who may write under a transactional id, and which partitions its
//! transaction has reached.
//!
//! [`TransactionCoordinator`] holds the ids of one partition of `__transaction_state`. What may follow what is one function,
//! [`transitions::step`]; `coordinator` decides when it is asked, and writes what it says. The state changes when the record of
//! a transition is committed, and a load replays the same records.
//!
//! # Beside the log
//!
//! A transaction ends in each of its partitions by a marker, and some transitions need a new producer id. Both take other
//! brokers, so the coordinator asks for them as [`Errand`]s, and is told the outcome by
//! [`markers_placed`](TransactionCoordinator::markers_placed) and [`producer_id`](TransactionCoordinator::producer_id).
//!
//! # Nobody is sent away for a moment
//!
//! Kafka tells whoever comes while a transition is under way `CONCURRENT_TRANSACTIONS`, and clients pause before they come
//! again. Here they wait for up to [`PARK_MS`](config::PARK_MS), and hear that only then.

mod api;
mod config;
mod coordinator;
mod expiry;
mod records;
mod response;
mod transaction;
mod transitions;

pub use api::{TransactionFilter, TransactionStateName};
pub use config::TransactionConfig;
pub use coordinator::{Errand, Markers, TransactionCoordinator};
pub use records::TransactionReplayError;
pub use response::TransactionResponse;
pub use transaction::Partitions;
