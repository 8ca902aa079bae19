//! The records of a flush, which uploads all records of the cluster ahead of their time.

use std::sync::Arc;

use chronik_types::NodeId;
use prost::Message;

use super::Record;
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;

/// Replaces a broker's report of its part in a flush.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReportFlush {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The id of the flush.
    #[prost(fixed64, tag = "2")]
    pub flush_id: u64,
    /// `None` after the broker's uploads. Once all brokers have reported these, each checks its partitions again, and
    /// reports a digest of the heads and leaders that it sees then.
    #[prost(fixed32, optional, tag = "3")]
    pub digest: Option<u32>,
    /// The number of its partitions with records that are not uploaded.
    #[prost(uint64, tag = "4")]
    pub missing_count: u64,
    /// The causes for some of them.
    #[prost(string, repeated, tag = "5")]
    pub missing: Vec<String>,
}

impl Record for ReportFlush {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.remote.flush_reports.insert_mut(NodeId(self.node_id), Arc::new(self.clone()));
        Ok(CommandOutput::Done)
    }
}

/// Sets [`RemoteState::flushed_digest`](super::RemoteState::flushed_digest), if there is a claim.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NoteFlush {
    /// The new value.
    #[prost(fixed32, optional, tag = "1")]
    pub digest: Option<u32>,
}

impl Record for NoteFlush {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if let Some(state) = &mut draft.next.sections.remote.state {
            Arc::make_mut(state).flushed_digest = self.digest;
        }
        Ok(CommandOutput::Done)
    }
}

impl MetadataImage {
    /// A broker's latest report in a flush.
    pub fn flush_report(&self, node: NodeId, flush_id: u64) -> Option<&Arc<ReportFlush>> {
        self.sections.remote.flush_reports.get(&node).filter(|report| report.flush_id == flush_id)
    }
}
