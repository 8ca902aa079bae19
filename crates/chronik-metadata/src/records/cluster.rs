//! Cluster-wide records: the cluster id and the metadata format version.

use std::sync::Arc;

use prost::Message;

use super::reassignment::REPLICA_COUNT_FORMAT;
use super::{ACCESS_FORMAT, FORMAT_VERSION_MAX, Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format that stores members.
pub const MEMBERS_FORMAT: u32 = 3;

/// Separates the id that a cluster reports from the random suffix of its identity. No generated id contains it.
const SUFFIX_SEPARATOR: char = '+';

/// The id that a cluster with this identity reports to clients.
pub fn reported_cluster_id(identity: &str) -> &str {
    identity.rsplit_once(SUFFIX_SEPARATOR).map_or(identity, |(id, _)| id)
}

/// The identity of a cluster that reports `id`. The random `suffix` distinguishes clusters that were bootstrapped with
/// the same configured id, whose metadata logs must never be mixed.
pub fn cluster_identity(id: &str, suffix: &str) -> String {
    format!("{id}{SUFFIX_SEPARATOR}{suffix}")
}

/// Sets the cluster id, permanently. Repeating the same id has no effect, and a different id is rejected.
#[derive(Clone, PartialEq, Message)]
pub struct SetClusterId {
    /// The cluster's identity; see [`cluster_identity`].
    #[prost(string, tag = "1")]
    pub cluster_id: String,
}

impl SetClusterId {
    /// Creates a command that sets the cluster id.
    pub fn new(cluster_id: impl Into<String>) -> Self {
        Self { cluster_id: cluster_id.into() }
    }
}

impl Record for SetClusterId {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if self.cluster_id.is_empty() {
            return Err(CommandError::EmptyClusterId);
        }
        match &draft.next.sections.cluster.id {
            Some(current) if **current != *self.cluster_id => Err(CommandError::ClusterIdSet {
                current: current.to_string(),
                proposed: self.cluster_id.clone(),
            }),
            Some(_) => Ok(CommandOutput::Done),
            None => {
                draft.next.sections.cluster.id = Some(self.cluster_id.as_str().into());
                Ok(CommandOutput::Done)
            }
        }
    }
}

/// Raises the metadata format. It is proposed for a new cluster, and when an upgrade is finalized.
#[derive(Clone, PartialEq, Message)]
pub struct SetFormatVersion {
    /// The new format.
    #[prost(uint32, tag = "1")]
    pub format_version: u32,
}

impl SetFormatVersion {
    /// Creates a command that raises the format to `format_version`.
    pub fn new(format_version: u32) -> Self {
        Self { format_version }
    }
}

impl Record for SetFormatVersion {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (current, proposed) = (draft.next.format_version(), self.format_version);
        if proposed < current {
            return Err(CommandError::FormatDowngrade { current, proposed });
        }
        if current < proposed {
            draft.next.on_format_raised();
        }
        if current < ACCESS_FORMAT && ACCESS_FORMAT <= proposed {
            draft.next.on_groups_enabled();
        }
        if current < REPLICA_COUNT_FORMAT && REPLICA_COUNT_FORMAT <= proposed {
            draft.lower_requested_factors();
        }
        draft.next.sections.cluster.format_version = proposed;
        Ok(CommandOutput::Done)
    }
}

/// The cluster-wide section of the image.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cluster {
    format_version: u32,
    id: Option<Arc<str>>,
}

impl Default for Cluster {
    fn default() -> Self {
        Self { format_version: 1, id: None }
    }
}

impl MetadataImage {
    /// The format that batches may be written in.
    pub fn format_version(&self) -> u32 {
        self.sections.cluster.format_version
    }

    /// The cluster id that clients see, once it is set.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_identity().map(reported_cluster_id)
    }

    /// The id by which nodes recognize their cluster, once it is set; see [`cluster_identity`].
    pub fn cluster_identity(&self) -> Option<&str> {
        self.sections.cluster.id.as_deref()
    }
}

#[cfg(test)]
impl MetadataImage {
    /// Overrides the format version, for example with one that this build does not support.
    #[must_use]
    pub(crate) fn with_format_version(mut self, format_version: u32) -> Self {
        self.sections.cluster.format_version = format_version;
        self
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClusterMessage {
    #[prost(uint32, tag = "3")]
    format_version: u32,
    #[prost(string, optional, tag = "4")]
    cluster_id: Option<String>,
}

impl Section for Cluster {
    type Message = ClusterMessage;

    fn to_message(&self) -> ClusterMessage {
        let cluster_id = self.id.as_deref().map(str::to_owned);
        ClusterMessage { format_version: self.format_version, cluster_id }
    }

    fn from_message(message: ClusterMessage) -> Result<Self, SnapshotError> {
        if FORMAT_VERSION_MAX < message.format_version {
            let (found, known) = (message.format_version, FORMAT_VERSION_MAX);
            return Err(SnapshotError::UnknownVersion { what: "format version", found, known });
        }
        Ok(Self { format_version: message.format_version, id: message.cluster_id.map(Into::into) })
    }
}
