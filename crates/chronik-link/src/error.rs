//! Why a link cannot do something. The messages are causes, to which the caller adds the operation.

#![expect(missing_docs, reason = "each message documents its variant")]

use std::borrow::Borrow;

use chronik_metadata::ProposeError;
use chronik_protocol::records::BatchError;
use chronik_types::{ErrorCode, Offset, TopicId};
use thiserror::Error;

use crate::legacy::LegacyError;
use crate::promotion::Blocker;
use crate::{Address, SourcePartition};

/// The maximum number of topics that a message names.
const NAMES_MAX: usize = 20;

/// How the text of [`LinkError::Lost`] begins. Brokers report problems to each other as text.
pub const LOSS: &str = "the mirror has lost records";

/// A failure of a link. Text in a variant is a name, or the message of another component.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkError {
    // Settings.
    #[error("there is no link '{0}'; see `chronik link list`")]
    UnknownLink(String),
    #[error("{flag} is not a valid regular expression: {cause}")]
    InvalidFilter { flag: &'static str, cause: String },
    #[error("the source '{0}' is not HOST:PORT")]
    InvalidAddress(String),
    #[error("a link needs the address of its source, as --source HOST:PORT")]
    NoAddress,
    /// The request's handler or the link's client has rejected the settings.
    #[error("{0}")]
    Settings(String),

    // Requests to the source.
    #[error("{0}")]
    Client(String),
    #[error("{}", describe_error(*.0))]
    Code(i16),
    #[error("cannot reach the source: {0}")]
    Unreachable(Box<Self>),
    #[error("cannot reach the source: it has no active broker")]
    NoBroker,
    #[error("cannot reach the source: it has not responded within {} s", .limit_ms / 1_000)]
    Silent { limit_ms: u64 },
    #[error("the source at {}:{} is too old for {api}", .address.0, .address.1)]
    TooOld { address: Address, api: &'static str },
    #[error("the {message} of {}:{} is invalid: {cause}", .address.0, .address.1)]
    InvalidResponse { address: Address, message: &'static str, cause: String },
    #[error("the source has omitted the partition, or has throttled the request")]
    Omitted,
    #[error("the source's address now belongs to another cluster, with the id {0}")]
    OtherCluster(String),
    #[error("the source has no authorizer; stop its producers, and promote without --deny-writes")]
    NoAuthorizer,
    #[error("{}; --deny-writes needs Alter on the source's cluster", describe_error(*.0))]
    CannotDeny(i16),

    // Copying.
    #[error("not everything can be copied. {}", .0.join(". "))]
    Uncopyable(Vec<String>),
    #[error("for the groups' configs, {0}")]
    GroupConfigs(Box<Self>),
    #[error("cannot fetch from the source: {0}")]
    Fetch(Box<Self>),
    #[error("the source's quota throttles the link by {throttle_ms} ms per fetch")]
    Throttled { throttle_ms: u64 },
    #[error("the source has returned an invalid batch: {0}")]
    InvalidBatch(BatchError),
    #[error("cannot convert the source's message in format {magic} at offset {offset}: {cause}")]
    Unconvertible { magic: u8, offset: Offset, cause: LegacyError },
    #[error("cannot read offset {offset} of the mirror: {cause}")]
    Read { offset: Offset, cause: String },
    #[error("{LOSS} between offsets {start} and {end}, and has not got them again")]
    Lost { start: Offset, end: Offset },
    #[error("cannot append at offset {offset}: {cause}")]
    Append { offset: Offset, cause: String },

    // This cluster.
    #[error("this node is still starting")]
    Starting,
    #[error("the broker is stopping")]
    Stopping,
    #[error("links require data format 8; upgrade all nodes and run 'chronik upgrade finalize'")]
    Upgrading,
    #[error("the client has disconnected")]
    Abandoned,
    /// A metadata change has failed, and will never take effect.
    #[error("{0}")]
    Metadata(String),
    /// A metadata change may still take effect.
    #[error("{0}; check with `chronik link list`")]
    OutcomeUnknown(String),
    #[error("cannot create or change the mirrors: {0}")]
    Topics(Box<Self>),

    // Commands for mirrors.
    #[error("topic '{topic}' is not a mirror of this link; see `chronik link status {link}`")]
    NotMirror { topic: String, link: String },
    #[error("topic '{0}' does not exist at the source, or is not visible to the link")]
    MissingAtSource(String),
    #[error("topic '{0}' is promoted; delete it here to copy it again")]
    AlreadyPromoted(String),
    /// The mirror has `deletion.protection`.
    #[error("{0}")]
    Protected(String),
    #[error("topic '{topic}' differs from its source: {reason}")]
    Differs { topic: String, reason: StopReason },
    #[error("topic '{topic}' is stopped, because {reason}")]
    Stopped { topic: String, reason: String },
    #[error("topic '{topic}' has stopped again, because {reason}")]
    StoppedAgain { topic: String, reason: String },
    #[error("some topics are not promoted, such as {}; promote or delete them first", list(.0))]
    HasMirrors(Vec<String>),

    // Promotion.
    #[error("--deny-writes needs the source, which --failover does without")]
    DenyInFailover,
    #[error("not all topics are mirrored. {0}. To promote the others, name them")]
    Incomplete(String),
    #[error("one promotion can have {0} partitions; name fewer topics")]
    TooManyPartitions(usize),
    #[error("topic '{0}' was promoted or deleted by another request")]
    Superseded(String),
    #[error("the promotion of '{0}' was interrupted by another one, or has stalled; repeat it")]
    Interrupted(String),
    #[error("the link has just begun to copy records of '{0}' again; repeat the promotion")]
    CopiedAgain(String),
    #[error("'{0}' has new partitions at the source")]
    NewPartitions(String),
    #[error("the end of {}-{} at the source is unknown: {cause}", .partition.0, .partition.1)]
    UnknownEnd { partition: SourcePartition, cause: Box<Self> },
    #[error("{0}; if it is gone, use --failover")]
    SourceLost(Box<Self>),
    #[error(transparent)]
    Blocked(#[from] Blocker),
    #[error("the group offsets are not copied. {0}")]
    OffsetsNotCopied(String),
    #[error("{0} has not finished; raise --wait")]
    Unfinished(&'static str),
    #[error("the metadata quorum has not committed the promotion in time; repeat it")]
    NotCommitted,
    #[error("after {} s, {cause}; mirroring continues", .timeout_ms / 1_000)]
    TimedOut { timeout_ms: u64, cause: Box<Self> },
    #[error("{0}. The source may deny writes until the controller has removed the ACL")]
    StillDenied(Box<Self>),
    #[error("{cause}. Not promoted: {}", list(.topics))]
    NotPromoted { topics: Vec<String>, cause: Box<Self> },
}

impl LinkError {
    /// The error code of a failed change.
    pub const fn error_code(&self) -> ErrorCode {
        if matches!(self, Self::OutcomeUnknown(_)) {
            ErrorCode::RequestTimedOut
        } else {
            ErrorCode::PolicyViolation
        }
    }

    /// Adds the topics of a refused promotion, unless the cause names those that are at fault.
    #[must_use]
    pub fn naming(self, topics: &[String]) -> Self {
        let cause = if let Self::TimedOut { cause, .. } = &self { cause } else { &self };
        let is_named = matches!(cause, Self::Blocked(Blocker::Partition { .. }) | Self::OutcomeUnknown(_));
        if is_named { self } else { Self::NotPromoted { topics: topics.to_vec(), cause: self.into() } }
    }
}

impl From<ProposeError> for LinkError {
    fn from(error: ProposeError) -> Self {
        use ProposeError::{CannotApply, LeadershipLost, Stopped, TimedOut};
        if matches!(error, LeadershipLost | TimedOut { .. } | CannotApply(_) | Stopped { .. }) {
            Self::OutcomeUnknown(error.to_string())
        } else {
            Self::Metadata(error.to_string())
        }
    }
}

impl From<LinkError> for String {
    fn from(error: LinkError) -> Self {
        error.to_string()
    }
}

const KEEP: &str = "keep these records with `chronik link promote --failover`";
const TRUNCATE: &str = "`chronik link resume --truncate`";

/// Why a mirror stops.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StopReason {
    #[error(
        "the source's address now belongs to another cluster, with the cluster id {found} instead of {expected}; \
         correct it with `chronik link alter`, and then resume"
    )]
    OtherCluster { found: String, expected: String },
    #[error(
        "the topic was recreated at the source, with the topic id {found} instead of {expected}; {KEEP}, or replace \
         them with {TRUNCATE}"
    )]
    Recreated { found: TopicId, expected: TopicId },
    #[error("the topic was deleted at the source; {KEEP}, or delete the topic here")]
    Deleted,
    #[error(
        "the source has truncated partition {partition}, so that the logs diverge: it ends at offset {source_end}, and \
         the mirror at {end}; {KEEP}, or discard them with {TRUNCATE}"
    )]
    Shorter { partition: i32, source_end: Offset, end: Offset },
    #[error(
        "the source has truncated partition {partition}, so that the logs diverge: it has other records before offset \
         {end}; {KEEP}, or discard them with {TRUNCATE}"
    )]
    Diverged { partition: i32, end: Offset },
    #[error(
        "the transaction at offset {first} of partition {partition} has ended at the source, which no longer has its \
         marker; delete the topic here, and copy it again with `chronik link resume`"
    )]
    MissingMarker { partition: i32, first: Offset },
    #[error("partition {partition} cannot be truncated into its tiered records; turn tiering off first")]
    Tiered { partition: i32 },
}

/// Joins the first names, and counts the others.
pub(crate) fn list(names: &[impl Borrow<str>]) -> String {
    match names.split_at(names.len().min(NAMES_MAX)) {
        (shown, []) => shown.join(", "),
        (shown, others) => format!("{} and {} more", shown.join(", "), others.len()),
    }
}

/// Names an error of the source, with the remedy if there is one.
pub fn describe_error(code: i16) -> String {
    let Some(error) = ErrorCode::from_code(code) else { return format!("the source returned error {code}") };
    let needs = [
        (ErrorCode::TopicAuthorizationFailed, "Read and DescribeConfigs on the topic"),
        (ErrorCode::GroupAuthorizationFailed, "Describe on the group"),
        (ErrorCode::ClusterAuthorizationFailed, "this operation on the cluster"),
    ];
    match needs.into_iter().find(|(denial, _)| *denial == error) {
        Some((_, needs)) => {
            format!("the source denies access ({}); allow the link's user {needs}", error.name())
        }
        None => format!("the source returned {}", error.name()),
    }
}
