//! The fetch window: how many bytes one request of a follower or a link asks for, per partition and in total (ADR 44).
//!
//! A channel receives one window per round trip, so 1 MiB at 30 ms is 33 MiB/s on any link. A limit doubles if a
//! response fills it and the channel spent much of the round waiting for the first byte. It halves with each response
//! once it has not been needed for [`SHRINK_AFTER_MS`].

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::MonotonicMs;

use crate::config::BrokerConfig;

/// No limit grows beyond this. The leader also applies its `fetch.max.bytes`.
const WINDOW_BYTES_MAX: u64 = 64 << 20;
/// The smallest share of the response limit that a fetcher starts with.
const SHARE_BYTES_MIN: u64 = 256 << 10;
/// A shorter wait cannot be distinguished from a tick of the clock.
const WAIT_MS_MIN: u64 = 2;
/// A limit grows while the wait is at least this part of a round.
const GROW_WAIT_DIVISOR: u64 = 4;
/// A limit is needed while the wait is at least this part of a round.
const KEEP_WAIT_DIVISOR: u64 = 16;
/// Longer than the pauses of a bursty producer.
const SHRINK_AFTER_MS: u64 = 2_000;

/// The measurements of one request and its response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Round {
    /// The most record bytes of one partition.
    pub(crate) partition_bytes: u64,
    /// The record bytes of all partitions.
    pub(crate) response_bytes: u64,
    /// From the request to the first byte of the response.
    pub(crate) wait_ms: u64,
    /// From the request until the response was applied.
    pub(crate) total_ms: u64,
}

/// The growth of one limit beyond its initial value.
#[derive(Debug, Default)]
struct Growth {
    bytes: u64,
    needed_at: MonotonicMs,
}

impl Growth {
    /// Returns the growth that is wanted after a round that used `used_bytes` of the limit.
    fn wanted(&mut self, now: MonotonicMs, initial_bytes: u64, used_bytes: u64, round: Round) -> u64 {
        let limit = initial_bytes + self.bytes;
        let has_waited =
            |divisor: u64| WAIT_MS_MIN <= round.wait_ms && round.total_ms / divisor <= round.wait_ms;
        if limit / 4 < used_bytes && has_waited(KEEP_WAIT_DIVISOR) {
            self.needed_at = now;
        }
        // Responses hold whole batches, so one that is more than half full may have had no space for the next batch.
        let wanted = if limit / 2 < used_bytes && has_waited(GROW_WAIT_DIVISOR) {
            limit * 2
        } else if SHRINK_AFTER_MS <= now.since_ms(self.needed_at) {
            limit / 2
        } else {
            limit
        };
        wanted.min(WINDOW_BYTES_MAX).saturating_sub(initial_bytes)
    }
}

/// The window of one channel, or of one of a link's fetchers.
#[derive(Debug, Default)]
pub(crate) struct Window {
    partition: Growth,
    response: Growth,
}

/// Sizes all windows within one memory budget.
#[derive(Debug)]
pub(crate) struct Windows {
    partition_bytes: u64,
    is_partition_fixed: bool,
    response_bytes: u64,
    /// The bytes by which response limits may still grow. `None` if they are fixed.
    free_bytes: Option<AtomicU64>,
}

