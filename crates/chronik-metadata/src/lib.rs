//! The cluster metadata state machine: an immutable image, the commands that change it, and the interface to their log.
//!
//! Topics, partitions, brokers, configs and producer ids change only through commands in a replicated log. The broker
//! uses [`MetadataLog`] to propose batches of commands and to read the current image. `chronik-raft` replicates the
//! log.
//!
//! [`MetadataImage::apply`] is a total, deterministic function of an image and a batch. It makes no decisions: the
//! proposer chooses placement, leaders and ids. Its invariants are asserted at run time:
//!
//! - META-1: equal applied index ⇒ equal image.
//! - META-2: every change of a partition increments its partition epoch.
//! - META-3: `isr ⊆ replicas`; the leader, if any, is in the ISR.
//! - META-4: a partition is assigned once.

mod apply;
mod command;
mod delta;
mod error;
mod image;
mod in_memory;
mod indexes;
mod liveness;
mod log;
mod quorum;
mod records;
mod requests;
mod snapshot;
mod visits;

pub use apply::{ApplyResult, BatchOutcome, CommandOutput};
pub use command::{COMMANDS_PER_BATCH_MAX, CommandBatch, RequestId};
pub use delta::{Delta, PartitionChange};
pub use error::{ApplyError, CommandError};
pub use image::MetadataImage;
pub use in_memory::InMemoryMetadata;
pub use indexes::{NodeCounts, PartitionRef};
pub use liveness::{LivenessChange, LivenessListener, PathDelay, PathReports, UNREACHABLE_MS};
pub use log::{
    Applied, BarrierDone, MetadataListener, MetadataLog, ProposalDone, ProposeError, QuorumState,
    ReplicaState,
};
pub use quorum::{QuorumChange, QuorumChangeDone};
pub use records::*;
pub use requests::REQUESTS_OUTSTANDING_MAX;
pub use requests::RequestStatus;
pub use snapshot::{SNAPSHOT_VERSION_MAX, SnapshotError};
pub use visits::visited_count;

// Former names. They stay because the API of `chronik-raft` exposes these types.
#[doc(hidden)]
pub use {apply::ApplyResult as Application, requests::RequestStatus as Known};
