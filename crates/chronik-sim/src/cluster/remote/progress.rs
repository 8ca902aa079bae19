//! The progress that remote storage must allow and make: producers continue during an outage, and after the faults
//! uploads catch up, replicas evict and garbage disappears (TIER-4).

use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_log::Log;
use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionKey};
use chronik_types::Offset;

use super::calls::LATE_MS_MAX;
use crate::cluster::checkers::Rule;
use crate::cluster::clients::Client;
use crate::cluster::node::Node;
use crate::cluster::plan::Fault;
use crate::cluster::world::World;

/// The longest that a batch may wait for its acknowledgement if only the bucket fails.
const ACKNOWLEDGEMENT_MS_MAX: u64 = 1_500;
/// The time limit for each of uploading, evicting and deleting. A failed task is retried after up to ten seconds.
const CATCH_UP_MS_MAX: u64 = 25_000;
/// The cleanup finds an object that arrived late only in its next sweep, after this many checkpoint retention periods.
const PERIODS_PER_SWEEP: u64 = 24;
/// The time limit for consumers to read all objects, which takes a fetch each, and how often they must advance meanwhile.
const READ_MS_MAX: u64 = 90_000;
const READ_PROGRESS_MS: u64 = 500;

impl World {
    /// Runs the periodic checks of remote storage.
    pub(in crate::cluster) fn check_remote(&mut self) {
        let Some(remote) = &self.plan.remote else { return };
        let oldest = self.clients.iter().filter_map(|client| match client {
            Client::Producer(producer) if remote.is_quiet && self.network.is_faulty => {
                producer.waits_since_ms()
            }
            _ => None,
        });
        if let Some(since_ms) =
            oldest.min().filter(|since_ms| since_ms + ACKNOWLEDGEMENT_MS_MAX < self.now_ms)
        {
            let text = format!("only the bucket fails, but a batch from {since_ms} ms is not acknowledged");
            self.checkers.report(Rule::Outage, text);
        }
        if !self.operator.mistake.is_made() {
            self.checkers.check_no_alarm(&self.nodes);
        }
        if remote.operator.mistake.is_some() {
            self.checkers.check_proofs(&self.bucket.store, &self.nodes);
        }
        self.checkers.observe_schemas(&self.nodes);
        self.operate_bucket();
        self.alter_bounds();
        self.checkers.check_evictions(&self.nodes);
    }

    /// Whether one block can fill a node's read cache.
    pub(in crate::cluster) fn has_single_block_cache(&self) -> bool {
        self.plan.remote.as_ref().is_some_and(|remote| remote.cache_bytes == super::CACHE_BYTES_MIN)
    }

