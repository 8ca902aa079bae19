//! Kafka request handling and the node lifecycle.
//!
//! The broker combines the core crates: partition logs, the metadata image, coordinators and replication. It opens no
//! sockets or files and reads no system clock. The caller supplies requests, disks and the time, and each response goes
//! to the [`Responder`] that came with its request.
//!
//! Start with [`node`] for startup and shutdown, and with [`Broker::handle`] for the request path.

mod admission;
mod api;
mod assembly;
mod audit;
mod authentication;
mod authorization;
mod broker;
mod budget;
mod clock;
mod cluster;
pub mod config;
mod connection;
mod context;
mod controller;
mod coordination;
mod deleted_topics;
mod deletion;
mod fetch_session;
mod first_batches;
mod groups;
mod link;
pub mod node;
mod partition;
mod partition_reader;
mod partitions;
mod peer;
mod producer_ids;
mod quorum_lease;
mod quotas;
mod random;
mod registration_file;
mod registry;
mod remote;
mod remote_control;
mod replication;
mod reply;
mod schema_validation;
mod sharded;
mod share_state;
mod shares;
mod source_client;
mod stats;
mod sync;
mod table;
mod telemetry;
#[cfg(test)]
mod tests;
mod timers;
mod transactions;
mod waiting;

pub use api::{API_SPECS, ApiSpec, Operation, Quota, RequiredAcl, Resource, waits_for_earlier};
pub use assembly::{Recovered, Recovery};
pub use audit::{AuditLog, DETAIL_EVENT, Login, LoginOutcome, RecentLines};
pub use authentication::{ConsoleSession, KerberosAcceptor, SessionSource, TokenCheck, TokenChecked};
pub use authorization::DenialCounts;
pub use broker::{Broker, Pools};
pub use chronik_executor::Pool;
pub use chronik_share::SharePartitionId;
pub use clock::{Clock, SharedClock};
pub use cluster::{Cluster, ControllerChannel, ForwardCallback};
pub use config::{BrokerConfig, BrokerConfigEntry};
pub use connection::{
    Access, ClientInfo, Connection, ConnectionId, ConnectionTask, Connections, DeferredJob,
};
pub use connection::{KerberosExchange, KerberosStep};
pub use controller::{BalanceStatus, Controller, HandoverCallback};
pub use groups::Groups;
pub use link::{LinkStats, Links};
pub use partitions::{MetadataQueue, Partitions};
pub use peer::{NoPeerClient, PeerCallback, PeerChannel, PeerClient, PeerError, REPLICA_FETCHERS_MAX};
pub use registration_file::{PreviousRegistration, RegistrationFile};
pub use registry::{Registry, RegistryCaller, RegistryStats, TopicOwner};
pub use remote::{Remote, RemoteFailure, RemoteOperation, RemoteStats};
pub use replication::{BoundsCallback, IdleGauge, PartitionBounds, ReplicaFetchers, is_from_node};
pub use reply::{Reply, Responder, Response, ResponsePart};
pub use share_state::ShareStates;
pub use shares::{ShareStats, Shares};
pub use source_client::{SourceCallback, SourceChannel, SourceClient, SourceConnector};
pub use stats::{PartitionChanges, RequestCounts, TopicTraffic, Traffic};
pub use table::{PublishDone, Publisher, TABLE_THREAD_BYTES, TableState, TableStatus, Tables};
pub use telemetry::Telemetry;
pub use transactions::Transactions;
