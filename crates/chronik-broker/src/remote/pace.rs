//! Limits the rate of uploads or of remote reads to a broker config.

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use crate::cluster::Cluster;

/// A rate limit.
pub(super) struct Pace {
    config_name: &'static str,
    /// The rate when bytes were last counted, and the time in microseconds until which they use it up.
    spent: Mutex<(u64, u64)>,
}

impl Pace {
    pub(super) fn new(config_name: &'static str) -> Self {
        Self { config_name, spent: Mutex::default() }
    }

    fn bytes_per_second(&self, cluster: &Cluster) -> u64 {
        let rate = cluster.configs.values().get(self.config_name).and_then(|value| value.parse().ok());
        rate.unwrap_or(u64::MAX).max(1)
    }

    /// Counts transferred bytes.
    pub(super) fn spend(&self, cluster: &Cluster, now: MonotonicMs, bytes: u64) {
        let rate = self.bytes_per_second(cluster);
        let mut spent = self.spent.lock();
        let from_us = if spent.0 == rate { spent.1 } else { 0 }.max(now.0.saturating_mul(1_000));
        *spent = (rate, from_us.saturating_add(bytes.saturating_mul(1_000_000) / rate));
    }

    /// How long the next transfer has to wait. A change of the rate ends the wait.
    pub(super) fn delay_ms(&self, cluster: &Cluster, now: MonotonicMs) -> u64 {
        let (rate, until_us) = *self.spent.lock();
        let delay_ms = (until_us / 1_000).saturating_sub(now.0);
        if 0 < delay_ms && rate == self.bytes_per_second(cluster) { delay_ms } else { 0 }
    }
}
