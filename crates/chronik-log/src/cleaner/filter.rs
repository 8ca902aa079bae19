//! Decides whether compaction keeps, rewrites or removes a batch.
//!
//! | Condition | Result |
//! |---|---|
//! | All records are retained, and no delete horizon must be set | the same bytes |
//! | Some records are retained | a batch with the same base and last offset, producer, epochs, codec and timestamps |
//! | No record is retained, and the batch is one of its producer's last five or the last of the cleaned range | an empty batch |
//! | No record is retained | removed |
//!
//! A record is retained if it is beyond the range of the key map, or if it is the latest for its key and is not an
//! expired tombstone.
//!
//! The first pass that retains a tombstone, or the marker of a transaction without remaining records, stores a delete
//! horizon in its batch (KIP-534). After the horizon, the record is still retained until every replica has compacted
//! past it (`replicas.rs`).

use std::collections::BTreeMap;

use bytes::BytesMut;
use chronik_protocol::records::{
    BatchBuilder, BatchError, BatchHeader, BatchOptions, BuildError, Record, RecordIter, empty_batch,
};
use chronik_types::TimestampMs;

use super::key_map::{KeyHash, KeyMap, PREFETCH_KEYS};
use crate::producer_state::LastBatches;

/// The maximum decompressed size of a batch. No broker accepts a larger one.
pub(super) const INFLATED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The records of a batch up to this decompressed size stay in memory between their selection and their rewrite.
const KEPT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Whether a record is retained, as far as that is known without the key map.
#[derive(Clone, Copy)]
enum Retention {
    Decided(bool),
    /// Retained unless the key has a later offset than this.
    IfLatest(KeyHash, i64),
}

/// Why a batch could not be cleaned.
#[derive(Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("{0}")]
    Read(#[from] BatchError),
    #[error("cannot rewrite the batch: {0}")]
    Build(#[from] BuildError),
}

/// The outcome of filtering a batch.
#[derive(Debug)]
pub(super) enum Filtered {
    /// The batch is kept unchanged.
    Verbatim,
    /// The batch is replaced by this one.
    Rewritten(BytesMut),
    /// The batch is removed.
    Removed,
}

/// The state of a pass that batches are filtered against.
pub(super) struct Filter<'a> {
    pub(super) map: &'a KeyMap,
    /// The last offset that the map covers.
    pub(super) latest_offset: i64,
    /// The first offset beyond the cleaned range. The batch that ends there is kept, to preserve the range's end
    /// offset.
    pub(super) upper_bound: i64,
    /// When the pass began.
    pub(super) now_ms: i64,
    pub(super) delete_retention_ms: u64,
    pub(super) last_batches: &'a BTreeMap<i64, LastBatches>,
    /// Expired tombstones and markers are only removed below this offset.
    pub(super) removal_bound: i64,
    /// The last offset of the first batch that stays only because of `removal_bound`.
    pub(super) first_retained: &'a mut Option<i64>,
    /// The earliest delete horizon that has not passed.
    pub(super) next_horizon: &'a mut i64,
}

