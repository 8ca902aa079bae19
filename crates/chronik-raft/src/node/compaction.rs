//! When a snapshot takes the place of the log: once the log is long enough to pay, and when a node that has joined waits for one.

use chronik_types::MonotonicMs;

use super::{RaftError, RaftNode};
use crate::store::StoreError;

/// How many attempts a full disk is given to take a snapshot while the log grows by what would pay another one.
const SNAPSHOT_ATTEMPTS: u64 = 16;

/// How long until a full disk is tried again for a node that waits.
const AWAITED_AGAIN_MS: u64 = 1_000;

/// What became of the last attempt.
#[derive(Default)]
pub(super) struct Compaction {
    /// The last entry and the length in bytes that the log had after it.
    tried_at: (u64, u64),
    /// When it found no room, if it did.
    owed_since: Option<MonotonicMs>,
}

impl RaftNode {
    /// Replaces the log by a snapshot where that is due.
    pub(super) fn compact(&mut self) -> Result<(), RaftError> {
        if !self.is_pair_proven {
            // Whoever starts from a snapshot takes it for proven. It takes one more entry.
            return Ok(());
        }
        let store = self.raw.store();
        let applied_index = self.image.applied_index().get();
        let entry_count = applied_index.saturating_sub(store.snapshot_index());
        let log_bytes_max = self.config.snapshot_log_bytes_max.max(store.snapshot_bytes().saturating_mul(4));
        let is_long = self.config.snapshot_entries_max <= entry_count || log_bytes_max <= store.wal_bytes();
        // On a full disk the log makes room for what comes next, before a snapshot finds none any more.
        let is_due = is_long || store.is_room_scarce();
        let is_pressing = is_long && self.compaction.owed_since.is_none();
        let is_awaited = store.take_snapshot_wanted()
            && self.compaction.owed_since.is_none_or(|since| AWAITED_AGAIN_MS <= self.now.since_ms(since));
        let is_worth_it = is_pressing || self.has_grown(applied_index, store.wal_bytes());
        if entry_count == 0 || !(is_awaited || is_due && is_worth_it) {
            return Ok(());
        }
        let data = self.image.encode_snapshot().into();
        let (conf_state, retained_max) = (self.conf_state.clone(), self.config.retained_entries_max);
        let compacted = self.raw.mut_store().compact(applied_index, &conf_state, &data, retained_max);
        self.compaction.tried_at = (applied_index, self.raw.store().wal_bytes());
        match compacted {
            Ok(()) => {
                tracing::debug!(index = applied_index, "metadata snapshot written");
                self.compaction.owed_since = None;
                self.metrics.snapshots_written_count = self.metrics.snapshots_written_count.saturating_add(1);
                Ok(())
            }
            // The log goes on growing, and the next attempt comes with some more entries.
            Err(error @ StoreError::NoSpace { .. }) => {
                if self.compaction.owed_since.replace(self.now).is_none() {
                    tracing::warn!(%error, "no metadata snapshot was written");
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Whether so much has come to the log since the last attempt that another snapshot is worth one on a full disk. Each one
    /// encodes the whole image, and takes what room is left from others for a moment.
    fn has_grown(&self, index_now: u64, wal_bytes_now: u64) -> bool {
        let (index, wal_bytes) = self.compaction.tried_at;
        let entries_min = (self.config.snapshot_entries_max / SNAPSHOT_ATTEMPTS).max(1);
        let bytes_min = (self.config.snapshot_log_bytes_max / SNAPSHOT_ATTEMPTS).max(1);
        index.saturating_add(entries_min) <= index_now || wal_bytes.saturating_add(bytes_min) <= wal_bytes_now
    }
}