    /// Whether no replica of some partition has reached the end of its uploaded records. Its uploads may be off by now.
    fn is_adopting(&self) -> bool {
        let Some(image) = self.checkers.newest_image() else { return false };
        let logs = self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| process.logs.logs());
        let key =
            |log: &Log| PartitionKey { topic_id: log.topic_id(), index: log.topic_partition().partition };
        let ends: Vec<_> = logs.map(|log| (key(&log), log.log_end_offset().get())).collect();
        image.remote_heads().any(|(key, head)| {
            let longest = ends.iter().filter(|(of, _)| *of == key).map(|(_, end)| *end).max();
            longest.is_some_and(|end| end < head.end_offset())
        })
    }

    /// Gives leaders and consumers time to read the bucket. If they are stuck, later checks report that. Returns whether the
    /// history should continue.
    pub(in crate::cluster) fn run_while_consumers_advance(&mut self) -> bool {
        let end_ms = self.now_ms + READ_MS_MAX;
        let (mut before, mut advanced_ms) = (None, self.now_ms);
        while self.plan.remote.is_some() && self.now_ms < end_ms {
            if before.replace(self.counts.read) != Some(self.counts.read) {
                advanced_ms = self.now_ms;
            } else if !self.is_adopting() && !self.may_wait_for_cache(advanced_ms) {
                break;
            }
            if !self.run_until(self.now_ms + READ_PROGRESS_MS) {
                return false;
            }
        }
        true
    }

    /// Checks TIER-4 for the records and the objects that exist now. Groups may keep committing meanwhile.
    pub(in crate::cluster) fn wait_for_remote_storage(&mut self) {
        let Some(retention_ms) = self.plan.remote.as_ref().map(|it| it.checkpoint_retention_ms) else {
            return;
        };
        if !self.run_until(self.healed_at_ms + 2 * LATE_MS_MAX) {
            return;
        }
        let Some(image) = self.checkers.newest_image() else { return };
        let ends: Vec<_> = self.uploaded_logs(&image).map(|(_, key, log)| (key, stable_end(&log))).collect();
        self.wait_for(CATCH_UP_MS_MAX, |world| world.not_uploaded(&ends));
        self.wait_for(CATCH_UP_MS_MAX, |world| world.not_evicted(&ends));
        self.wait_for(CATCH_UP_MS_MAX, Self::any_hold);
        let garbage = self.checkers.garbage(&self.bucket.store, self.nodes[0].clock.now().wall.get());
        self.wait_for(CATCH_UP_MS_MAX + PERIODS_PER_SWEEP * retention_ms, |world| {
            let objects = world.bucket.store.objects();
            let left = garbage.iter().find(|key| objects.contains_key(*key));
            left.map(|key| format!("nothing refers to {key}, but it is not deleted"))
        });
    }

    fn wait_for(&mut self, within_ms: u64, missing: impl Fn(&Self) -> Option<String>) {
        if self.checkers.is_ok()
            && let Some(text) = self.run_while(within_ms, missing)
        {
            self.checkers.report(Rule::RemoteProgress, format!("{text} after {within_ms} ms"));
        }
    }

    /// The replicas of the topics that are uploaded.
    fn uploaded_logs(&self, image: &MetadataImage) -> impl Iterator<Item = (&Node, PartitionKey, Arc<Log>)> {
        let processes = self.nodes.iter().filter_map(|node| Some((node, node.process.as_ref()?)));
        processes.flat_map(move |(node, process)| {
            process.logs.logs().into_iter().filter_map(move |log| {
                let topic = image.topic_by_id(log.topic_id())?;
                let key = PartitionKey { topic_id: topic.id, index: log.topic_partition().partition };
                process.broker.remote.settings(image, &topic.name).uploads().then_some((node, key, log))
            })
        })
    }

    fn not_uploaded(&self, ends: &[(PartitionKey, i64)]) -> Option<String> {
        let checkpoint = self.checkers.newest_checkpoint();
        let image =
            self.leader().map(|leader| leader.handle.image()).or_else(|| self.checkers.newest_image())?;
        self.uploaded_logs(&image).find_map(|(_, key, log)| {
            let end_in = |image: &MetadataImage| image.remote_head(key).map_or(0, |head| head.end_offset());
            let (uploaded, checkpointed) = (end_in(&image), checkpoint.as_deref().map_or(0, end_in));
            let end = ends.iter().filter(|(of, _)| *of == key).map(|(_, end)| *end).min()?;
            // Compaction may have removed the last batches.
            let has_rest = !log.segments_from(self.nodes[0].clock.now(), Offset(checkpointed)).is_empty();
            (checkpointed < end && has_rest).then(|| {
                format!(
                    "{} is stable up to {end}, but uploaded up to {uploaded} and checkpointed up to {checkpointed}",
                    log.topic_partition()
                )
            })
        })
    }

    fn not_evicted(&self, ends: &[(PartitionKey, i64)]) -> Option<String> {
        let image = self.checkers.newest_image()?;
        self.uploaded_logs(&image).find_map(|(node, key, log)| {
            let (config, segments) = (log.config(), log.segments_from(node.clock.now(), Offset::ZERO));
            let first = segments.first().filter(|first| config.is_tiered && !first.is_active)?;
            let end = ends.iter().filter(|(of, _)| *of == key).map(|(_, end)| *end).min()?;
            // A segment that was written while the clock was ahead stays for longer.
            let has_aged = config.retention_ms.is_some_and(|ms| ms < CATCH_UP_MS_MAX)
                && !self.plan.faults.contains(&Fault::ClockJump);
            let is_excess =
                config.retention_bytes.is_some_and(|limit| limit + first.size_bytes <= log.size_bytes());
            (first.end_offset.get() <= end && (has_aged || is_excess))
                .then(|| format!("node {} has not evicted {first:?} of {}", node.id, log.topic_partition()))
        })
    }
}

/// A log's last stable offset.
fn stable_end(log: &Log) -> i64 {
    log.first_unstable_offset().map_or(log.high_watermark(), |open| open.min(log.high_watermark())).get()
}
