//! Decides over how many fetchers the partitions of one leader are spread, unless `num.replica.fetchers` is set (ADR 119).
//!
//! One fetcher answers a Produce to many partitions with one fetch, but uses one core at most. So the count doubles if a
//! channel is busy, and halves once no channel has needed it for [`MERGE_AFTER_MS`].

use std::ops::RangeInclusive;

use chronik_types::MonotonicMs;

/// A channel's load is measured over at least this time.
const PERIOD_MS: u64 = 200;
/// A channel is busy if it works for this part of a period.
const BUSY_DIVISOR: u64 = 2;
/// The count is needed while a channel works for this part of a period. Two channels below it are not busy together.
const NEEDED_DIVISOR: u64 = 8;
/// Longer than the pauses of a bursty producer.
const MERGE_AFTER_MS: u64 = 5_000;
/// The count does not grow for this long after a fetcher has failed. Each attempt delays producers, so the time doubles
/// while the failures follow each other within its maximum.
const RETRY_AFTER_MS: RangeInclusive<u64> = 5_000..=300_000;

/// The work of one channel in one period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    since: MonotonicMs,
    busy_ms: u64,
    bytes: u64,
}

impl Load {
    /// Begins a period.
    pub(super) fn new(since: MonotonicMs) -> Self {
        Self { since, busy_ms: 0, bytes: 0 }
    }

    /// Adds a response.
    pub(super) fn add(&mut self, busy_ms: u64, bytes: u64) {
        self.busy_ms += busy_ms;
        self.bytes += bytes;
    }

    pub(super) fn is_complete(&self, now: MonotonicMs) -> bool {
        PERIOD_MS <= now.since_ms(self.since)
    }

    /// The measured time misses the leader's work and transfers below a millisecond, so the bytes give a lower bound.
    fn work_ms(&self, bytes_per_ms: u64) -> u64 {
        self.busy_ms.max(self.bytes / bytes_per_ms.max(1))
    }
}

/// The number of fetchers that one leader's load requires.
#[derive(Debug)]
pub(super) struct Spread {
    count: u8,
    /// A period that began earlier does not raise the count, because it may have measured a smaller one.
    grows_from: MonotonicMs,
    needed_at: MonotonicMs,
    /// When the wait after the last failure ends, and its length.
    retry: Option<(MonotonicMs, u64)>,
}

impl Default for Spread {
    fn default() -> Self {
        Self { count: 1, grows_from: MonotonicMs(0), needed_at: MonotonicMs(0), retry: None }
    }
}

impl Spread {
    pub(super) fn count(&self) -> u8 {
        self.count
    }

    /// Takes a channel's complete period. The count grows to `count_max` at most.
    pub(super) fn adapt(&mut self, now: MonotonicMs, load: Load, bytes_per_ms: u64, count_max: u8) {
        let (work_ms, period_ms) = (load.work_ms(bytes_per_ms), now.since_ms(load.since));
        if period_ms / NEEDED_DIVISOR <= work_ms {
            self.needed_at = now;
        }
        if period_ms / BUSY_DIVISOR <= work_ms && self.grows_from <= load.since && self.count < count_max {
            (self.count, self.grows_from) = (self.count.saturating_mul(2).min(count_max), now);
        } else if MERGE_AFTER_MS <= now.since_ms(self.needed_at) {
            (self.count, self.needed_at) = (self.count.div_ceil(2), now);
        }
    }

    /// Gives up a fetcher that fails, and those after it. The leader may have no connections left for them.
    pub(super) fn give_up(&mut self, now: MonotonicMs, fetcher: u8) {
        if !(1..self.count).contains(&fetcher) {
            return;
        }
        let wait_ms = match self.retry {
            Some((end, wait_ms)) if now < end => wait_ms,
            Some((end, wait_ms)) if now.since_ms(end) < *RETRY_AFTER_MS.end() => {
                (2 * wait_ms).min(*RETRY_AFTER_MS.end())
            }
            Some(_) | None => *RETRY_AFTER_MS.start(),
        };
        (self.count, self.grows_from) = (fetcher, now.plus_ms(wait_ms));
        self.retry = Some((self.grows_from, wait_ms));
    }
}
