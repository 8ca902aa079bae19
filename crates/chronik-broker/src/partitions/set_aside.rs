//! The records that this broker's replicas have set aside (ADR 95).

use std::sync::Arc;

use chronik_log::{Log, SetAsideFile};
use chronik_metadata::{MetadataImage, PartitionImage, PartitionKey, RECOVERY_FORMAT};
use chronik_types::{LeaderEpoch, MonotonicMs, Now, Offset, TopicId, TopicPartition};

use super::Partitions;

/// How often pending files are checked.
const SETTLE_MS: u64 = 500;
/// The most requests that wait for a disk thread to read or discard a file.
const REQUESTS_MAX: usize = 16;

/// Each queued or running job holds a reference to one of these.
#[derive(Default)]
pub(super) struct SetAsideJobs {
    settling: Arc<()>,
    requests: Arc<()>,
}

impl Partitions {
    /// The files with set-aside records, each with its topic's name, or its id if the metadata lacks the topic.
    pub fn set_aside_files(&self) -> Vec<(String, SetAsideFile)> {
        let image = self.cluster.metadata.image();
        self.logs.set_aside_files().into_iter().map(|file| (set_aside_topic(&image, &file), file)).collect()
    }

    /// Returns a guard for a request's disk job, unless there are too many.
    pub(crate) fn admit_set_aside_request(&self) -> Option<Arc<()>> {
        Some(Arc::clone(&self.set_aside_jobs.requests)).filter(|it| Arc::strong_count(it) <= REQUESTS_MAX + 1)
    }

    /// Has a disk thread compare the pending files with their logs. Returns when to run again.
    pub(crate) fn settle_set_aside(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let is_idle = Arc::strong_count(&self.set_aside_jobs.settling) == 1;
        let mut files = self.logs.set_aside_files();
        files.retain(|file| file.is_pending);
        let again = files.first().map(|_| now.monotonic.plus_ms(SETTLE_MS))?;
        if is_idle {
            let (partitions, guard) = (Arc::clone(self), Arc::clone(&self.set_aside_jobs.settling));
            self.logs.offload(move || {
                for file in &files {
                    partitions.settle_file(file);
                }
                drop(guard);
            });
        }
        Some(again)
    }

    fn settle_file(&self, file: &SetAsideFile) {
        let (image, index) = (self.cluster.metadata.image(), file.partition);
        let name = TopicPartition { topic: set_aside_topic(&image, file).into(), partition: index };
        if self.logs.is_failed(&name) || self.awaits_deletion(file.topic_id) {
            return;
        }
        let log = self.log_of(&image, PartitionKey { topic_id: file.topic_id, index });
        let is_caught_up =
            || self.partition_by_id(file.topic_id, index.get()).is_ok_and(|it| it.is_caught_up());
        match self.logs.settle_set_aside(file, log.as_deref(), is_caught_up) {
            Ok(None) => {}
            Ok(Some(offsets)) => tracing::warn!(
                "Set aside offsets {} to {} of {name}: their records may have been committed, and the leader has not \
                 returned them. See `chronik set-aside list`",
                offsets.start,
                offsets.end.get() - 1,
            ),
            Err(error) => tracing::warn!(
                "Cannot compare the set-aside records of {name} with its log; will retry: {error}"
            ),
        }
    }

    /// Deletes the log of a removed replica. Keeps its records if the other replicas may have lost them since the leader
    /// epoch `matched_in`, or that of its last record.
    pub(super) fn delete_unless_needed(
        &self,
        now: Now,
        (topic_id, name): (TopicId, &TopicPartition),
        state: &PartitionImage,
        matched_in: Option<LeaderEpoch>,
    ) {
        let log = self.logs.get(name).filter(|log| log.topic_id() == topic_id);
        let matched_in = matched_in.max(log.as_ref().and_then(|log| log.last_record_epoch()));
        // The replicas of a partition without a leader report a loss only when they return.
        let is_at_risk = RECOVERY_FORMAT <= self.cluster.metadata.image().format_version()
            && (state.leader.is_none() || state.is_recovering || matched_in < state.recovery_epoch);
        let keep = |log: Arc<Log>| {
            log.set_aside(now, Offset::ZERO..log.log_end_offset(), || log.truncate_to(now, Offset::ZERO))
                .inspect_err(|error| tracing::warn!("Keeping the removed replica of {name}: {error}"))
                .is_ok()
        };
        if !is_at_risk || log.is_some_and(keep) {
            self.delete_log(now, topic_id, name);
        } else if self.owns_log(topic_id, name) {
            self.set_aside(now, name);
        }
    }
}

/// The name of a file's topic, or its id if the metadata lacks the topic.
pub(crate) fn set_aside_topic(image: &MetadataImage, file: &SetAsideFile) -> String {
    image.topic_by_id(file.topic_id).map_or_else(|| file.topic_id.to_string(), |topic| topic.name.to_string())
}
