//! Looks up offsets and leader epochs across both tiers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_log::{EpochEndOffset, OffsetQuery, TimestampAndOffset};
use chronik_metadata::RemoteHead;
use chronik_remote::FoundRecord;
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Offset, TimestampMs};
use futures_util::future::{Either, select};

use super::Remote;
use crate::partition::{Partition, Proof};

/// The maximum number of lookups that wait for the bucket. More of them get a retriable error.
const LOOKUPS_MAX: usize = 20_000;
/// How often a waiting lookup checks that this broker still leads.
const LEADER_CHECK_MS: u64 = 250;

/// The result of a lookup by time.
type Found = Result<Option<TimestampAndOffset>, ErrorCode>;

impl Remote {
    /// A partition's head, if it is tiered.
    pub(crate) fn tiered_head(&self, partition: &Partition) -> Option<Arc<RemoteHead>> {
        let head = self.cluster.metadata.image().remote_head(partition.key()).cloned();
        head.filter(|head| head.is_tiered && partition.log().config().is_tiered)
    }

    /// The end of a leader epoch, if a later one starts within the uploaded records. The log forgets evicted epochs.
    pub(crate) fn uploaded_epoch_end(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
    ) -> Option<EpochEndOffset> {
        let head = self.tiered_head(partition).filter(|_| LeaderEpoch(0) <= epoch)?;
        let epochs = &head.contents.as_ref()?.epochs;
        let (earlier, later) = epochs.split_at(epochs.partition_point(|it| it.epoch <= epoch.get()));
        let local = partition.log().end_offset_for_consumers(epoch);
        // An epoch after the uploaded ones starts in the local log, which may not know the one before it.
        let end_offset = later
            .first()
            .map(|next| Offset(next.start_offset))
            .or_else(|| local.map(|it| it.end_offset).filter(|end| end.get() <= head.end_offset()))?;
        let leader_epoch = earlier.last().map_or(epoch, |it| LeaderEpoch(it.epoch));
        Some(EpochEndOffset { leader_epoch, end_offset: end_offset.max(Offset(head.start_offset)) })
    }

    /// Finds a record by its timestamp, or the one with the largest timestamp, in both tiers. It completes at once if
    /// the head shows that the bucket is not needed.
    pub(crate) async fn find(&self, partition: &Partition, query: OffsetQuery) -> Found {
        let log = partition.log();
        // The local log is searched first. Whatever it has evicted by then is in the head that is read afterwards.
        let local = log.offset_for(query).map_err(|error| {
            let (topic, partition) = (&*partition.topic, partition.index.get());
            tracing::warn!(topic, partition, ?query, "cannot look up an offset: {error}");
            error.error_code()
        })?;
        let local_start = log.log_start_offset().get();
        let head = self.cluster.metadata.image().remote_head(partition.key()).cloned();
        let Some(head) = head else { return Ok(local) };
        let at_least = match query {
            OffsetQuery::Timestamp(timestamp) => timestamp.get(),
            OffsetQuery::MaxTimestamp => local.map_or(0, |found| found.timestamp.get().max(0)),
            OffsetQuery::Earliest | OffsetQuery::Latest | OffsetQuery::LatestTiered => return Ok(local),
        };
        // The bucket also has the records of a gap that no replica can repair, even if it is only a backup.
        let gaps_end = log.gaps().last().map_or(0, |gap| gap.end.min(partition.uploaded_end()).get());
        let is_tiered = head.is_tiered && log.config().is_tiered;
        let start = if is_tiered { head.start_offset } else { head.start_offset.max(local_start) };
        let evicted = start..local_start.max(gaps_end);
        if evicted.is_empty() || head.contents.as_ref().is_none_or(|it| it.size.max_timestamp < at_least) {
            return Ok(local);
        }
        let failed = |cause: &dyn std::fmt::Display| {
            self.report_failure(
                format_args!("look up an offset of {}-{}", partition.topic, partition.index),
                cause,
            );
            ErrorCode::KafkaStorageError
        };
        let reader = &self.access().map_err(|cause| failed(&cause))?.reader;
        let remote = if query == OffsetQuery::MaxTimestamp {
            reader.find_max_timestamp(partition.key(), &head, evicted, at_least).await
        } else {
            reader.find_timestamp(partition.key(), &head, evicted, at_least).await
        };
        let remote = remote.map_err(|error| failed(&error))?;
        let convert = |FoundRecord { offset, timestamp, leader_epoch }| TimestampAndOffset {
            timestamp: TimestampMs(timestamp),
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(leader_epoch),
        };
        Ok(remote.map(convert).or(local))
    }

    /// Runs [`find`](Self::find) in the background. It ends at the deadline, and when this broker stops leading.
    pub(crate) fn find_later(
        self: &Arc<Self>,
        partition: Arc<Partition>,
        (query, deadline): (OffsetQuery, MonotonicMs),
        done: impl FnOnce(Found) + Send + 'static,
    ) {
        let admit = |count| (count < LOOKUPS_MAX).then_some(count + 1);
        if self.lookup_count.try_update(Ordering::AcqRel, Ordering::Acquire, admit).is_err() {
            return done(Err(ErrorCode::RequestTimedOut));
        }
        let (remote, epoch) = (Arc::clone(self), partition.leader_epoch());
        self.executor.spawn(async move {
            let interruption = async {
                while remote.now().monotonic < deadline {
                    remote
                        .cluster
                        .sleep_ms(LEADER_CHECK_MS.min(deadline.since_ms(remote.now().monotonic)))
                        .await;
                    partition.check_leader(Proof::None)?;
                    partition.check_leader_epoch(epoch.get()).map_err(|_| ErrorCode::NotLeaderOrFollower)?;
                }
                Err(ErrorCode::RequestTimedOut)
            };
            let (Either::Left((found, _)) | Either::Right((found, _))) =
                select(pin!(remote.find(&partition, query)), pin!(interruption)).await;
            remote.lookup_count.fetch_sub(1, Ordering::AcqRel);
            done(found);
        });
    }
}
