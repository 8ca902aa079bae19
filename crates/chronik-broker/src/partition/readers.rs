//! Consumers of a partition: the records that they may read, and fetching from followers (KIP-392).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use chronik_log::Log;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Now, Offset};
use parking_lot::Mutex;

use super::{Change, Partition};

/// How long a consumer may fetch from a follower before it returns to the leader, in milliseconds. The Java client and
/// librdkafka return after 5 minutes, and franz-go after 30.
const FOLLOWER_READ_MS_MAX: u64 = 31 * 60_000;

/// Counts the bytes that become readable for `read_committed` consumers.
///
/// A `read_committed` watcher is not woken while an open transaction hides the new records, or its consumer would spin
/// on empty fetches. If a transaction starts at offset 100 and the high watermark moves from 100 to 180, the watcher is
/// not notified. Once the marker at 180 commits, it is notified of all those bytes.
#[derive(Default)]
pub(super) struct StableBytes {
    /// The last stable offset at the last notification.
    stable_up_to: AtomicI64,
    /// The bytes committed since then, but hidden by an open transaction.
    held_back_bytes: AtomicU64,
}

impl StableBytes {
    /// Returns how many bytes became stable when `bytes` were committed, or 0 if none did.
    fn newly_stable(&self, bytes: u64, log: &Log) -> u64 {
        if log.first_unstable_offset().is_none() && self.held_back_bytes.load(Ordering::Acquire) == 0 {
            self.stable_up_to.store(log.high_watermark().get(), Ordering::Release);
            return bytes;
        }
        self.held_back_bytes.fetch_add(bytes, Ordering::AcqRel);
        let stable_up_to = log.last_stable_offset(log.high_watermark()).get();
        if self.stable_up_to.swap(stable_up_to, Ordering::AcqRel) == stable_up_to {
            return 0;
        }
        // A concurrent thread may already have taken this thread's bytes, so report at least 1.
        self.held_back_bytes.swap(0, Ordering::AcqRel).max(1)
    }
}

/// The followers to which this leader has redirected consumers.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    /// Avoids the lock if no consumer was ever redirected.
    is_any: AtomicBool,
    /// The time of the last redirect to each follower.
    at: Mutex<BTreeMap<NodeId, MonotonicMs>>,
}

impl Partition {
    /// Fails if this follower cannot serve consumers. An out-of-sync follower may lag indefinitely, one without a
    /// quorum lease cannot know whether it is in sync, and one with a hole in its log would skip records.
    pub(crate) fn check_follower(&self) -> Result<(), ErrorCode> {
        let has_no_hole = || self.log.hole_within().is_none();
        if self.role().is_in_sync && !self.may_be_deposed() && has_no_hole() {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }

    /// On a follower, wakes consumers if the high watermark has advanced beyond `before`.
    pub(super) fn wake_readers(&self, now: Now, before: Offset) {
        let high_watermark = self.high_watermark();
        if before < high_watermark {
            // The sizes of records written before this broker became a follower are unknown.
            let bytes = self.replicas.lock().take_sizes(high_watermark).max(1);
            self.notify_committed(now, bytes);
        } else if high_watermark < before {
            self.subscribers.mark_changed();
        }
    }

    /// Notifies the subscribers that the high watermark has advanced by `bytes`.
    pub(super) fn notify_committed(&self, now: Now, bytes: u64) {
        let stable_bytes = self.stable_bytes.newly_stable(bytes, &self.log);
        self.notify(now, Change::Committed { bytes, stable_bytes });
    }

    /// On the leader, picks the preferred read replica for `offset`: the in-sync follower among `nodes` that is
    /// furthest ahead. Returns `None` if the offset is deleted here, or if this broker may have been deposed and its
    /// follower states are stale.
    pub(crate) fn preferred_of(&self, nodes: &[NodeId], offset: Offset) -> Option<NodeId> {
        if nodes.is_empty() || offset < self.log.log_start_offset() || self.may_be_deposed() {
            return None;
        }
        let mut replicas = self.replicas.lock();
        let leader = replicas.leader()?;
        let in_sync = nodes.iter().filter(|node| leader.isr().contains(node));
        let holders = in_sync.filter_map(|node| {
            let known = leader.replica(*node)?;
            let (start, end) = (known.log_start_offset?, known.log_end_offset?);
            (start <= offset && offset <= end).then_some((end, known.caught_up_at, *node))
        });
        holders.max().map(|(_, _, node)| node)
    }

    /// Records that a consumer was redirected to a follower.
    pub(crate) fn record_redirect(&self, now: MonotonicMs, node: NodeId) {
        self.redirects.at.lock().insert(node, now);
        self.redirects.is_any.store(true, Ordering::Release);
    }

    /// Returns whether consumers may be fetching from a follower. If so, the leader sends it each new high watermark at
    /// once instead of with the next records, because those consumers wait for it.
    pub(crate) fn may_have_readers(&self, now: MonotonicMs, node: NodeId) -> bool {
        let sent_at = || self.redirects.at.lock().get(&node).copied();
        self.redirects.is_any.load(Ordering::Acquire)
            && sent_at().is_some_and(|at| now.since_ms(at) <= FOLLOWER_READ_MS_MAX)
    }
}
