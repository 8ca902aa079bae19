//! Counts the error codes in responses, as Kafka's `ErrorsPerSec` does, and the kinds of fetches.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_disk::{SHARD_COUNT, thread_shard};
use parking_lot::Mutex;

/// Totals since the process started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// By API key and error code, including `NONE`. Each partition or other item of a response counts.
    pub errors: BTreeMap<(i16, i16), u64>,
    /// Fetch requests of consumers.
    pub consumer_fetches: u64,
    /// Fetch requests of followers.
    pub follower_fetches: u64,
}

/// The counts of the requests that one thread has received. The alignment keeps threads off each other's cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct ThreadRequestCounters(Mutex<RequestCounts>);

impl ThreadRequestCounters {
    /// Counts the error codes that `visit` passes to its argument.
    pub(crate) fn count_errors(&self, api_key: i16, visit: impl FnOnce(&mut dyn FnMut(i16))) {
        let add = |code, count| *self.0.lock().errors.entry((api_key, code)).or_default() += count;
        let mut success_count = 0_u64;
        visit(&mut |code| if code == 0 { success_count += 1 } else { add(code, 1_u64) });
        if success_count > 0 {
            add(0, success_count);
        }
    }

    pub(crate) fn count_fetch(&self, is_follower: bool) {
        let mut counts = self.0.lock();
        counts.follower_fetches += u64::from(is_follower);
        counts.consumer_fetches += u64::from(!is_follower);
    }
}

/// The counters of all threads.
#[derive(Debug)]
pub(crate) struct RequestCounters([Arc<ThreadRequestCounters>; SHARD_COUNT]);

impl RequestCounters {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }

    pub(crate) fn of_this_thread(&self) -> Arc<ThreadRequestCounters> {
        Arc::clone(&self.0[thread_shard()])
    }

    pub(crate) fn read(&self) -> RequestCounts {
        let mut sum = RequestCounts::default();
        for shard in &self.0 {
            let counts = shard.0.lock();
            sum.consumer_fetches += counts.consumer_fetches;
            sum.follower_fetches += counts.follower_fetches;
            for (key, count) in &counts.errors {
                *sum.errors.entry(*key).or_default() += count;
            }
        }
        sum
    }
}
