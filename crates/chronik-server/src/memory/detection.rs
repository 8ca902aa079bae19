//! Finds the default of `memory.bytes`: the lowest limit that applies to this process.

use rustix::process::{Resource, getrlimit};

use super::{MEMORY_BYTES_MIN, MIB, pool_threads_max};
use crate::os::{platform, system};

/// The stack of a thread. Process limits count all of it, used or not.
const STACK_BYTES: u64 = 2 * MIB;
/// Threads outside the pools: signals, logging, HTTP, Raft, peers, background tasks, the cleaner and shutdown.
const SINGLE_THREADS: u64 = 18;
/// The pools: network, replication and cold reads.
const POOLS: u64 = 3;
/// The threads that wait for the disk. They start on demand and exit when idle.
const BLOCKING_THREADS_MAX: usize = 512;
/// The same under a process limit, which counts their whole stacks.
pub(crate) const LIMITED_BLOCKING_THREADS_MAX: usize = 16;
/// The memory that justifies one more blocking thread, which uses about a twentieth of it.
const BYTES_PER_BLOCKING_THREAD: u64 = 4 * MIB;
/// Under a process limit, the memory that justifies one more sync thread of each class. Their stacks take a sixth of it.
const LIMITED_BYTES_PER_SYNC_THREAD: u64 = 16 * MIB;
/// Assumed if the system reports no limit and no physical memory.
const UNKNOWN_BYTES: u64 = 4_096 * MIB;

/// A resource limit of the process, and its usage at startup.
#[derive(Clone, Copy, Debug)]
struct ProcessLimit {
    limit_bytes: u64,
    used_bytes: u64,
}

impl ProcessLimit {
    fn read(resource: Resource, field: &str) -> Option<Self> {
        let limit_bytes = getrlimit(resource).current?;
        Some(Self { limit_bytes, used_bytes: system::read_size("/proc/self/status", field).unwrap_or(0) })
    }

    /// The bytes left for the heap once all threads run. A quarter of the remainder is reserved for fragmentation,
    /// which counts against the limit too.
    fn heap_bytes(self, pool_threads: usize) -> u64 {
        let pool_threads = pool_threads.min(pool_threads_max(self.limit_bytes)) as u64;
        let stack_bytes = (SINGLE_THREADS + POOLS * pool_threads) * STACK_BYTES;
        self.limit_bytes.saturating_sub(self.used_bytes + stack_bytes) / 4 * 3
    }
}

/// The limits on this process's memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryLimits {
    cgroup: Option<u64>,
    address_space: Option<ProcessLimit>,
    data: Option<ProcessLimit>,
    physical: Option<u64>,
}

impl MemoryLimits {
    /// Reads the limits from the operating system. For [`Self::available`], call it before starting threads.
    pub(crate) fn detect() -> Self {
        Self {
            cgroup: system::cgroup_memory_limit(),
            address_space: ProcessLimit::read(Resource::As, "VmSize"),
            data: ProcessLimit::read(Resource::Data, "VmData"),
            physical: platform::physical_memory_bytes(),
        }
    }

    /// The address space limit, which also counts memory that the allocator has only reserved.
    pub(crate) fn address_space_bytes(&self) -> Option<u64> {
        self.address_space.map(|limit| limit.limit_bytes)
    }

    /// The number of threads that may wait for the disk in a process with `memory_bytes`.
    pub(crate) fn blocking_threads(&self, memory_bytes: u64) -> usize {
        if self.address_space.is_some() || self.data.is_some() {
            return pool_threads_max(memory_bytes).min(LIMITED_BLOCKING_THREADS_MAX);
        }
        usize::try_from(memory_bytes / BYTES_PER_BLOCKING_THREAD)
            .unwrap_or(usize::MAX)
            .min(BLOCKING_THREADS_MAX)
    }

    /// The number of sync threads of each class whose stacks fit into a process with `memory_bytes`.
    pub(crate) fn sync_threads(&self, memory_bytes: u64) -> usize {
        let count =
            self.address_space.or(self.data).map(|_| (memory_bytes / LIMITED_BYTES_PER_SYNC_THREAD).max(1));
        count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
    }

    /// The memory available to a process with up to `pool_threads` threads in each pool, and the name of the lowest
    /// limit.
    pub(crate) fn available(&self, pool_threads: usize) -> (u64, &'static str) {
        let heap = |limit: Option<ProcessLimit>| limit.map(|limit| limit.heap_bytes(pool_threads));
        let limits = [
            (self.physical, "physical memory"),
            (self.cgroup, "the cgroup limit"),
            (heap(self.address_space), "the address space limit (ulimit -v)"),
            (heap(self.data), "the data size limit (ulimit -d)"),
        ];
        let lowest = limits
            .into_iter()
            .filter_map(|(bytes, name)| Some((bytes?, name)))
            .min_by_key(|(bytes, _)| *bytes);
        let (bytes, name) = lowest.unwrap_or((UNKNOWN_BYTES, "the built-in default"));
        (bytes.max(MEMORY_BYTES_MIN), name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_applies_and_stacks_count_against_process_limits() {
        let mut limits = MemoryLimits { physical: Some(8_192 * MIB), ..MemoryLimits::default() };
        assert_eq!(limits.available(16), (8_192 * MIB, "physical memory"));
        limits.cgroup = Some(512 * MIB);
        assert_eq!(limits.available(16), (512 * MIB, "the cgroup limit"));
        limits.data = Some(ProcessLimit { limit_bytes: 128 * MIB, used_bytes: 0 });
        assert_eq!(limits.available(16), (60 * MIB, "the data size limit (ulimit -d)"));
        limits.address_space = Some(ProcessLimit { limit_bytes: 128 * MIB, used_bytes: 20 * MIB });
        assert_eq!(limits.available(16), (45 * MIB, "the address space limit (ulimit -v)"));
        limits.cgroup = Some(1);
        assert_eq!(limits.available(16).0, MEMORY_BYTES_MIN);
    }

    #[test]
    fn physical_memory_is_detected() {
        assert!(MemoryLimits::detect().physical.is_some_and(|bytes| MEMORY_BYTES_MIN < bytes));
    }

    #[test]
    fn only_a_process_limit_bounds_the_sync_threads() {
        let limit = Some(ProcessLimit { limit_bytes: 512 * MIB, used_bytes: 0 });
        assert_eq!(MemoryLimits::default().sync_threads(256 * MIB), usize::MAX);
        assert_eq!(
            MemoryLimits { address_space: limit, ..MemoryLimits::default() }.sync_threads(256 * MIB),
            16
        );
        assert_eq!(MemoryLimits { data: limit, ..MemoryLimits::default() }.sync_threads(MIB), 1);
    }
}
