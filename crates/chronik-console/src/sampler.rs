//! Samples the plots' values while no page is open, so that a page opens with the history of the last hour.

use std::sync::{Arc, Weak};
use std::time::Duration;

use chronik_client::Deadline;

use crate::collector::Collector;

/// The interval between samples of a small cluster.
const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// The interval per partition or committed offset, which keeps the CPU usage independent of the cluster's size: 10
/// minutes for 10,000 of each.
const INTERVAL_PER_ENTRY: Duration = Duration::from_millis(30);
/// The interval after a failure. It is long because nodes may log every attempt.
const RETRY_INTERVAL: Duration = Duration::from_mins(5);

/// Returns the sampling interval for a cluster with this many partitions and committed offsets.
pub(crate) fn interval(entry_count: usize) -> Duration {
    INTERVAL_PER_ENTRY.saturating_mul(u32::try_from(entry_count).unwrap_or(u32::MAX)).max(INTERVAL_MIN)
}

/// Starts the thread, which ends with the collector. Returns whether it runs.
pub(crate) fn start(collector: &Arc<Collector>) -> bool {
    let collector = Arc::downgrade(collector);
    std::thread::Builder::new().name("plot-sampler".to_owned()).spawn(move || run(&collector)).is_ok()
}

fn run(collector: &Weak<Collector>) {
    let mut pause = INTERVAL_MIN;
    loop {
        Deadline::after(Duration::MAX).pause(pause);
        let Some(collector) = collector.upgrade() else { return };
        pause = collector.sample().unwrap_or(RETRY_INTERVAL);
    }
}
