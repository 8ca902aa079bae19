//! Parks a fetch until enough data is available.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::Now;

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::partition::{Partition, Watcher};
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
    watches: Watches,
}

/// The partitions that a parked fetch watches. Dropping this unregisters the fetch.
struct Watches {
    id: u64,
    partitions: Vec<Arc<Partition>>,
}

impl Drop for Watches {
    fn drop(&mut self) {
        for partition in &self.partitions {
            partition.unwatch(self.id);
        }
    }
}

/// The watcher that partitions notify.
struct ParkedFetch {
    arrivals: Arrivals,
    waiting: Arc<Waiting<PendingFetch>>,
}

/// Parks a fetch that has found `found_bytes` so far, for at most `max_wait_ms`.
pub(super) fn park(broker: &Arc<Broker>, context: RequestContext, plan: FetchPlan, found_bytes: u64) {
    let now = context.now;
    let limits = plan.limits.clone();
    let connection = Arc::clone(&context.connection);
    let deadline = now.monotonic.plus_ms(u64::try_from(limits.max_wait_ms).unwrap_or(0));
    let seen: Vec<(Arc<Partition>, i64)> = plan
        .targets
        .iter()
        .zip(&plan.seen_ends)
        .filter_map(|(target, seen)| target.partition.as_ref().ok().map(|found| (Arc::clone(found), *seen)))
        .collect();
    let partitions = || seen.iter().map(|(partition, _)| Arc::clone(partition)).collect();
    let mut own_id = 0;
    let pending = |id| {
        own_id = id;
        PendingFetch { context, plan, watches: Watches { id, partitions: partitions() } }
    };
    let responding = Arc::clone(broker);
    let waiting =
        Waiting::new(&broker.cluster, Some(&connection), pending, move |pending: PendingFetch, now| {
            let PendingFetch { mut context, mut plan, watches } = pending;
            drop(watches);
            context.now = now;
            plan.reauthorize(&responding, &context);
            read_and_respond(&responding, context, &plan, deadline <= now.monotonic);
        });
    let parked = Arc::new(ParkedFetch {
        arrivals: Arrivals {
            needed_bytes: u64::try_from(limits.min_bytes).unwrap_or(0),
            counted_bytes: AtomicU64::new(found_bytes),
        },
        waiting,
    });
    for (partition, _) in &seen {
        let watcher = || Arc::clone(&parked) as Arc<dyn Watcher>;
        if limits.replica.is_some() {
            partition.watch_appends(own_id, watcher());
        }
        if limits.replica.is_none_or(|replica| partition.may_have_readers(now.monotonic, replica.node)) {
            partition.watch(own_id, limits.isolation, watcher());
        }
    }
    parked.waiting.park(deadline);
    // Appends between the read and the registration notified no watcher, so check for them now.
    let has_moved = seen.iter().any(|(partition, seen)| {
        limits.end_of(partition).get() != *seen
            || limits.check_role(partition).is_err()
            || partition.may_be_deposed()
    });
    let owes_high_watermark = || {
        parked
            .waiting
            .with_request(|pending| pending.plan.owes_high_watermark(now.monotonic))
            .unwrap_or(false)
    };
    if broker.cluster.is_stopping() || has_moved && parked.has_enough() || owes_high_watermark() {
        parked.waiting.end(now);
    }
    if parked.waiting.is_over() {
        // Another thread may have completed the fetch during registration. Remove the watchers added after that.
        drop(Watches { id: own_id, partitions: partitions() });
    }
}

impl ParkedFetch {
    /// Returns whether the data that is readable now satisfies the fetch.
    fn has_enough(&self) -> bool {
        self.arrivals.count_missed(|| {
            self.waiting.with_request(|PendingFetch { plan, .. }| {
                let reading = read_all(&plan.limits, &plan.targets);
                (reading.bytes, reading.is_enough(&plan.limits))
            })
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
