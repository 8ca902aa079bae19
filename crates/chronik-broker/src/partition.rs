//! One partition on this broker: its log, its role, and the requests that wait for it.
//!
//! This is the only place on the data path where threads share state: the append queue, the high watermark and the
//! waiting requests.
//!
//! Locks are taken in this order: `changing_role`, `appending`, `backlog`, `replicas`, `subscribers`. No callback runs with any
//! of them held.

mod append_queue;
mod appends;
mod deletion;
mod follower;
mod follower_sync;
mod gaps;
mod handover;
mod holes;
mod initial_sync;
mod isr_batcher;
mod leaseless;
mod lifecycle;
mod mirror;
mod producer_order;
mod readers;
mod recent_reads;
mod remote;
mod replicas;
mod replication;
mod role;
mod set_aside;
mod subscribers;
mod transactions;
mod worklist;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicUsize, Ordering};

use chronik_log::{AppendError, FlushQueue, Log, LogError};
use chronik_metadata::MetadataLog;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Now, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::clock::SharedClock;
use crate::first_batches::{FirstBatches, Overflow};
use crate::stats::TrafficCounters;

pub(crate) use appends::{Confirmation, Terms};
pub(crate) use follower::{Applied, LeaderResponse, position_in};
pub(crate) use holes::PASS_HOLE;
pub(crate) use isr_batcher::IsrBatcher;
pub(crate) use remote::{AdoptionError, remote_bounds};
pub(crate) use replication::LeaderContext;
pub(crate) use role::RoleChangeError;
pub(crate) use subscribers::{Reader, Slot, Subscriber, Subscription, Watcher};
pub(crate) use transactions::{MarkerDone, TransactionEnd, marker_batch};
pub(crate) use worklist::{Check, Worklists};

use append_queue::AppendQueue;
use appends::{AppendDone, AppendJob, Queued};
use follower_sync::FollowerSyncs;
use initial_sync::InitialSyncFlush;
use lifecycle::{AtomicLifecycle, Lifecycle};
use mirror::MirrorFlags;
pub(crate) use readers::Isolation;
use readers::{Redirects, StableBytes};
use recent_reads::RecentReads;
use remote::RemoteFlags;
use replicas::{Committing, Replicas, Trimming};
use subscribers::{Change, Subscribers};
use worklist::Scheduled;

/// The locks of the protocols whose interleavings are tested. `tests/interleavings` replaces them.
mod sync {
    pub(super) use chronik_log::IoMutex;
    pub(super) use parking_lot::Mutex;
}

/// The broker's services that all partitions use.
pub(crate) struct PartitionServices {
    pub(crate) node_id: NodeId,
    pub(crate) metadata: Arc<dyn MetadataLog>,
    /// Proposes ISR changes.
    pub(crate) isr_batcher: Arc<IsrBatcher>,
    pub(crate) flush_queue: Arc<FlushQueue>,
    pub(crate) clock: SharedClock,
    pub(crate) worklists: Worklists,
    pub(crate) first_batches: FirstBatches,
    /// How recently each replica must have fetched from a leader that serves without a quorum lease, in milliseconds.
    pub(crate) fetch_window_ms: u64,
    /// `quorum.lease.required`.
    pub(crate) is_lease_required: bool,
}

