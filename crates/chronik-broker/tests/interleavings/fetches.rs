//! A fetch session that parks and renews its subscription, while records are committed. If it sleeps through one, Shuttle
//! reports a deadlock.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_types::{MonotonicMs, Now, TimestampMs};
use shuttle::sync::atomic::AtomicU64;
use shuttle::sync::mpsc::{Sender, channel};
use shuttle::thread;

use crate::subscribers::{Change, Isolation, Reader, Subscriber, Subscribers, Watcher};

const NOW: Now = Now { monotonic: MonotonicMs(0), wall: TimestampMs(0) };
/// Two commits without a fetch between them suspend a subscription.
const RECORD_COUNT: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A fetch takes no second look after it has registered.
    ParkWithoutReading,
    NotifyBeforeCommit,
    RenewAfterReading,
}

#[derive(Default)]
struct Partition {
    high_watermark: AtomicU64,
    subscribers: Subscribers,
}

struct ParkedFetch(Sender<()>);

impl Watcher for ParkedFetch {
    fn arrived(&self, _bytes: u64) -> bool {
        true
    }

    fn wake(self: Arc<Self>, _now: Now) {
        // The fetch may have ended already.
        self.0.send(()).ok();
    }
}

fn commit(partition: &Partition, bug: Option<Bug>) {
    let notify =
        || partition.subscribers.notify(NOW, Change::Committed { bytes: 1, stable_bytes: 1 }, |_| false);
    if bug == Some(Bug::NotifyBeforeCommit) {
        notify();
    }
    partition.high_watermark.fetch_add(1, Ordering::SeqCst);
    if bug != Some(Bug::NotifyBeforeCommit) {
        notify();
    }
}

/// Reads the partition only if it has changed, as a session does. Returns its end.
fn read(partition: &Partition, subscriber: &Arc<Subscriber>, bug: Option<Bug>) -> Option<u64> {
    let slot = subscriber.take_changed().pop_first()?;
    let early =
        (bug == Some(Bug::RenewAfterReading)).then(|| partition.high_watermark.load(Ordering::SeqCst));
    partition.subscribers.insert(subscriber, slot);
    early.or_else(|| Some(partition.high_watermark.load(Ordering::SeqCst)))
}

fn scenario(bug: Option<Bug>) {
    let partition = Arc::<Partition>::default();
    let subscriber = Subscriber::new(NOW.monotonic, Reader::Consumer(Isolation::ReadUncommitted));
    partition.subscribers.insert(&subscriber, 0);
    for _ in 0..2 {
        let partition = Arc::clone(&partition);
        thread::spawn(move || (0..RECORD_COUNT / 2).for_each(|_| commit(&partition, bug)));
    }
    let mut offset = 0;
    while offset < RECORD_COUNT {
        let new_end = || read(&partition, &subscriber, bug).filter(|end| offset < *end);
        let end = new_end().or_else(|| {
            let (wake, woken) = channel();
            let must_read =
                subscriber.watch(0, Arc::new(ParkedFetch(wake))) && bug != Some(Bug::ParkWithoutReading);
            let end = must_read.then(new_end).flatten();
            assert!(end.is_some() || woken.recv().is_ok());
            subscriber.unwatch(0);
            end
        });
        offset = end.unwrap_or(offset);
    }
}

#[test]
fn no_fetch_sleeps_through_readable_records() {
    crate::search(scenario, &[Bug::ParkWithoutReading, Bug::NotifyBeforeCommit, Bug::RenewAfterReading]);
}
