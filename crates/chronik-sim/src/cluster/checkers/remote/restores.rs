//! Compares a restored cluster with the newest checkpoint of the lost one.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::ConfigResource;
use chronik_remote::MemoryBucket;
use chronik_remote::checkpoint::{Checkpoint, CheckpointId};
use chronik_remote::keys::split_key;

use super::Uploads;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule, Value};
use crate::cluster::remote::KEYS_TOPIC;
use crate::cluster::remote::contents::Record;
use crate::rng::Rng;

impl Checkers {
    /// Chooses the time of a random checkpoint, and forgets the checkpoints that a restore to that time skips.
    pub(in crate::cluster) fn choose_restore_time(
        &mut self,
        store: &MemoryBucket,
        rng: &mut Rng,
    ) -> Option<i64> {
        let time_of = |(key, bytes): (&String, &Bytes)| {
            Some((CheckpointId::parse(key)?, Checkpoint::decode(key, bytes).ok()?.info.taken_at_ms))
        };
        let times: BTreeMap<_, _> = store.objects().iter().filter_map(time_of).collect();
        let time_ms = times.values().nth(rng.index(times.len()))? + rng.below(2).cast_signed();
        let (chosen, _) = times.iter().rfind(|(_, at_ms)| **at_ms <= time_ms)?;
        self.remote.checkpoints.get(chosen)?;
        self.remote.checkpoints.retain(|id, _| id <= chosen);
        Some(time_ms)
    }

    /// Takes over the observations of the lost cluster that its newest checkpoint covers.
    pub(in crate::cluster) fn restored_from(&mut self, lost: &mut Self, store: &MemoryBucket) {
        let Some(checkpoint) = lost.newest_checkpoint() else { return };
        self.expect_offsets(lost, &checkpoint, store);
        self.inherit_losses(lost);
        self.producer_ids = std::mem::take(&mut lost.producer_ids);
        self.tables = std::mem::take(&mut lost.tables);
        self.tables.restore(&checkpoint, lost.newest_image().map_or(0, |image| image.remote_generation()));
        self.remote.catalog = std::mem::take(&mut lost.remote.catalog);
        // Lost objects are repaired by now, except those of deleted topics, which have no log.
        let is_of_deleted = |key: &str| {
            let id = split_key(key).map(|(partition, _)| partition.topic_id);
            checkpoint.deleted_topics().any(|it| it.undeleted_as.is_none() && Some(it.topic_id.get()) == id)
        };
        self.remote.catalog.lost.retain(|key, _| is_of_deleted(key));
        self.remote.checkpoints = std::mem::take(&mut lost.remote.checkpoints);
        for (stored_key, head) in checkpoint.remote_heads() {
            let (key, start) = (PartitionKey::from(stored_key), head.start_offset);
            // The checkpoint may precede the rewrite that has made the cluster old.
            self.first_offsets.insert(key, lost.first_offset(key).min(head.end_offset()));
            // The offsets of groups come from an older checkpoint.
            let Some(topic) = checkpoint.topic_by_id(key.topic).filter(|it| !it.name.starts_with("__"))
            else {
                continue;
            };
            let contents = self.remote.catalog.read(store, stored_key, head).unwrap_or_default();
            let mut records: BTreeMap<_, _> = contents.records(start).cloned().collect();
            if &*topic.name == KEYS_TOPIC {
                // Once an unacknowledged tombstone has expired, only its earlier upload explains the missing key.
                let uploaded = lost
                    .remote
                    .uploads
                    .get(&key)
                    .into_iter()
                    .flat_map(|it| it.records.range(..head.end_offset()));
                records
                    .extend(uploaded.filter(|(_, it)| it.value.is_none()).map(|(at, it)| (*at, it.clone())));
            }
            let mut known = lost.known.remove(&key).unwrap_or_default();
            known.retain(|offset, _| *offset < head.end_offset() && lost.is_guaranteed(key));
            if topic.name.starts_with('t') {
                let values =
                    records.iter().filter_map(|(at, it)| Some((*at, Value::decode(it.value.as_ref()?)?)));
                known.extend(values);
                self.acknowledged.insert(key, known.clone());
            }
            self.known.insert(key, known);
            // A deletion that the checkpoint lacks is undone, but the objects may have a gap where it was.
            let expired_before = lost.deleted_before(key).min(head.end_offset()).max(start);
            self.remote
                .uploads
                .insert(key, Uploads { contents, records, expired_before, ..Uploads::default() });
        }
        self.remote.restored_from = Some(checkpoint);
    }

    /// The records that the checkpoint has of a topic with one partition, until the cluster is compared with it.
    pub(in crate::cluster::checkers) fn restored_records(&self, name: &str) -> impl Iterator<Item = &Record> {
        let topic = self.remote.restored_from.as_ref().and_then(|checkpoint| checkpoint.topic(name));
        let uploads =
            topic.and_then(|topic| self.remote.uploads.get(&PartitionKey { topic: topic.id, partition: 0 }));
        uploads.into_iter().flat_map(|uploads| uploads.records.values())
    }

    /// Whether this cluster is restored, and not compared with its checkpoint yet.
    pub(in crate::cluster) fn awaits_restore(&self) -> bool {
        self.remote.restored_from.is_some()
    }

    /// Checks that a restored cluster that has begun to serve has the topics of its checkpoint, with their configs and
    /// their uploaded records. Its admin client has changed nothing yet.
    pub(in crate::cluster) fn check_restored(&mut self) {
        let (Some(checkpoint), Some(image)) = (self.remote.restored_from.take(), self.newest_image()) else {
            return;
        };
        for topic in checkpoint.topics().filter(|topic| !topic.name.starts_with("__")) {
            let resource = ConfigResource::Topic(Arc::clone(&topic.name));
            if image.topic(&topic.name).is_none_or(|restored| restored.id != topic.id)
                || image.configs(&resource) != checkpoint.configs(&resource)
            {
                self.report(
                    Rule::Restores,
                    format!("{} is not restored with its id and its configs", topic.name),
                );
            }
            for (key, head) in checkpoint.remote_heads().filter(|(key, _)| key.topic_id == topic.id) {
                let restored = image.remote_head(key).filter(|it| head.version <= it.version);
                if restored
                    .is_none_or(|it| it.version == head.version && it.end_offset() != head.end_offset())
                {
                    let text = format!(
                        "{} is restored as {restored:?} instead of {head:?}",
                        self.name_of(key.into())
                    );
                    self.report(Rule::Restores, text);
                }
            }
        }
    }
}
