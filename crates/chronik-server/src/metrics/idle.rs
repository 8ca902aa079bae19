//! The idle ratio of the network threads.

use std::fmt;
use std::time::Duration;

use chronik_net::blocking::SPARE_THREADS;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;
use tokio::runtime::RuntimeMetrics;

use super::exposition::Exposition;

/// The minimum measurement window, since two scrapers may arrive back to back.
const WINDOW_MIN: Duration = Duration::from_secs(1);

/// The network runtime, and its reading at the last scrape.
#[derive(Debug)]
pub(super) struct Idle {
    runtime: RuntimeMetrics,
    last: Mutex<Reading>,
}

#[derive(Debug)]
struct Reading {
    at: MonotonicMs,
    /// The mean busy time of the threads since startup.
    busy: Duration,
    idle_share: f64,
}

impl Idle {
    pub(super) const fn new(runtime: RuntimeMetrics, now: MonotonicMs) -> Self {
        Self { runtime, last: Mutex::new(Reading { at: now, busy: Duration::ZERO, idle_share: 1.0 }) }
    }

    pub(super) fn collect(&self, into: &mut Exposition<'_>, now: MonotonicMs) -> fmt::Result {
        let mut last = self.last.lock();
        let window = Duration::from_millis(now.since_ms(last.at));
        if window >= WINDOW_MIN {
            let count = self.runtime.num_workers();
            let sum: Duration =
                (0..count).map(|worker| self.runtime.worker_total_busy_duration(worker)).sum();
            let busy = sum / u32::try_from(count.saturating_sub(SPARE_THREADS)).unwrap_or(u32::MAX).max(1);
            let idle_share = window.saturating_sub(busy.saturating_sub(last.busy)).div_duration_f64(window);
            *last = Reading { at: now, busy, idle_share };
        }
        // Kafka has separate network and request handler pools; here the network threads do both jobs.
        let help = "Share of time since the last scrape in which the network threads were idle, from 0 to 1.";
        into.gauge("kafka_network_socketserver_networkprocessoravgidle_percent", help, last.idle_share)?;
        into.gauge(
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
            help,
            last.idle_share,
        )
    }
}