impl Filter<'_> {
    /// Filters a batch whose CRC has been verified. For a data batch, `is_discardable` means that its transaction was
    /// aborted. For a marker, it means that no records of its transaction remain.
    pub(super) fn apply(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        is_discardable: bool,
    ) -> Result<Filtered, FilterError> {
        let is_control = header.attributes.is_control();
        let horizon = header.attributes.has_delete_horizon().then_some(header.base_timestamp.get());
        let last_offset = header
            .last_offset()
            .ok_or(FilterError::Read(BatchError::Inconsistent("the last offset is out of range")))?;
        let is_expired = horizon.is_some_and(|horizon| horizon <= self.now_ms);
        let is_due = is_expired && last_offset.get() < self.removal_bound;
        let discarded = is_discardable && (!is_control || is_due);
        if discarded {
            return Ok(self.without_records(header));
        }
        let mut records = RecordIter::rewindable(batch, INFLATED_BYTES_MAX, KEPT_BYTES_MAX)?;
        let (kept, has_tombstones) = self.select(&mut records, is_due)?;
        if !kept.contains(&true) {
            return Ok(self.without_records(header));
        }
        // Beyond the key map, older values of a tombstone's key are still in the log, so its retention must not start
        // yet.
        let expires = last_offset.get() <= self.latest_offset && (has_tombstones || is_discardable);
        if expires && is_expired {
            self.first_retained.get_or_insert(last_offset.get());
        }
        let sets_horizon = expires && horizon.is_none();
        let horizon = horizon.unwrap_or(self.now_ms.saturating_add_unsigned(self.delete_retention_ms));
        if expires && !is_expired {
            *self.next_horizon = horizon.min(*self.next_horizon);
        }
        if !sets_horizon && !kept.contains(&false) {
            return Ok(Filtered::Verbatim);
        }
        let mut options = BatchOptions::like(header);
        if sets_horizon {
            options.delete_horizon = Some(TimestampMs(horizon));
        }
        let mut builder = BatchBuilder::with_capacity(options, batch.len());
        records.rewind()?;
        for is_retained in kept {
            let Some(record) = records.next_record()? else { break };
            if is_retained {
                builder.append_record(&record)?;
            }
        }
        Ok(Filtered::Rewritten(builder.finish_at(last_offset)?))
    }

    /// Returns whether each record is retained, and whether any retained one is a tombstone.
    fn select(
        &self,
        records: &mut RecordIter<'_>,
        horizon_is_due: bool,
    ) -> Result<(Vec<bool>, bool), BatchError> {
        let is_control = records.header().attributes.is_control();
        let (mut kept, mut has_tombstones) = (Vec::with_capacity(PREFETCH_KEYS), false);
        let mut group = Vec::with_capacity(PREFETCH_KEYS);
        loop {
            group.clear();
            while group.len() < PREFETCH_KEYS
                && let Some(record) = records.next_record()?
            {
                let retention = if is_control {
                    Retention::Decided(true)
                } else {
                    self.retention(&record, horizon_is_due)
                };
                group.push((retention, record.value.is_none()));
            }
            self.map.prefetch(group.iter().filter_map(|(retention, _)| match retention {
                Retention::Decided(_) => None,
                Retention::IfLatest(hash, _) => Some(*hash),
            }));
            for &(retention, is_tombstone) in &group {
                let is_retained = match retention {
                    Retention::Decided(is_retained) => is_retained,
                    Retention::IfLatest(hash, offset) => self.map.get(hash).is_none_or(|last| last <= offset),
                };
                has_tombstones |= is_retained && is_tombstone;
                kept.push(is_retained);
            }
            if group.len() < PREFETCH_KEYS {
                return Ok((kept, has_tombstones));
            }
        }
    }

    fn retention(&self, record: &Record<'_>, horizon_is_due: bool) -> Retention {
        let offset = record.offset.get();
        if self.latest_offset < offset {
            return Retention::Decided(true);
        }
        // Compaction drops records without a key. New ones are rejected on append.
        let key = record.key.filter(|_| record.value.is_some() || !horizon_is_due);
        key.map_or(Retention::Decided(false), |key| Retention::IfLatest(self.map.hash(key), offset))
    }

    fn without_records(&self, header: &BatchHeader) -> Filtered {
        if !self.keeps_empty(header) {
            return Filtered::Removed;
        }
        if header.record_count == 0 { Filtered::Verbatim } else { Filtered::Rewritten(empty_batch(header)) }
    }

    /// Whether a batch must be kept even if it is empty, because it is the only record of its producer's epoch and
    /// sequence numbers, or of the end of the cleaned range.
    fn keeps_empty(&self, header: &BatchHeader) -> bool {
        let last_offset = header.last_offset().map_or(i64::MAX, chronik_types::Offset::get);
        if last_offset.saturating_add(1) == self.upper_bound {
            return true;
        }
        let last = self.last_batches.get(&header.producer_id.get());
        header.producer_id.get() >= 0
            && last.is_some_and(|last| match last.first_data_offset {
                Some(offset) => offset <= last_offset,
                None => header.attributes.is_control() && header.producer_epoch.get() == last.producer_epoch,
            })
    }
}
