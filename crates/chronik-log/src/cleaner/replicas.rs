//! Determines when all replicas of a partition allow a tombstone or transaction marker to be removed.
//!
//! A replica that has k=A and never receives the tombstone keeps the key. A replica that never receives a marker
//! applies the producer's next marker to the wrong transaction, or leaves the transaction open. So
//! `delete.retention.ms` is not enough: both are retained until every replica has compacted past them. By then each
//! replica has them on disk, and none has an older value that it could send to a new replica (ADR 34).
//!
//! The result is valid for one pass only, because replicas are added and rebuilt. It is never persisted.

use std::sync::{Arc, OnceLock};

use chronik_types::{MonotonicMs, Offset, TopicId};

use crate::Log;

/// How long the cleaner waits for the other replicas, in milliseconds. Without their responses a pass still compacts,
/// but removes no tombstone or marker.
pub(super) const QUERY_WAIT_MS: u64 = 250;

/// Called once with the lowest [`Log::compacted_offset`] of the other replicas: 0 if one of them is unknown, and the
/// largest offset if there are none.
pub type CompactedOffsetDone = Box<dyn FnOnce(Offset) + Send + Sync>;

/// The other replicas of this broker's partitions.
pub trait OtherReplicas: Send + Sync {
    /// Asks the other replicas how far they have compacted a log. Only requests sent after this call may be used. Never
    /// blocks.
    fn query_compacted_offset(self: Arc<Self>, log: &Log, done: CompactedOffsetDone);
}

impl Log {
    /// Below this offset the log is complete, durable and compacted.
    pub fn compacted_offset(&self) -> Offset {
        let cleaned = self.cleaned_up_to().filter(|cleaned| *cleaned <= self.log_end_offset());
        let offset = cleaned.unwrap_or(Offset::ZERO).max(self.log_start_offset());
        self.hole().map_or(offset, |hole| hole.min(offset))
    }
}

/// The offset below which every replica has compacted a log, once it is known.
pub(super) struct RemovalBound {
    offset: Arc<OnceLock<i64>>,
    requested_at: MonotonicMs,
}

impl RemovalBound {
    pub(super) fn request(replicas: Option<&Arc<dyn OtherReplicas>>, log: &Log, now: MonotonicMs) -> Self {
        // The bucket counts as a replica that has compacted everything that is uploaded.
        let uploaded_end = log.remote_bounds().uploaded_end.unwrap_or(Offset(i64::MAX));
        let Some(replicas) = replicas else {
            return Self { offset: Arc::new(uploaded_end.get().into()), requested_at: now };
        };
        let offset = Arc::new(OnceLock::new());
        // This replica counts too: a batch that it has fetched may have expired before its older values are removed
        // here.
        let (result, own) = (Arc::clone(&offset), log.compacted_offset().min(uploaded_end));
        let done = move |others: Offset| {
            result.get_or_init(|| others.min(own).get());
        };
        Arc::clone(replicas).query_compacted_offset(log, Box::new(done));
        Self { offset, requested_at: now }
    }

    /// The bound; 0 while it is unknown.
    pub(super) fn offset(&self) -> i64 {
        self.offset.get().copied().unwrap_or(0)
    }

    /// Whether the responses are still worth waiting for.
    pub(super) fn is_pending(&self, now: MonotonicMs) -> bool {
        self.offset.get().is_none() && now.since_ms(self.requested_at) < QUERY_WAIT_MS
    }

    pub(super) fn age_ms(&self, now: MonotonicMs) -> u64 {
        now.since_ms(self.requested_at)
    }
}

/// A log that retains expired tombstones or markers for another replica. It is cleaned again as soon as they can be
/// removed, even if it is not dirty.
pub(super) struct Retained {
    pub(super) topic_id: TopicId,
    /// The offset of the first retained record.
    pub(super) offset: i64,
    /// The latest query since the pass that retained them.
    pub(super) bound: Option<RemovalBound>,
}
