//! The broker's interface to the metadata log.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{ErrorCode, LogIndex, MonotonicMs, NodeId, Term};
use thiserror::Error;

use crate::{
    ApplyError, CommandBatch, CommandError, CommandOutput, Delta, MetadataImage, PathDelay, PathReports,
    QuorumChange, QuorumChangeDone,
};

/// Called once with a proposal's result, after the new image is visible and the listener has run. It runs on the
/// metadata log's thread and must not block.
pub type ProposalDone = Box<dyn FnOnce(Result<Applied, ProposeError>) + Send>;

/// Called once with an up-to-date image, or with an error. It runs on the metadata log's thread in a multi-node cluster
/// and on the caller's thread on a single node. It must not block.
pub type BarrierDone = Box<dyn FnOnce(Result<Arc<MetadataImage>, ProposeError>) + Send>;

/// Called for every image change, in order, on the metadata log's thread. It runs after the new image is visible and
/// before the callbacks of the proposals in it. It must not wait for a proposal or call `subscribe`.
pub type MetadataListener = Box<dyn Fn(&Arc<MetadataImage>, &Delta) + Send + Sync>;

/// The broker's interface to the metadata log: propose commands and read the current image.
pub trait MetadataLog: Send + Sync {
    /// Proposes a batch of commands, which is applied atomically and at most once. A follower forwards it to the
    /// leader, and retries with later leaders until the timeout. `done` is called exactly once; on success, after this
    /// node has applied the batch. Any request id in the batch is overwritten.
    ///
    /// Concurrent batches may take effect in any order.
    fn propose(&self, batch: CommandBatch, done: ProposalDone);

    /// Proposes a batch only if this node is the leader in `term`. The batch is never forwarded, nor retried in a later
    /// term. Use it for controller decisions that depend on state observed in that term.
    fn propose_as_leader(&self, term: Term, batch: CommandBatch, done: ProposalDone);

    /// A linearizable read: calls `done` with an image that includes every proposal acknowledged by any node before
    /// this call.
    fn barrier(&self, done: BarrierDone);

    /// Sets the incarnation of this node's broker. Call it before the broker registers; after the registration, the
    /// node sends heartbeats for it to the leader. A log without heartbeats ignores it.
    ///
    /// A delayed message from the node's previous process may register the old incarnation again. A broker that finds a
    /// different incarnation under its id must register again; its heartbeats stop until then.
    fn set_broker_incarnation(&self, incarnation: u128) {
        let _: u128 = incarnation;
    }

    /// The end of this node's quorum lease: the time until which it may trust its image. After that, its partitions may
    /// have new leaders without its knowledge, because it is partitioned, was paused, or there is no majority. The
    /// lease of an unreplicated log never expires.
    fn contact_until(&self) -> MonotonicMs {
        MonotonicMs(u64::MAX)
    }

    /// On the leader, the unfenced brokers whose registered process has sent no heartbeat in this term. Each does so, or
    /// is fenced, within the session timeout.
    fn unheard_brokers(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// Sends this broker's delays to the leader, without retries. Nodes understand that from
    /// [`STANDING_FORMAT`](crate::STANDING_FORMAT) on.
    fn report_paths(&self, delays: Vec<PathDelay>) {
        drop(delays);
    }

    /// On the leader, the delays that the brokers have reported.
    fn path_reports(&self) -> PathReports {
        PathReports::new()
    }

    /// The newest image that this node has applied.
    fn image(&self) -> Arc<MetadataImage>;

    /// Replaces the listener. The new listener is called immediately, on the caller's thread, with the delta from an
    /// empty image. No change is missed or delivered twice.
    fn subscribe(&self, listener: MetadataListener);

    /// Whether this node leads the metadata log, and so is the controller.
    fn is_leader(&self) -> bool {
        self.quorum().is_leader
    }

    /// This node's view of the quorum.
    fn quorum(&self) -> QuorumState;

    /// Proposes one quorum change if this node is the leader in `term`. It fails if another change is in flight, or if
    /// the resulting quorum could not make progress. An unreplicated log rejects every change.
    fn change_quorum(&self, term: Term, change: QuorumChange, done: QuorumChangeDone) {
        let _: (Term, QuorumChange) = (term, change);
        done(Err(ProposeError::Unacceptable { reason: "this metadata log has no quorum".to_owned() }));
    }
}

/// One node's view of the metadata quorum. It is not part of the image and may differ between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumState {
    /// Whether this node leads.
    pub is_leader: bool,
    /// The leader (Kafka's active controller), if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: Term,
    /// The last entry known to be committed.
    pub commit_index: LogIndex,
    /// The last entry applied to the image.
    pub applied_index: LogIndex,
    /// A lower bound on the applied index of a leader other than this node, learned from its messages.
    pub leader_applied_index: LogIndex,
    /// The voters, sorted by id.
    pub voters: Vec<NodeId>,
    /// The learners (observers, in Kafka's terms), sorted by id.
    pub learners: Vec<NodeId>,
    /// The progress of each voter and learner, sorted by id. Empty except on the leader.
    pub replicas: Vec<ReplicaState>,
}

