//! A partition's side of remote storage: the bounds of its log, and the changes by which a new leader adopts uploaded
//! records that it lacks.
//!
//! Uploaded offsets are final (TIER-2). A replica that is elected without them has no role until it has adopted them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use chronik_coordinator::Producer;
use chronik_log::{AppendError, AppendOrigin, LogError, ProducerSummary, RemoteBounds, TransactionNumber};
use chronik_metadata::{MetadataImage, PartitionKey, RemoteContents, RemoteHead};
use chronik_protocol::records::{BatchHeader, BatchIter, BuildError, ControlType, EndTxnMarker};
use chronik_replication::Phase;
use chronik_types::{LeaderEpoch, Now, Offset};
use thiserror::Error;

use super::set_aside::Replacement;
use super::{Check, LeaderResponse, Partition, marker_batch};

/// The state of a partition that only remote storage uses.
#[derive(Default)]
pub(super) struct RemoteFlags {
    /// The log end offset after an adoption's last change. The replica leads only once it has synced that far.
    adopted_end: AtomicI64,
    /// Whether the log may lack the state of producers whose batches are all evicted.
    lacks_producers: AtomicBool,
    /// Whether this replica has accepted, as the leader, that records are missing inside its log.
    has_led_with_holes: AtomicBool,
    /// On a follower, the local start in its leader's latest response.
    leader_start: AtomicI64,
}

/// Why a step of an adoption has failed.
#[derive(Debug, Error)]
pub(crate) enum AdoptionError {
    #[error("this broker is no longer the elected leader")]
    Deposed,
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Marker(#[from] BuildError),
}

/// The bounds that an image sets for a partition's logs.
pub(crate) fn remote_bounds(image: &MetadataImage, key: PartitionKey) -> RemoteBounds {
    image.remote_head(key).map_or_else(RemoteBounds::default, |head| RemoteBounds {
        tiered_start: head.is_tiered.then_some(Offset(head.start_offset)),
        evictable_below: Offset(if head.is_tiered { head.checkpointed_end_offset } else { 0 }),
        uploaded_end: head.contents.as_ref().map(|contents| Offset(contents.end_offset)),
    })
}

impl Partition {
    pub(crate) fn key(&self) -> PartitionKey {
        PartitionKey { topic_id: self.topic_id, index: self.index }
    }

    /// On the leader, the first offset that all replicas have locally, as far as they have reported it.
    pub(crate) fn common_start_offset(&self) -> Offset {
        let own = self.log.log_start_offset();
        self.replicas.lock().leader().map_or(own, |leader| leader.highest_log_start_offset(own))
    }

    /// Decides whether a new leader must adopt records before it leads. The image includes every commit that earlier
    /// leaders can make, because it includes the election.
    pub(super) fn must_adopt(&self, image: &MetadataImage) -> bool {
        let adopted_end = Offset(self.remote.adopted_end.load(Ordering::Acquire));
        image.is_adoption_undecided()
            || image.remote_head(self.key()).is_some_and(|head| {
                !self.has_uploaded_records(head)
                    || self.log.recovery_point() < adopted_end.min(self.log.log_end_offset())
                    || self.unfinished_transactions(head).iter().any(|open| {
                        // One that began in deleted records may be unknown to the replica that has uploaded past it.
                        Some(Offset(head.start_offset)) <= open.current_txn_start_offset
                    })
            })
    }

    /// The epoch in which this replica is elected, but has not adopted the uploaded records yet.
    pub(crate) fn adopts_in(&self) -> Option<LeaderEpoch> {
        let role = self.role();
        (role.phase == Phase::Adopting).then_some(role.epoch)
    }

    /// Whether the log reaches the end of the uploaded records, and has the same record there.
    pub(crate) fn has_uploaded_records(&self, head: &RemoteHead) -> bool {
        let (start, end) = (self.log.log_start_offset(), Offset(head.end_offset()));
        // A leader's log starts before the first segments that it has lost, but may not know their epochs.
        let first_stored =
            self.log.gaps().first().filter(|gap| gap.start == start).map_or(start, |gap| gap.end);
        let Some(contents) = head.contents.as_ref().filter(|_| first_stored < end) else {
            return end <= self.log.log_end_offset();
        };
        // A replica never learns of an epoch whose records were all compacted away before it copied them.
        let is_compacted_away =
            || self.log.hole().is_none() && self.log.has_no_batch_in(Offset(end.get() - 1)..end);
        end <= self.log.log_end_offset()
            && (self.log.epoch_before(end) == Some(contents.last_epoch()) || is_compacted_away())
    }

