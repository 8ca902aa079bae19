//! The metadata of a cluster: an immutable image, the commands that give the next one, and what the broker needs of their log.
//!
//! Topics, partitions, brokers, configs and producer ids change by commands in a replicated log and in no other
//! way. [`MetadataLog`] is what the broker sees of it: propose a batch of commands, read the current image. How the log is
//! replicated is `chronik-raft`'s.
//!
//! [`MetadataImage::apply`] is a total, deterministic function of an image and a batch of commands. It never
//! chooses: placement, leaders and ids are decided by whoever proposes. Its laws, asserted where they could break:
//!
//! - META-1: equal applied index ⇒ equal image.
//! - META-2: every change of a partition adds one to its partition epoch.
//! - META-3: `isr ⊆ replicas`; the leader is in the ISR, or there is none.
//! - META-4: a partition is assigned once.

mod apply;
mod command;
mod delta;
mod error;
mod image;
mod in_memory;
mod liveness;
mod log;
mod quorum;
mod records;
mod requests;
mod snapshot;

pub use apply::{Application, BatchOutcome, CommandOutput};
pub use command::{COMMANDS_PER_BATCH_MAX, CommandBatch, RequestId};
pub use delta::{Delta, PartitionChange};
pub use error::{ApplyError, CommandError};
pub use image::MetadataImage;
pub use in_memory::InMemoryMetadata;
pub use liveness::{LivenessChange, LivenessListener};
pub use log::{
    Applied, BarrierDone, MetadataListener, MetadataLog, ProposalDone, ProposeError, QuorumState,
    ReplicaState,
};
pub use quorum::{QuorumChange, QuorumChangeDone};
pub use records::*;
pub use requests::Known;
pub use requests::REQUESTS_OUTSTANDING_MAX;
pub use snapshot::{SNAPSHOT_VERSION_MAX, SnapshotError};
