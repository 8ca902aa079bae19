//! Notifies fetches of changes to their partitions (ADR 43).
//!
//! A fetch session, or a parked fetch without a session, has one [`Subscriber`] and one `Subscription` per partition.
//! A change adds the partition to the subscriber's set of changed partitions, and may wake its parked fetch. A fetch
//! subscribes before its last read, and a partition changes before it notifies, so no change is missed.
//!
//! A partition's list of subscribers is locked before a subscriber. Watchers are woken with no lock held.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_types::{MonotonicMs, NodeId, Now};
use smallvec::SmallVec;

use crate::sync::Mutex;

/// A parked fetch.
pub(crate) trait Watcher: Send + Sync {
    /// Reports `bytes` more readable bytes. Returns whether the watcher should be woken.
    fn arrived(&self, bytes: u64) -> bool;
    /// Wakes the watcher.
    fn wake(self: Arc<Self>, now: Now);
}

/// A consumer's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// All records below the high watermark.
    #[default]
    ReadUncommitted,
    /// The records below the last stable offset.
    ReadCommitted,
}

/// The client of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Reads committed records.
    Consumer(Isolation),
    /// Reads all records.
    Follower(NodeId),
}

/// A change of a partition. A size of `u64::MAX` ends the wait regardless of `min_bytes`.
#[derive(Clone, Copy)]
pub(super) enum Change {
    /// Followers can read this many more bytes.
    Appended(u64),
    /// The high watermark advanced by `bytes`, and the last stable offset by `stable_bytes`.
    Committed { bytes: u64, stable_bytes: u64 },
}

impl Change {
    /// Returns the bytes that this adds toward a reader's `min_bytes`, or `None` if the reader cannot see it.
    fn readable_bytes(self, reader: Reader, has_readers: impl Fn(NodeId) -> bool) -> Option<u64> {
        match (self, reader) {
            (Self::Appended(_), Reader::Consumer(_)) => None,
            (Self::Appended(bytes), Reader::Follower(_))
            | (Self::Committed { bytes, .. }, Reader::Consumer(Isolation::ReadUncommitted)) => Some(bytes),
            (Self::Committed { stable_bytes, .. }, Reader::Consumer(Isolation::ReadCommitted)) => {
                Some(stable_bytes)
            }
            (Self::Committed { bytes, .. }, Reader::Follower(node)) => {
                Some(if has_readers(node) { bytes } else { 0 })
            }
        }
    }
}

/// The number by which a subscriber identifies one of its partitions.
pub(crate) type Slot = u64;

/// Collects the changes of the partitions that one client fetches.
pub(crate) struct Subscriber {
    id: u64,
    state: Mutex<State>,
}

struct State {
    reader: Reader,
    fetched_at: MonotonicMs,
    /// At most one entry per subscription.
    changed: BTreeSet<Slot>,
    /// Whether a fetch must read the changed partitions before it waits.
    must_read: bool,
    /// The parked fetches by id. There are several only if the client pipelines them.
    watchers: SmallVec<(u64, Arc<dyn Watcher>), 1>,
}

impl Subscriber {
    pub(crate) fn new(now: MonotonicMs, reader: Reader) -> Arc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let state = State {
            reader,
            fetched_at: now,
            changed: BTreeSet::new(),
            must_read: false,
            watchers: SmallVec::new(),
        };
        Arc::new(Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), state: Mutex::new(state) })
    }

    /// Records a request. It counts as a fetch of all subscribed partitions.
    pub(crate) fn record_fetch(&self, now: MonotonicMs, reader: Reader) {
        let mut state = self.state.lock();
        (state.fetched_at, state.reader) = (now, reader);
    }

    /// Returns the partitions that changed since the last call. The caller must renew their subscriptions.
    pub(crate) fn take_changed(&self) -> BTreeSet<Slot> {
        let mut state = self.state.lock();
        state.must_read = false;
        std::mem::take(&mut state.changed)
    }

    /// Registers a parked fetch. Returns whether it must read again because it has missed a notification.
    pub(crate) fn watch(&self, id: u64, watcher: Arc<dyn Watcher>) -> bool {
        let mut state = self.state.lock();
        state.watchers.push((id, watcher));
        state.must_read
    }

    /// Unregisters a parked fetch.
    pub(crate) fn unwatch(&self, id: u64) {
        let mut state = self.state.lock();
        let position = state.watchers.iter().position(|(other, _)| *other == id);
        let removed = position.map(|position| state.watchers.remove(position));
        drop(state);
        drop(removed);
    }

    /// If the client is a follower, returns its id and the time of its last request.
    pub(super) fn follower_fetch(&self) -> Option<(NodeId, MonotonicMs)> {
        let state = self.state.lock();
        match state.reader {
            Reader::Follower(node) => Some((node, state.fetched_at)),
            Reader::Consumer(_) => None,
        }
    }
}

/// The subscribers of one partition. Bounded by the fetch sessions and the parked fetches.
#[derive(Default)]
pub(super) struct Subscribers(Mutex<BTreeMap<(u64, Slot), Arc<Subscriber>>>);

impl Subscribers {
    pub(super) fn insert(&self, subscriber: &Arc<Subscriber>, slot: Slot) {
        self.0.lock().entry((subscriber.id, slot)).or_insert_with(|| Arc::clone(subscriber));
    }

    pub(super) fn remove(&self, subscriber: &Subscriber, slot: Slot) {
        self.0.lock().remove(&(subscriber.id, slot));
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Records a change, and wakes the parked fetches that now have enough data. `has_readers` says whether consumers
    /// fetch from a follower.
    pub(super) fn notify(&self, now: Now, change: Change, has_readers: impl Fn(NodeId) -> bool) {
        let mut ready = SmallVec::<Arc<dyn Watcher>, 4>::new();
        self.0.lock().retain(|(_, slot), subscriber| {
            let mut state = subscriber.state.lock();
            let Some(bytes) = change.readable_bytes(state.reader, &has_readers) else { return true };
            let was_changed = !state.changed.insert(*slot);
            if 0 < bytes {
                let woken = state.watchers.iter().filter(|(_, watcher)| watcher.arrived(bytes));
                ready.extend(woken.map(|(_, watcher)| Arc::clone(watcher)));
            }
            // Abandoned sessions must not slow down appends. They stay subscribed until records are committed, because
            // the append of those records needs the time of a follower's last fetch.
            let is_commit = matches!(change, Change::Committed { bytes, .. } if bytes != u64::MAX);
            let is_suspended = is_commit && was_changed && state.watchers.is_empty();
            state.must_read |= 0 < bytes || is_suspended;
            !is_suspended
        });
        for watcher in ready {
            watcher.wake(now);
        }
    }

    /// Makes each subscriber's next response visit the partition, without ending its wait.
    pub(super) fn mark_changed(&self) {
        for ((_, slot), subscriber) in &*self.0.lock() {
            subscriber.state.lock().changed.insert(*slot);
        }
    }

    /// Returns each subscribed follower with the time of its last request.
    pub(super) fn follower_fetches(&self) -> SmallVec<(NodeId, MonotonicMs), 4> {
        self.0.lock().values().filter_map(|subscriber| subscriber.follower_fetch()).collect()
    }
}
