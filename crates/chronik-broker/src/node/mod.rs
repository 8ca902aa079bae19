//! The lifecycle of a node, from opening its data directory to shutdown.
//!
//! The server, the simulator and the broker's tests run the same node, so the simulated code is the shipped code. They
//! supply a disk, a clock and peer connections, and run the node's background tasks when they are due. This module
//! never sleeps, starts a thread or opens a socket. It is the only module of the crate that may use `chronik-raft`.
//!
//! 1. [`open_metadata`] opens the metadata log, which defines the topics and their configs.
//! 2. [`Recovery`](crate::Recovery) recovers the logs, on any number of threads.
//! 3. [`Node::start`] creates the broker and schedules its background tasks.
//! 4. [`Node::advance_startup`] registers the broker and waits until it is unfenced.
//! 5. [`Node::advance_shutdown`] hands over its leaderships, and [`Node::shut_down`] closes the logs.

mod metadata;
mod running;
mod shutdown;
mod startup;
mod task;

pub use metadata::{
    METADATA_DIR, METADATA_LOCK, OpenMetadata, OpenMetadataError, Quorum, open_metadata,
    open_metadata_with_timeouts,
};
pub use running::{Node, NodeParts, ShutDownError};
pub use shutdown::Shutdown;
pub use startup::Startup;
pub use task::{Task, Wake};
