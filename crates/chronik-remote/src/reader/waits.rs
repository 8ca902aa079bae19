//! Reads, and the waits of those that miss the cache.
//!
//! A wait belongs to a position, not to a fetch, so it survives the fetch and the head that it began with. It needs only
//! one item at a time, so it makes progress in a cache of any size.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};

use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_types::MonotonicMs;

use super::chunk::overlapping;
use super::item::{Item, Key, Position, Value, Version, manifest_name};
use super::state::{Failure, State};
use super::{RemoteRead, RemoteRequest};
use crate::error::RemoteError;

/// The result of a wait is kept for this long if it is not read.
pub(super) const PIN_MS: u64 = 5000;

/// A wait keeps its turn for this long after its readers have stopped asking.
const ABANDONED_MS: u64 = 30_000;

/// The maximum length of a list of wakers. The oldest, whose fetch has usually ended, is woken to make room.
pub(super) const WAKERS_MAX: usize = 1024;

enum Progress {
    Planning,
    Awaiting(Arc<Item>),
    Ready { chunk: Key, at: MonotonicMs },
    Failed { failure: Failure, is_reported: bool },
}

/// The readers that wait for one position.
pub(super) struct Wait {
    version: Version,
    /// The manifest that it has followed, which may be older than that of `version`.
    followed: Option<Arc<str>>,
    /// Whether it repeats a wait that did not find its object.
    is_repeated: bool,
    progress: Progress,
    wakers: VecDeque<Waker>,
}

impl State {
    /// See [`Reader::poll_read`](super::Reader::poll_read).
    pub(super) fn read(
        &mut self,
        partition: PartitionKey,
        head: &RemoteHead,
        request: RemoteRequest,
        waker: &Waker,
    ) -> Poll<Result<Option<RemoteRead>, RemoteError>> {
        let position = Position::new(partition, head, request.offset);
        if head.end_offset() <= position.offset {
            return Poll::Ready(Ok(None));
        }
        let found = self.cache.chunk_at(position);
        if let Some(read) = found.as_ref().and_then(|item| self.serve(&item.key, position, request)) {
            self.stats.hit_count += u64::from(!read.batches.is_empty() && !self.end_wait(position));
            return Poll::Ready(Ok(Some(read)));
        }
        let is_repeated = self.end_outdated_failure(position, head);
        if !self.waits.contains_key(&position) {
            if self.waits_max <= self.waits.len() {
                self.notifications.wakers.extend(register(&mut self.overflow, waker));
                return Poll::Pending;
            }
            self.stats.miss_count += 1;
            let (version, wakers) = (Version::of(head), VecDeque::new());
            let wait = Wait { version, followed: None, is_repeated, progress: Progress::Planning, wakers };
            self.waits.insert(position, wait);
            self.plan(position);
            if found.is_none() {
                self.note_miss(position);
            }
        }
        self.poll_wait(position, request, waker).map_ok(Some)
    }

    fn poll_wait(
        &mut self,
        position: Position,
        request: RemoteRequest,
        waker: &Waker,
    ) -> Poll<Result<RemoteRead, RemoteError>> {
        let Some(wait) = self.waits.get_mut(&position) else { return Poll::Pending };
        match &mut wait.progress {
            Progress::Planning => Poll::Pending,
            Progress::Awaiting(item) => {
                self.cache.request(item, |_| ());
                self.notifications.wakers.extend(register(&mut wait.wakers, waker));
                Poll::Pending
            }
            Progress::Ready { chunk, .. } => {
                let key = chunk.clone();
                let Some(read) = self.serve(&key, position, request) else { return Poll::Pending };
                if !read.batches.is_empty() {
                    self.end_wait(position);
                }
                Poll::Ready(Ok(read))
            }
            Progress::Failed { failure, is_reported } => {
                *is_reported = true;
                Poll::Ready(Err(failure.error.clone()))
            }
        }
    }

    /// Reads from a chunk, if it is downloaded, and from the cached chunks that follow it in its object.
    fn serve(&mut self, key: &Key, position: Position, request: RemoteRequest) -> Option<RemoteRead> {
        let (mut key, mut chunk) = (key.clone(), self.cache.chunk(key)?);
        let offset = position.offset;
        let mut read = RemoteRead {
            batches: Vec::new(),
            first_offset: offset,
            next_offset: offset,
            aborted: Vec::new(),
        };
        let mut left_bytes = request.max_bytes;
        loop {
            let is_first = read.batches.is_empty();
            let slice = chunk.slice(read.next_offset, left_bytes, is_first && request.at_least_one_batch);
            let Some((bytes, offsets)) = slice else { break };
            self.cache.mark_used(&key, false);
            if is_first {
                read.first_offset = offsets.start;
            }
            read.aborted.extend(overlapping(&chunk.plan.aborted, read.next_offset..offsets.end));
            read.next_offset = offsets.end;
            left_bytes = left_bytes.saturating_sub(bytes.len());
            read.batches.push(bytes);
            if offsets.end < chunk.plan.offsets.end {
                break;
            }
            let item =
                self.cache.chunk_at(position.at(offsets.end)).filter(|it| it.name == chunk.plan.object);
            let Some(next) = item.and_then(|it| Some((it.key.clone(), self.cache.chunk(&it.key)?))) else {
                break;
            };
            (key, chunk) = next;
        }
        read.aborted.sort_unstable();
        read.aborted.dedup();
        Some(read)
    }

