//! Gives the groups that this broker coordinates their offsets in undeleted topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_coordinator::CopiedOffset;
use chronik_metadata::{Command, DeletedTopic, MetadataImage, NoteGroupsRestored, SavedGroup, TopicImage};
use chronik_types::{ErrorCode, Now, TopicId};

use super::Deletions;

/// The maximum number of groups that are being written, or whose result is not in the metadata yet.
const WRITES_MAX: usize = 500;

/// By deleted topic and group, whether the offsets were stored. `None` while they are being written.
pub(super) type Writes = BTreeMap<(TopicId, String), Option<bool>>;

/// A group's offsets, at most at the ends of the returned records. New records get the offsets of lost ones.
fn limited_offsets(deleted: &DeletedTopic, group: &SavedGroup, topic: &TopicImage) -> Vec<CopiedOffset> {
    let offsets = group.offsets.iter().filter_map(|(&partition, saved)| {
        let end = deleted.partitions.get(usize::try_from(partition).ok()?)?.offsets().end;
        let (offset, metadata) = (saved.offset.min(end), saved.metadata.clone());
        Some(CopiedOffset { topic: Arc::clone(&topic.name), topic_id: topic.id, partition, offset, metadata })
    });
    offsets.collect()
}

impl Deletions {
    /// Starts the writes that are due, and returns the commands that record the finished ones.
    pub(super) fn restore_offsets(self: &Arc<Self>, now: Now, image: &MetadataImage) -> Vec<Command> {
        self.offset_writes.lock().retain(|(id, group), _| {
            image.deleted_topic(*id).is_some_and(|it| it.groups.contains_key(group))
        });
        let mut commands = Vec::new();
        for deleted in image.pending_undeletions() {
            let own = deleted.groups.iter().filter(|(id, _)| self.groups.coordinates(id) == Some(true));
            let groups: BTreeMap<_, _> = own
                .filter_map(|(id, group)| Some((id.clone(), self.write(now, image, deleted, (id, group))?)))
                .collect();
            if !groups.is_empty() {
                commands.push(NoteGroupsRestored { deleted_id: deleted.topic_id, groups }.into());
            }
        }
        commands
    }

    /// Starts a group's write if it has none. Returns its result once it has one.
    fn write(
        self: &Arc<Self>,
        now: Now,
        image: &MetadataImage,
        deleted: &DeletedTopic,
        (id, group): (&str, &SavedGroup),
    ) -> Option<bool> {
        // The topic may have been deleted again.
        let Some(topic) = image.topic_by_id(deleted.undeleted_as?.get()) else { return Some(false) };
        let (key, mut writes) = ((deleted.topic_id.get(), id.to_owned()), self.offset_writes.lock());
        if writes.contains_key(&key) || WRITES_MAX <= writes.len() {
            return *writes.get(&key)?;
        }
        writes.insert(key.clone(), None);
        drop(writes);
        let (this, name) = (Arc::downgrade(self), Arc::clone(&topic.name));
        let done = move |error: ErrorCode| {
            let Some(this) = this.upgrade() else { return };
            if error.is_retriable() {
                this.offset_writes.lock().remove(&key);
                return;
            }
            if !error.is_none() {
                tracing::warn!(
                    "Cannot restore the offsets of group '{}' in the undeleted topic '{name}': {error}; set them with \
                     `chronik group reset`",
                    key.1
                );
            }
            this.offset_writes.lock().insert(key, Some(error.is_none()));
        };
        self.groups.restore_offsets(now, (id, group.is_share), limited_offsets(deleted, group, topic), done);
        None
    }
}
