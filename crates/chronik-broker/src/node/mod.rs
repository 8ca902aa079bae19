//! One node of a cluster, from its disk to its last word.
//!
//! The server, the simulation and the broker's tests run the same node: they hand it a disk, a clock and the ways to other nodes,
//! and call its duties when those are due. So what is simulated is what ships. Nothing here waits, starts a thread or opens a
//! socket. This is the only module of the crate that may use `chronik-raft`.
//!
//! 1. [`open_metadata`]: the metadata log comes first, because it says which topics there are and what their settings are.
//! 2. [`Recovery`](crate::Recovery): the logs are recovered, by as many threads as there are.
//! 3. [`Node::start`]: the broker follows the metadata, and its duties become due.
//! 4. [`Node::enter_service`]: it registers, and waits until its cluster counts on it.
//! 5. [`Node::leave`]: it hands over what it leads; then [`Node::shut_down`].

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
pub use shutdown::Exit;
pub use startup::Entry;
pub use task::{Duty, Wake};
