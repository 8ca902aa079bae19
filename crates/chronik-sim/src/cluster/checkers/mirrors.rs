//! LINK-1 and LINK-2: compares promoted topics with their source.

use std::sync::Arc;

use chronik_log::Log;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::TopicPartition;

use super::super::effects::position;
use super::super::node::Node;
use super::replicas::{Stored, stored};
use super::{Checkers, PartitionKey, Rule, aborts, compaction};

/// The position of a batch's leader epoch, which each cluster assigns itself.
const EPOCH_AT: std::ops::Range<usize> = 12..16;

/// A replica's log, unless it was never opened, and its batches.
struct Replica {
    log: Option<Arc<Log>>,
    batches: Vec<Stored>,
}

impl Replica {
    fn offsets(&self) -> (i64, i64) {
        self.log
            .as_ref()
            .map_or((0, 0), |log| (log.retained_start_offset().get(), log.log_end_offset().get()))
    }

    /// The batches that have records from an offset on, without their leader epochs.
    fn batches_from(&self, begin: i64) -> Vec<(i64, Vec<u8>)> {
        let batches = self.batches.iter().filter(|batch| begin < batch.end_offset);
        batches
            .map(|it| (it.base_offset, [&it.bytes[..EPOCH_AT.start], &it.bytes[EPOCH_AT.end..]].concat()))
            .collect()
    }
}

fn image_of(nodes: &[Node]) -> Option<Arc<MetadataImage>> {
    nodes.iter().find_map(|node| Some(node.process.as_ref()?.handle.image()))
}

fn replicas(checkers: &mut Checkers, nodes: &[Node], name: &TopicPartition) -> Result<Vec<Replica>, String> {
    let image = image_of(nodes).ok_or("no node is running")?;
    let mut partitions = image.topic(&name.topic).into_iter().flat_map(|topic| topic.partitions());
    let (_, state) = partitions.find(|(index, _)| *index == name.partition).ok_or("it does not exist")?;
    let mut replica = |node: &Node| {
        let log = node.process.as_ref().and_then(|process| process.logs.get(name));
        let Some(log) = log else { return Ok(Replica { log, batches: Vec::new() }) };
        let key = PartitionKey { topic: log.topic_id(), partition: name.partition.get() };
        let (_, batches) = checkers.with_evicted(nodes, key, &log, stored(&node.disk, &log, true)?);
        Ok(Replica { log: Some(log), batches })
    };
    state.isr.iter().map(|id| replica(&nodes[position(*id)])).collect()
}

impl Checkers {
    /// Lets the mirrors of this destination start wherever their source may.
    pub(in crate::cluster) fn follow_deletions(&mut self, source: &Self) {
        for key in source.known.keys().chain(source.first_offsets.keys()) {
            if let Some(name) = source.names.get(&key.topic) {
                self.deletes_before(name, key.partition, source.deleted_before(*key));
            }
        }
    }

    /// Compares every replica at the destination with the source. Returns the number of batches that they have.
    pub(in crate::cluster) fn mirrors(
        &mut self,
        source: &[Node],
        (theirs, destination): (&mut Self, &[Node]),
        is_compared: impl Fn(&str) -> bool,
    ) -> u64 {
        let (image, mut count) = (image_of(source), 0);
        for topic in image.iter().flat_map(|image| image.topics()).filter(|it| is_compared(&it.name)) {
            for (partition, _) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition };
                match (replicas(self, source, &name), replicas(theirs, destination, &name)) {
                    (Ok(originals), Ok(mirrors)) => {
                        // A power loss may undo a deletion that the mirror has followed (ADR 61).
                        let start_max = self
                            .removed_before(&name.topic, name.partition.get())
                            .max(theirs.removed_before(&name.topic, name.partition.get()));
                        for (original, mirror) in originals.iter().cycle().zip(&mirrors) {
                            self.mirror(&name, original, mirror, start_max);
                            count += mirror.batches.len() as u64;
                        }
                    }
                    (Err(text), _) | (_, Err(text)) => self.report(Rule::Mirrors, format!("{name}: {text}")),
                }
            }
        }
        count
    }

    fn mirror(&mut self, name: &TopicPartition, original: &Replica, mirror: &Replica, start_max: i64) {
        let ((begin, end), (mirror_begin, mirror_end)) = (original.offsets(), mirror.offsets());
        let begin = begin.max(start_max.min(mirror_begin));
        if begin < mirror_begin || end != mirror_end {
            let text = format!(
                "{name} has the offsets {begin} to {end}, but was promoted with {mirror_begin} to {mirror_end}"
            );
            self.report(Rule::Promotions, text);
            return;
        }
        let difference = if self.is_compacted {
            compaction::difference(&original.batches, &mirror.batches, begin, false)
        } else {
            let (theirs, ours) = (original.batches_from(begin), mirror.batches_from(begin));
            let mut pairs =
                (0..theirs.len().max(ours.len())).map(|index| (theirs.get(index), ours.get(index)));
            let first =
                pairs.find(|(theirs, ours)| theirs != ours).and_then(|(theirs, ours)| theirs.or(ours));
            let text = first.map(|(offset, _)| format!("the batch at offset {offset} differs"));
            text.or_else(|| aborts::find_mismatch(mirror.log.as_ref()?, &mirror.batches))
        };
        if let Some(text) = difference {
            self.report(Rule::Mirrors, format!("{name} and its mirror: {text}"));
        }
    }
}
