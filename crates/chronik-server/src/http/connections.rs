//! Limits the connections of an HTTP port, and the memory of their bodies.
//!
//! At either limit, the connection that has waited longest for its client is closed, so idle and slow clients cannot
//! keep others out. A connection whose request is in the broker is never closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use chronik_net::Clock;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::metrics::RegistryPortStats;

/// How long a client may take for the next step: to send a request, or to read a response. It exceeds the idle timeout
/// of common load balancers, which must be the first to close.
const WAIT_MS_MAX: u64 = 120_000;
/// How often a client at the connection limit checks for a connection to close.
const RETRY_MS: u64 = 20;
/// Bodies up to this size do not count toward the memory limit. The connection limit bounds their sum.
pub(super) const SMALL_BYTES_MAX: usize = 16 << 10;

/// The open connections.
#[derive(Debug)]
pub(super) struct Connections {
    clock: Clock,
    permits: Arc<Semaphore>,
    /// How long a connection may wait for its client before it can be closed for another.
    grace_ms: u64,
    buffered_bytes_max: usize,
    /// The connections that have not been evicted, by id.
    open: Mutex<BTreeMap<u64, Arc<Activity>>>,
    next_id: AtomicU64,
    /// The clients that wait for a permit.
    waiting_count: AtomicUsize,
    stats: Arc<RegistryPortStats>,
}

/// What a connection is doing.
#[derive(Debug, Default)]
struct Activity {
    /// Since when it has waited for its client; `None` while the broker has its request.
    waits_since: Mutex<Option<MonotonicMs>>,
    buffered_bytes: AtomicUsize,
    evicted: Notify,
}

/// A connection's share of the limits.
#[derive(Debug)]
pub(super) struct Slot {
    all: Arc<Connections>,
    id: u64,
    activity: Arc<Activity>,
    _permit: OwnedSemaphorePermit,
}

/// Memory that counts toward the limit until this is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    activity: Arc<Activity>,
    bytes: usize,
}

impl Connections {
    pub(super) fn new(
        clock: Clock,
        count_max: usize,
        grace_ms: u64,
        buffered_bytes_max: usize,
        stats: Arc<RegistryPortStats>,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            permits: Arc::new(Semaphore::new(count_max)),
            grace_ms,
            buffered_bytes_max,
            open: Mutex::default(),
            next_id: AtomicU64::new(0),
            waiting_count: AtomicUsize::new(0),
            stats,
        })
    }

    /// Waits until there is a slot for a new connection.
    pub(super) async fn admit(self: &Arc<Self>) -> Slot {
        self.waiting_count.fetch_add(1, Relaxed);
        let permit = loop {
            if self.permits.available_permits() == 0 {
                self.evict(|_| true);
            }
            let acquiring = Arc::clone(&self.permits).acquire_owned();
            if let Ok(Ok(permit)) = timeout(Duration::from_millis(RETRY_MS), acquiring).await {
                break permit;
            }
        };
        self.waiting_count.fetch_sub(1, Relaxed);
        let id = self.next_id.fetch_add(1, Relaxed);
        let slot = Slot { all: Arc::clone(self), id, activity: Arc::default(), _permit: permit };
        slot.wait_for_client();
        self.open.lock().insert(id, Arc::clone(&slot.activity));
        self.stats.connections.fetch_add(1, Relaxed);
        slot
    }

    /// Closes the candidate that has waited longest for its client. Returns whether there was one.
    fn evict(&self, is_candidate: impl Fn(&Activity) -> bool) -> bool {
        let (now, mut open) = (self.clock.monotonic(), self.open.lock());
        let candidates = open.iter().filter(|(_, activity)| is_candidate(activity));
        let oldest =
            candidates.filter_map(|(id, activity)| Some(((*activity.waits_since.lock())?, *id))).min();
        let oldest = oldest.filter(|(since, _)| self.grace_ms <= now.since_ms(*since));
        let Some(activity) = oldest.and_then(|(_, id)| open.remove(&id)) else { return false };
        activity.evicted.notify_one();
        self.stats.evictions.fetch_add(1, Relaxed);
        true
    }

    fn buffered_bytes(&self) -> usize {
        self.open.lock().values().map(|activity| activity.buffered_bytes.load(Relaxed)).sum()
    }
}

impl Slot {
    /// Starts a step that depends on the client.
    pub(super) fn wait_for_client(&self) {
        *self.activity.waits_since.lock() = Some(self.all.clock.monotonic());
    }

    /// Starts a step that depends on the broker.
    pub(super) fn wait_for_broker(&self) {
        *self.activity.waits_since.lock() = None;
    }

    /// Whether another client waits for a slot.
    pub(super) fn is_wanted(&self) -> bool {
        self.all.waiting_count.load(Relaxed) != 0
    }

    /// Reserves memory. Returns `None` if other connections use all of it and make progress. The last reservation may
    /// exceed the limit, so that a response of any size can be sent.
    pub(super) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let is_other_holder = |activity: &Activity| {
            activity.buffered_bytes.load(Relaxed) != 0 && !std::ptr::eq(activity, Arc::as_ptr(&self.activity))
        };
        while self.all.buffered_bytes_max <= self.all.buffered_bytes() {
            if !self.all.evict(is_other_holder) {
                return None;
            }
        }
        self.activity.buffered_bytes.fetch_add(bytes, Relaxed);
        Some(Reservation { activity: Arc::clone(&self.activity), bytes })
    }

    /// Completes when the connection is evicted. That cannot happen once this slot is dropped.
    pub(super) fn evicted(&self) -> impl Future<Output = ()> + use<> {
        let activity = Arc::clone(&self.activity);
        async move { activity.evicted.notified().await }
    }

    /// Completes when the connection must close: it was evicted, or its client has taken too long.
    pub(super) async fn expired(&self) {
        let timed_out = async {
            loop {
                let since = *self.activity.waits_since.lock();
                let waited_ms = since.map_or(0, |since| self.all.clock.monotonic().since_ms(since));
                if WAIT_MS_MAX <= waited_ms {
                    break;
                }
                sleep(Duration::from_millis(WAIT_MS_MAX - waited_ms)).await;
            }
        };
        tokio::select! {
            () = self.evicted() => {}
            () = timed_out => {}
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.all.open.lock().remove(&self.id);
        self.all.stats.connections.fetch_sub(1, Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.activity.buffered_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
