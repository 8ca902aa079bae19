//! The group configs that links have copied.

use std::collections::BTreeMap;

use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::SnapshotError;

/// Records what a link has last copied of a group's configs. Without configs and warnings, it removes that entry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetCopiedGroup {
    /// The link's name.
    #[prost(string, tag = "1")]
    pub link: String,
    /// The group's id.
    #[prost(string, tag = "2")]
    pub group: String,
    /// The copied values. The link changes only configs that still have them, so that local changes stay.
    #[prost(btree_map = "string, string", tag = "3")]
    pub configs: BTreeMap<String, String>,
    /// What is not copied. A failover reports it without the source.
    #[prost(string, repeated, tag = "4")]
    pub warnings: Vec<String>,
}

impl SetCopiedGroup {
    /// Whether it removes the entry.
    pub fn is_empty(&self) -> bool {
        self.configs.is_empty() && self.warnings.is_empty()
    }

    fn key(&self) -> (String, String) {
        (self.link.clone(), self.group.clone())
    }
}

impl Record for SetCopiedGroup {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        if self.is_empty() || draft.next.link(&self.link).is_none() {
            draft.next.sections.copied_groups.0.remove_mut(&self.key());
        } else {
            draft.next.sections.copied_groups.0.insert_mut(self.key(), self.clone());
        }
        Ok(CommandOutput::Done)
    }
}

/// The section of the image with the entries, by link and group.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CopiedGroups(RedBlackTreeMapSync<(String, String), SetCopiedGroup>);

impl Draft<'_> {
    pub(super) fn forget_copied_groups(&mut self, link: &str) {
        let keys: Vec<_> = self.next.copied_groups(link).map(SetCopiedGroup::key).collect();
        for key in keys {
            self.next.sections.copied_groups.0.remove_mut(&key);
        }
    }
}

impl MetadataImage {
    /// What a link has copied of a group's configs.
    pub fn copied_group(&self, link: &str, group: &str) -> Option<&SetCopiedGroup> {
        self.sections.copied_groups.0.get(&(link.to_owned(), group.to_owned()))
    }

    /// The entries of a link, by group.
    pub fn copied_groups<'a>(&'a self, link: &'a str) -> impl Iterator<Item = &'a SetCopiedGroup> {
        let from_first = self.sections.copied_groups.0.range((link.to_owned(), String::new())..);
        from_first.map(|(_, entry)| entry).take_while(move |entry| entry.link == link)
    }

    /// The number of entries of all links.
    pub fn copied_group_count(&self) -> usize {
        self.sections.copied_groups.0.size()
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CopiedGroupsMessage {
    #[prost(message, repeated, tag = "67")]
    groups: Vec<SetCopiedGroup>,
}

impl Section for CopiedGroups {
    type Message = CopiedGroupsMessage;

    fn to_message(&self) -> CopiedGroupsMessage {
        CopiedGroupsMessage { groups: self.0.values().cloned().collect() }
    }

    fn from_message(message: CopiedGroupsMessage) -> Result<Self, SnapshotError> {
        Ok(Self(message.groups.into_iter().map(|entry| (entry.key(), entry)).collect()))
    }
}
