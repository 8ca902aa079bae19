//! Evicts the segments of tiered logs. A replica does so only with proof of its bucket, and directly after it has found
//! the objects with their records there (TIER-5). Leaders and followers decide separately.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_log::Log;
use chronik_metadata::{MetadataImage, PartitionKey};
use chronik_remote::audit::first_lost_offset;
use chronik_types::{MonotonicMs, Now, Offset};

use super::{Failure, Remote};
use crate::partitions::BucketCheck;

/// How often the free disk space is checked.
const DISK_CHECK_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct Evictions {
    running: BTreeSet<PartitionKey>,
    next_round: MonotonicMs,
    next_disk_check: MonotonicMs,
}

impl Remote {
    /// Starts the evictions that the local retention or a filling disk demands, and the checks of set-aside records.
    pub(super) fn start_evictions(self: &Arc<Self>, now: Now, image: &MetadataImage) {
        if self.proof.hold().is_some() {
            return;
        }
        for check in self.partitions.take_bucket_checks() {
            let remote = Arc::clone(self);
            self.executor.spawn(async move {
                if let Err(cause) = remote.check_bucket(&check).await {
                    remote.report_failure("find set-aside records in the bucket", cause);
                }
            });
        }
        let is_due = |next: &mut MonotonicMs, interval_ms| {
            (*next <= now.monotonic).then(|| *next = now.monotonic.plus_ms(interval_ms)).is_some()
        };
        let mut evictions = self.evictions.lock();
        let filling = if is_due(&mut evictions.next_disk_check, DISK_CHECK_MS) {
            self.partitions.logs.dirs().filling()
        } else {
            Vec::new()
        };
        if !is_due(&mut evictions.next_round, self.cluster.config.log_retention_check_interval_ms)
            && filling.is_empty()
        {
            return;
        }
        let mut count = 0;
        for (key, _) in image.remote_heads().filter(|(_, head)| head.is_tiered) {
            let Some(log) = self.partitions.log_of(image, key) else { continue };
            let is_early = filling.contains(&log.log_dir());
            if self.evictable_end(key, &log, is_early).is_none() || !evictions.running.insert(key) {
                continue;
            }
            count += 1;
            let remote = Arc::clone(self);
            self.executor.spawn(async move {
                if let Err(cause) = remote.evict(key, &log, is_early).await
                    && remote.partitions.log_of(&remote.cluster.metadata.image(), key).is_some()
                {
                    remote.report_failure(format_args!("evict records of {}", log.topic_partition()), cause);
                }
                remote.evictions.lock().running.remove(&key);
            });
        }
        if !filling.is_empty() && 0 < count {
            tracing::info!(
                "Evicting uploaded segments of {count} partitions early, because the disk is filling up"
            );
        }
    }

    /// Looks for the objects with set-aside records, which are deleted only if the bucket has them.
    async fn check_bucket(&self, check: &BucketCheck) -> Result<(), Failure> {
        let _permit = self.eviction_checks.acquire(1).await;
        let (head, store) = (self.head(check.key), &self.access()?.store);
        let offsets = check.offsets.start.max(head.start_offset)..check.offsets.end;
        let lost = first_lost_offset(store, check.key, &head, offsets).await?;
        // A new head may have replaced the missing object, also one that this node has not seen.
        if lost.is_some() {
            self.cluster.current_image().await?;
        }
        let current = self.head(check.key);
        let is_current =
            if lost.is_some() { current == head } else { current.cleared_version == head.cleared_version };
        if is_current && self.proof.hold().is_none() {
            *check.found_end.lock() = Some(Offset(lost.unwrap_or(check.offsets.end)));
        }
        Ok(())
    }

    fn evictable_end(&self, key: PartitionKey, log: &Log, is_early: bool) -> Option<Offset> {
        let end = log.evictable_end(self.now(), is_early)?;
        let settings = self.settings(&self.cluster.metadata.image(), &log.topic_partition().topic);
        // The cause of a lost object, such as a lifecycle rule, may hit the partition's other objects next.
        (!settings.is_copy_disabled && self.audits.lock().damage(key).is_none()).then_some(end)
    }

    async fn evict(&self, key: PartitionKey, log: &Log, is_early: bool) -> Result<(), Failure> {
        let _permit = self.eviction_checks.acquire(1).await;
        let Some(end) = self.evictable_end(key, log, is_early) else { return Ok(()) };
        let (head, store) = (self.head(key), &self.access()?.store);
        let offsets = log.log_start_offset().get().max(head.start_offset)..end.get();
        if let Some(offset) = first_lost_offset(store, key, &head, offsets).await? {
            if self.is_elected(&self.cluster.metadata.image(), key) {
                self.suspect_loss(key, offset);
            } else if self.head(key) == head {
                return Err(format!(
                    "the object with offset {offset} is missing or corrupt, so this follower keeps its records; if the \
                     leader reports them as lost, make this node the leader"
                )
                .into());
            }
        } else if self.proof.hold().is_none()
            && self.head(key).cleared_version == head.cleared_version
            && let Some(allowed) = self.evictable_end(key, log, is_early)
        {
            log.evict(self.now(), end.min(allowed))?;
        }
        Ok(())
    }
}
