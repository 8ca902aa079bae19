//! Log compaction: takes a snapshot when the log is long enough, or when a joining node needs one.

use std::sync::Arc;

use chronik_metadata::MetadataImage;
use chronik_types::MonotonicMs;
use raft::eraftpb::ConfState;

use super::persistence::Purpose;
use super::{RaftError, RaftNode};
use crate::store::StoreError;

/// On a full disk, the number of snapshot attempts while the log grows by one snapshot threshold.
const SNAPSHOT_ATTEMPTS: u64 = 16;

/// The retry interval on a full disk while a joining node waits for a snapshot.
const AWAITED_RETRY_MS: u64 = 1_000;

/// The result of the last snapshot attempt.
#[derive(Default)]
pub(super) struct Compaction {
    /// The applied index and the log's size in bytes after the attempt.
    tried_at: (u64, u64),
    /// When it failed for lack of disk space, if it did.
    failed_since: Option<MonotonicMs>,
}

/// The result of the log up to one entry.
pub(super) struct AppliedState {
    image: Arc<MetadataImage>,
    conf_state: ConfState,
    is_pair_confirmed: bool,
}

impl RaftNode {
    pub(super) fn applied_state(&self) -> AppliedState {
        let (image, conf_state) = (Arc::clone(&self.image), self.conf_state.clone());
        AppliedState { image, conf_state, is_pair_confirmed: self.is_pair_confirmed }
    }

    /// Starts to replace the log with a snapshot of `state` if one is due. No write may be in flight.
    pub(super) fn compact(&mut self, state: &AppliedState) -> Result<(), RaftError> {
        if !state.is_pair_confirmed {
            // A node that starts from a snapshot assumes that a two-voter quorum is confirmed. That takes one more
            // entry.
            return Ok(());
        }
        let store = self.raw.store();
        let applied_index = state.image.applied_index().get();
        let entry_count = applied_index.saturating_sub(store.snapshot_index());
        let log_bytes_max = self.config.snapshot_log_bytes_max.max(store.snapshot_bytes().saturating_mul(4));
        let is_long = self.config.snapshot_entries_max <= entry_count || log_bytes_max <= store.wal_bytes();
        // On a full disk, compact while the log's reserved space can still hold a snapshot.
        let is_due = is_long || store.is_reservation_low();
        let is_pressing = is_long && self.compaction.failed_since.is_none();
        let is_awaited = store.take_snapshot_wanted()
            && self.compaction.failed_since.is_none_or(|since| AWAITED_RETRY_MS <= self.now.since_ms(since));
        let is_worth_it = is_pressing || self.has_grown(applied_index, store.wal_bytes());
        if entry_count == 0 || !(is_awaited || is_due && is_worth_it) {
            return Ok(());
        }
        let (data, durable_term) = (state.image.encode_snapshot().into(), store.current_term());
        let (conf_state, retained_max) = (state.conf_state.clone(), self.config.retained_entries_max);
        match self.raw.mut_store().begin_compaction(applied_index, conf_state, data, retained_max) {
            Some(write) => {
                self.start_write(write, Purpose::Compaction { index: applied_index }, durable_term)
            }
            None => Ok(()),
        }
    }

    /// Records the result of a snapshot attempt.
    pub(super) fn on_compacted(
        &mut self,
        applied_index: u64,
        compacted: Result<(), StoreError>,
    ) -> Result<(), RaftError> {
        self.compaction.tried_at = (applied_index, self.raw.store().wal_bytes());
        match compacted {
            Ok(()) => {
                tracing::debug!(index = applied_index, "metadata snapshot written");
                self.compaction.failed_since = None;
                self.metrics.snapshots_written_count = self.metrics.snapshots_written_count.saturating_add(1);
                Ok(())
            }
            // The log keeps growing, and the next attempt follows after more entries.
            Err(error @ StoreError::NoSpace { .. }) => {
                if self.compaction.failed_since.replace(self.now).is_none() {
                    tracing::warn!(%error, "cannot write a metadata snapshot");
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the log has grown enough since the last attempt to retry on a full disk. Each attempt encodes the whole
    /// image, and briefly takes the remaining space from other writers.
    fn has_grown(&self, index_now: u64, wal_bytes_now: u64) -> bool {
        let (index, wal_bytes) = self.compaction.tried_at;
        let entries_min = (self.config.snapshot_entries_max / SNAPSHOT_ATTEMPTS).max(1);
        let bytes_min = (self.config.snapshot_log_bytes_max / SNAPSHOT_ATTEMPTS).max(1);
        index.saturating_add(entries_min) <= index_now || wal_bytes.saturating_add(bytes_min) <= wal_bytes_now
    }
}