/// One partition of one topic on this broker.
///
/// `lifecycle` alone records whether this broker leads the partition and whether the partition was removed.
/// Add a state there rather than another flag here. The remaining flags combine with it as follows:
///
/// | flag | written by | legal combinations |
/// |---|---|---|
/// | `is_replicated` | a role change | any |
/// | `is_in_sync` | a role change | on a follower, excludes `may_truncate` after a completed role change |
/// | `may_truncate` | a change to follower | read by followers only; a leader may keep a stale value |
/// | `had_leader_gaps` | fetch responses, a truncation | any |
/// | `role_change_failed` | a role change that ran | any; the role may differ from the image |
/// | `is_role_change_postponed` | every attempted role change | any; the role may differ from the image |
/// | `is_disk_full`, `is_unreadable` | appends, reads | any; they only suppress repeated log lines |
///
/// Role changes skip a removed partition, so its flags keep their last values.
pub(crate) struct Partition {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
    pub(crate) traffic: TrafficCounters,
    log: Arc<Log>,
    services: Arc<PartitionServices>,
    leader_epoch: AtomicI32,
    lifecycle: AtomicLifecycle,
    /// Whether the partition has other replicas, which could become its leader.
    is_replicated: AtomicBool,
    initial_sync: InitialSyncFlush,
    follower_syncs: FollowerSyncs,
    /// Whether this incarnation is registered and in the ISR.
    is_in_sync: AtomicBool,
    /// Whether a disk error prevented the last role change.
    pub(crate) role_change_failed: AtomicBool,
    /// Whether the last role change timed out waiting for a lock.
    is_role_change_postponed: AtomicBool,
    changing_role: Mutex<()>,
    /// Whether this replica is in neither the ISR nor the ELR, so that truncating its log loses nothing committed.
    may_truncate: AtomicBool,
    /// Whether a leader has reported gaps since this replica set its pending records aside.
    had_leader_gaps: AtomicBool,
    passed_holes: Mutex<Option<holes::PassedHoles>>,
    /// The last leader epoch in which a leader has confirmed that this follower's log does not diverge.
    matched_in: AtomicI32,
    /// The number of handovers that have paused appends. While it is positive and this broker leads, appends stay
    /// queued.
    holds_appends: AtomicUsize,
    /// The number of handovers whose outcome is not known yet. They may outlast their pauses.
    handover_count: AtomicUsize,
    /// Whether the last append found the disk full, so that the error is logged only once.
    is_disk_full: AtomicBool,
    /// Whether the last read failed.
    is_unreadable: AtomicBool,
    /// The start offsets of some recent reads from disk.
    pub(crate) recent_reads: RecentReads,
    high_watermark: AtomicI64,
    appends: AppendQueue<AppendJob>,
    first_batch_overflow: Overflow,
    replicas: Mutex<Replicas>,
    redirects: Redirects,
    stable_bytes: StableBytes,
    subscribers: Arc<Subscribers>,
    scheduled: Scheduled,
    remote: RemoteFlags,
    mirror: MirrorFlags,
}

impl Partition {
    pub(crate) fn new(
        topic: Arc<str>,
        topic_id: TopicId,
        index: PartitionIndex,
        log: Arc<Log>,
        services: Arc<PartitionServices>,
    ) -> Self {
        // The true high watermark may be higher. This broker learns it as leader, or from its leader.
        let high_watermark = log.high_watermark();
        let subscribers = Arc::<Subscribers>::default();
        let notified = Arc::downgrade(&subscribers);
        log.set_change_listener(Box::new(move || {
            if let Some(subscribers) = notified.upgrade() {
                subscribers.mark_changed();
            }
        }));
        Self {
            topic,
            topic_id,
            index,
            traffic: TrafficCounters::default(),
            log,
            first_batch_overflow: services.first_batches.unopened.clone(),
            services,
            leader_epoch: AtomicI32::new(LeaderEpoch::NONE.get()),
            lifecycle: AtomicLifecycle::default(),
            is_replicated: AtomicBool::new(false),
            initial_sync: InitialSyncFlush::default(),
            follower_syncs: FollowerSyncs::default(),
            is_in_sync: AtomicBool::new(false),
            role_change_failed: AtomicBool::new(false),
            is_role_change_postponed: AtomicBool::new(false),
            changing_role: Mutex::new(()),
            may_truncate: AtomicBool::new(false),
            had_leader_gaps: AtomicBool::new(false),
            passed_holes: Mutex::default(),
            matched_in: AtomicI32::new(LeaderEpoch::NONE.get()),
            holds_appends: AtomicUsize::new(0),
            handover_count: AtomicUsize::new(0),
            is_disk_full: AtomicBool::new(false),
            is_unreadable: AtomicBool::new(false),
            recent_reads: RecentReads::default(),
            high_watermark: AtomicI64::new(high_watermark.get()),
            appends: AppendQueue::default(),
            replicas: Mutex::default(),
            redirects: Redirects::default(),
            stable_bytes: StableBytes::default(),
            subscribers,
            scheduled: Scheduled::default(),
            remote: RemoteFlags::default(),
            mirror: MirrorFlags::default(),
        }
    }

