//! Parks a share fetch until a log has new records, or a share partition has records available again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::Now;

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::share_settings::ShareSettings;
use crate::partition::{Proof, Reader, Subscriber, Subscription, Watcher};
use crate::shares::ShareLeader;
use crate::shares::read::readable_end;
use crate::waiting::Waiting;

use super::{Awaited, Plan, read_and_respond};

/// The registrations of a parked fetch. Dropping this removes them.
struct Watch {
    id: u64,
    subscriber: Arc<Subscriber>,
    subscriptions: Vec<Subscription>,
    leaders: Vec<Arc<ShareLeader>>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.subscriber.unwatch(self.id);
        for leader in &self.leaders {
            leader.unwatch(self.id);
        }
    }
}

struct ParkedFetch {
    waiting: Arc<Waiting<(RequestContext, Plan, Watch)>>,
    /// The bytes that must still arrive.
    missing_bytes: AtomicU64,
}

impl Watcher for ParkedFetch {
    fn arrived(&self, bytes: u64) -> bool {
        let before = self
            .missing_bytes
            .try_update(Ordering::AcqRel, Ordering::Acquire, |missing| Some(missing.saturating_sub(bytes)));
        before.is_ok_and(|missing| missing <= bytes)
    }

    fn wake(self: Arc<Self>, now: Now) {
        self.waiting.end(now);
    }
}

/// Parks a fetch. When it is woken or its deadline passes, it reads again on its connection's task.
pub(super) fn park(
    broker: &Arc<Broker>,
    context: RequestContext,
    plan: Plan,
    settings: &ShareSettings,
    (awaited, missing_bytes): (Vec<Awaited>, u64),
) {
    let (now, deadline, connection) = (context.now, plan.deadline, Arc::clone(&context.connection));
    let subscriber = Subscriber::new(now.monotonic, Reader::Consumer(settings.isolation()));
    let download_waker = plan.download_waker.clone();
    let pending =
        |id| (context, plan, Watch { id, subscriber, subscriptions: Vec::new(), leaders: Vec::new() });
    let reading = Arc::clone(broker);
    let resume = move |(context, mut plan, watch): (RequestContext, Plan, Watch), _| {
        let failed =
            watch.leaders.iter().filter_map(|it| Some(((it.id().topic_id, it.id().index), it.failure()?)));
        plan.failed.extend(failed);
        drop(watch);
        let broker = Arc::clone(&reading);
        Arc::clone(&context.connection).defer(move || read_and_respond(&broker, context, plan));
    };
    let waiting = Waiting::new(&broker.cluster, Some(&connection), pending, resume);
    let watcher: Arc<dyn Watcher> =
        Arc::new(ParkedFetch { waiting: Arc::clone(&waiting), missing_bytes: missing_bytes.into() });
    // The request's lock keeps another thread from completing the fetch while it is only partly registered.
    let has_missed_changes = waiting.with_request(|(.., watch)| {
        let mut has_changed = watch.subscriber.watch(watch.id, Arc::clone(&watcher));
        for ((leader, (next_offset, end)), slot) in awaited.into_iter().zip(0..) {
            let partition = leader.partition();

            has_changed |= leader.watch(watch.id, Arc::clone(&watcher), next_offset, &settings.partition);
            // New records are of no use while the state is loading or the window is full.
            if next_offset.is_some() {
                watch.subscriptions.push(Subscription::new(partition, &watch.subscriber, slot));
                has_changed |=
                    readable_end(partition, settings) != end || partition.check_leader(Proof::Lease).is_err();
            }
            watch.leaders.push(leader);
        }
        has_changed
    });
    waiting.park(deadline);
    let has_downloaded = download_waker.is_some_and(|waker| waker.watch(&watcher));
    if has_missed_changes == Some(true) || has_downloaded || broker.cluster.is_stopping() {
        waiting.end(now);
    }
}
