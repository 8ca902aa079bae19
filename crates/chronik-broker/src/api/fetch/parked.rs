//! Parks a fetch until enough data is available.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::{Now, Offset};

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::fetch_session::FetchContext;
use crate::partition::{Proof, Subscriber, Subscription, Watcher};
use crate::waiting::Waiting;

use super::read::read_all;
use super::{FetchPlan, read_and_respond};

/// How often a fetch rereads while it parks, if data keeps arriving during the read.
const READS_MAX: usize = 4;

/// Counts the bytes that have become readable for a parked fetch.
struct Arrivals {
    needed_bytes: u64,
    counted_bytes: AtomicU64,
}

impl Arrivals {
    /// Adds newly readable bytes. Returns whether the fetch has enough.
    fn add(&self, bytes: u64) -> bool {
        let before = self.counted_bytes.fetch_add(bytes.min(u64::from(u32::MAX)), Ordering::AcqRel);
        bytes == u64::MAX || before.saturating_add(bytes) >= self.needed_bytes
    }

    /// Rereads to count the bytes that arrived before the watchers were registered, and returns whether the fetch has
    /// enough. `read` returns the byte count and whether it suffices, or `None` if the fetch has completed.
    fn count_missed(&self, mut read: impl FnMut() -> Option<(u64, bool)>) -> bool {
        for _ in 0..READS_MAX {
            let counted = self.counted_bytes.load(Ordering::Acquire);
            let Some((bytes, is_enough)) = read() else { return false };
            if is_enough {
                return true;
            }
            let all = counted.max(bytes);
            let replaced =
                self.counted_bytes.compare_exchange(counted, all, Ordering::AcqRel, Ordering::Acquire);
            // If the count changed, the read may or may not have included those bytes, so read again.
            if replaced.is_ok() {
                return false;
            }
        }
        // Data keeps arriving. Responding early is better than waiting for data that is already there.
        true
    }
}

/// A fetch that found fewer than `min_bytes`.
struct PendingFetch {
    context: RequestContext,
    plan: FetchPlan,
    watch: Watch,
}

/// The registration of a parked fetch. Dropping this unregisters the fetch.
struct Watch {
    id: u64,
    subscriber: Arc<Subscriber>,
    /// Empty for an incremental fetch, whose session has the subscriptions.
    subscriptions: Vec<Subscription>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.subscriber.unwatch(self.id);
    }
}

impl PendingFetch {
    /// Subscribes a fetch without a session to its partitions. Returns whether any changed since it saw `seen_ends`.
    fn subscribe(&mut self, seen_ends: &[Offset]) -> bool {
        let Self { plan, watch, .. } = self;
        let partitions = plan.targets.iter().filter_map(|target| target.partition.as_ref().ok());
        let mut has_changed = false;
        for ((partition, seen), slot) in partitions.zip(seen_ends).zip(0..) {
            watch.subscriptions.push(Subscription::new(partition, &watch.subscriber, slot));
            has_changed |= plan.limits.end_of(partition) != *seen
                || plan.limits.check_role(partition).is_err()
                || partition.may_be_deposed() && partition.check_leader(Proof::LeaseOrReplicas).is_err();
        }
        has_changed
    }
}

/// The watcher that partitions notify.
struct ParkedFetch {
    arrivals: Arrivals,
    waiting: Arc<Waiting<PendingFetch>>,
}

