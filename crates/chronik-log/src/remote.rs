//! What a log knows about remote storage: which of its records are uploaded, and what an upload needs from it.
//!
//! A tiered log never applies its local retention itself: the broker evicts, once it has found the records in the bucket.
//! Nothing here is stored.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use chronik_types::{LogIndex, Now, Offset};
use parking_lot::Mutex;

use crate::changes::Visitor;
use crate::producer_state::ProducerState;
use crate::{Log, LogError, ReadData, ReadRequest, ReadSource};

/// The value of `tiered_start` if the partition is not tiered.
const NOT_TIERED: i64 = -1;

/// The offsets that remote storage sets for a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteBounds {
    /// The log start offset across both tiers, if the partition is tiered.
    pub tiered_start: Option<Offset>,
    /// A checkpoint covers the records below this offset, so they may be evicted.
    pub evictable_below: Offset,
    /// The end of the uploaded records, if there are any. Tombstones and markers from here on are kept until they are
    /// uploaded too, or a restore would revive deleted keys.
    pub uploaded_end: Option<Offset>,
}

pub(crate) struct RemoteState {
    /// The bounds, and the index of the metadata that they are from.
    bounds: Mutex<(RemoteBounds, LogIndex)>,
    /// A copy of that bound, which every fetch reads.
    tiered_start: AtomicI64,
    cleaning_pause_count: AtomicUsize,
    cleaning_count: AtomicUsize,
}

impl Default for RemoteState {
    fn default() -> Self {
        Self {
            bounds: Mutex::default(),
            tiered_start: AtomicI64::new(NOT_TIERED),
            cleaning_pause_count: AtomicUsize::new(0),
            cleaning_count: AtomicUsize::new(0),
        }
    }
}

/// A segment that has records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSummary {
    /// Its base offset.
    pub base_offset: Offset,
    /// The offset after its last batch.
    pub end_offset: Offset,
    /// Its size.
    pub size_bytes: u64,
    /// The time from which `retention.ms` counts.
    pub retention_ms: i64,
    /// The time from which `local.retention.ms` counts.
    pub eviction_ms: i64,
    /// Whether it receives the appends.
    pub is_active: bool,
}

/// Keeps compaction from starting a pass on a log.
pub struct CleaningPause(Arc<Log>);

impl Drop for CleaningPause {
    fn drop(&mut self) {
        self.0.remote.cleaning_pause_count.fetch_sub(1, Ordering::SeqCst);
        self.0.mark_for(&[Visitor::Cleaner]);
    }
}

/// Marks a log as being compacted.
pub(crate) struct Cleaning(Arc<Log>);

