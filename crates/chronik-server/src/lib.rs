//! The broker process: everything between the operating system and `chronik-broker`.
//!
//! The only crate that knows tokio. It reads the configuration, listens, runs connections and threads, reads the
//! clocks and ends in good order. What a request means is decided below it.

mod client_limits;
pub mod config;
pub mod health;
pub mod http;
pub mod http_client;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod node;
pub mod node_sources;
pub mod os;
pub mod peers;
pub mod process;
mod quorum;
mod replica_client;
pub mod threads;