    /// The log itself.
    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub(crate) fn now(&self) -> Now {
        self.services.clock.now()
    }

    /// Returns the current leader epoch, or −1 before the first role change.
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.load(Ordering::Acquire))
    }

    /// Everything below this offset is committed and may be read.
    pub(crate) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::SeqCst))
    }

    /// Returns the last stable offset. All records below it are committed and in no open transaction.
    pub(crate) fn last_stable_offset(&self) -> Offset {
        self.log.last_stable_offset(self.high_watermark())
    }

    /// Fails unless this broker is the leader and cannot have been deposed.
    pub(crate) fn check_leader(&self) -> Result<(), ErrorCode> {
        self.check_role()?;
        if self.may_be_deposed() { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(()) }
    }

    /// Returns whether another broker may have been elected without this one's knowledge, because its quorum lease has
    /// expired.
    pub(crate) fn may_be_deposed(&self) -> bool {
        self.is_replicated() && self.services.metadata.contact_until() < self.services.clock.now().monotonic
    }

    /// Fails unless this broker is the leader according to its own state. Ignores the quorum lease.
    pub(crate) fn check_role(&self) -> Result<(), ErrorCode> {
        match self.lifecycle.get() {
            Lifecycle::Leading => Ok(()),
            Lifecycle::NotLeading | Lifecycle::Reassigned => Err(ErrorCode::NotLeaderOrFollower),
            Lifecycle::Deleted => Err(ErrorCode::UnknownTopicOrPartition),
        }
    }

    /// Validates a client's leader epoch against the current one (KIP-320). −1 skips the check.
    pub(crate) fn check_leader_epoch(&self, known: i32) -> Result<(), ErrorCode> {
        let current = self.leader_epoch().get();
        if known == LeaderEpoch::NONE.get() || known == current {
            Ok(())
        } else if known < current {
            Err(ErrorCode::FencedLeaderEpoch)
        } else {
            Err(ErrorCode::UnknownLeaderEpoch)
        }
    }

    /// Returns whether the partition has other replicas.
    pub(crate) fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Acquire)
    }

    /// Records whether a read succeeded. Returns whether that differs from the previous read.
    pub(crate) fn record_read(&self, succeeded: bool) -> bool {
        self.is_unreadable.load(Ordering::Relaxed) == succeeded
            && self.is_unreadable.swap(!succeeded, Ordering::Relaxed) == succeeded
    }

    /// Retires the partition after it was reassigned to other brokers. Its waiting requests have already been
    /// redirected to the new leader.
    pub(crate) fn mark_reassigned(self: &Arc<Self>, now: Now) {
        self.lifecycle.set_reassigned();
        self.retire(now);
    }

    /// Retires the partition after its topic was deleted: rejects further appends, and wakes all waiting requests.
    pub(crate) fn retire(self: &Arc<Self>, now: Now) {
        self.lifecycle.set_deleted();
        // An append in progress finishes before the log is removed. Queued appends are rejected.
        let begin = || {
            let mut replicas = self.replicas.lock();
            let waiting = replicas.begin(replicas::Role::None, self.log.log_end_offset());
            (waiting, replicas.take_all_trimming())
        };
        self.without_appends(begin, |(waiting, trimming)| {
            for Trimming { done, .. } in trimming {
                done(Err(ErrorCode::UnknownTopicOrPartition));
            }
            for Committing { done, .. } in waiting {
                done(now, Err(AppendError::Log(LogError::Closed)));
            }
            self.wake_all(now);
        });
    }
}
