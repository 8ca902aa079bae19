//! Kafka's transaction coordinator (KIP-98, KIP-890). It tracks the current producer of each transactional id, and the
//! partitions of its transaction.
//!
//! [`TransactionCoordinator`] holds the ids of one partition of `__transaction_state`. The transition rules are one
//! pure function, [`transitions::step`]; `coordinator` calls it and writes the result. The state changes when a
//! transition's record is committed, and a load replays the same records.
//!
//! # External actions
//!
//! A transaction ends with a marker in each of its partitions, and some transitions need a new producer id. Both
//! involve other brokers, so the coordinator requests them as [`ExternalAction`]s. The broker reports the outcome
//! through [`markers_written`](TransactionCoordinator::markers_written) and
//! [`producer_id`](TransactionCoordinator::producer_id).
//!
//! # Concurrent requests wait briefly
//!
//! While a transition is pending, Kafka rejects requests with `CONCURRENT_TRANSACTIONS`, and clients back off before
//! they retry. Chronik parks such requests for up to [`PARK_MS`](config::PARK_MS), and returns that error only
//! afterwards. Parked additions of partitions share one write, also with the previous transaction's completion.
//!
//! # Delayed requests
//!
//! The coordinator rejects a producer's request that arrives on an older connection than its latest requests (ADR 23).
//! With `transaction.version` 2 this check is unnecessary, because every commit or abort bumps the producer epoch.

mod api;
mod config;
mod coordinator;
mod expiry;
mod parked;
mod records;
mod response;
mod transaction;
mod transitions;

pub use api::{TransactionFilter, TransactionStateName};
pub use config::TransactionConfig;
pub use coordinator::{ExternalAction, Markers, TransactionCoordinator};
pub use records::TransactionReplayError;
pub use response::TransactionResponse;
pub use transaction::Partitions;
