//! TIER-1, TIER-3 and TIER-4: the checkpoints in the bucket, and the objects that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionKey};
use chronik_remote::MemoryBucket;
use chronik_remote::checkpoint::{Checkpoint, CheckpointId};
use chronik_remote::keys::{commit_of, object_key, split_key};
use chronik_types::{Offset, PartitionIndex};

use crate::cluster::checkers::{Checkers, Rule};
use crate::cluster::node::Node;

/// Whether a key is that of a checkpoint.
pub(in crate::cluster) fn is_checkpoint(key: &str) -> bool {
    CheckpointId::parse(key).is_some()
}

impl Checkers {
    /// The image in the newest checkpoint.
    pub(in crate::cluster) fn newest_checkpoint(&self) -> Option<Arc<MetadataImage>> {
        self.remote.checkpoints.values().next_back().cloned()
    }

    /// The original may adopt the uploads in a clone's checkpoint.
    pub(in crate::cluster) fn clone_wrote(&mut self, store: &MemoryBucket, key: &str) {
        let bytes = store.objects().get(key).filter(|_| CheckpointId::parse(key).is_some()).cloned();
        let Some(Ok(checkpoint)) = bytes.map(|bytes| Checkpoint::decode(key, &bytes)) else { return };
        for (key, head) in checkpoint.image.remote_heads() {
            let uploads = self.remote.uploads.entry(key.into()).or_default();
            uploads.cloned_end = uploads.cloned_end.max(head.end_offset());
        }
    }

    /// Checks that a new checkpoint is readable.
    pub(in crate::cluster) fn object_written(&mut self, store: &MemoryBucket, key: &str) {
        self.remote.catalog.lost.remove(key);
        let Some(id) = CheckpointId::parse(key) else { return };
        // A checkpoint that arrives after a newer one was never retained.
        let is_newest = self.remote.checkpoints.keys().next_back().is_none_or(|newest| *newest <= id);
        let Some(bytes) = store.objects().get(key).filter(|_| is_newest).cloned() else {
            return;
        };
        match Checkpoint::decode(key, &bytes) {
            Ok(Checkpoint { image, .. }) => {
                self.check_readable(store, key, &image, |_| true);
                self.remote.checkpoints.insert(id, Arc::new(image));
                self.forget_lost_checkpoints();
            }
            Err(error) => self.report(Rule::Checkpoints, error.to_string()),
        }
    }

    /// Checks that neither a retained checkpoint nor a current head needed these objects.
    pub(in crate::cluster) fn objects_deleted(&mut self, store: &MemoryBucket, keys: &[String]) {
        let checkpoints = &mut self.remote.checkpoints;
        if let Some(newest) = checkpoints.keys().next_back().filter(|newest| keys.contains(&newest.key())) {
            let text = format!("the newest checkpoint, {newest}, was deleted");
            return self.report(Rule::Checkpoints, text);
        }
        checkpoints.retain(|id, _| !keys.contains(&id.key()));
        let partitions: BTreeSet<_> = keys.iter().filter_map(|key| Some(split_key(key)?.0)).collect();
        let current = self.remote.image.clone().map(|image| ("the current metadata".to_owned(), image));
        for (name, image) in
            self.remote.checkpoints.clone().into_iter().map(|(id, image)| (id.key(), image)).chain(current)
        {
            self.check_readable(store, &name, &image, |key| partitions.contains(&key));
        }
        let deleted = self.remote.image.iter().flat_map(|image| image.deleted_topics());
        let mut kept = deleted.filter(|it| it.undeleted_as.is_none()).flat_map(|deleted| {
            (0..).map(PartitionIndex).zip(&deleted.partitions).filter_map(move |(index, partition)| {
                Some((PartitionKey { topic_id: deleted.topic_id.get(), index }, partition.head.as_ref()?))
            })
        });
        let cause = kept.find_map(|(key, head)| self.remote.catalog.read(store, key, head).err());
        drop(kept);
        if let Some(cause) = cause {
            self.report(Rule::Checkpoints, format!("a topic can be undeleted, but {cause}"));
        }
    }

    fn check_readable(
        &mut self,
        store: &MemoryBucket,
        source: &str,
        image: &MetadataImage,
        is_affected: impl Fn(PartitionKey) -> bool,
    ) {
        for (key, head) in image.remote_heads().filter(|(key, head)| is_affected(head.storage_key(*key))) {
            if let Err(cause) = self.remote.catalog.read(store, key, head) {
                let (name, start) = (self.name_of(key.into()), head.start_offset);
                self.report(
                    Rule::Checkpoints,
                    format!("{source} has {name} from offset {start}, but {cause}"),
                );
            }
        }
    }

