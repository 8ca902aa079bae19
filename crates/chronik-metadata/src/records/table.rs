//! The Iceberg tables that exist in the bucket (ADR 93). An entry outlives its topic, until the table is dropped.

use std::sync::Arc;

use chronik_types::TopicId;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section, TopicIdMessage};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// The first format with tables and their topic configs.
pub const TABLE_FORMAT: u32 = 13;
/// The first format in which new and rebuilt tables get declared types, key columns and converted columns, and in which
/// the mode `schema` needs no registry. Earlier releases cannot write such a table.
pub const TABLE_TYPES_FORMAT: u32 = 16;
/// The first format in which those tables note which columns have had values, and when records have had each field.
pub const TABLE_FIELDS_FORMAT: u32 = 19;

/// A table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableImage {
    /// The id that its topic had when the table was created. It names the table's directory.
    pub id: TopicId,
    /// The current or last id of its topic.
    pub topic_id: TopicId,
    /// The name of that topic.
    pub topic_name: Arc<str>,
}

/// Adds a table, whose topic need not exist. It has no effect if the table or the topic has an entry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AddTable {
    #[prost(message, required, tag = "1")]
    id: TopicIdMessage,
    #[prost(message, required, tag = "2")]
    topic_id: TopicIdMessage,
    #[prost(string, tag = "3")]
    topic_name: String,
}

impl AddTable {
    /// Creates the command.
    pub fn new(table: &TableImage) -> Self {
        Self {
            id: table.id.into(),
            topic_id: table.topic_id.into(),
            topic_name: table.topic_name.to_string(),
        }
    }

    fn table(&self) -> TableImage {
        TableImage {
            id: self.id.get(),
            topic_id: self.topic_id.get(),
            topic_name: self.topic_name.as_str().into(),
        }
    }
}

impl Record for AddTable {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.tables.add(self.table());
        Ok(CommandOutput::Done)
    }
}

/// Forgets a table, if it has an entry.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RemoveTable {
    /// The table.
    #[prost(message, required, tag = "1")]
    pub id: TopicIdMessage,
}

impl Record for RemoveTable {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.tables.remove(self.id.get());
        Ok(CommandOutput::Done)
    }
}

/// The section of the image with the tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tables {
    by_id: RedBlackTreeMapSync<TopicId, TableImage>,
    ids_by_topic: RedBlackTreeMapSync<TopicId, TopicId>,
}

impl Tables {
    fn add(&mut self, table: TableImage) {
        if !self.by_id.contains_key(&table.id) && !self.ids_by_topic.contains_key(&table.topic_id) {
            self.ids_by_topic.insert_mut(table.topic_id, table.id);
            self.by_id.insert_mut(table.id, table);
        }
    }

    fn remove(&mut self, id: TopicId) {
        if let Some(table) = self.by_id.get(&id) {
            self.ids_by_topic.remove_mut(&table.topic_id);
            self.by_id.remove_mut(&id);
        }
    }

    /// Gives the table of a deleted topic to the topic that continues it.
    pub(super) fn undelete(&mut self, deleted_id: TopicId, topic_id: TopicId, topic_name: Arc<str>) {
        if let Some(&id) = self.ids_by_topic.get(&deleted_id) {
            self.remove(id);
            self.add(TableImage { id, topic_id, topic_name });
        }
    }
}

impl MetadataImage {
    /// All tables, by id.
    pub fn tables(&self) -> impl Iterator<Item = &TableImage> {
        self.sections.tables.by_id.values()
    }

    /// The table with this id.
    pub fn table(&self, id: TopicId) -> Option<&TableImage> {
        self.sections.tables.by_id.get(&id)
    }

    /// The table of a current or deleted topic.
    pub fn table_of(&self, topic_id: TopicId) -> Option<&TableImage> {
        self.table(*self.sections.tables.ids_by_topic.get(&topic_id)?)
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TablesMessage {
    #[prost(message, repeated, tag = "80")]
    tables: Vec<AddTable>,
}

impl Section for Tables {
    type Message = TablesMessage;

    fn to_message(&self) -> TablesMessage {
        TablesMessage { tables: self.by_id.values().map(AddTable::new).collect() }
    }

    fn from_message(message: TablesMessage) -> Result<Self, SnapshotError> {
        let mut all = Self::default();
        for added in &message.tables {
            all.add(added.table());
        }
        Ok(all)
    }
}
