//! The planted bugs that alter the bucket, and the bounds that remote storage sets for logs.

use bytes::Bytes;
use chronik_broker::Clock as _;
use chronik_log::RemoteBounds;
use chronik_metadata::MetadataLog as _;
use chronik_protocol::records::BatchIter;
use chronik_remote::ObjectBuilder;
use chronik_remote::checkpoint::CheckpointId;
use chronik_remote::keys::DATA;
use chronik_types::{LogIndex, Offset};

use super::bucket::Operation;
use crate::cluster::checkers::is_checkpoint;
use crate::cluster::event::Event;
use crate::cluster::planted_bugs::{PlantedBug, alter_record};
use crate::cluster::world::World;

/// How long a node that blocks on the bucket stalls.
const BLOCKED_MS: u64 = 2_000;

impl World {
    /// Alters an operation before it takes effect.
    pub(super) fn alter_operation(&mut self, operation: Operation) -> Operation {
        let nothing = Operation::Delete { keys: Vec::new() };
        let Some(bug) = self.bug else { return operation };
        match (bug, operation) {
            (PlantedBug::LoseCheckpoints, Operation::Put { key, .. }) if is_checkpoint(&key) => nothing,
            (PlantedBug::LoseUploads, Operation::Put { key, .. })
                if key.ends_with(".data") && self.rng.chance(10) =>
            {
                nothing
            }
            (PlantedBug::AlterUploads, Operation::Put { key, bytes, mode }) if key.ends_with(".data") => {
                Operation::Put { key, bytes: alter_object(&bytes).unwrap_or(bytes), mode }
            }
            (PlantedBug::RejectUploads, Operation::Put { key, .. }) if key.starts_with(DATA) => {
                Operation::Get { key, range: None }
            }
            (PlantedBug::DeleteManifestsEarly, Operation::Delete { mut keys }) => {
                keys.extend(self.checkers.replaced_manifests());
                Operation::Delete { keys }
            }
            (PlantedBug::IgnoreDeletions, Operation::Delete { mut keys }) => {
                keys.retain(|key| !key.starts_with(DATA));
                Operation::Delete { keys }
            }
            (bug, operation) => self.alter_table_operation(bug, operation),
        }
    }

    /// Replaces the bounds of all logs, with an index that no metadata overrides.
    pub(super) fn alter_bounds(&self) {
        let Some(bug) = self.bug else { return };
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            let image = process.handle.image();
            for log in
                process.logs.logs().into_iter().filter(|log| image.topic_by_id(log.topic_id()).is_some())
            {
                let bounds = log.remote_bounds();
                let bounds = match bug {
                    PlantedBug::EvictEarly => {
                        RemoteBounds { evictable_below: bounds.uploaded_end.unwrap_or_default(), ..bounds }
                    }
                    PlantedBug::NeverEvict => RemoteBounds { evictable_below: Offset::ZERO, ..bounds },
                    PlantedBug::DropTombstonesEarly => RemoteBounds { uploaded_end: None, ..bounds },
                    PlantedBug::EvictWithoutProof if log.config().is_tiered => {
                        let now = self.nodes[process.incarnation.node].clock.now();
                        drop(log.evictable_end(now, false).map(|end| log.evict(now, end)));
                        continue;
                    }
                    _ => continue,
                };
                log.set_remote_bounds(bounds, LogIndex(u64::MAX));
            }
        }
    }

    /// Stalls a node whose operation has run into an outage.
    pub(super) fn block_on_bucket(&mut self, node: usize) {
        if self.bug == Some(PlantedBug::BlockOnBucket) {
            self.nodes[node].paused_until_ms = self.now_ms + BLOCKED_MS;
            self.at(self.now_ms + BLOCKED_MS, Event::Resume { node });
        }
    }

    /// Removes the newest checkpoint without the checkers' knowledge.
    pub(super) fn lose_newest_checkpoint(&self) {
        if let Some(image) = self.checkers.newest_checkpoint() {
            self.bucket.store.objects().remove(&CheckpointId::of(&image).key());
        }
    }
}

/// Changes a record of an object without aborted transactions, and recomputes all checksums.
fn alter_object(object: &Bytes) -> Option<Bytes> {
    let (mut builder, mut size) = (ObjectBuilder::default(), 0);
    for batch in BatchIter::new(object).map_while(Result::ok) {
        builder.add(&batch.header, batch.header.last_offset()?.next().get());
        size += batch.bytes.len();
    }
    let (_, altered) =
        builder.finish(String::new(), alter_record(&object[..size]).to_vec(), Vec::new(), 0)?;
    (altered.len() == object.len()).then_some(altered)
}
