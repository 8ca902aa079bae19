//! Request and connection counters.
//!
//! Each thread updates its own shard, so that threads do not contend for cache lines; a scrape sums the shards.
//! Counting one request takes a few relaxed additions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chronik_broker::Connection;
use chronik_disk::{SHARD_COUNT, thread_shard};
use parking_lot::Mutex;

/// API keys below this are counted separately; Kafka's go up to 93. All unknown ones share one counter.
pub const API_KEYS_MAX: usize = 128;
/// The keys of Chronik's own APIs, which are also counted separately.
pub const OWN_API_KEYS: std::ops::Range<i16> = 32_000..32_019;

/// The position of an API's counters.
fn position_of(api_key: i16) -> usize {
    if OWN_API_KEYS.contains(&api_key) {
        API_KEYS_MAX + 1 + usize::from(api_key.abs_diff(OWN_API_KEYS.start))
    } else {
        usize::try_from(api_key).unwrap_or(API_KEYS_MAX).min(API_KEYS_MAX)
    }
}

/// The upper bounds of the latency histogram's buckets, in microseconds. One more bucket holds the rest.
pub const LATENCY_BOUNDS_US: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000,
];

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With a response, or without one if none is due.
    Completed,
    /// The request caused its connection to be closed.
    Closed,
}

#[derive(Debug, Default)]
struct ApiCounters {
    requests: AtomicU64,
    closed: AtomicU64,
    request_bytes: AtomicU64,
    response_bytes: AtomicU64,
    latency_us: AtomicU64,
    classes: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
}

/// The statistics of one API since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApiStats {
    /// Completed requests.
    pub requests: u64,
    /// Requests that caused their connection to be closed.
    pub closed: u64,
    /// Bytes of all requests.
    pub request_bytes: u64,
    /// Bytes of all responses.
    pub response_bytes: u64,
    /// The sum of all latencies, from complete request to complete response, in microseconds.
    pub latency_us: u64,
    /// The non-cumulative request count per bucket of [`LATENCY_BOUNDS_US`]. The last entry counts requests above all
    /// bounds.
    pub buckets: [u64; LATENCY_BOUNDS_US.len() + 1],
}

/// The counters of all connections.
#[derive(Debug)]
pub struct RequestStats {
    shards: Vec<Box<[ApiCounters]>>,
    connections_accepted: AtomicU64,
    connections_refused: AtomicU64,
    open: Mutex<Open>,
}

/// The open client connections, and some that have closed recently.
#[derive(Debug, Default)]
struct Open {
    connections: Vec<Weak<Connection>>,
    /// The length at which closed connections are pruned.
    prune_at_count: usize,
}

impl RequestStats {
    /// Creates counters sharded for about `thread_count` threads.
    pub fn new(thread_count: usize) -> Self {
        let shard = || (0..=API_KEYS_MAX + OWN_API_KEYS.len()).map(|_| ApiCounters::default()).collect();
        Self {
            shards: (0..thread_count.clamp(1, SHARD_COUNT)).map(|_| shard()).collect(),
            connections_accepted: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            open: Mutex::default(),
        }
    }

    /// Records a completed request.
    pub fn ended(
        &self,
        api_key: i16,
        outcome: Outcome,
        latency: Duration,
        request_bytes: u64,
        response_bytes: u64,
    ) {
        let at = position_of(api_key);
        let shard = self.shards.get(thread_shard() % self.shards.len());
        let Some(counters) = shard.and_then(|shard| shard.get(at)) else { return };
        let add = |counter: &AtomicU64, count| {
            counter.fetch_add(count, Ordering::Relaxed);
        };
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        add(&counters.requests, 1);
        if outcome == Outcome::Closed {
            add(&counters.closed, 1);
        }
        add(&counters.request_bytes, request_bytes);
        add(&counters.response_bytes, response_bytes);
        add(&counters.latency_us, latency_us);
        let class = LATENCY_BOUNDS_US.partition_point(|bound| *bound < latency_us);
        if let Some(class) = counters.classes.get(class) {
            add(class, 1);
        }
    }

    /// Counts an accepted connection.
    pub fn accepted(&self) {
        self.connections_accepted.fetch_add(1, Ordering::Relaxed);
    }