    /// Ends a failed wait if it is time to try again. Returns whether it has missed an object that the caller's manifest
    /// may have replaced.
    fn end_outdated_failure(&mut self, position: Position, head: &RemoteHead) -> bool {
        let Some(wait) = self.waits.get(&position) else { return false };
        let Progress::Failed { failure, is_reported } = &wait.progress else { return false };
        let may_be_replaced = failure.error.is_not_found()
            && !wait.is_repeated
            && wait.followed.as_deref() != Some(manifest_name(head));
        if may_be_replaced || (*is_reported && !failure.is_recent(self.cache.now())) {
            self.end_wait(position);
        }
        if may_be_replaced {
            self.cache.distrust_manifests(position.lineage.partition);
        }
        may_be_replaced
    }

    /// Starts a wait from the beginning.
    pub(super) fn plan(&mut self, position: Position) {
        let Some(wait) = self.waits.get_mut(&position) else { return };
        let version = wait.version.clone();
        let item = self.cache.chunk_at(position).unwrap_or_else(|| {
            let manifest = self.cache.choose_manifest(position, &version);
            wait.followed = Some(Arc::clone(&manifest.name));
            Arc::new(manifest)
        });
        self.follow(position, item, None);
        self.cache.note_version(position.lineage, &version);
    }

    /// Leads a wait from an item, whose value may be given, to the first item that is not cached.
    pub(super) fn follow(&mut self, position: Position, mut item: Arc<Item>, mut value: Option<Value>) {
        let now = self.cache.now();
        let progress = loop {
            match value.take().or_else(|| self.cache.get(&item.key)) {
                Some(Value::Chunk(_)) => break Progress::Ready { chunk: item.key.clone(), at: now },
                Some(index) => {
                    let Some(next) = item.next(&index, position) else {
                        let error =
                            RemoteError::corrupt(&item.object_key(), "it lacks offsets that it should list");
                        return self.fail(position, Failure::new(error, now));
                    };
                    // The block may be part of a larger chunk.
                    let start = next.plan().map(|plan| position.at(plan.offsets.start.max(position.offset)));
                    item =
                        start.and_then(|start| self.cache.chunk_at(start)).unwrap_or_else(|| Arc::new(next));
                }
                None => match self.recent_failure(&item.key, false) {
                    Some(failure) => return self.fail(position, failure.clone()),
                    None => break Progress::Awaiting(Arc::clone(&item)),
                },
            }
        };
        self.cache.request(&item, |entry| {
            if !entry.waits.contains(&position) {
                entry.waits.push(position);
            }
        });
        self.set_progress(position, progress);
    }

    pub(super) fn fail(&mut self, position: Position, failure: Failure) {
        self.set_progress(position, Progress::Failed { failure, is_reported: false });
    }

    fn set_progress(&mut self, position: Position, progress: Progress) {
        if !matches!(progress, Progress::Awaiting(_)) {
            self.wake(position);
        }
        if let Some(wait) = self.waits.get_mut(&position) {
            wait.progress = progress;
        }
    }

    pub(super) fn wake(&mut self, position: Position) {
        if let Some(wait) = self.waits.get_mut(&position) {
            self.notifications.wakers.extend(std::mem::take(&mut wait.wakers));
        }
    }

    /// Removes a wait, and returns whether there was one.
    fn end_wait(&mut self, position: Position) -> bool {
        let Some(wait) = self.waits.remove(&position) else { return false };
        match &wait.progress {
            Progress::Awaiting(item) => self.cache.leave(&item.key, position),
            Progress::Ready { chunk, .. } => self.cache.leave(chunk, position),
            Progress::Planning | Progress::Failed { .. } => {}
        }
        self.notifications.wakers.extend(wait.wakers);
        true
    }

    pub(super) fn expire_waits(&mut self) {
        let now = self.cache.now();
        let is_over = |wait: &Wait| match &wait.progress {
            Progress::Planning => false,
            Progress::Awaiting(item) => self.cache.is_abandoned(&item.key, ABANDONED_MS),
            Progress::Failed { failure, is_reported: true } => !failure.is_recent(now),
            Progress::Ready { at, .. } | Progress::Failed { failure: Failure { at, .. }, .. } => {
                PIN_MS <= now.since_ms(*at)
            }
        };
        let over: Vec<_> = self.waits.iter().filter(|(_, wait)| is_over(wait)).map(|(at, _)| *at).collect();
        for position in over {
            self.end_wait(position);
        }
    }
}

/// Adds a waker to a list, and returns the one that it displaces.
fn register(wakers: &mut VecDeque<Waker>, waker: &Waker) -> Option<Waker> {
    if wakers.iter().any(|known| known.will_wake(waker)) {
        return None;
    }
    let displaced = if WAKERS_MAX <= wakers.len() { wakers.pop_front() } else { None };
    wakers.push_back(waker.clone());
    displaced
}
