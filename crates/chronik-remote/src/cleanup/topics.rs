//! Deletes the objects of deleted topics.
//!
//! A topic's prefix is garbage if its id is in no retained checkpoint, nor in an image that was current after the prefix
//! was listed. An id never returns within a generation.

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
    /// For each deleted topic with a prefix, a position from which on no checkpoint has it.
    absent_from: BTreeMap<TopicId, CheckpointId>,
    has_listed: bool,
}

impl DeletedTopics {
    pub(super) async fn clean(
        &mut self,
        store: &Store,
        retained: &[CheckpointId],
        image: &MetadataImage,
        barrier: impl Future<Output = Option<Arc<MetadataImage>>>,
    ) -> Result<Report, RemoteError> {
        let mut report = Report::default();
        let mut found = list_topics(store).await?;
        self.absent_from.retain(|id, _| found.contains(id));
        found.retain(|id| is_deleted(image, *id) && !self.absent_from.contains_key(id));
        if !found.is_empty() {
            let Some(current) = barrier.await else { return Ok(report) };
            found.retain(|id| is_deleted(&current, *id));
            let mut absent_from = found.iter().map(|id| (*id, CheckpointId::of(&current))).collect();
            if !self.has_listed {
                // These were deleted at unknown times. Without this search, frequent restarts would keep them for ever.
                search_checkpoints(store, retained, found, &mut absent_from).await?;
            }
            self.absent_from.append(&mut absent_from);
        }
        self.has_listed = true;
        let mut due = self.absent_from.clone();
        due.retain(|_, position| Some(&*position) <= retained.first());
        for id in due.into_keys() {
            let result = delete_topic(store, id).await;
            if result.is_ok() {
                self.absent_from.remove(&id);
            }
            report.add(result);
        }
        Ok(report)
    }
}

fn is_deleted(image: &MetadataImage, id: TopicId) -> bool {
    image.topic_by_id(id).is_none() && image.remote_state().is_some_and(|state| !state.keeps(id))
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
        absent.retain(|topic| checkpoint.image.topic_by_id(*topic).is_none());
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