    /// Tracks a connection until it closes.
    pub fn opened(&self, connection: &Arc<Connection>) {
        let mut open = self.open.lock();
        if open.connections.len() >= open.prune_at_count {
            open.connections.retain(|connection| connection.strong_count() > 0);
            open.prune_at_count = open.connections.len() * 2 + 64;
        }
        open.connections.push(Arc::downgrade(connection));
    }

    /// The open client connections.
    pub fn open(&self) -> Vec<Arc<Connection>> {
        // A request in flight keeps its closed connection alive.
        let open = self.open.lock();
        open.connections
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|connection| !connection.is_closed())
            .collect()
    }

    /// Counts a rejected connection.
    pub fn refused(&self) {
        self.connections_refused.fetch_add(1, Ordering::Relaxed);
    }

    /// The numbers of accepted and of rejected connections.
    pub fn connections(&self) -> (u64, u64) {
        (self.connections_accepted.load(Ordering::Relaxed), self.connections_refused.load(Ordering::Relaxed))
    }

    /// The statistics of an API. `None` selects the shared counter for unknown keys.
    pub fn of(&self, api_key: Option<i16>) -> ApiStats {
        let at = api_key.map_or(API_KEYS_MAX, position_of);
        let mut sum = ApiStats::default();
        for counters in self.shards.iter().filter_map(|shard| shard.get(at)) {
            let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
            sum.requests += read(&counters.requests);
            sum.closed += read(&counters.closed);
            sum.request_bytes += read(&counters.request_bytes);
            sum.response_bytes += read(&counters.response_bytes);
            sum.latency_us = sum.latency_us.saturating_add(read(&counters.latency_us));
            for (into, class) in sum.buckets.iter_mut().zip(&counters.classes) {
                *into += read(class);
            }
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_is_not_listed_while_its_request_is_in_flight() {
        let (stats, address) = (RequestStats::new(1), "127.0.0.1:9092".parse().expect("an address"));
        let connection = Arc::new(Connection::new(chronik_broker::ConnectionId(1), address, address));
        stats.opened(&connection);
        assert_eq!(stats.open().len(), 1);
        connection.mark_closed();
        assert_eq!(stats.open().len(), 0);
    }

    #[test]
    fn counts_from_all_threads_are_summed() {
        let stats = RequestStats::new(3);
        std::thread::scope(|scope| {
            for _ in 0..5 {
                scope.spawn(|| {
                    for _ in 0..100 {
                        stats.ended(0, Outcome::Completed, Duration::from_micros(300), 10, 20);
                    }
                });
            }
        });
        let produce = stats.of(Some(0));
        assert_eq!((produce.requests, produce.closed), (500, 0));
        assert_eq!((produce.request_bytes, produce.response_bytes), (5_000, 10_000));
        assert_eq!(produce.latency_us, 150_000);
        assert_eq!(produce.buckets[2], 500);
        assert_eq!(stats.of(Some(1)), ApiStats::default());
    }

    #[test]
    fn a_latency_falls_into_the_first_bucket_that_covers_it() {
        let stats = RequestStats::new(1);
        for (us, class) in [(0, 0), (100, 0), (101, 1), (10_000_000, 14), (10_000_001, 15), (u64::MAX, 15)] {
            let before = stats.of(Some(3)).buckets[class];
            stats.ended(3, Outcome::Completed, Duration::from_micros(us), 0, 0);
            assert_eq!(stats.of(Some(3)).buckets[class], before + 1, "{us}");
        }
    }

    #[test]
    fn unknown_api_keys_share_one_counter() {
        let stats = RequestStats::new(1);
        for key in [i16::MIN, -1, i16::try_from(API_KEYS_MAX).unwrap(), i16::MAX] {
            stats.ended(key, Outcome::Closed, Duration::ZERO, 1, 0);
        }
        for key in OWN_API_KEYS {
            stats.ended(key, Outcome::Completed, Duration::ZERO, 1, 0);
            assert_eq!(stats.of(Some(key)).requests, 1);
        }
        assert_eq!((stats.of(None).requests, stats.of(None).closed), (4, 4));
    }
}
