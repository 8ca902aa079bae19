//! State that is split over several locks, so that threads rarely share one.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};

/// The number of shards: one per core of a large machine.
const SHARD_COUNT: usize = 64;

/// One lock. The alignment keeps two locks out of one pair of cache lines, which CPUs fetch together.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard<T>(Mutex<T>);

/// [`SHARD_COUNT`] values, each with its own lock.
#[derive(Debug)]
pub(crate) struct Sharded<T>(Box<[Shard<T>]>);

impl<T: Default> Default for Sharded<T> {
    fn default() -> Self {
        Self(std::iter::repeat_with(Shard::default).take(SHARD_COUNT).collect())
    }
}

impl<T> Sharded<T> {
    /// Locks the shard of `key`. Consecutive keys have different shards.
    pub(crate) fn lock(&self, key: u64) -> MutexGuard<'_, T> {
        self.0[usize::try_from(key % SHARD_COUNT as u64).unwrap_or(0)].0.lock()
    }

    /// Returns the locks of all shards.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Mutex<T>> {
        self.0.iter().map(|shard| &shard.0)
    }
}

/// Returns the calling thread's key. Threads get consecutive keys.
pub(crate) fn thread_key() -> u64 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static KEY: u64 = NEXT.fetch_add(1, Ordering::Relaxed) as u64;
    }
    KEY.with(|key| *key)
}
