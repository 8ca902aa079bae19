//! The objects that a mistake has taken from the bucket. The other checkers read them as if they were there, so nothing
//! else is exempt.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::MemoryBucket;
use chronik_types::TopicPartition;

use crate::cluster::checkers::{Checkers, PartitionKey, Rule};
use crate::cluster::effects::position;
use crate::cluster::node::Node;
use crate::cluster::remote::UNDELETED_TOPIC;
use crate::cluster::remote::contents::Contents;

/// The lost objects that a current head refers to.
pub(in crate::cluster) struct Loss {
    pub(in crate::cluster) topic: Arc<str>,
    pub(in crate::cluster) keys: Vec<String>,
    /// Whether one has records that the leader's log lacks.
    pub(in crate::cluster) is_irreparable: bool,
    /// Whether the topic is undeleted, so that no log is left, and compaction has left gaps between its objects.
    pub(in crate::cluster) has_only_objects_with_gaps: bool,
    /// Whether the leader reports damage.
    pub(in crate::cluster) is_reported: bool,
}

impl Checkers {
    /// Records the loss of those of `former` that the bucket lacks now.
    pub(in crate::cluster) fn objects_lost(&mut self, store: &MemoryBucket, former: BTreeMap<String, Bytes>) {
        let (lost, present) = (&mut self.remote.catalog.lost, store.objects());
        lost.extend(former);
        lost.retain(|key, _| !present.contains_key(key));
        self.forget_lost_checkpoints();
    }

    /// A lost checkpoint is not retained. The newest one still explains the evictions.
    pub(super) fn forget_lost_checkpoints(&mut self) {
        let (newest, lost) = (self.remote.checkpoints.keys().next_back().copied(), &self.remote.catalog.lost);
        self.remote.checkpoints.retain(|id, _| Some(*id) == newest || !lost.contains_key(&id.key()));
    }

    /// The keys that the current heads refer to.
    pub(in crate::cluster) fn needed_keys(&self) -> Vec<String> {
        let heads = self.remote.image.iter().flat_map(|image| image.remote_heads());
        let keys = heads.filter_map(|(key, head)| {
            Some(self.remote.uploads.get(&PartitionKey::from(key))?.contents.keys(head.start_offset))
        });
        keys.flatten().cloned().collect()
    }

    /// The loss of each partition that has one.
    pub(in crate::cluster) fn losses(&self, nodes: &[Node]) -> Vec<Loss> {
        let (Some(image), lost) = (&self.remote.image, &self.remote.catalog.lost) else { return Vec::new() };
        let losses = image.remote_heads().filter_map(|(key, head)| {
            let (topic, start) = (image.topic_by_id(key.topic_id)?, head.start_offset);
            let contents = &self.remote.uploads.get(&PartitionKey::from(key))?.contents;
            let keys: Vec<_> = contents.keys(start).filter(|key| lost.contains_key(*key)).cloned().collect();
            let leader = topic.partition(key.index)?.leader.and_then(|id| nodes[position(id)].serving());
            let name = TopicPartition { topic: Arc::clone(&topic.name), partition: key.index };
            let (log, stats) =
                (leader.and_then(|it| it.logs.get(&name)), leader.and_then(|it| it.broker.remote.stats()));
            // A leader uses none of its log before it has adopted the uploaded records.
            let log = log.filter(|_| stats.as_ref().is_some_and(|it| it.adopting_count == 0));
            let local_start = log.map_or(i64::MAX, |log| log.log_start_offset().get());
            let is_irreparable = contents
                .objects(start)
                .any(|it| lost.contains_key(&it.key) && it.span.base_offset.max(start) < local_start);
            let is_reported = stats.is_some_and(|it| 0 < it.damaged_count);
            let mut next = start;
            let has_only_objects_with_gaps = &*topic.name == UNDELETED_TOPIC
                && local_start == i64::MAX
                && contents
                    .objects(start)
                    .any(|it| std::mem::replace(&mut next, it.span.end_offset) < it.span.base_offset);
            (!keys.is_empty()).then_some(Loss {
                topic: name.topic,
                keys,
                is_irreparable,
                has_only_objects_with_gaps,
                is_reported,
            })
        });
        losses.collect()
    }

    /// Returns lost objects to the bucket.
    pub(in crate::cluster) fn put_back(&mut self, store: &MemoryBucket, loss: &Loss) {
        store.objects().extend(loss.keys.iter().filter_map(|key| self.remote.catalog.lost.remove_entry(key)));
    }

    /// Allows a repair to omit the records of lost objects.
    pub(in crate::cluster) fn give_up(&mut self, loss: &Loss) {
        self.remote.given_up.extend(loss.keys.iter().cloned());
        self.tables.give_up(&loss.keys);
    }

    /// Checks that a head that replaces lost objects keeps every record that is not given up.
    pub(super) fn check_repair(&mut self, key: PartitionKey, start: i64, former: &Contents, new: &Contents) {
        if !former.keys(start).any(|key| self.remote.catalog.lost.contains_key(key)) {
            return;
        }
        let (start, kept) = (
            start.max(self.deleted_before(key)),
            new.records(start).map(|(offset, _)| *offset).collect::<Vec<_>>(),
        );
        let objects = former.objects(start).filter(|object| !self.remote.given_up.contains(&object.key));
        let mut offsets = objects.flat_map(|object| &object.records).map(|(offset, _)| *offset);
        if let Some(offset) = offsets.find(|offset| start <= *offset && kept.binary_search(offset).is_err()) {
            self.report(
                Rule::Reachable,
                format!("the repair of {} has dropped offset {offset}", self.name_of(key)),
            );
        }
    }
}
