//! A replica of a mirror, which only its link changes.
//!
//! The source's batches get the leader's epoch, so the followers replicate them like any others. A reset comes from the
//! metadata instead, and each replica makes it itself (ADR 105).

use std::sync::Arc;

use bytes::BytesMut;
use chronik_coordinator::Producer;
use chronik_link::epochs;
use chronik_log::{AppendError, AppendOrigin, AppendResults, EpochEndOffset, LogError, TransactionNumber};
use chronik_metadata::{MetadataImage, MirrorImage, MirrorReset, MirrorState, TopicImage};
use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker, patch_append};
use chronik_replication::Phase;
use chronik_types::{LeaderEpoch, Now, Offset};

use super::replicas::deposed;
use super::{Change, Check, Partition, Queued, marker_batch};

impl Partition {
    /// On the leader, whether only a link may append.
    pub(crate) fn is_mirror(&self) -> bool {
        self.role().phase == Phase::Leading { is_mirror: true }
    }

    /// The mirror of this partition's topic, unless it is promoted.
    pub(super) fn read_only_mirror<'a>(&self, image: &'a MetadataImage) -> Option<&'a Arc<MirrorImage>> {
        image.read_only_mirror(image.topic_by_id(self.topic_id)?)
    }

    /// The end of a client's leader epoch, given `end_of` for local epochs. An epoch of a link's source ends with the
    /// copied records (ADR 58), and one of a deleted topic of this name ends before the first record (ADR 110).
    pub(crate) fn client_epoch_end(
        &self,
        leader_epoch: LeaderEpoch,
        end_of: impl FnOnce(LeaderEpoch) -> Option<EpochEndOffset>,
    ) -> Option<EpochEndOffset> {
        let image = self.services.metadata.image();
        let Some(topic) = image.topic_by_id(self.topic_id) else { return end_of(leader_epoch) };
        if let Some(last) = self.last_copied_epoch(&image, topic, leader_epoch) {
            return end_of(last).map(|end| EpochEndOffset { leader_epoch, ..end });
        }
        let end = end_of(leader_epoch)?;
        // Only an undeleted topic has records of earlier epochs.
        if end.leader_epoch < leader_epoch && topic.foreign_epochs.contains(&leader_epoch.get()) {
            return Some(EpochEndOffset { leader_epoch, end_offset: self.log.retained_start_offset() });
        }
        Some(end)
    }

    fn last_copied_epoch(
        &self,
        image: &MetadataImage,
        topic: &TopicImage,
        client: LeaderEpoch,
    ) -> Option<LeaderEpoch> {
        let mirror = image.mirror(topic)?;
        // A partition that was added after the promotion has no copied records.
        let promoted = if mirror.state() == MirrorState::Promoted {
            Some(mirror.promoted_epoch(self.index)?.get())
        } else {
            None
        };
        let current = self.log.latest_epoch()?.get();
        // The log may not have begun the promotion's epoch yet.
        let last = epochs::last_copied(client.get(), current, promoted)?;
        (!epochs::is_replaced(client.get(), &topic.foreign_epochs, last))
            .then_some(LeaderEpoch(last.min(current)))
    }

    /// Before format 17, plans a reset that only this broker makes, in case that it leads in the reset's epoch.
    pub(crate) fn plan_mirror_reset(&self, reset: MirrorReset) {
        *self.planned_reset.lock() = Some(reset);
    }

    /// Makes the resets that the log has missed, before this replica leads, follows or reports it in a new leader epoch.
    ///
    /// Nothing is set aside: the source has these records or has deleted them, or an operator has given them up.
    pub(super) fn apply_mirror_reset(&self, now: Now, image: &MetadataImage) -> Result<(), LogError> {
        let missed = image
            .mirror_resets(self.key())
            .and_then(|resets| resets.missed_by(self.log.latest_epoch(), self.log.log_end_offset()))
            // Records that this replica has adopted since stay, whatever their epoch.
            .filter(|reset| self.leader_epoch().get() < reset.leader_epoch);
        let Some(reset) = missed.or_else(|| self.take_planned_reset(image)) else { return Ok(()) };
        let offset = Offset(reset.offset);
        tracing::info!(
            "Resetting {}-{} to {} at offset {offset}, as its link has decided in leader epoch {}",
            self.topic,
            self.index,
            if reset.empties { "start" } else { "end" },
            reset.leader_epoch,
        );
        if reset.empties {
            self.log.truncate_fully_and_start_at(now, offset)?;
        } else {
            self.log.truncate_to(now, offset)?;
        }
        self.set_follower_high_watermark(self.log.high_watermark());
        Ok(())
    }

    /// The planned reset, unless an election or a promotion has begun its epoch instead.
    fn take_planned_reset(&self, image: &MetadataImage) -> Option<MirrorReset> {
        let planned = self.planned_reset.lock().take()?;
        let state = self.state_in(image)?;
        let leads =
            state.leader == Some(self.services.node_id) && state.leader_epoch.get() == planned.leader_epoch;
        (leads && self.read_only_mirror(image).is_some()).then_some(planned)
    }

    /// On a new leader of a promoted mirror, ends what the source's producers have left: no coordinator here knows their
    /// transactions, and local producers may have their ids.
    pub(super) fn follow_mirror_state(
        &self,
        now: Now,
        image: &MetadataImage,
        epoch: LeaderEpoch,
    ) -> Result<(), LogError> {
        let topic = image.topic_by_id(self.topic_id);
        if let Some(first_epoch) = topic.and_then(|topic| image.mirror(topic)?.promoted_epoch(self.index)) {
            let copied = self.log.end_offset_for_epoch(LeaderEpoch(first_epoch.get() - 1));
            let copied_end = copied.map_or(Offset::ZERO, |end| end.end_offset);
            // A log that starts after the copied records, as a restored one may, returns its own start instead.
            let is_end_known = epoch == first_epoch || self.log.log_start_offset() < copied_end;
            let is_copied = |first: Offset| is_end_known && first < copied_end;
            // A single node keeps its leader epoch when it restarts.
            let is_just_promoted = epoch == first_epoch && self.log.log_end_offset() == copied_end;
            for open in self.log.open_transactions() {
                if open.current_txn_start_offset.is_some_and(is_copied) {
                    let producer = Producer { id: open.producer_id, epoch: open.producer_epoch };
                    self.abort_copied(now, epoch, producer, open.coordinator_epoch.max(0))?;
                }
            }
            // The markers of those aborts belong to the source's producers too.
            if is_just_promoted {
                self.log.forget_producers_below(self.log.log_end_offset());
            } else if self.log.log_start_offset() < copied_end {
                self.log.forget_producers_below(copied_end);
            }
        }
        Ok(())
    }

    fn abort_copied(
        &self,
        now: Now,
        epoch: LeaderEpoch,
        producer: Producer,
        coordinator_epoch: i32,
    ) -> Result<(), LogError> {
        let marker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch };
        let origin = AppendOrigin::EndOfTransaction(TransactionNumber { number: 0, raises_epoch: false });
        let batch = marker_batch(now, producer, marker).ok();
        if let Some(Err(AppendError::Log(error))) =
            batch.map(|batch| self.log.append(now, batch, origin, epoch))
        {
            return Err(error);
        }
        tracing::warn!(
            "Aborted the transaction of producer {} in {}-{}, which was open when the mirror was promoted",
            producer.id,
            self.topic,
            self.index
        );
        Ok(())
    }

    /// Appends the source's batches, if this broker still leads the mirror in `epoch`. A partial batch at the end is
    /// ignored.
    pub(crate) fn append_mirrored(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        mut batches: BytesMut,
    ) -> Result<(), AppendError> {
        let mut position = 0;
        while let Some(rest) = batches.get_mut(position..)
            && let Ok(header) = BatchHeader::parse(rest)
        {
            patch_append(rest, header.base_offset, epoch);
            position += header.size_bytes;
        }
        let size_bytes = batches.len() as u64;
        let append = || {
            if !self.is_mirror() || self.leader_epoch() != epoch {
                return (None, Err(deposed(epoch, self.leader_epoch())));
            }
            let (before, appended) =
                (self.log.log_end_offset(), self.append_from_batch_start(now, epoch, batches));
            let (end, sync_up_to) = (self.log.log_end_offset(), *appended.as_ref().unwrap_or(&None));
            // The batches before a failed one are written.
            if before < end {
                self.replicas.lock().wrote(end, size_bytes, sync_up_to.map(|_| before));
            }
            ((before < end).then_some((before, end, sync_up_to)), appended.map(drop))
        };
        self.without_appends(append, |(written, result)| {
            if let Some((first, end, sync_up_to)) = written {
                self.traffic.produced(end.get() - first.get(), size_bytes);
                self.notify(now, Change::Appended(size_bytes));
                self.schedule(Check::Remote);
                self.commit_mirrored(now, epoch, first, sync_up_to);
            }
            result
        })
    }

    /// Returns the offset up to which `flush.messages` requires a sync.
    fn append_from_batch_start(
        &self,
        now: Now,
        epoch: LeaderEpoch,
        batches: BytesMut,
    ) -> Result<Option<Offset>, AppendError> {
        let start = self.log.log_start_offset();
        let first = BatchHeader::parse(&batches).map_or(start, |first| first.base_offset);
        // An empty log may start inside the first batch.
        let starts_inside = first < start && start == self.log.log_end_offset();
        if starts_inside {
            self.log.truncate_fully_and_start_at(now, first)?;
            self.log.begin_epoch(epoch)?;
        }
        let appended = self.log.append_as_follower(now, batches.freeze(), epoch);
        if starts_inside && self.log.log_end_offset() < start {
            self.log.truncate_fully_and_start_at(now, start)?;
            self.log.begin_epoch(epoch)?;
        } else if starts_inside {
            self.log.set_high_watermark(start);
            self.log.delete_records(start)?;
        }
        Ok(appended?.sync_up_to)
    }

    /// Lets the appended records count toward the high watermark, at once or after their sync.
    fn commit_mirrored(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        first: Offset,
        sync_up_to: Option<Offset>,
    ) {
        let Some(up_to) = sync_up_to else {
            return self.confirm(now, epoch, AppendResults::new(), Queued::new());
        };
        let partition = Arc::clone(self);
        let synced = Box::new(move |result: Result<Offset, LogError>| {
            let mut replicas = partition.replicas.lock();
            if result.is_ok() && replicas.leads_in(epoch) {
                replicas.synced(first);
                drop(replicas);
                partition.confirm(partition.services.clock.now(), epoch, AppendResults::new(), Queued::new());
            }
        });
        self.services.flush_queue.request(&self.log, up_to, Some(synced));
    }
}