impl Windows {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self {
            partition_bytes: config.replica_fetch_max_bytes.unsigned_abs().into(),
            is_partition_fixed: !config.replica_fetch_max_bytes_grows,
            response_bytes: config.replica_fetch_response_max_bytes.unsigned_abs().into(),
            free_bytes: config.replica_fetch_growth_bytes_max.map(AtomicU64::new),
        }
    }

    /// The fetchers of a leader share the initial limit, so that more fetchers need no more memory.
    pub(super) fn initial_response_bytes(&self, fetcher_count: u8) -> u64 {
        let share_count = if self.free_bytes.is_some() { fetcher_count } else { 1 };
        (self.response_bytes / u64::from(share_count)).max(SHARE_BYTES_MIN).min(self.response_bytes)
    }

    /// Returns the limit per partition and the limit of the response, which starts at `initial_bytes`.
    pub(crate) fn limits(&self, window: &Window, initial_bytes: u64) -> [i32; 2] {
        let response_bytes = initial_bytes + window.response.bytes;
        [self.partition_bytes + window.partition.bytes, response_bytes]
            .map(|bytes| i32::try_from(bytes).unwrap_or(i32::MAX))
    }

    /// Returns whether a response is too small for its timing to affect any window.
    pub(super) fn is_small(&self, response_bytes: u64) -> bool {
        response_bytes <= self.partition_bytes.min(self.response_bytes).min(SHARE_BYTES_MIN) / 4
    }

    /// Returns how long a round kept its channel from fetching more. That includes the wait if the response has filled a
    /// limit that cannot grow.
    pub(super) fn busy_ms(&self, round: Round) -> u64 {
        let is_full = self.free_bytes.is_none() && self.response_bytes / 2 < round.response_bytes;
        round.total_ms.saturating_sub(if is_full { 0 } else { round.wait_ms })
    }

    /// Grows or shrinks a window after a round.
    pub(crate) fn adapt(&self, now: MonotonicMs, window: &mut Window, initial_bytes: u64, round: Round) {
        if !self.is_partition_fixed {
            window.partition.bytes =
                window.partition.wanted(now, self.partition_bytes, round.partition_bytes, round);
        }
        let wanted = window.response.wanted(now, initial_bytes, round.response_bytes, round);
        self.resize(&mut window.response, wanted);
    }

    /// Returns a window to its initial size.
    pub(crate) fn reset(&self, window: &mut Window) {
        window.partition.bytes = 0;
        self.resize(&mut window.response, 0);
    }

    /// Sets the growth of a response limit, as far as the budget allows.
    fn resize(&self, growth: &mut Growth, wanted: u64) {
        let Some(free_bytes) = self.free_bytes.as_ref().filter(|_| wanted != growth.bytes) else { return };
        let take = |free: u64| Some((free + growth.bytes).saturating_sub(wanted));
        let (Ok(free) | Err(free)) = free_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        growth.bytes = wanted.min(free + growth.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limits in MiB after one partition has filled ten responses.
    fn fill(windows: &Windows, window: &mut Window, wait_ms: u64, ms_per_mib: u64) -> [i32; 2] {
        let initial_bytes = windows.initial_response_bytes(2);
        for _ in 0..10 {
            let [partition, response] = windows.limits(window, initial_bytes);
            let bytes = u64::from(partition.min(response).unsigned_abs());
            let total_ms = wait_ms + (bytes >> 20) * ms_per_mib;
            let round = Round { partition_bytes: bytes, response_bytes: bytes, wait_ms, total_ms };
            windows.adapt(MonotonicMs(0), window, initial_bytes, round);
        }
        windows.limits(window, initial_bytes).map(|bytes| bytes >> 20)
    }

    #[test]
    fn window_grows_only_while_the_round_trip_is_the_bottleneck() {
        let filled = |wait_ms, ms_per_mib| {
            fill(&Windows::new(&BrokerConfig::default()), &mut Window::default(), wait_ms, ms_per_mib)
        };
        assert_eq!(filled(1, 1), [1, 5], "a nearby leader");
        assert_eq!(filled(30, 100), [1, 5], "a slow link");
        assert_eq!(filled(30, 10), [16, 20]);
        assert_eq!(filled(30, 1), [64, 64]);
    }

    #[test]
    fn windows_share_one_budget() {
        let windows = Windows::new(&BrokerConfig::default());
        let (mut first, mut second) = (Window::default(), Window::default());
        assert_eq!(fill(&windows, &mut first, 30, 0)[1] + fill(&windows, &mut second, 30, 0)[1], 10 + 64);
        windows.reset(&mut first);
        assert_eq!(fill(&windows, &mut second, 30, 0), [64, 64]);
    }

    #[test]
    fn explicit_limits_are_kept() {
        let mut config = BrokerConfig { replica_fetch_growth_bytes_max: None, ..BrokerConfig::default() };
        assert_eq!(fill(&Windows::new(&config), &mut Window::default(), 30, 0)[1], 10);
        config.replica_fetch_max_bytes_grows = false;
        assert_eq!(fill(&Windows::new(&config), &mut Window::default(), 30, 0), [1, 10]);
    }
}