impl Drop for Cleaning {
    fn drop(&mut self) {
        self.0.remote.cleaning_count.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Log {
    /// The current bounds.
    pub fn remote_bounds(&self) -> RemoteBounds {
        self.remote.bounds.lock().0
    }

    /// Sets the bounds, unless the log has those of later metadata than `index`.
    pub fn set_remote_bounds(&self, bounds: RemoteBounds, index: LogIndex) {
        let mut current = self.remote.bounds.lock();
        if index < current.1 {
            return;
        }
        let (before, _) = std::mem::replace(&mut *current, (bounds, index));
        self.remote
            .tiered_start
            .store(bounds.tiered_start.map_or(NOT_TIERED, Offset::get), Ordering::Release);
        drop(current);
        if before.tiered_start != bounds.tiered_start {
            self.notify_change();
        }
    }

    /// The log start offset that clients see. If the partition is tiered, it covers the evicted records too.
    pub fn retained_start_offset(&self) -> Offset {
        match self.remote.tiered_start.load(Ordering::Acquire) {
            start if start != NOT_TIERED && self.config().is_tiered => Offset(start),
            _ => self.log_start_offset(),
        }
    }

    /// The segments that have records at or above an offset.
    pub fn segments_from(&self, now: Now, offset: Offset) -> Vec<SegmentSummary> {
        let view = self.view.lock();
        let first = view.segments.partition_point(|segment| segment.next_offset <= offset.get());
        let segments =
            view.segments.iter().enumerate().skip(first).filter(|(_, segment)| 0 < segment.size_bytes);
        segments
            .map(|(at, segment)| SegmentSummary {
                base_offset: Offset(segment.base_offset),
                end_offset: Offset(segment.next_offset),
                size_bytes: segment.size_bytes,
                retention_ms: segment.retention_ms(),
                eviction_ms: segment.eviction_ms(now),
                is_active: at + 1 == view.segments.len(),
            })
            .collect()
    }

    /// The bytes that precede the batch with an offset in its segment. It reads the index.
    pub fn bytes_before(&self, offset: Offset) -> Result<u64, LogError> {
        let request = ReadRequest {
            start_offset: offset,
            max_bytes: 1,
            at_least_one_batch: true,
            upper_bound_offset: self.log_end_offset(),
        };
        Ok(match self.read_from(request, ReadSource::File)?.data {
            ReadData::File(region) => region.position,
            ReadData::Empty | ReadData::Memory(_) => 0,
        })
    }

    /// The end of the checkpointed segments that are past the local retention, if there are any. With `is_early`, all
    /// closed segments count as past it.
    pub fn evictable_end(&self, now: Now, is_early: bool) -> Option<Offset> {
        let config = Some(self.config()).filter(|config| config.is_tiered && !self.is_unclaimed())?;
        let (start, bound) =
            (self.log_start_offset(), self.remote_bounds().evictable_below.min(self.high_watermark()));
        // Set-aside records can only be compared with local ones.
        let bound = self.first_pending_offset().filter(|_| !is_early).map_or(bound, |it| it.min(bound));
        let (view, mut size_left, mut evictable) = (self.view.lock(), self.size_bytes(), start);
        for (at, segment) in view.segments.iter().enumerate() {
            let next = view.segments.get(at + 1);
            let end = Offset(next.map_or(segment.next_offset, |next| next.base_offset));
            size_left = size_left.saturating_sub(segment.size_bytes);
            let is_old = |limit| segment.eviction_ms(now).saturating_add_unsigned(limit) < now.wall.get();
            let is_due = is_early && next.is_some()
                || config.retention_bytes.is_some_and(|limit| limit <= size_left)
                || config.retention_ms.is_some_and(is_old);
            if start < end && (bound < end || !is_due) {
                break;
            }
            evictable = end;
        }
        (start < evictable).then_some(evictable)
    }

    /// Moves the local start to the end of a segment. The next maintenance deletes the segments below it.
    pub fn evict(&self, now: Now, end: Offset) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.check_usable()?;
        let is_active = self.view.lock().segments.last().is_some_and(|last| last.base_offset < end.get());
        if is_active {
            // Otherwise the next append would keep the evicted records on the disk.
            match self.roll(&mut writer, now, self.log_end_offset().get()) {
                Err(LogError::DiskFull { .. }) => {}
                rolled => rolled?,
            }
        }
        drop(writer);
        self.delete_records(end).map(drop)
    }

    /// Keeps compaction from starting a pass. A running one removes only records that are replaced below the current
    /// last stable offset, so an upload from now up to that offset has the latest value of every key.
    pub fn pause_cleaning(self: &Arc<Self>) -> CleaningPause {
        self.remote.cleaning_pause_count.fetch_add(1, Ordering::SeqCst);
        CleaningPause(Arc::clone(self))
    }

    /// Call this before checking for a pause, so that the pause's owner either sees the pass or prevents it.
    pub(crate) fn begin_cleaning(self: Arc<Self>) -> Cleaning {
        self.remote.cleaning_count.fetch_add(1, Ordering::SeqCst);
        Cleaning(self)
    }

    pub(crate) fn is_being_cleaned(&self) -> bool {
        0 < self.remote.cleaning_count.load(Ordering::SeqCst)
    }

    pub(crate) fn is_cleaning_paused(&self) -> bool {
        0 < self.remote.cleaning_pause_count.load(Ordering::SeqCst)
    }

    /// A snapshot of the latest producers that have written nothing from `end_offset` on. A replica that starts at or
    /// below that offset learns of all others from its log.
    pub fn idle_producers(&self, end_offset: Offset) -> Vec<u8> {
        let idle = self.writer.lock().producers.idle_below(end_offset.get());
        if idle.is_empty() { Vec::new() } else { idle.to_snapshot() }
    }

    /// Adds the producers that this log does not know from such a snapshot, because their batches precede its start.
    pub fn add_idle_producers(&self, now: Now, snapshot: &[u8]) {
        let Some(idle) = ProducerState::from_snapshot(snapshot) else { return };
        let expiration_ms = self.dir.shared.options.producer_id_expiration_ms;
        let mut writer = self.writer.lock();
        if writer.producers.add_idle(&idle, self.log_start_offset().get(), now.wall, expiration_ms) {
            self.mark_changed();
        }
    }
}
