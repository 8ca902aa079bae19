//! The state of producers whose batches are all in remote storage. A new replica does not copy these batches, but must
//! still recognize their retries.

use std::cmp::Reverse;

use chronik_types::TimestampMs;

use super::{ProducerEntry, ProducerState};

/// The maximum number of producers in a manifest, which is written with every upload. Only recent ones still retry.
const IDLE_PRODUCERS_MAX: usize = 1_000;

impl ProducerEntry {
    fn is_idle_from(&self, offset: i64) -> bool {
        self.current_txn_first_offset.is_none()
            && self.marker_offset.is_none_or(|marker| marker < offset)
            && self.batches().last().is_none_or(|batch| batch.last_offset < offset)
    }
}

impl ProducerState {
    /// The latest producers that have no open transaction, and no batch from `offset` on.
    pub(crate) fn idle_below(&self, offset: i64) -> Self {
        let mut idle: Vec<_> = self.entries.iter().filter(|(_, entry)| entry.is_idle_from(offset)).collect();
        idle.sort_by_key(|(_, entry)| Reverse(entry.active_ms));
        Self::from_entries(
            idle.into_iter().take(IDLE_PRODUCERS_MAX).map(|(id, entry)| (*id, *entry)).collect(),
        )
    }

    /// Adds the unknown and unexpired producers that have no batch from `offset` on. Returns whether there were any.
    pub(crate) fn add_idle(
        &mut self,
        idle: &Self,
        offset: i64,
        now: TimestampMs,
        expiration_ms: u64,
    ) -> bool {
        let count = self.len();
        for (&id, entry) in &idle.entries {
            if entry.is_idle_from(offset)
                && !entry.is_expired(now, expiration_ms)
                && !self.entries.contains_key(&id)
            {
                self.replace(id, Some(*entry));
            }
        }
        count < self.len()
    }
}
