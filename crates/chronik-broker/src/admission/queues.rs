//! The order and the memory of the batches that wait for their admission.
//!
//! A parked batch keeps its request's memory, so a producer that outruns the workers is slowed down like any other. The
//! limit on all batches matters only for those whose requests have timed out, or that recompression has enlarged. The
//! limit on those that wait for the registry leaves request memory for other topics while the registry is unavailable.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::MutexGuard;

use crate::sharded::Sharded;

/// The batches that wait for the registry get this fraction of the memory.
const REGISTRY_DIVISOR: usize = 4;
/// A smaller batch counts as this many bytes, for its request's state.
const BATCH_BYTES_MIN: usize = 1 << 10;

/// The limit that a batch has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Full {
    #[error("too many batches wait for validation; try again, or raise queued.max.request.bytes")]
    All,
    #[error("too many batches wait for the schema registry; try again, and check `chronik schema status`")]
    Registry,
}

struct Queue<T> {
    /// The size of the batch that is being checked.
    first_bytes: usize,
    behind: VecDeque<(T, usize)>,
    /// The size of all its batches.
    size_bytes: usize,
    awaits_registry: bool,
}

/// A queue exists while its first batch is being checked, and holds those behind that one.
pub(super) struct Queues<K, T> {
    by_key: Sharded<BTreeMap<K, Queue<T>>>,
    bytes_max: usize,
    size_bytes: AtomicUsize,
    /// The size of the queues that wait for the registry.
    awaiting_bytes: AtomicUsize,
}

impl<K: Copy + Ord + Into<u64>, T> Queues<K, T> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { by_key: Sharded::default(), bytes_max, size_bytes: 0.into(), awaiting_bytes: 0.into() }
    }

    fn shard(&self, key: &K) -> MutexGuard<'_, BTreeMap<K, Queue<T>>> {
        self.by_key.lock((*key).into())
    }

    /// Takes no lock while there are no queues.
    pub(super) fn contains(&self, key: &K) -> bool {
        0 < self.size_bytes.load(SeqCst) && self.shard(key).contains_key(key)
    }

    /// Whether a queue may get another batch. The last one of each thread may exceed a limit, so that any size can pass.
    pub(super) fn check_space(&self, key: &K) -> Result<(), Full> {
        if self.is_registry_share_used()
            && self.shard(key).get(key).is_some_and(|queue| queue.awaits_registry)
        {
            Err(Full::Registry)
        } else if self.bytes_max < self.size_bytes.load(SeqCst) {
            Err(Full::All)
        } else {
            Ok(())
        }
    }

    fn is_registry_share_used(&self) -> bool {
        self.bytes_max / REGISTRY_DIVISOR < self.awaiting_bytes.load(SeqCst)
    }

    /// Adds a batch. Returns it if it is the first, which the caller must check and then follow with [`Self::next`].
    pub(super) fn push(&self, key: K, batch: T, size_bytes: usize) -> Option<T> {
        let (size_bytes, mut shard) = (size_bytes.max(BATCH_BYTES_MIN), self.shard(&key));
        self.size_bytes.fetch_add(size_bytes, SeqCst);
        let Some(queue) = shard.get_mut(&key) else {
            let behind = VecDeque::new();
            shard.insert(key, Queue { first_bytes: size_bytes, behind, size_bytes, awaits_registry: false });
            return Some(batch);
        };
        queue.behind.push_back((batch, size_bytes));
        queue.size_bytes += size_bytes;
        if queue.awaits_registry {
            self.awaiting_bytes.fetch_add(size_bytes, SeqCst);
        }
        None
    }

    /// Updates the batches behind the first, in order, until `update` returns false.
    pub(super) fn update_while(&self, key: &K, mut update: impl FnMut(&mut T) -> bool) {
        if let Some(queue) = self.shard(key).get_mut(key) {
            queue.behind.iter_mut().all(|(batch, _)| update(batch));
        }
    }

    /// Records that a queue waits for the registry, until its first batch is complete.
    pub(super) fn await_registry(&self, key: &K) -> Result<(), Full> {
        if self.is_registry_share_used() {
            return Err(Full::Registry);
        }
        if let Some(queue) = self.shard(key).get_mut(key).filter(|queue| !queue.awaits_registry) {
            queue.awaits_registry = true;
            self.awaiting_bytes.fetch_add(queue.size_bytes, SeqCst);
        }
        Ok(())
    }

    /// Releases the memory of a queue's first batch. Returns the next one, or removes the empty queue.
    pub(super) fn next(&self, key: &K) -> Option<T> {
        let mut shard = self.shard(key);
        let queue = shard.get_mut(key)?;
        if std::mem::take(&mut queue.awaits_registry) {
            self.awaiting_bytes.fetch_sub(queue.size_bytes, SeqCst);
        }
        self.size_bytes.fetch_sub(queue.first_bytes, SeqCst);
        queue.size_bytes -= queue.first_bytes;
        let Some((batch, size_bytes)) = queue.behind.pop_front() else {
            shard.remove(key);
            return None;
        };
        queue.first_bytes = size_bytes;
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_keep_their_order_and_return_their_memory() {
        let queues = Queues::new(10_000);
        assert_eq!([1, 2, 3].map(|batch| queues.push('a', batch, 4_000)), [Some(1), None, None]);
        assert_eq!(queues.check_space(&'b'), Err(Full::All));
        assert_eq!(queues.next(&'a'), Some(2));
        assert_eq!(queues.check_space(&'b'), Ok(()));
        assert_eq!([queues.next(&'a'), queues.next(&'a')], [Some(3), None]);
        assert_eq!((queues.contains(&'a'), queues.size_bytes.load(SeqCst)), (false, 0));
    }

    #[test]
    fn batches_that_wait_for_the_registry_leave_memory_for_others() {
        let queues = Queues::new(10_000);
        assert_eq!(queues.push('a', 1, 0), Some(1));
        assert_eq!(queues.await_registry(&'a'), Ok(()));
        assert_eq!((queues.check_space(&'a'), queues.push('a', 2, 2_000)), (Ok(()), None));
        assert_eq!(queues.check_space(&'a'), Err(Full::Registry));
        assert_eq!((queues.check_space(&'b'), queues.push('b', 3, 2_000)), (Ok(()), Some(3)));
        assert_eq!(queues.await_registry(&'b'), Err(Full::Registry));
        assert_eq!(queues.next(&'a'), Some(2));
        assert_eq!((queues.await_registry(&'b'), queues.awaiting_bytes.load(SeqCst)), (Ok(()), 2_000));
    }
}
