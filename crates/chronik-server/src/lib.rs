//! The broker process: everything between the operating system and `chronik-broker`.
//!
//! It loads the configuration, starts the listeners (`chronik-net`) and background threads, connects to the other
//! nodes, and shuts down gracefully. Request handling is in the crates below it, which do not use tokio.

mod claim_warnings;
mod client_limits;
pub mod config;
pub mod data_dir;
mod directory_checks;
pub mod health;
pub mod http;
pub mod http_client;
mod import;
mod link_client;
mod listeners;
pub mod logging;
pub mod memory;
mod metadata_log;
pub mod metrics;
pub mod node;
pub mod node_sources;
pub mod os;
pub mod peers;
pub mod process;
mod publisher;
mod quorum;
mod remote_storage;
mod replica_client;
mod resolver;
mod text;
pub mod threads;
