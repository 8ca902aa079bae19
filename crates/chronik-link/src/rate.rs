//! One broker's share of a link's rate.

use chronik_types::MonotonicMs;

/// The idle time that counts toward the next fetch, so that the duration of a fetch is not lost.
const CREDIT_MS: u64 = 250;

/// Paces the fetches of one broker.
#[derive(Debug, Default)]
pub struct Rate {
    bytes_per_second: Option<u64>,
    spent_until_us: u64,
}

impl Rate {
    /// Divides a link's rate, which is 0 without a limit, among the brokers that lead its partitions.
    pub fn share(&mut self, bytes_per_second: u64, broker_count: usize) {
        self.bytes_per_second =
            (0 < bytes_per_second).then(|| (bytes_per_second / broker_count.max(1) as u64).max(1));
    }

    /// The largest response that keeps the traffic even.
    pub fn response_bytes_max(&self) -> u64 {
        self.bytes_per_second.map_or(u64::MAX, |rate| rate / 4)
    }

    /// Counts fetched bytes, and returns the milliseconds to wait.
    pub fn spend(&mut self, now: MonotonicMs, bytes: u64) -> u64 {
        let Some(rate) = self.bytes_per_second else { return 0 };
        let from_us = self.spent_until_us.max(now.0.saturating_sub(CREDIT_MS) * 1_000);
        self.spent_until_us = from_us.saturating_add(bytes.saturating_mul(1_000_000) / rate);
        (self.spent_until_us / 1_000).saturating_sub(now.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_wait_for_their_share_and_idle_time_is_not_saved_up() {
        let mut rate = Rate::default();
        assert_eq!(rate.spend(MonotonicMs(0), 9_000), 0);
        rate.share(3_000, 3);
        for (now, bytes, delay_ms) in
            [(1_000, 250, 0), (1_000, 500, 500), (1_200, 100, 400), (60_000, 1_000, 750)]
        {
            assert_eq!(rate.spend(MonotonicMs(now), bytes), delay_ms);
        }
    }
}
