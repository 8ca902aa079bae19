//! Consumers: those that wait here for what is committed, and those that read from followers (KIP-392).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use chronik_log::Log;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Now, Offset};
use parking_lot::Mutex;

use super::{Partition, Watcher};

/// How long a consumer may read from a follower before it asks the leader again, in milliseconds. Java's and librdkafka's do so
/// after 5 minutes, and franz-go's after 30.
const FOLLOWER_READ_MS_MAX: u64 = 31 * 60_000;

/// Which of the committed records a reader wants (`isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// All of them (`read_uncommitted`).
    #[default]
    ReadUncommitted,
    /// Those before the first transaction that may yet be aborted (`read_committed`).
    ReadCommitted,
}

/// One who waits, and what for.
type Reader = (Isolation, Arc<dyn Watcher>);

/// Those who wait for records to become readable.
///
/// Whoever wants decided records is not woken while a transaction holds them back: it would ask in a circle for as long as that is
/// open. Say that a transaction has begun at offset 100 and the high watermark moves from 100 to 180: such a reader hears nothing. Once
/// the marker at 180 is committed it hears of all that came since.
#[derive(Default)]
pub(super) struct Readers {
    waiting: Mutex<BTreeMap<u64, Reader>>,
    /// Up to where everything was decided when readers were last told.
    stable_up_to: AtomicI64,
    /// Bytes that were committed since, while a transaction held them back.
    held_back_bytes: AtomicU64,
}

impl Readers {
    pub(super) fn insert(&self, id: u64, isolation: Isolation, watcher: Arc<dyn Watcher>) {
        self.waiting.lock().insert(id, (isolation, watcher));
    }

    pub(super) fn remove(&self, id: u64) -> Option<Arc<dyn Watcher>> {
        self.waiting.lock().remove(&id).map(|(_, watcher)| watcher)
    }

    /// Wakes all, however little there is to see.
    pub(super) fn wake_all(&self, now: Now) {
        self.wake_for(now, u64::MAX, u64::MAX);
    }

    /// The high watermark has moved over so many bytes.
    pub(super) fn wake(&self, now: Now, bytes: u64, log: &Log) {
        self.wake_for(now, bytes, self.newly_stable(bytes, log));
    }

    /// How many bytes have become decided with these; 0 where none have.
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
        // Of two threads that come at once one may have taken what both have brought.
        self.held_back_bytes.swap(0, Ordering::AcqRel).max(1)
    }

    fn wake_for(&self, now: Now, committed_bytes: u64, stable_bytes: u64) {
        let has_arrived = |isolation, watcher: &Arc<dyn Watcher>| match isolation {
            Isolation::ReadUncommitted => watcher.arrived(committed_bytes),
            Isolation::ReadCommitted => 0 < stable_bytes && watcher.arrived(stable_bytes),
        };
        let ready: Vec<Arc<dyn Watcher>> = self
            .waiting
            .lock()
            .values()
            .filter(|(isolation, watcher)| has_arrived(*isolation, watcher))
            .map(|(_, watcher)| Arc::clone(watcher))
            .collect();
        for watcher in ready {
            watcher.wake(now);
        }
    }
}

/// The followers that this leader has sent consumers to.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    /// So that those who have sent nobody need not look further.
    is_any: AtomicBool,
    /// When a consumer was sent to each of them last.
    at: Mutex<BTreeMap<NodeId, MonotonicMs>>,
}

impl Partition {
    /// Takes in whether the cluster counts on what this broker has; says whether that has ended now.
    pub(super) fn leaves_isr(&self, is_in_sync: bool) -> bool {
        self.is_in_sync.swap(is_in_sync, Ordering::AcqRel) && !is_in_sync
    }

    /// Says why consumers cannot read here from a follower, if so. One that is not in sync may lag for ever, one without contact
    /// does not know whether it is, and one with a hole in its log would pass over records.
    pub(crate) fn check_follower(&self) -> Result<(), ErrorCode> {
        let has_no_hole = || self.log.hole_within().is_none();
        if self.is_in_sync.load(Ordering::Acquire) && !self.may_be_deposed() && has_no_hole() {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }

    /// Tells those who wait at a follower what is committed beyond `before`.
    pub(super) fn wake_readers(&self, now: Now, before: Offset) {
        let high_watermark = self.high_watermark();
        if before < high_watermark {
            // What was written before this broker followed has no size here.
            let bytes = self.replicas.lock().take_sizes(high_watermark).max(1);
            self.readers.wake(now, bytes, &self.log);
        }
    }

    /// Whom of `nodes` a consumer is to read this offset from, where this broker leads: the one in sync that is furthest ahead.
    /// What is deleted here is read from nobody; and a leader that may have been replaced knows nobody's state.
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

    /// A consumer has been sent to a follower.
    pub(crate) fn record_redirect(&self, now: MonotonicMs, node: NodeId) {
        self.redirects.at.lock().insert(node, now);
        self.redirects.is_any.store(true, Ordering::Release);
    }

    /// Whether consumers may be reading from a follower. It is told then at once of what is committed, and not only when there are
    /// more records: they wait for that.
    pub(crate) fn may_have_readers(&self, now: MonotonicMs, node: NodeId) -> bool {
        let sent_at = || self.redirects.at.lock().get(&node).copied();
        self.redirects.is_any.load(Ordering::Acquire)
            && sent_at().is_some_and(|at| now.since_ms(at) <= FOLLOWER_READ_MS_MAX)
    }
}
