//! Connects a partition with its subscribers.

use std::sync::{Arc, Weak};

use chronik_types::Now;

use super::Partition;
use super::subscribers::{Change, Slot, Subscriber};

/// Connects a subscriber to a partition until it is dropped.
pub(crate) struct Subscription {
    /// Weak, so that an abandoned session does not keep a deleted partition in memory.
    partition: Weak<Partition>,
    subscriber: Arc<Subscriber>,
    slot: Slot,
}

impl Subscription {
    pub(crate) fn new(partition: &Arc<Partition>, subscriber: &Arc<Subscriber>, slot: Slot) -> Self {
        let subscription =
            Self { partition: Arc::downgrade(partition), subscriber: Arc::clone(subscriber), slot };
        subscription.renew();
        subscription
    }

    /// Returns whether this is a subscription to `partition`, and not to an earlier one with the same name.
    pub(crate) fn is_to(&self, partition: &Arc<Partition>) -> bool {
        std::ptr::eq(self.partition.as_ptr(), Arc::as_ptr(partition))
    }

    /// Resumes the notifications, which a partition suspends for a client that has stopped fetching. Returns the
    /// partition if it still exists.
    pub(crate) fn renew(&self) -> Option<Arc<Partition>> {
        let partition = self.partition.upgrade()?;
        partition.subscribers.insert(&self.subscriber, self.slot);
        Some(partition)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Some(partition) = self.partition.upgrade() else { return };
        if let Some((node, fetched_at)) = self.subscriber.follower_fetch()
            && let Some(leader) = partition.replicas.lock().leader()
        {
            leader.on_idle_fetch(fetched_at, node);
        }
        partition.subscribers.remove(&self.subscriber, self.slot);
    }
}

impl Partition {
    /// Notifies the subscribers, and completes the parked fetches that now have enough data. Call it with no lock held.
    pub(super) fn notify(&self, now: Now, change: Change) {
        self.subscribers.notify(now, change, |node| self.may_have_readers(now.monotonic, node));
    }

    /// Completes the parked fetches of consumers, regardless of the bytes available.
    pub(super) fn wake_consumers(&self, now: Now) {
        self.notify(now, Change::Committed { bytes: u64::MAX, stable_bytes: u64::MAX });
    }

    /// Completes the parked fetches of followers, regardless of the bytes available.
    pub(super) fn wake_followers(&self, now: Now) {
        self.notify(now, Change::Appended(u64::MAX));
    }

    /// Completes all parked fetches.
    pub(super) fn wake_all(&self, now: Now) {
        self.wake_consumers(now);
        self.wake_followers(now);
    }

    /// The number of subscribers that a change notifies.
    #[cfg(test)]
    pub(crate) fn subscriber_count(&self) -> usize {
        self.subscribers.count()
    }
}
