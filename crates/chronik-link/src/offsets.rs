//! The failures of copying group offsets.

use thiserror::Error;

use crate::{LinkError, SourcePartition};

// `DescribeLinks` carries warnings as text, so these beginnings are part of that API.
const ALL: &str = "Cannot copy group offsets";
const GROUP: &str = "Cannot copy the offsets of group";
const NONE: &str = "No group offsets are copied";

/// Why some offsets are not copied.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum OffsetFailure {
    #[error("{ALL}: {0}")]
    Source(LinkError),
    #[error("{ALL}: their coordinators here are changing")]
    CoordinatorsMoved,
    #[error("{NONE}, because {0}")]
    NoAccess(LinkError),
    #[error("{GROUP} '{group}': {cause}")]
    Group { group: String, cause: LinkError },
    #[error("{GROUP} '{group}': for {}-{}, {cause}", .partition.0, .partition.1)]
    Partition { group: String, partition: SourcePartition, cause: LinkError },
    #[error("{GROUP} '{group}': {}-{} has no leader here", .partition.0, .partition.1)]
    NoLeader { group: String, partition: SourcePartition },
    #[error("{GROUP} '{group}': it has no coordinator here")]
    NoCoordinator { group: String },
    #[error("{GROUP} '{group}': storing them returned {error}")]
    Store { group: String, error: &'static str },
}

/// Whether a warning of a link is an [`OffsetFailure`].
pub fn is_offset_failure(warning: &str) -> bool {
    [ALL, GROUP, NONE].iter().any(|start| warning.starts_with(start))
}