    /// The open transactions that began in uploaded records. They had ended before the upload, so their markers are lost.
    /// A mirror gets those from its source.
    pub(crate) fn unfinished_transactions(&self, head: &RemoteHead) -> Vec<ProducerSummary> {
        let image = self.services.metadata.image();
        let is_mirror = self.read_only_mirror(&image).is_some();
        let Some(contents) = head.contents.as_ref().filter(|_| !is_mirror) else { return Vec::new() };
        let mut open = self.log.open_transactions();
        open.retain(|open| {
            open.current_txn_start_offset.is_some_and(|first| first.get() < contents.end_offset)
        });
        open
    }

    /// The offset up to which the log is known to equal the uploaded records, apart from its holes.
    fn common_end(&self, contents: &RemoteContents) -> Option<Offset> {
        let mut end = contents.end_offset;
        for epoch in contents.epochs.iter().rev() {
            let own = self.log.end_offset_for_epoch(LeaderEpoch(epoch.epoch));
            let own = own.filter(|own| own.leader_epoch.get() == epoch.epoch);
            // The log also reports an end for an epoch that precedes its first record.
            if let Some(own) = own.filter(|own| self.log.log_start_offset() < own.end_offset) {
                return Some(own.end_offset.min(Offset(end)));
            }
            end = epoch.start_offset;
        }
        None
    }

    /// Changes the log, unless the adoption in `epoch` has ended.
    fn while_adopting<T>(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        change: impl FnOnce() -> Result<T, AdoptionError>,
    ) -> Result<T, AdoptionError> {
        let checked = || {
            if self.adopts_in() != Some(epoch) {
                return Err(AdoptionError::Deposed);
            }
            let changed = change();
            self.remote.adopted_end.store(self.log.log_end_offset().get(), Ordering::Release);
            changed
        };
        self.without_appends(checked, |result| result)
    }

    /// Removes the records that differ from the uploaded ones, and returns the offset from which to download. A tiered
    /// log skips what it could evict at once.
    pub(crate) fn truncate_for_adoption(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        head: &RemoteHead,
    ) -> Result<Offset, AdoptionError> {
        self.while_adopting(epoch, || {
            let config = self.log.config();
            let evictable_end =
                if head.is_tiered && config.is_tiered { head.checkpointed_end_offset } else { 0 };
            let needed_from = Offset(head.start_offset.max(evictable_end));
            // Compaction may have removed records in favour of ones that are lost.
            let contents = head.contents.as_ref().filter(|_| !config.cleanup_policy.compact);
            let common = contents.and_then(|contents| self.common_end(contents));
            let common = common.map(|end| self.log.hole_within().map_or(end, |hole| hole.min(end)));
            let bucket = Replacement { start: Offset(head.start_offset), diverges: false, has_gaps: false };
            if let Some(end) = common.filter(|end| needed_from <= *end && self.log.log_start_offset() < *end)
            {
                self.drop_records(now, end, bucket, || self.log.truncate_to(now, end))?;
                self.limit_high_watermark();
            } else {
                self.empty_log(now, needed_from, bucket)?;
            }
            Ok(self.log.log_end_offset())
        })
    }

    /// Appends downloaded batches.
    pub(crate) fn append_adopted(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        batches: Bytes,
    ) -> Result<(), AdoptionError> {
        self.while_adopting(epoch, || {
            let start = self.log.log_start_offset();
            let first = BatchHeader::parse(&batches).map_or(start, |first| first.base_offset);
            // The log start offset may be inside a batch.
            if first < start {
                self.log.truncate_fully_and_start_at(now, first)?;
            }
            self.log.append_as_follower(now, batches, epoch)?;
            if first < start {
                self.set_follower_high_watermark(start);
                self.log.delete_records(start)?;
            }
            Ok(())
        })
    }

    /// Writes the markers of transactions whose own markers are lost.
    pub(crate) fn end_adopted_transactions(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        outcomes: Vec<(ProducerSummary, ControlType)>,
    ) -> Result<(), AdoptionError> {
        self.while_adopting(epoch, || {
            for (open, control_type) in outcomes {
                let producer = Producer { id: open.producer_id, epoch: open.producer_epoch };
                let marker = EndTxnMarker { control_type, coordinator_epoch: open.coordinator_epoch.max(0) };
                let origin =
                    AppendOrigin::EndOfTransaction(TransactionNumber { number: 0, raises_epoch: false });
                self.log.append(now, marker_batch(now, producer, marker)?, origin, epoch)?;
            }
            Ok(())
        })
    }

