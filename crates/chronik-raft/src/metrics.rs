//! A Raft node's metrics.

/// The upper bounds of [`LatencyHistogram`]'s buckets, in milliseconds. One more bucket holds larger values.
pub const LATENCY_BUCKETS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];

/// A node's gauges, and its counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftMetrics {
    /// The elections that it has started, including pre-votes.
    pub elections_started_count: u64,
    /// How often it has become leader.
    pub elections_won_count: u64,
    /// Its own proposals that have not completed.
    pub proposals_in_flight_count: usize,
    /// The time until its own proposals were applied locally, including rejected ones.
    pub proposal_latency_ms: LatencyHistogram,
    /// The snapshots that it has written.
    pub snapshots_written_count: u64,
    /// The snapshots that it has received and installed.
    pub snapshots_installed_count: u64,
    /// The size of its log on disk, excluding the snapshot.
    pub log_bytes: u64,
}

/// A non-cumulative histogram of durations, with the buckets of [`LATENCY_BUCKETS_MS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// One count per bound, and one for larger values.
    pub counts: [u64; LATENCY_BUCKETS_MS.len() + 1],
    /// The sum of all durations.
    pub sum_ms: u64,
}

impl LatencyHistogram {
    pub(crate) fn record(&mut self, latency_ms: u64) {
        let bucket = LATENCY_BUCKETS_MS.partition_point(|bound_ms| *bound_ms < latency_ms);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count = count.saturating_add(1);
        }
        self.sum_ms = self.sum_ms.saturating_add(latency_ms);
    }

    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_their_buckets() {
        let mut histogram = LatencyHistogram::default();
        for latency_ms in [0, 1, 2, 3, 5, 5_000, 5_001] {
            histogram.record(latency_ms);
        }
        assert_eq!(histogram.counts[..3], [2, 1, 2]);
        assert_eq!(histogram.counts[11..], [1, 1]);
        assert_eq!((histogram.count(), histogram.sum_ms), (7, 10_012));
    }
}
