//! Reconciles a cluster with its bucket after its metadata has lost entries: in a forced quorum recovery, after a
//! majority of the disks was replaced, or because the data directories come from a backup.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    Command, ConfigResource, MetadataImage, PartitionKey, RaiseLeaderEpoch, RemoteHead, RestoreHead,
    SetConfig,
};
use chronik_types::{NodeId, TopicId};

use crate::bucket::Store;
use crate::checkpoint::{self, CheckpointId};
use crate::error::RemoteError;
use crate::keys::list_topics;
use crate::restore::{is_restored_config, next_leader_epoch};

/// Whether the image of a checkpoint shows changes that the cluster's `image` has lost.
pub fn is_ahead(checkpoint: &MetadataImage, image: &MetadataImage) -> bool {
    let noted_index = |image: &MetadataImage| image.remote_state().map(|state| state.checkpointed_index);
    CheckpointId::of(image) < CheckpointId::of(checkpoint)
        || noted_index(image) < noted_index(checkpoint)
        || newer_heads(checkpoint, image).next().is_some()
}

/// The heads that the partitions of `image` get from a checkpoint.
fn newer_heads<'a>(
    checkpoint: &'a MetadataImage,
    image: &'a MetadataImage,
) -> impl Iterator<Item = (PartitionKey, RemoteHead)> + 'a {
    checkpoint.remote_heads().filter_map(|(key, theirs)| {
        image.topic_by_id(key.topic_id)?.partition(key.index)?;
        let own = image.remote_head(key).cloned().unwrap_or_default();
        let commit = |head: &RemoteHead| (head.generation, head.version);
        let manifest = |head: &RemoteHead| head.contents.as_ref().map(|contents| contents.manifest.clone());
        let is_newer = commit(&own) < commit(theirs)
            || commit(&own) == commit(theirs) && manifest(&own) != manifest(theirs);
        // The objects below either start offset may be deleted.
        let start_offset = own.start_offset.max(theirs.start_offset);
        let mut head = match (is_newer, own.start_offset < start_offset) {
            (true, _) => {
                RemoteHead { checkpointed_end_offset: theirs.end_offset(), ..RemoteHead::clone(theirs) }
            }
            (false, true) => RemoteHead::clone(&own),
            (false, false) => return None,
        };
        head.start_offset = start_offset;
        head.contents.take_if(|contents| contents.end_offset <= start_offset);
        // A head that has lost its contents here stays different from the checkpoint's.
        (head != *own).then_some((key, head))
    })
}

/// Plans the adoption of a checkpoint's newer heads, with the commands of each partition. They begin a leader epoch,
/// because a leader compares its log with the head only then.
pub fn adopt_heads(checkpoint: &MetadataImage, image: &MetadataImage) -> Vec<Vec<Command>> {
    let mut configured = BTreeSet::new();
    let plan = |(key, head): (PartitionKey, RemoteHead)| {
        let mut commands = Vec::new();
        // Otherwise the leader would turn tiering off again, which drops the evicted records.
        if head.is_tiered
            && image.remote_head(key).is_none_or(|own| !own.is_tiered)
            && configured.insert(key.topic_id)
            && let Some(topic) = image.topic_by_id(key.topic_id)
        {
            let resource = ConfigResource::Topic(Arc::clone(&topic.name));
            let configs = checkpoint.configs(&resource).into_iter().flat_map(|configs| configs.iter());
            let configs = configs.filter(|(name, _)| is_restored_config(name));
            commands.extend(
                configs.map(|(name, value)| SetConfig::new(&resource, name, Some(value.clone())).into()),
            );
        }
        let (partition, leader_epoch) = (key.into(), next_leader_epoch(checkpoint, key));
        commands.push(RestoreHead { partition, head }.into());
        commands.push(RaiseLeaderEpoch { partition, leader_epoch }.into());
        commands
    };
    newer_heads(checkpoint, image).map(plan).collect()
}

/// The commands that make the leaders of these partitions wait, while the cluster is undecided.
pub fn pause_leaders(checkpoint: &MetadataImage, image: &MetadataImage) -> Vec<Command> {
    let raise =
        |(key, _): (PartitionKey, _)| RaiseLeaderEpoch { partition: key.into(), leader_epoch: 0 }.into();
    newer_heads(checkpoint, image).map(raise).collect()
}

/// Whether the `latest` checkpoint is from a copy of the cluster: its nodes have all left the addresses that they had in
/// the last common checkpoint, and the node `own` of `image` has not.
pub async fn is_from_copy(
    store: &Store,
    latest: &MetadataImage,
    image: &MetadataImage,
    own: NodeId,
) -> Result<bool, RemoteError> {
    let mut ids = checkpoint::list(store).await?;
    ids.retain(|id| {
        id.generation == image.remote_generation() && Some(*id) <= CheckpointId::last_noted(image)
    });
    let Some(common) = checkpoint::read_newest(store, &ids).await?.0 else { return Ok(false) };
    let has_stayed = |later: &MetadataImage, node| {
        common
            .image
            .registration(node)
            .zip(later.registration(node))
            .is_some_and(|(old, new)| old.addresses().eq(new.addresses()))
    };
    Ok(has_stayed(image, own) && latest.registrations().all(|node| !has_stayed(latest, node.id)))
}

/// Whether most nodes of `image` had other data directories in the `latest` checkpoint. Fewer may have got new disks.
pub fn is_from_other_directories(latest: &MetadataImage, image: &MetadataImage) -> bool {
    let moved = image.registrations().filter(|node| {
        let [old, new] = [image, latest].map(|it| it.bucket_report(node.id).directory_fingerprint);
        old != 0 && new != 0 && old != new
    });
    image.registrations().count() < 2 * moved.count()
}

/// Lists the topics that have a prefix in the bucket, but that the image has neither as existing nor as deleted.
pub async fn unknown_topics(store: &Store, image: &MetadataImage) -> Result<BTreeSet<TopicId>, RemoteError> {
    let mut ids = list_topics(store).await?;
    let known = image.stored_topic_ids();
    ids.retain(|id| !known.contains(id));
    let mut deleted: BTreeSet<_> = image.deleted_topics().flat_map(|it| it.stored_topic_ids()).collect();
    deleted.retain(|id| ids.contains(id) && image.remote_state().is_none_or(|state| !state.keeps(*id)));
    if !deleted.is_empty()
        && let Some(latest) = checkpoint::read_newest(store, &checkpoint::list(store).await?).await?.0
    {
        // Another history may have undeleted one.
        for (key, head) in latest.image.remote_heads() {
            if image.deleted_topic(key.topic_id).is_none() {
                deleted.remove(&head.storage_key(key).topic_id);
            }
        }
    }
    Ok(&ids - &deleted)
}
