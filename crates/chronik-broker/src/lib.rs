//! What every Kafka request means.
//!
//! The broker composes the cores: partition logs, the metadata image, groups, replication. It opens no
//! socket, no file and no clock: requests, disks and the time are handed in, and answers leave through the
//! responder that came with the request.

mod api;
mod assembly;
mod audit;
mod broker;
mod clock;
mod cluster;
pub mod config;
mod connection;
mod contact;
mod context;
mod controller;
mod coordination;
mod deleted_topics;
mod fetch_session;
mod first_batches;
mod groups;
mod last_life;
mod login;
pub mod node;
mod partition;
mod partitions;
mod peer;
mod producer_ids;
mod quotas;
mod random;
mod replication;
mod reply;
mod rights;
mod stats;
#[cfg(test)]
mod tests;
mod timers;
mod transactions;
mod waiting;

pub use api::{Needs, OFFERS, Offer, Operation, Quota, Resource, waits_for_earlier};
pub use assembly::{Recovered, Recovery, Surroundings};
pub use broker::Broker;
pub use chronik_coordinator::GroupStats;
pub use clock::{Clock, SharedClock};
pub use cluster::{Answered, Cluster, ControllerLink};
pub use config::{BrokerConfig, BrokerConfigEntry};
pub use connection::{Access, Connection, ConnectionId, Connections, Introduction};
pub use controller::{BalanceStatus, Controller, HandedOver};
pub use groups::Groups;
pub use last_life::{LastLife, PreviousLife};
pub use login::{TokenCheck, Worker};
pub use partitions::{MetadataQueue, Partitions};
pub use peer::{Lane, NoPeerClient, PeerAnswer, PeerClient, PeerError};
pub use replication::{BoundsTold, Followers, IdleGauge, PartitionBounds, is_from_node};
pub use reply::{Reply, Responder, Response, ResponsePart};
pub use rights::DenialCounts;
pub use stats::{PartitionChanges, TopicTraffic, Traffic};
pub use transactions::Transactions;
