//! Expires idle producers (ADR 14).
//!
//! A producer expires `producer.id.expiration.ms` after this replica has appended its last batch, whatever timestamps
//! that batch has. But a new replica appends a log's whole history at once, and cannot tell the producers that are long
//! gone from those that write old timestamps. So a producer whose last timestamp has expired is removed earlier:
//!
//! - if compaction may have removed its later batches before this replica copied the log, since its sequence number
//!   could then be outdated;
//! - if half of a limit on producers is in use, unless it is among the latest such producers of its log.

use chronik_types::TimestampMs;

use super::{ProducerEntry, ProducerState};

/// The number of producers with expired timestamps that a log keeps once half of a limit is in use.
const OLD_PRODUCERS_MAX: usize = 100;

/// The append time of a batch that was read from the disk. The next expiry check replaces it with the current time.
pub(super) const UNKNOWN_APPEND_MS: i64 = i64::MAX;

impl ProducerEntry {
    pub(super) fn is_expired(&self, now: TimestampMs, expiration_ms: u64) -> bool {
        self.current_txn_first_offset.is_none()
            && self.active_ms.saturating_add_unsigned(expiration_ms) <= now.get()
    }
}

impl ProducerState {
    /// Records that the copy of the leader's log has no batch at some offsets below `end_offset`.
    pub(crate) fn record_compaction_gap(&mut self, end_offset: i64) {
        self.complete_from = end_offset;
    }

    /// Removes the expired producers. Returns whether anything has changed.
    pub(crate) fn expire(&mut self, now: TimestampMs, expiration_ms: u64, is_half_used: bool) -> bool {
        let (mut changes, mut old) = (Vec::new(), Vec::new());
        for (&id, entry) in self.entries.iter().filter(|(_, entry)| entry.current_txn_first_offset.is_none())
        {
            let last_offset = entry.batches().last().map_or(-1, |batch| batch.last_offset);
            let is_old = entry.last_timestamp().saturating_add_unsigned(expiration_ms) <= now.get();
            if entry.is_expired(now, expiration_ms) || is_old && last_offset < self.complete_from {
                changes.push((id, None));
                continue;
            }
            if entry.active_ms == UNKNOWN_APPEND_MS {
                changes.push((id, Some(now)));
            }
            if is_old && is_half_used {
                old.push((last_offset, id));
            }
        }
        old.sort_unstable();
        changes.extend(old.iter().rev().skip(OLD_PRODUCERS_MAX).map(|(_, id)| (*id, None)));
        for &(id, active) in &changes {
            let entry = self.entries.get(&id).zip(active);
            self.replace(
                id,
                entry.map(|(entry, active)| ProducerEntry { active_ms: active.get(), ..*entry }),
            );
        }
        !changes.is_empty()
    }

    /// The next wall-clock time at which a producer or its last timestamp expires.
    pub(crate) fn next_expiry(&self, now: TimestampMs, expiration_ms: u64) -> Option<i64> {
        let expiring = self.entries.values().filter(|entry| entry.current_txn_first_offset.is_none());
        let starts = expiring.flat_map(|entry| [entry.active_ms, entry.last_timestamp()]);
        starts.map(|start| start.saturating_add_unsigned(expiration_ms)).filter(|end| now.get() < *end).min()
    }
}
