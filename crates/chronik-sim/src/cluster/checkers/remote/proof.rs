//! TIER-5: nothing is evicted or deleted without proof of the bucket, and only a mistake withholds that proof.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_protocol::records::BatchIter;
use chronik_remote::hold::Hold;
use chronik_remote::keys::split_key;
use chronik_remote::{MemoryBucket, owner};
use chronik_types::NodeId;

use super::tiered_logs;
use crate::cluster::checkers::{Checkers, PartitionKey, Rule};
use crate::cluster::corruption::{contents, segments};
use crate::cluster::effects::Incarnation;
use crate::cluster::node::Node;
use crate::cluster::remote::contents::Object;

/// What evictions are compared with.
#[derive(Default)]
pub(super) struct Proofs {
    /// The data objects that a node has read from the cluster's bucket.
    read: BTreeSet<String>,
    /// The committed offsets on the disk of each tiered log at the last periodic check.
    local: BTreeMap<(Incarnation, PartitionKey), Range<i64>>,
    /// The last leader that has skipped records that it had lost, and the local start that it has chosen.
    skips: BTreeMap<PartitionKey, (NodeId, i64)>,
}

impl Checkers {
    /// Whether an empty bucket has replaced the cluster's, and is not reclaimed. A lost owner object is no such case.
    fn is_replaced(&self, store: &MemoryBucket) -> bool {
        let generation = self.remote.image.as_ref().map_or(0, |image| image.remote_generation());
        1 < self.remote.catalog.lost.len() && !store.objects().contains_key(&owner::key(generation))
    }

    /// Records a successful read.
    pub(in crate::cluster) fn object_read(&mut self, store: &MemoryBucket, key: &str) {
        if key.ends_with(".data") && !self.remote.proofs.read.contains(key) && !self.is_replaced(store) {
            self.remote.proofs.read.insert(key.to_owned());
        }
    }

    /// Notes the leaders whose logs start after all records that their processes have had (ADR 61).
    fn observe_skips(&mut self, nodes: &[Node]) {
        let proofs = &mut self.remote.proofs;
        for (node, process, key, log) in tiered_logs(nodes) {
            let image = process.handle.image();
            let (index, start) = (log.topic_partition().partition, log.log_start_offset().get());
            let leader = image.topic_by_id(key.topic).and_then(|topic| topic.partition(index)?.leader);
            let former_end = proofs.local.get(&(process.incarnation, key)).map_or(0, |it| it.end);
            if leader == Some(node.id) && former_end < start {
                proofs.skips.insert(key, (node.id, start));
            }
        }
    }

    /// Checks that no replica has evicted records whose object is lost or in the wrong bucket, unless it was seen before, or the
    /// records are set aside.
    pub(in crate::cluster) fn check_proofs(&mut self, store: &MemoryBucket, nodes: &[Node]) {
        if self.may_lose_records() {
            self.observe_skips(nodes);
        }
        let (former, is_replaced) = (std::mem::take(&mut self.remote.proofs.local), self.is_replaced(store));
        for (node, process, key, log) in tiered_logs(nodes) {
            let (replica, start) = ((process.incarnation, key), log.log_start_offset().get());
            let end = log.high_watermark().get();
            let stored_start = self.first_intact_offset(node, key).map_or(end, |it| it.max(start));
            self.remote.proofs.local.insert(replica, stored_start..end);
            let Some((before, uploads)) = former.get(&replica).zip(self.remote.uploads.get(&key)) else {
                continue;
            };
            let skip = self.remote.proofs.skips.get(&key).filter(|(leader, _)| *leader != node.id);
            let exempt_end = skip.map_or(0, |(_, offset)| *offset).max(self.deleted_before(key));
            let evicted = before.start.max(exempt_end)..start.min(before.end);
            let objects = uploads.contents.objects(evicted.start);
            let unproven = objects
                .take_while(|it| !evicted.is_empty() && it.span.base_offset < evicted.end)
                .find(|it| {
                    (is_replaced || self.remote.catalog.lost.contains_key(&it.key))
                        && !self.remote.proofs.read.contains(&it.key)
                        && !self.has_proven_copy(store, it)
                });
            let is_set_aside = |object: &Object| {
                process.logs.set_aside_files().iter().any(|file| {
                    (file.topic_id, file.partition.get()) == (key.topic, key.partition)
                        && file.offsets.start.get() < object.span.end_offset
                        && object.span.base_offset < file.offsets.end.get()
                })
            };
            if let Some(object) = unproven.filter(|it| !is_set_aside(it)) {
                let text = format!(
                    "node {} has evicted {evicted:?}, but the cluster's bucket lacks {}",
                    node.id, object.key
                );
                self.report(Rule::Proof, text);
            }
        }
    }

    /// The first offset that a node's disk still has. A log does not know yet what a fault has just destroyed.
    fn first_intact_offset(&self, node: &Node, key: PartitionKey) -> Option<i64> {
        let name = format!("{}-{}", self.topic_name(key), key.partition);
        segments(&node.disk, &name).iter().find_map(|path| {
            let bytes = contents(&node.disk, path);
            let mut batches = BatchIter::new(&bytes).map_while(Result::ok);
            batches.find(|it| it.header.check_crc(it.bytes).is_ok()).map(|it| it.header.base_offset.get())
        })
    }

    /// Whether the bucket has the records of an object in another one, which a node has seen there.
    fn has_proven_copy(&self, store: &MemoryBucket, object: &Object) -> bool {
        let partition = |object: &Object| split_key(&object.key).map(|(partition, _)| partition);
        let is_replaced = |other: &Object| {
            partition(other) == partition(object)
                && other.span.base_offset < object.span.end_offset
                && object.span.base_offset < other.span.end_offset
                && self.remote.proofs.read.contains(&other.key)
                && store.objects().contains_key(&other.key)
        };
        self.remote.catalog.objects.values().any(|other| is_replaced(other))
    }

    /// Checks a deletion that a node with this image sends.
    pub(in crate::cluster) fn deletion_sent(&mut self, image: &MetadataImage) {
        let location = image.remote_state().map(|state| &*state.location);
        let mut active = image.registrations().filter(|node| !node.fenced).map(|node| node.id);
        if let Some(id) = active
            .find(|id| image.remote_location_of(*id) != location || image.bucket_report(*id).is_other_bucket)
        {
            self.report(Rule::Proof, format!("objects are deleted while node {id} lacks the bucket"));
        }
    }

    /// Checks a deletion by a clone. One that is not outdated may delete what the original would.
    pub(in crate::cluster) fn clone_deleted(
        &mut self,
        store: &MemoryBucket,
        keys: &[String],
        is_outdated: bool,
    ) {
        if is_outdated && !keys.is_empty() {
            self.report(Rule::Proof, format!("an outdated clone has deleted {keys:?}"));
        }
        self.objects_deleted(store, keys);
    }

    /// Checks that no node calls for an operator who has made no mistake.
    pub(in crate::cluster) fn check_no_alarm(&mut self, nodes: &[Node]) {
        for (node, process) in nodes.iter().filter_map(|node| Some((node, node.serving()?))) {
            let Some(stats) = process.broker.remote.stats() else { continue };
            let hold = stats.hold.filter(|hold| match hold {
                // A new node has not reported its URL yet.
                Hold::OtherUrl(id) => process.handle.image().remote_location_of(*id).is_some(),
                hold => hold.needs_operator(),
            });
            if let Some(text) = hold.map(|it| it.to_string()).or(stats.first_damage) {
                self.report(Rule::Proof, format!("without a mistake, node {} reports: {text}", node.id));
            }
        }
    }
}
