//! Deletes the objects of deleted topics.
//!
//! A topic's prefix is garbage if no topic of a retained checkpoint uses it, and an image that was current after the
//! prefix was listed neither uses it nor can undelete its topic. Nothing can use it again then (META-5).
//!
//! The prefixes are listed only if the oldest retained checkpoint has changed, or a deletion is due. Some servers, such
//! as Azure with a hierarchical namespace, keep listing a prefix without objects. It is visited once more, for late uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::MetadataImage;
use chronik_types::TopicId;

use super::{Report, delete};
use crate::bucket::Store;
use crate::checkpoint::{self, CheckpointId};
use crate::error::RemoteError;
use crate::keys::{commit_of, list_topics, split_key, topic_prefix};

#[derive(Default)]
pub(super) struct DeletedTopics {
    /// For each prefix of a deleted topic, a position from which on no checkpoint has a topic that uses it.
    absent_from: BTreeMap<TopicId, CheckpointId>,
    /// The oldest retained checkpoint when the prefixes were last listed.
    listed_at: Option<CheckpointId>,
    /// The prefixes that the server lists although they had nothing to delete.
    empty: BTreeSet<TopicId>,
}

impl DeletedTopics {
    pub(super) async fn clean(
        &mut self,
        store: &Store,
        retained: &[CheckpointId],
        image: &MetadataImage,
        barrier: impl Future<Output = Option<Arc<MetadataImage>>>,
    ) -> Result<Report, RemoteError> {
        let (mut report, oldest) = (Report::default(), retained.first().copied());
        if self.due(image, oldest).is_empty() && self.listed_at == oldest {
            return Ok(report);
        }
        let mut found = list_topics(store).await?;
        self.empty.retain(|id| found.contains(id));
        found.retain(|id| !self.empty.contains(id));
        retain_unused(&mut found, image);
        if found.is_empty() {
            (self.absent_from, self.listed_at) = (BTreeMap::new(), oldest);
            return Ok(report);
        }
        let Some(current) = barrier.await else { return Ok(report) };
        retain_unused(&mut found, &current);
        self.absent_from.retain(|id, _| found.contains(id));
        let listed = found.clone();
        found.retain(|id| !self.absent_from.contains_key(id));
        let mut absent_from = found.iter().map(|id| (*id, CheckpointId::of(&current))).collect();
        if self.listed_at.is_none() && !found.is_empty() {
            // These were deleted at unknown times. Without this search, frequent restarts would keep them for ever.
            search_checkpoints(store, retained, found, &mut absent_from).await?;
        }
        self.absent_from.append(&mut absent_from);
        self.listed_at = oldest;
        for id in self.due(&current, oldest) {
            let result = delete_topic(store, id).await;
            if let Ok(Report { deleted_count, .. }) = &result {
                self.absent_from.remove(&id);
                if *deleted_count == 0 && listed.contains(&id) {
                    self.empty.insert(id);
                }
            }
            report.add(result);
        }
        Ok(report)
    }

    /// Notes the deletions that an image knows, and returns the prefixes that neither an undeletion nor a checkpoint
    /// needs any longer. An undeleted topic may still use them.
    fn due(&mut self, image: &MetadataImage, oldest: Option<CheckpointId>) -> Vec<TopicId> {
        let mut unexpired = BTreeSet::new();
        for deleted in image.deleted_topics() {
            let position = CheckpointId { generation: deleted.generation, index: deleted.index };
            for id in deleted.stored_topic_ids() {
                unexpired.insert(id);
                if deleted.undeleted_as.is_none() {
                    self.absent_from.insert(id, position);
                }
            }
        }
        let due = self.absent_from.iter().filter(|(id, at)| Some(**at) <= oldest && !unexpired.contains(id));
        due.map(|(id, _)| *id).collect()
    }
}

/// Removes the prefixes of existing topics, and those that are left to the operator.
fn retain_unused(prefixes: &mut BTreeSet<TopicId>, image: &MetadataImage) {
    let used = image.stored_topic_ids();
    prefixes.retain(|id| !used.contains(id) && image.remote_state().is_some_and(|state| !state.keeps(*id)));
}

/// Moves the positions back through the retained checkpoints, until one has the topic or is unreadable.
async fn search_checkpoints(
    store: &Store,
    retained: &[CheckpointId],
    mut absent: BTreeSet<TopicId>,
    absent_from: &mut BTreeMap<TopicId, CheckpointId>,
) -> Result<(), RemoteError> {
    // Checkpoints may have been written since the pass began.
    let ids = checkpoint::list(store).await?;
    for &id in ids.iter().rev() {
        if absent.is_empty() || Some(&id) < retained.first() {
            break;
        }
        let checkpoint = match checkpoint::read(store, id).await {
            Err(error) if error.is_unusable() => break,
            result => result?,
        };
        absent = &absent - &checkpoint.image.stored_topic_ids();
        absent_from.extend(absent.iter().map(|topic| (*topic, id)));
    }
    Ok(())
}

async fn delete_topic(store: &Store, id: TopicId) -> Result<Report, RemoteError> {
    let mut report = Report::default();
    for prefix in store.list_prefixes(&topic_prefix(id)).await? {
        let mut keys: Vec<String> = store.list(&prefix).await?.into_iter().map(|listed| listed.key).collect();
        keys.retain(|key| split_key(key).and_then(|(_, name)| commit_of(name)).is_some());
        report.deleted_count += delete(store, keys).await?.deleted_count;
    }
    Ok(report)
}
