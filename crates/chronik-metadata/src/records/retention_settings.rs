//! The brokers' static settings that decide how long data is kept. Checkpoints carry them to a restored cluster.

use std::sync::Arc;

use chronik_types::NodeId;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{ConfigMap, Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format in which brokers report their retention settings, and upload schemas before other records.
pub const CONSISTENT_RESTORE_FORMAT: u32 = 9;

/// Replaces a broker's report of its static retention settings.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReportRetentionSettings {
    /// The broker's node id.
    #[prost(int32, tag = "1")]
    pub node_id: i32,
    /// The values by name, including the defaults.
    #[prost(btree_map = "string, string", tag = "2")]
    pub values: ConfigMap,
}

impl Record for ReportRetentionSettings {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.retention_settings.0.insert_mut(NodeId(self.node_id), Arc::new(self.clone()));
        Ok(CommandOutput::Done)
    }
}

/// The latest report of each broker.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RetentionSettings(RedBlackTreeMapSync<NodeId, Arc<ReportRetentionSettings>>);

impl MetadataImage {
    /// The static retention settings that a broker last reported.
    pub fn retention_settings_of(&self, node: NodeId) -> Option<&ConfigMap> {
        self.sections.retention_settings.0.get(&node).map(|report| &report.values)
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RetentionSettingsMessage {
    #[prost(message, repeated, tag = "45")]
    reports: Vec<ReportRetentionSettings>,
}

impl Section for RetentionSettings {
    type Message = RetentionSettingsMessage;

    fn to_message(&self) -> RetentionSettingsMessage {
        RetentionSettingsMessage { reports: self.0.values().map(|it| it.as_ref().clone()).collect() }
    }

    fn from_message(message: RetentionSettingsMessage) -> Result<Self, SnapshotError> {
        Ok(Self(message.reports.into_iter().map(|it| (NodeId(it.node_id), Arc::new(it))).collect()))
    }
}
