//! Holds partitions back during their disk syncs, while the channel keeps fetching the others (ADR 44).
//!
//! The first request after a sync acknowledges the records, and a parked request cannot be recalled. So a channel with
//! held partitions lets the leader park its requests only briefly.

use std::sync::Arc;

use chronik_types::MonotonicMs;

use super::ChannelState;
use crate::replication::{Channel, Key, ReplicaFetchers};

/// How long a request with nothing to acknowledge waits for syncs that have just started. A fast disk finishes in
/// that time, which saves a parked request.
const LINGER_MS: u64 = 1;
/// A request is parked for at most this part of the newest sync's age. That bounds the delay of an acknowledgement
/// relative to its sync, and a sync that hangs causes few requests.
const SYNC_AGE_DIVISOR: u64 = 8;

impl ChannelState {
    /// Lets the next request wait for the syncs of a response that arrived at `received_at`.
    pub(super) fn linger_for_syncs(&mut self, now: MonotonicMs, received_at: MonotonicMs) {
        let lingers =
            self.fetcher.has_held() && received_at <= self.held_at && !self.fetcher.has_unsent_position();
        self.linger_until = now.plus_ms(if lingers { LINGER_MS } else { 0 });
    }

    /// Returns the earliest time for the next request, if partitions are held.
    pub(super) fn lingers_until(&self) -> Option<MonotonicMs> {
        self.fetcher.has_held().then_some(self.linger_until)
    }

    /// Returns how long the leader may park a request, if partitions are held.
    pub(super) fn held_wait_ms_max(&self, now: MonotonicMs) -> Option<i32> {
        let wait_ms = (now.since_ms(self.held_at) / SYNC_AGE_DIVISOR).max(1);
        i32::try_from(wait_ms).ok().filter(|_| self.fetcher.has_held())
    }
}

impl ReplicaFetchers {
    /// Holds a partition until its syncs finish, or releases it if it has none. Call it before unlocking a channel in
    /// which the partition has a new position.
    pub(in crate::replication) fn hold_while_syncing(
        self: &Arc<Self>,
        channel: &Channel,
        state: &mut ChannelState,
        key: Key,
    ) {
        // A partition keeps one callback, which belongs to the channel that fetches it.
        if state.fetcher.position(&key).is_none() {
            return;
        }
        let is_held = self.partitions.get(key.0, key.1).is_some_and(|partition| {
            let (fetchers, channel) = (Arc::downgrade(self), channel.clone());
            partition.wait_for_syncs(move || {
                if let Some(fetchers) = fetchers.upgrade() {
                    let first_records = channel.lock().first_records.remove(&key);
                    if let Some(first) = first_records {
                        fetchers.apply_first_records(&channel, key, &first);
                    }
                    fetchers.hold_while_syncing(&channel, &mut channel.lock(), key);
                    fetchers.send_next(fetchers.cluster.clock.now(), &channel);
                }
            })
        });
        state.fetcher.set_held(&key, is_held);
        if is_held {
            state.held_at = self.cluster.clock.now().monotonic;
        } else {
            state.first_records.remove(&key);
        }
    }
}
