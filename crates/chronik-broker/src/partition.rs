//! One partition on this broker: its log, its role, and the requests that wait for it.
//!
//! This is the only place on the data path where threads share state: the append queue, the high watermark and the
//! waiting requests.
//!
//! Locks are taken in this order: `changing_role`, `appending`, `backlog`, `replicas`, `subscribers`. No callback runs
//! with any of them held.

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
mod leadership;
mod leaseless;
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
mod subscription;
mod transactions;
mod worklist;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, Ordering};

use chronik_log::{FlushQueue, Log, RepeatedWarning};
use chronik_metadata::{MetadataLog, MirrorReset};
use chronik_replication::Role;
use chronik_types::{LeaderEpoch, NodeId, Now, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::clock::SharedClock;
use crate::first_batches::{FirstBatches, Overflow};
use crate::stats::TrafficCounters;

pub(crate) use appends::Terms;
pub(crate) use chronik_replication::Confirmation;
pub(crate) use follower::{Applied, LeaderResponse, confirmed_batches, position_in};
pub(crate) use holes::PASS_HOLE;
pub(crate) use isr_batcher::IsrBatcher;
pub(crate) use leadership::Proof;
pub(crate) use remote::{AdoptionError, remote_bounds};
pub(crate) use replication::LeaderContext;
pub(crate) use role::RoleChangeError;
pub(crate) use subscribers::{Isolation, Reader, Slot, Subscriber, Watcher};
pub(crate) use subscription::Subscription;
pub(crate) use transactions::{MarkerDone, TransactionEnd, marker_batch};
pub(crate) use worklist::{Check, Worklists};

use append_queue::AppendQueue;
use appends::{AppendDone, AppendJob, Queued};
use follower_sync::FollowerSyncs;
use initial_sync::InitialSyncFlush;
use readers::{Redirects, StableBytes};
use recent_reads::RecentReads;
use remote::RemoteFlags;
use replicas::Replicas;
use subscribers::{Change, Subscribers};
use worklist::Scheduled;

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
    pub(crate) failures: LogFailures,
}

/// The operations on logs that one disk fails for many partitions, at each retry.
#[derive(Default)]
pub(crate) struct LogFailures {
    pub(crate) opening: RepeatedWarning,
    pub(crate) role_change: RepeatedWarning,
    pub(crate) following: RepeatedWarning,
    pub(crate) setting_aside: RepeatedWarning,
}

/// One partition of one topic on this broker.
pub(crate) struct Partition {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionIndex,
    pub(crate) traffic: TrafficCounters,
    log: Arc<Log>,
    services: Arc<PartitionServices>,
    /// The view of the role in `replicas`. A new state or flag belongs into that state machine.
    role: AtomicU64,
    initial_sync: InitialSyncFlush,
    follower_syncs: FollowerSyncs,
    changing_role: Mutex<()>,
    /// Whether a leader has reported gaps since this replica set its pending records aside.
    had_leader_gaps: AtomicBool,
    passed_holes: Mutex<Option<holes::PassedHoles>>,
    /// The last leader epoch in which a leader has confirmed that this follower's log does not diverge.
    matched_in: AtomicI32,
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
    /// A mirror's reset that the metadata's format cannot store.
    planned_reset: Mutex<Option<MirrorReset>>,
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
            role: AtomicU64::new(Role::default().view().to_bits()),
            initial_sync: InitialSyncFlush::default(),
            follower_syncs: FollowerSyncs::default(),
            changing_role: Mutex::new(()),
            had_leader_gaps: AtomicBool::new(false),
            passed_holes: Mutex::default(),
            matched_in: AtomicI32::new(LeaderEpoch::NONE.get()),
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
            planned_reset: Mutex::default(),
        }
    }

    /// The log itself.
    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub(crate) fn now(&self) -> Now {
        self.services.clock.now()
    }

    /// Everything below this offset is committed and may be read.
    pub(crate) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::SeqCst))
    }

    /// Returns the last stable offset. All records below it are committed and in no open transaction.
    pub(crate) fn last_stable_offset(&self) -> Offset {
        self.log.last_stable_offset(self.high_watermark())
    }

    /// Records whether a read succeeded. Returns whether that differs from the previous read.
    pub(crate) fn record_read(&self, succeeded: bool) -> bool {
        self.is_unreadable.load(Ordering::Relaxed) == succeeded
            && self.is_unreadable.swap(!succeeded, Ordering::Relaxed) == succeeded
    }
}
