//! Divides `memory.bytes` among the caches and budgets (ADR 30).
//!
//! Each share is a fraction of the setting, capped at a size beyond which more memory does not help. The remainder is
//! for state that grows with the cluster: metadata, partitions, producer state, coordinators and connections.

mod detection;
mod trimming;

pub(crate) use detection::{LIMITED_BLOCKING_THREADS_MAX, MemoryLimits};
pub(crate) use trimming::trim_near_limit;

/// One mebibyte.
pub(crate) const MIB: u64 = 1 << 20;

/// The smallest `memory.bytes`. A lower detected limit is raised to it.
pub(crate) const MEMORY_BYTES_MIN: u64 = 16 * MIB;

/// The memory that justifies one more thread in a pool: its stack, its buffers, and the request that it works on.
const BYTES_PER_THREAD: u64 = 64 * MIB;

/// The sizes that derive from `memory.bytes`, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryShares {
    /// `memory.bytes`.
    pub total: u64,
    /// The tail rings of all logs.
    pub tail_rings: u64,
    /// The default of `queued.max.request.bytes`.
    pub client_requests: u64,
    /// The default of `socket.request.max.bytes`.
    pub largest_request: u64,
    /// Requests that are arriving from other nodes.
    pub node_requests: u64,
    /// Records that unsent fetch responses keep in memory.
    pub response_records: u64,
    /// All other bytes of unsent responses.
    pub response_metadata: u64,
    /// Buffers through which file regions are sent.
    pub file_chunks: u64,
    /// Incremental fetch sessions.
    pub fetch_sessions: u64,
    /// Responses to this node's replica fetches, from all leaders together.
    pub replica_fetches: u64,
    /// The default of `log.cleaner.dedupe.buffer.size`.
    pub cleaner_dedupe: u64,
    /// The cache of parsed schemas.
    pub parsed_schemas: u64,
    /// The default of `remote.cache.bytes`; 0 without remote storage.
    pub remote_cache: u64,
    /// The objects that are being uploaded; 0 without remote storage.
    pub remote_uploads: u64,
}

impl MemoryShares {
    /// Divides `total` bytes.
    pub fn of(total: u64) -> Self {
        let share = |divisor: u64, max: u64| (total / divisor).min(max);
        Self {
            total,
            tail_rings: share(8, 64 * MIB),
            client_requests: share(8, 256 * MIB),
            largest_request: share(4, 100 * MIB),
            node_requests: share(64, 64 * MIB),
            response_records: share(16, 256 * MIB),
            response_metadata: share(16, 256 * MIB),
            file_chunks: share(32, 128 * MIB),
            fetch_sessions: share(16, 80_000_000),
            replica_fetches: total / 16,
            cleaner_dedupe: share(16, 128 * MIB),
            parsed_schemas: share(128, 64 * MIB),
            remote_cache: 0,
            remote_uploads: 0,
        }
    }

    /// Divides `total` bytes on a node with remote storage. Three other shares are halved, unless they reach their caps.
    ///
    /// A bucket's rate depends on the bytes in flight, so its shares grow again above 4 GiB (ADR 117).
    pub fn with_remote_storage(total: u64) -> Self {
        let halved = Self::of(total / 2);
        let share = |divisor: u64, max: u64| (total / divisor).min(128 * MIB).max(total / 32).min(max);
        Self {
            tail_rings: halved.tail_rings,
            client_requests: halved.client_requests,
            fetch_sessions: halved.fetch_sessions,
            remote_cache: share(8, 1_024 * MIB),
            remote_uploads: share(16, 4_096 * MIB),
            ..Self::of(total)
        }
    }
}

/// How many threads one pool may have by default in a process with `memory_bytes`.
pub(crate) fn pool_threads_max(memory_bytes: u64) -> usize {
    usize::try_from(memory_bytes / BYTES_PER_THREAD).unwrap_or(usize::MAX).max(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_a_third_of_the_memory_for_cluster_state() {
        let totals = [MEMORY_BYTES_MIN, 128 * MIB, 512 * MIB, 4_096 * MIB, 131_072 * MIB];
        for shares in
            totals.map(MemoryShares::of).into_iter().chain(totals.map(MemoryShares::with_remote_storage))
        {
            let total = shares.total;
            // Small requests may use a quarter more.
            let sum = shares.client_requests * 5 / 4
                + shares.tail_rings
                + shares.node_requests
                + shares.response_records
                + shares.response_metadata
                + shares.file_chunks
                + shares.fetch_sessions
                + shares.replica_fetches
                + shares.cleaner_dedupe
                + shares.parsed_schemas
                + shares.remote_cache
                + shares.remote_uploads;
            assert!(sum < total / 3 * 2, "{sum} of {total}");
        }
    }
}