    /// Checks that the newest checkpoint has every retained record that a replica has evicted.
    pub(in crate::cluster) fn check_evictions(&mut self, nodes: &[Node]) {
        let (Some(image), checkpoint) = (self.newest_image(), self.newest_checkpoint()) else { return };
        for node in nodes {
            for log in node.process.iter().flat_map(|process| process.logs.logs()) {
                let key = PartitionKey { topic_id: log.topic_id(), index: log.topic_partition().partition };
                let uploads = self.remote.uploads.entry(key.into()).or_default();
                uploads.log_end_offset = uploads.log_end_offset.max(log.log_end_offset().get());
                // A replica whose disk has lost its first segment fetches it again.
                let local_start = log.log_start_offset().get().min(log.hole().map_or(i64::MAX, Offset::get));
                let head = checkpoint.as_ref().and_then(|checkpoint| checkpoint.remote_head(key));
                // An undeleted topic begins with the objects of the deleted one.
                let end = head
                    .map_or(0, |head| head.end_offset())
                    .max(uploads.inherited_end)
                    .max(uploads.cloned_end);
                if log.config().is_tiered
                    && end.max(uploads.lost_before) < local_start
                    && image.topic_by_id(key.topic_id).is_some()
                    && !self.may_start_at(key.into(), local_start)
                {
                    let text = format!(
                        "node {} has evicted {} up to offset {local_start}, but the newest checkpoint ends at {end}",
                        node.id,
                        log.topic_partition()
                    );
                    self.report(Rule::Reachable, text);
                }
            }
        }
    }

    /// The objects that the current heads do not need and that no later commit can refer to, and the checkpoints.
    pub(in crate::cluster) fn garbage(&mut self, store: &MemoryBucket, wall_ms: i64) -> Vec<String> {
        let Some(image) = self.newest_image() else { return Vec::new() };
        let mut needed = BTreeSet::new();
        for (key, head) in image.remote_heads() {
            let contents = self.remote.catalog.read(store, key, head).unwrap_or_default();
            needed.extend(contents.keys(head.start_offset).cloned());
        }
        let stored_ids = image.stored_topic_ids();
        // A topic that was deleted while the controller's clock was ahead expires that much later.
        let mut postponed = BTreeSet::new();
        for deleted in image.deleted_topics() {
            if wall_ms < deleted.deleted_at_ms {
                postponed.extend(deleted.stored_topic_ids());
            }
        }
        let heads: BTreeMap<_, _> =
            image.remote_heads().map(|(key, head)| (head.storage_key(key), head)).collect();
        let is_garbage = |key: &&String| match split_key(key) {
            // A reclaim leaves unknown topics to the operator.
            Some((partition, _)) if !stored_ids.contains(&partition.topic_id) => {
                image.remote_state().is_some_and(|state| !state.keeps(partition.topic_id))
                    && !postponed.contains(&partition.topic_id)
            }
            // An undeleted topic has inherited the topic's prefix, but no head in this partition (ADR 61).
            Some((partition, _))
                if image.topic_by_id(partition.topic_id).is_none() && !heads.contains_key(&partition) =>
            {
                false
            }
            Some((partition, name)) => {
                let commit = heads
                    .get(&partition)
                    .map_or((image.remote_generation(), 0), |head| (head.generation, head.version));
                !needed.contains(*key) && commit_of(name).is_none_or(|of| of <= commit)
            }
            None => is_checkpoint(key),
        };
        store.objects().keys().filter(is_garbage).cloned().collect()
    }

    /// The manifests in the newest checkpoint that a later commit has replaced. Only a planted bug uses this.
    pub(in crate::cluster) fn replaced_manifests(&self) -> Vec<String> {
        let (Some(image), Some(checkpoint)) = (self.newest_image(), self.newest_checkpoint()) else {
            return Vec::new();
        };
        let replaced = checkpoint.remote_heads().filter(|(key, head)| {
            image.remote_head(*key).is_some_and(|current| head.version < current.version)
        });
        replaced.filter_map(|(key, head)| Some(object_key(key, &head.contents.as_ref()?.manifest))).collect()
    }
}
