//! The broker process: everything between the operating system and `chronik-broker`.
//!
//! The only crate that knows tokio. It reads the configuration, listens, runs connections and threads, reads the
//! clocks and ends in good order. What a request means is decided below it.

mod allocator;
mod client_limits;
pub mod clock;
pub mod config;
mod foreign;
pub mod health;
pub mod http;
mod idle_cores;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod net;
pub mod node;
mod open_files;
pub mod peers;
pub mod process;
mod quorum;
mod replica_client;
mod runtime_disk;
pub mod signals;
pub mod system;
pub mod threads;
pub mod tls;
