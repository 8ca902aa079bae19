//! Keeps fetched records in memory while their log's topic id is synced or its last page is read, so that the leader
//! sends them only once. The leader's later log start is kept too, so that new logs sync their restarts concurrently.
//!
//! They are applied like a response that arrives late. Dropping them is always safe, because the fetch position has not
//! moved.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use chronik_replication::FetchPosition;
use chronik_types::ErrorCode;

use crate::partition::{Applied, LeaderResponse, Partition};
use crate::replication::{Channel, Key, ReplicaFetchers};

/// The kept records of all channels are limited to this multiple of `replica.fetch.response.max.bytes`.
const RESPONSES_MAX: usize = 2;

/// One partition's part of a response.
pub(super) struct FirstRecords {
    partition: Arc<Partition>,
    requested: FetchPosition,
    /// Whether a reassignment adds this replica.
    is_added: bool,
    response: LeaderResponse,
    used_bytes: Arc<AtomicUsize>,
}

impl Drop for FirstRecords {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.response.records.len(), Ordering::Relaxed);
    }
}

impl ReplicaFetchers {
    /// Copies the records out of the receive buffer. Returns `None` if there is nothing to keep, or no memory.
    pub(super) fn keep_first_records(
        &self,
        partition: &Arc<Partition>,
        requested: FetchPosition,
        is_added: bool,
        mut response: LeaderResponse,
    ) -> Option<FirstRecords> {
        let starts_later = response.error == ErrorCode::OffsetOutOfRange
            && requested.fetch_offset < response.log_start_offset;
        if !starts_later && (!response.is_served() || response.records.is_empty()) {
            return None;
        }
        let bytes_max =
            usize::try_from(self.cluster.config.replica_fetch_response_max_bytes).ok()? * RESPONSES_MAX;
        let add = |used: usize| Some(used + response.records.len()).filter(|sum| *sum <= bytes_max);
        self.first_records_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        response.records = Bytes::copy_from_slice(&response.records);
        let (partition, used_bytes) = (Arc::clone(partition), Arc::clone(&self.first_records_bytes));
        Some(FirstRecords { partition, requested, is_added, response, used_bytes })
    }

    /// Appends the records after the sync. The channel must not be locked.
    pub(super) fn apply_first_records(self: &Arc<Self>, channel: &Channel, key: Key, first: &FirstRecords) {
        let now = self.cluster.clock.now();
        let applied =
            first.partition.apply_from(now, channel.leader.node, first.is_added, first.response.clone());
        let (position, delay_ms) = match applied {
            Applied::At(position) => (position, 0),
            Applied::Wait { position, delay_ms } => (position, delay_ms),
            Applied::Over => return,
        };
        let mut state = channel.lock();
        // If the partition has moved on, its next response corrects its position.
        if state.fetcher.position(&key) != Some(first.requested) {
            return;
        }
        state.fetcher.update_position(&key, position);
        if delay_ms > 0 {
            state.fetcher.delay(&key, now.monotonic.plus_ms(delay_ms));
        }
        if first.response.is_served() && first.response.high_watermark <= position.fetch_offset {
            state.behind.remove(&key);
            // The next fetch may admit this replica to the ISR, where producers wait for it.
            if state.throttled.remove(&key).is_some() {
                state.fetcher.delay(&key, now.monotonic.plus_ms(delay_ms));
            }
        }
        self.hold_while_syncing(channel, &mut state, key);
    }
}
