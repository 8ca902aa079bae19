//! A small blocking Kafka client with version negotiation, request routing and deadlines.
//!
//! It works with Chronik and with Apache Kafka 2.1 or later. Concurrent requests to several nodes use one thread each.
//! The client does not interpret error codes in responses and has no retry loop: callers see the error and decide
//! whether to retry.

mod address;
mod client;
mod connection;
mod console_handshake;
mod correlation;
mod deadline;
mod dial;
mod error;
mod http;
mod http_stream;
mod http_transport;
mod https;
mod kerberos;
mod link_settings;
mod oauth;
mod partitioner;
mod properties;
mod protocol_probe;
mod providers;
mod proxy;
mod request;
mod rest;
mod sasl;
mod security;
mod startup;
mod stream;
mod tls;
mod unsupported;

pub use address::{Address, AddressError, DEFAULT_PORT, parse_addresses};
pub use client::{Bootstrap, Client, Node};
pub use connection::{ANSWER_BYTES_MAX, Connection, Pipeline};
pub use console_handshake::Visitor;
pub use correlation::CorrelationIds;
pub use deadline::{CONNECT_MAX, Deadline};
pub use dial::survey;
pub use error::ClientError;
pub use http::{HttpAnswer, http_get};
pub use https::{FetchError, fetch_document, https_get, is_document_url};
pub use link_settings::link_settings;
pub use oauth::OAuthRequest;
pub use partitioner::{murmur2, partition_of_key};
pub use properties::parse_properties;
pub use providers::{
    ConfigProviders, FileReader, ProviderError, VariableLookup, is_provider_setting, is_secret_setting,
    resolve_placeholders,
};
pub use proxy::ProxyVariables;
pub use request::Ask;
pub use rest::{RestError, RestServer};
pub use security::{Security, SecurityError};
pub use startup::{STARTUP_PREFIX, STARTUP_PROBE, startup_reason};
pub use unsupported::unused_security_settings;
