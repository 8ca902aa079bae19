//! Counters that many threads update without contending for a cache line.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// More threads than this share shards.
pub const SHARD_COUNT: usize = 64;

/// The calling thread's shard, below [`SHARD_COUNT`]. Threads get their shards in turn.
pub fn thread_shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARD_COUNT;
    }
    SHARD.with(|shard| *shard)
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard(AtomicU64);

/// A counter with one cache line per shard.
#[derive(Debug)]
pub struct ShardedCounter(Box<[Shard]>);

impl Default for ShardedCounter {
    fn default() -> Self {
        Self((0..SHARD_COUNT).map(|_| Shard::default()).collect())
    }
}

impl ShardedCounter {
    /// The calling thread's part of the counter.
    pub fn local(&self) -> &AtomicU64 {
        &self.0[thread_shard()].0
    }

    /// The sum of all parts.
    pub fn load(&self, order: Ordering) -> u64 {
        self.0.iter().fold(0, |sum, shard| sum.wrapping_add(shard.0.load(order)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_count_in_different_shards_and_the_sum_is_exact() {
        let counter = ShardedCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..SHARD_COUNT {
                scope.spawn(|| counter.local().fetch_add(1, Ordering::Relaxed));
            }
        });
        assert_eq!(counter.load(Ordering::Relaxed), SHARD_COUNT as u64);
        // The threads of other tests take turns too, so two of these threads can share a shard.
        assert!(counter.0.iter().all(|shard| shard.0.load(Ordering::Relaxed) <= 2));
    }
}