/// The leader's view of one metadata log replica's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The node.
    pub node: NodeId,
    /// The last entry that its log is known to hold.
    pub log_end_index: LogIndex,
    /// When the leader last received a message from it.
    pub last_fetch: Option<MonotonicMs>,
    /// When it was last known to be caught up with the leader's log.
    pub last_caught_up: Option<MonotonicMs>,
}

/// A batch that has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The entry that held the batch; for a duplicate request, the first such entry.
    pub index: LogIndex,
    /// The output of each command, in batch order.
    pub outputs: Vec<CommandOutput>,
}

/// Why a batch was not applied, or may not have been.
#[derive(Debug, Error)]
pub enum ProposeError {
    /// There is no leader, or the proposal is leader-only and this node is not the leader. Nothing was written.
    #[error("no metadata leader is available for the proposal (leader: {})", leader.map_or("none known".to_owned(), |id| id.to_string()))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many proposals are in flight. Nothing was written.
    #[error("the metadata log has too many proposals in flight; try again")]
    Busy,
    /// The metadata log's disk is full. Nothing was written.
    #[error("the metadata log's disk is full; free some disk space and try again")]
    DiskFull,
    /// The batch exceeds the limits of an entry. Nothing was written.
    #[error(
        "the batch of {len_bytes} bytes and {command_count} commands exceeds the limits of a metadata entry \
         ({max_bytes} bytes, {max_count} commands)"
    )]
    TooLarge {
        /// Its encoded size.
        len_bytes: usize,
        /// The number of its commands.
        command_count: usize,
        /// The largest encoded size.
        max_bytes: usize,
        /// The largest number of commands.
        max_count: usize,
    },
    /// The batch has a newer format or an unknown command. Nothing was written.
    #[error(
        "the batch has format version {found}{}, but this build supports only up to {known}: upgrade this node",
        unknown_command.map_or(String::new(), |position| format!(" and an unknown command at {position}"))
    )]
    UnknownFormat {
        /// Its version.
        found: u32,
        /// The newest version that this build supports.
        known: u32,
        /// The zero-based position of the unknown command.
        unknown_command: Option<usize>,
    },
    /// A command needs a format that the cluster does not use yet. Nothing was written.
    #[error(
        "{command} requires metadata format {needed}, but the cluster uses {in_force}: upgrade all \
         nodes and run 'chronik upgrade finalize'"
    )]
    FormatNotInForce {
        /// The command's name.
        command: &'static str,
        /// The first format that has the command.
        needed: u32,
        /// The format of the image.
        in_force: u32,
    },
    /// The leader permanently rejects the proposal, for example because it runs an older version.
    #[error("the metadata leader rejected the proposal: {reason}")]
    Unacceptable {
        /// The cause.
        reason: String,
    },
    /// The node lost leadership while a leader-only proposal was in flight. It may or may not take effect.
    #[error("the metadata leader changed while the proposal was in flight; its outcome is unknown")]
    LeadershipLost,
    /// The proposal was not committed in time. It may or may not take effect.
    #[error("the proposal was not committed by a majority within {timeout_ms} ms; its outcome is unknown")]
    TimedOut {
        /// How long the proposal waited.
        timeout_ms: u64,
    },
    /// The state machine rejected a command, and with it the batch. Nothing changed.
    #[error("command {command_position} of the batch was rejected")]
    Refused {
        /// The command's zero-based position in the batch.
        command_position: usize,
        /// The cause.
        #[source]
        error: CommandError,
    },
    /// The node could not apply an entry and has stopped participating.
    #[error("the metadata log of this node has stopped")]
    CannotApply(#[source] Arc<ApplyError>),
    /// This node's metadata log has stopped. The proposal may or may not take effect.
    #[error("the metadata log of this node has stopped: {reason}")]
    Stopped {
        /// The cause.
        reason: String,
    },
}

impl ProposeError {
    /// The error code for Kafka clients.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::NotLeader { .. } | Self::LeadershipLost => ErrorCode::NotController,
            Self::Busy | Self::TimedOut { .. } => ErrorCode::RequestTimedOut,
            Self::DiskFull => ErrorCode::KafkaStorageError,
            Self::TooLarge { .. } => ErrorCode::PolicyViolation,
            Self::UnknownFormat { .. } | Self::FormatNotInForce { .. } | Self::Unacceptable { .. } => {
                ErrorCode::UnsupportedVersion
            }
            Self::Refused { error, .. } => error.error_code(),
            Self::CannotApply(_) | Self::Stopped { .. } => ErrorCode::UnknownServerError,
        }
    }
}
