//! Reads uploaded records through a memory cache of bounded size.
//!
//! A hit is synchronous. A miss registers a wait (`waits`), which follows manifest, page and trailer to a block and
//! then wakes its readers. `cache` admits the downloads in turn and accounts for their memory, and `prefetch` reads ahead
//! of sequential readers. All of this happens under one lock; the bucket, wakers and checksums run outside it.

mod cache;
mod chunk;
mod item;
mod lookup;
mod prefetch;
mod state;
#[cfg(test)]
mod tests;
mod waits;

use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use self::item::{Item, Value};
use self::state::State;
use crate::bucket::{BucketError, BucketErrorKind, Store};
use crate::error::RemoteError;
use crate::manifest::{Manifest, ObjectEntry, Page};
use crate::object::{Aborted, Trailer};

/// The batches to read.
#[derive(Clone, Copy, Debug)]
pub struct RemoteRequest {
    /// The read starts with the batch that contains this offset, or with the next one after a gap.
    pub offset: i64,
    /// The limit on the size of the batches. A download starts even if it is 0.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limit.
    pub at_least_one_batch: bool,
    /// Nothing is prefetched at or beyond this offset.
    pub prefetch_end_offset: i64,
}

/// Whole batches from one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteRead {
    /// Slices of cached blocks; empty if the first batch does not fit. Copy them at once: a slice keeps its whole download
    /// in memory, and the cache does not count that after eviction.
    pub batches: Vec<Bytes>,
    /// The base offset of the first batch, or the requested offset if there is none.
    pub first_offset: i64,
    /// The offset after the last batch, or the requested offset if there is none.
    pub next_offset: i64,
    /// The aborted transactions that overlap the offsets from the requested one to `next_offset`, sorted by marker.
    pub aborted: Vec<Aborted>,
}

/// The result of a lookup by timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// The record's offset.
    pub offset: i64,
    /// Its timestamp.
    pub timestamp: i64,
    /// The leader epoch of its batch.
    pub leader_epoch: i32,
}

/// The counters of a [`Reader`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderStats {
    /// The memory that is cached, or reserved for downloads.
    pub cache_bytes: u64,
    /// The number of reads that did not wait.
    pub hit_count: u64,
    /// The number of reads that waited. Concurrent reads of one offset count once.
    pub miss_count: u64,
    /// The number of downloads that were corrupt.
    pub corrupt_count: u64,
}

/// A node's cache of remote blocks and their indexes. Downloads are shared, and continue if their readers leave.
pub struct Reader {
    store: Store,
    clock: Box<dyn Fn() -> MonotonicMs + Send + Sync>,
    state: Mutex<State>,
}

impl Reader {
    /// Creates a reader that uses at most `cache_bytes`, or the size of a single item that is larger.
    pub fn new(
        store: Store,
        clock: Box<dyn Fn() -> MonotonicMs + Send + Sync>,
        cache_bytes: u64,
    ) -> Arc<Self> {
        Arc::new(Self { store, clock, state: Mutex::new(State::new(cache_bytes)) })
    }

    /// Reads from the requested offset, or from the head's start offset if that is higher. Returns `None` if no uploaded
    /// batch ends after it. After `Pending`, the waker is woken when the call should be repeated.
    pub fn poll_read(
        self: &Arc<Self>,
        partition: PartitionKey,
        head: &RemoteHead,
        request: RemoteRequest,
        waker: &Waker,
    ) -> Poll<Result<Option<RemoteRead>, RemoteError>> {
        let partition = head.storage_key(partition);
        self.update(|state| {
            let result = state.read(partition, head, request, waker);
            if let Poll::Ready(Ok(Some(read))) = &result {
                state.note_read(partition, head, request, read);
            }
            result
        })
    }

    /// Loads a manifest.
    pub async fn manifest(
        self: &Arc<Self>,
        partition: PartitionKey,
        name: &str,
    ) -> Result<Arc<Manifest>, RemoteError> {
        let Value::Manifest(manifest) = self.load(Item::manifest(partition, name)).await? else {
            unreachable!("an item's value is of its kind")
        };
        Ok(manifest)
    }

    /// Loads a page.
    pub async fn page(
        self: &Arc<Self>,
        partition: PartitionKey,
        name: &str,
    ) -> Result<Arc<Page>, RemoteError> {
        let Value::Page(page) = self.load(Item::page(partition, name)).await? else {
            unreachable!("an item's value is of its kind")
        };
        Ok(page)
    }

    /// Loads the trailer of an object.
    pub async fn trailer(
        self: &Arc<Self>,
        partition: PartitionKey,
        object: &ObjectEntry,
    ) -> Result<Arc<Trailer>, RemoteError> {
        let Value::Trailer(trailer) = self.load(Item::trailer(partition, object)).await? else {
            unreachable!("an item's value is of its kind")
        };
        Ok(trailer)
    }

    /// Caches a manifest that this node has committed, and drops the one that it replaces.
    pub fn replace_manifest(
        &self,
        partition: PartitionKey,
        old_name: Option<&str>,
        name: &str,
        manifest: Arc<Manifest>,
    ) {
        let now = (self.clock)();
        let mut state = self.state.lock();
        state.cache.set_time(now);
        state.cache.replace_manifest(partition, old_name, name, manifest);
    }

    /// Expires pins and failures, admits waiting downloads and frees idle memory. Call it about once a second.
    pub fn tick(self: &Arc<Self>) {
        self.update(State::expire);
    }

    /// The current counters.
    pub fn stats(&self) -> ReaderStats {
        let state = self.state.lock();
        ReaderStats { cache_bytes: state.cache.used_bytes(), ..state.stats }
    }

    async fn load(self: &Arc<Self>, item: Item) -> Result<Value, RemoteError> {
        let reply = self.update(|state| state.load(item));
        let stopped = || BucketError::new(BucketErrorKind::Failed, "the remote read cache has stopped");
        reply.await.unwrap_or_else(|_| Err(stopped().into()))
    }

    /// Changes the state, and then performs the effects of the change without the lock.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let now = (self.clock)();
        let mut state = self.state.lock();
        state.cache.set_time(now);
        let result = change(&mut state);
        state.admit();
        let notifications = std::mem::take(&mut state.notifications);
        // Only one caller starts downloads at a time. Otherwise a bucket that completes them at once would recurse.
        let mut next = if state.is_starting { None } else { state.cache.next_start() };
        state.is_starting |= next.is_some();
        drop(state);
        notifications.send();
        while let Some(item) = next {
            self.start(item);
            let mut state = self.state.lock();
            next = state.cache.next_start();
            state.is_starting = next.is_some();
        }
        result
    }

    fn start(self: &Arc<Self>, item: Arc<Item>) {
        let (reader, key, range) = (Arc::downgrade(self), item.object_key(), item.range());
        let done = move |result: Result<Bytes, BucketError>| {
            if let Some(reader) = reader.upgrade() {
                let result = result.map_err(RemoteError::from).and_then(|bytes| item.decode(bytes));
                reader.update(|state| state.finish(&item, &result));
            }
        };
        self.store.bucket().get(&key, range, Box::new(done));
    }
}