    /// On a follower, deletes what the leader has deleted. Records that the leader has only evicted stay until this
    /// replica has found them in the bucket itself (TIER-5).
    pub(super) fn follow_leader_start(&self, leader_start: Offset) -> Result<(), LogError> {
        self.remote.leader_start.store(leader_start.get(), Ordering::SeqCst);
        if self.log.log_start_offset() < leader_start {
            let is_tiered = self.log.config().is_tiered;
            let retained_start = if is_tiered { self.log.retained_start_offset() } else { leader_start };
            self.delete_committed_below(leader_start.min(retained_start))?;
        }
        Ok(())
    }

    /// Does the same once a head shows that these records are deleted, because an idle leader sends no further response.
    pub(crate) fn follow_head_start(&self, head: &RemoteHead) -> Result<(), LogError> {
        if self.role().is_following() && self.log.hole().is_none() {
            let leader_start = self.remote.leader_start.load(Ordering::SeqCst);
            self.delete_committed_below(Offset(head.start_offset.min(leader_start)))?;
        }
        Ok(())
    }

    /// The log start offset that a follower reports, and that `DeleteRecords` waits for. A tiered one confirms its
    /// leader's at once: the head decides what is deleted, and may arrive after an idle partition's last response.
    pub(super) fn reported_start(&self) -> Offset {
        let own = self.log.log_start_offset();
        let leader_start = Offset(self.remote.leader_start.load(Ordering::SeqCst)).min(self.high_watermark());
        if own < leader_start && self.log.config().is_tiered { leader_start } else { own }
    }

    fn delete_committed_below(&self, offset: Offset) -> Result<(), LogError> {
        if self.log.log_start_offset() < offset {
            self.log.delete_records(offset.min(self.high_watermark()))?;
        }
        Ok(())
    }

    /// Whether this follower has an open transaction that its leader may not know, and would then never end.
    ///
    /// A transaction in evicted records has ended before their upload. But a leader that adopts uploaded records skips the
    /// evictable ones, and so writes no marker for it. The producer's next marker would give it another outcome here than
    /// in the bucket. `records` are the leader's next batches: those of this log's last epoch may still have the marker.
    pub(super) fn may_lack_marker(&self, leader_start: Offset, records: &[u8]) -> bool {
        if self.log.first_unstable_offset().is_none_or(|first| leader_start <= first) {
            return false;
        }
        let evicted = self.log.retained_start_offset()..leader_start;
        let is_evicted =
            |open: &ProducerSummary| open.current_txn_start_offset.is_some_and(|it| evicted.contains(&it));
        let last_epoch =
            BatchIter::new(records).map_while(Result::ok).last().map(|it| it.header.partition_leader_epoch);
        self.log.config().is_tiered
            && Some(self.log.log_end_offset()) <= self.log.remote_bounds().uploaded_end
            && last_epoch.is_none_or(|epoch| self.log.last_record_epoch() < Some(epoch))
            && self.log.open_transactions().iter().any(is_evicted)
    }

    /// On an empty follower, skips the records that may be evicted if the broker is configured to (KIP-1023). Returns
    /// whether it did.
    pub(super) fn skip_tiered_records(&self, now: Now, response: &LeaderResponse) -> Result<bool, LogError> {
        let end = self.log.log_end_offset();
        if self.log.log_start_offset() < end || !self.log.config().skips_tiered_records {
            return Ok(false);
        }
        let offset = self.log.remote_bounds().evictable_below;
        let skips = end < offset && offset <= response.high_watermark;
        if skips {
            self.restart_at(now, offset, response)?;
        }
        Ok(skips)
    }

    /// Has the state of idle producers loaded from the bucket, if the partition is tiered.
    pub(crate) fn request_idle_producers(&self) {
        self.remote.lacks_producers.store(true, Ordering::Release);
        self.schedule(Check::Remote);
    }

    /// Whether that was requested since the last call.
    pub(crate) fn take_idle_producers_request(&self) -> bool {
        self.remote.lacks_producers.swap(false, Ordering::AcqRel)
    }

    /// Whether the bucket may have records that are missing inside this log.
    pub(crate) fn has_led_with_holes(&self) -> bool {
        self.log.hole().is_some() || self.remote.has_led_with_holes.load(Ordering::Acquire)
    }

    pub(super) fn record_leading_with_holes(&self) {
        self.remote.has_led_with_holes.store(true, Ordering::Release);
    }
}