/// Parks a fetch that has found `found_bytes` so far, for at most `max_wait_ms`. `seen_ends` has the readable ends from
/// before that read, and is empty for an incremental fetch.
pub(super) fn park(
    broker: &Arc<Broker>,
    context: RequestContext,
    plan: FetchPlan,
    found_bytes: u64,
    seen_ends: &[Offset],
) {
    let now = context.now;
    let connection = Arc::clone(&context.connection);
    let deadline = now.monotonic.plus_ms(u64::try_from(plan.limits.max_wait_ms).unwrap_or(0));
    let deadline = connection.fetch_deadline(deadline);
    let arrivals = Arrivals {
        needed_bytes: u64::try_from(plan.limits.min_bytes).unwrap_or(0),
        counted_bytes: AtomicU64::new(found_bytes),
    };
    let subscriber = match &plan.session {
        FetchContext::Incremental(session) => Arc::clone(session.lock().subscriber()),
        FetchContext::Sessionless | FetchContext::Full => {
            Subscriber::new(now.monotonic, plan.limits.reader())
        }
    };
    let download_waker = plan.limits.download_waker.clone();
    let pending =
        |id| PendingFetch { context, plan, watch: Watch { id, subscriber, subscriptions: Vec::new() } };
    let responding = Arc::clone(broker);
    let waiting =
        Waiting::new(&broker.cluster, Some(&connection), pending, move |pending: PendingFetch, now| {
            let PendingFetch { mut context, mut plan, watch } = pending;
            drop(watch);
            context.now = now;
            let broker = Arc::clone(&responding);
            Arc::clone(&context.connection).defer(move || {
                plan.add_changed();
                plan.reauthorize(&broker, &context);
                read_and_respond(&broker, context, &plan, deadline <= now.monotonic);
            });
        });
    let parked = Arc::new(ParkedFetch { arrivals, waiting });
    // The request's lock keeps another thread from completing the fetch while it is only partly registered.
    let has_missed_changes = parked.waiting.with_request(|pending| {
        let must_read =
            pending.watch.subscriber.watch(pending.watch.id, Arc::clone(&parked) as Arc<dyn Watcher>);
        pending.subscribe(seen_ends) || must_read
    });
    parked.waiting.park(deadline);
    let owes_high_watermark = || {
        parked.waiting.with_request(|pending| pending.plan.owes_high_watermark(now.monotonic)) == Some(true)
    };
    let watcher = Arc::clone(&parked) as Arc<dyn Watcher>;
    if broker.cluster.is_stopping()
        || download_waker.is_some_and(|waker| waker.watch(&watcher))
        || has_missed_changes == Some(true) && parked.has_enough()
        || owes_high_watermark()
    {
        parked.waiting.end(now);
    }
}

impl ParkedFetch {
    /// Returns whether the data that is readable now satisfies the fetch.
    fn has_enough(&self) -> bool {
        self.arrivals.count_missed(|| {
            let (limits, targets) = self.waiting.with_request(|PendingFetch { plan, .. }| {
                plan.add_changed();
                (plan.limits.clone(), plan.targets.clone())
            })?;
            // The read may wait for the disk, and producers and timers take the request's lock.
            let reading = read_all(&limits, &targets);
            Some((reading.bytes, reading.is_enough(&limits)))
        })
    }
}

impl Watcher for ParkedFetch {
    fn arrived(&self, bytes: u64) -> bool {
        self.arrivals.add(bytes)
    }

    fn wake(self: Arc<Self>, now: Now) {
        self.waiting.end(now);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::Arrivals;

    fn needs(needed_bytes: u64) -> Arrivals {
        Arrivals { needed_bytes, counted_bytes: AtomicU64::new(0) }
    }

    #[test]
    fn bytes_between_read_and_registration_are_counted() {
        let arrivals = needs(100);
        assert!(!arrivals.count_missed(|| Some((60, false))));
        assert!(!arrivals.add(39));
        assert!(arrivals.add(1));
    }

    #[test]
    fn bytes_arriving_during_a_reread_are_counted_once() {
        let arrivals = needs(100);
        let mut reads = [(60, Some(10)), (70, None)].into_iter();
        let read = || {
            let (bytes, interleaved) = reads.next().unwrap();
            if let Some(interleaved) = interleaved {
                assert!(!arrivals.add(interleaved));
            }
            Some((bytes, false))
        };
        assert!(!arrivals.count_missed(read));
        assert!(!arrivals.add(29));
        assert!(arrivals.add(1));
    }

    #[test]
    fn fetch_completes_if_data_arrives_during_every_reread() {
        let arrivals = needs(1 << 40);
        assert!(arrivals.count_missed(|| {
            arrivals.add(1);
            Some((1, false))
        }));
        assert!(!needs(1).count_missed(|| None));
    }
}
