//! The state behind the reader's lock, and its reaction to finished downloads and to time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use chronik_types::MonotonicMs;
use futures_channel::oneshot;

use super::ReaderStats;
use super::cache::{Cache, Listener};
use super::item::{Item, Key, Position, Value};
use super::prefetch::Streams;
use super::waits::{WAKERS_MAX, Wait};
use crate::bucket::{BucketError, BucketErrorKind};
use crate::error::RemoteError;

/// A failed download is not repeated for this long.
pub(super) const BACKOFF_MS: u64 = 500;

/// The maximum number of indexes whose failure is remembered.
const FAILURES_MAX: usize = 1024;

/// The part of the memory that is set aside for waits and streams is one in this many.
const BOOKKEEPING_SHARE: u64 = 32;

/// The memory of one wait, its queued download and one stream.
const WAIT_BYTES: u64 = 1024;

/// The limit on waits, and that on streams, is at least this, however small the cache is.
pub(super) const WAITS_MIN: usize = 1024;

/// The calls that follow a change of the state, once the lock is released.
#[derive(Default)]
pub(super) struct Notifications {
    pub(super) wakers: Vec<Waker>,
    replies: Vec<(Listener, Result<Value, RemoteError>)>,
}

impl Notifications {
    pub(super) fn send(self) {
        self.wakers.into_iter().for_each(Waker::wake);
        for (listener, result) in self.replies {
            drop(listener.send(result));
        }
    }
}

/// A failed download.
#[derive(Clone)]
pub(super) struct Failure {
    pub(super) error: RemoteError,
    pub(super) at: MonotonicMs,
    /// Such a failure only delays the next prefetch.
    is_prefetch: bool,
}

impl Failure {
    pub(super) fn new(error: RemoteError, at: MonotonicMs) -> Self {
        Self { error, at, is_prefetch: false }
    }

    pub(super) fn is_recent(&self, now: MonotonicMs) -> bool {
        now.since_ms(self.at) < BACKOFF_MS
    }
}

pub(super) struct State {
    pub(super) cache: Cache,
    pub(super) waits: BTreeMap<Position, Wait>,
    pub(super) waits_max: usize,
    /// The readers that found no room for a wait. The next tick wakes them.
    pub(super) overflow: VecDeque<Waker>,
    pub(super) streams: Streams,
    failures: BTreeMap<Key, Failure>,
    pub(super) notifications: Notifications,
    /// Whether a thread is passing admitted downloads to the bucket.
    pub(super) is_starting: bool,
    pub(super) stats: ReaderStats,
}

impl State {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let bookkeeping_bytes = cache_bytes / BOOKKEEPING_SHARE;
        let waits_max = usize::try_from(bookkeeping_bytes / WAIT_BYTES).unwrap_or(usize::MAX).max(WAITS_MIN);
        Self {
            cache: Cache::new(cache_bytes - bookkeeping_bytes),
            waits: BTreeMap::new(),
            waits_max,
            overflow: VecDeque::new(),
            streams: Streams::new(waits_max),
            failures: BTreeMap::new(),
            notifications: Notifications::default(),
            is_starting: false,
            stats: ReaderStats::default(),
        }
    }

    /// The failure of an index that is not to be requested again yet.
    pub(super) fn recent_failure(&self, key: &Key, is_prefetch: bool) -> Option<&Failure> {
        self.failures.get(key).filter(|it| it.is_recent(self.cache.now()) && (is_prefetch || !it.is_prefetch))
    }

    /// Requests an index.
    pub(super) fn load(&mut self, item: Item) -> oneshot::Receiver<Result<Value, RemoteError>> {
        let (item, (listener, reply)) = (Arc::new(item), oneshot::channel());
        let overloaded = || {
            let key = item.object_key();
            let message =
                format!("cannot read {key}: too many reads are waiting for the bucket; try again later");
            Err(BucketError::new(BucketErrorKind::Failed, message).into())
        };
        let immediate = if let Some(value) = self.cache.get(&item.key) {
            Some((listener, Ok(value)))
        } else if let Some(failure) = self.recent_failure(&item.key, false) {
            Some((listener, Err(failure.error.clone())))
        } else if self.waits_max <= self.cache.queued_index_count() {
            Some((listener, overloaded()))
        } else {
            self.cache.request(&item, |entry| {
                entry.listeners.retain(|it| !it.is_canceled());
                if WAKERS_MAX <= entry.listeners.len() {
                    return Some((listener, overloaded()));
                }
                entry.listeners.push(listener);
                None
            })
        };
        self.notifications.replies.extend(immediate);
        reply
    }

    /// Handles the result of a download.
    pub(super) fn finish(&mut self, item: &Arc<Item>, result: &Result<Value, RemoteError>) {
        let Some(entry) = self.cache.finish(&item.key, result.as_ref().ok()) else { return };
        let is_index = item.plan().is_none();
        let error = match result {
            Ok(value) => {
                self.notifications.replies.extend(entry.listeners.into_iter().map(|it| (it, result.clone())));
                for position in entry.waits {
                    self.follow(position, Arc::clone(item), Some(value.clone()));
                }
                if is_index && self.cache.contains(&item.key) {
                    self.resume_prefetch(item.partition);
                }
                return;
            }
            Err(error) => error,
        };
        self.stats.corrupt_count += u64::from(matches!(error, RemoteError::Corrupt { .. }));
        let failure = Failure { error: error.clone(), at: self.cache.now(), is_prefetch: entry.is_prefetch };
        if is_index {
            if FAILURES_MAX <= self.failures.len() {
                self.failures.pop_first();
            }
            self.failures.insert(item.key.clone(), failure.clone());
        }
        if entry.is_prefetch {
            // The readers that have joined it get a GET of their own, which covers no more than they need.
            if !entry.listeners.is_empty() {
                self.cache.request(item, |again| again.listeners = entry.listeners);
            }
            entry.waits.into_iter().for_each(|position| self.plan(position));
        } else {
            self.notifications.replies.extend(entry.listeners.into_iter().map(|it| (it, result.clone())));
            entry.waits.into_iter().for_each(|position| self.fail(position, failure.clone()));
        }
    }

    /// Starts the downloads whose turn has come.
    pub(super) fn admit(&mut self) {
        for position in self.cache.admit() {
            self.wake(position);
        }
    }

    pub(super) fn expire(&mut self) {
        let now = self.cache.now();
        self.failures.retain(|_, failure| failure.is_recent(now));
        self.expire_waits();
        self.streams.expire(now);
        self.cache.expire();
        self.notifications.wakers.extend(self.overflow.drain(..));
    }
}
