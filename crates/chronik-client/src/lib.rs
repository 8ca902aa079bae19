//! A small Kafka client: connections, versions, routing, deadlines.
//!
//! It speaks to Chronik and to Apache Kafka from 2.1 on. Sockets block, and what several nodes are asked at once runs on
//! a thread for each. Nothing is tried again in silence: a caller that wants another try sees the error and asks again.
//! What an answer means is for the caller to say.

mod address;
mod ask;
mod client;
mod connection;
mod deadline;
mod dial;
mod error;
mod http;
mod http_transport;
mod https;
mod log_in;
mod partitioner;
mod properties;
mod security;
mod stream;
mod tls;
mod visitor;

pub use address::{Address, AddressError, DEFAULT_PORT, parse_addresses};
pub use ask::Ask;
pub use client::{Bootstrap, Client, Node};
pub use connection::{ANSWER_BYTES_MAX, Connection};
pub use deadline::{CONNECT_MAX, Deadline};
pub use dial::survey;
pub use error::ClientError;
pub use http::{HttpAnswer, http_get};
pub use https::{FetchError, https_get};
pub use partitioner::{murmur2, partition_of_key};
pub use properties::parse_properties;
pub use security::{Security, SecurityError};
pub use visitor::Visitor;
