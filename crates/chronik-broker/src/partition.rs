//! One partition on this broker: its log, its role, and the requests that wait for it.
//!
//! This is the only place on the data path where threads share state: the append queue, the high watermark and the
//! waiting requests. The thread that gets the append lock writes all queued batches, or offloads that to a disk thread
//! if it must not wait (ADR 84).
//!
//! Locks are taken in this order: `changing_role`, `appending`, `replicas`, `subscribers`. No callback runs with any
//! of them held.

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

#[cfg(test)]
use bytes::BytesMut;
#[cfg(test)]
use chronik_log::AppendOrigin;
use chronik_log::{
    AppendError, AppendResults, Appended, FlushQueue, IoMutex, Log, LogError, PendingBatch, ValidatedBatch,
};
use chronik_metadata::MetadataLog;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Now, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::clock::SharedClock;
use crate::first_batches::{FirstBatches, Overflow, Sequence};
use crate::stats::TrafficCounters;

pub(crate) use follower::{Applied, LeaderResponse, position_in};
pub(crate) use holes::PASS_HOLE;
pub(crate) use isr_batcher::IsrBatcher;
pub(crate) use remote::{AdoptionError, remote_bounds};
pub(crate) use replication::LeaderContext;
pub(crate) use role::RoleChangeError;
pub(crate) use subscribers::{Reader, Slot, Subscriber, Subscription, Watcher};
pub(crate) use transactions::{MarkerDone, TransactionEnd, marker_batch};
pub(crate) use worklist::{Check, Worklists};

use follower_sync::FollowerSyncs;
use initial_sync::InitialSyncFlush;
use lifecycle::{AtomicLifecycle, Lifecycle};
use mirror::MirrorFlags;
pub(crate) use readers::Isolation;
use readers::{Redirects, StableBytes};
use recent_reads::RecentReads;
use remote::RemoteFlags;
use replicas::{Committing, Replicas, Trimming, deposed, undecided};
use subscribers::{Change, Subscribers};
use worklist::Scheduled;

/// Called once with an append's result when it can be acknowledged: after the commit, or after the leader's write,
/// depending on its [`Confirmation`].
pub(crate) type AppendDone = Box<dyn FnOnce(Now, Result<Appended, AppendError>) + Send>;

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
/// | `is_identifying`, `is_offloaded` | the append path | any; another thread drains the queue after clearing it |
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
    /// Whether a sync of the log's identity (its topic id) has been requested and is pending.
    is_identifying: AtomicBool,
    /// Whether a disk thread has a job to write the queued batches.
    is_offloaded: AtomicBool,
    appends: Mutex<Queued>,
    appending: IoMutex<()>,
    first_batch_overflow: Overflow,
    replicas: Mutex<Replicas>,
    redirects: Redirects,
    stable_bytes: StableBytes,
    subscribers: Arc<Subscribers>,
    scheduled: Scheduled,
    remote: RemoteFlags,
    mirror: MirrorFlags,
}

/// The result of a batch's validation, and its size before that.
type Validation = (Result<ValidatedBatch, AppendError>, u64);

/// The appends that are written together, usually just one.
type Queued = SmallVec<[AppendJob; 1]>;

struct AppendJob {
    /// `None` once the log has taken it.
    batch: Option<ValidatedBatch>,
    size_bytes: u64,
    /// The size before any recompression.
    received_bytes: u64,
    confirmation: Confirmation,
    /// The only leader epoch in which the batch may be written. `None` allows any.
    only_in: Option<LeaderEpoch>,
    /// Set for an idempotent producer's batch.
    sequence: Option<Sequence>,
    done: AppendDone,
}

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// When it is in the leader's log (`acks` 0 and 1).
    Appended,
    /// When all in-sync replicas have it (`acks=all`).
    Committed,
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
            is_identifying: AtomicBool::new(false),
            is_offloaded: AtomicBool::new(false),
            appends: Mutex::default(),
            appending: IoMutex::default(),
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

    /// Queues a batch, which is confirmed once it is committed.
    #[cfg(test)]
    pub(crate) fn append(
        self: &Arc<Self>,
        now: Now,
        batch: BytesMut,
        origin: AppendOrigin,
        done: AppendDone,
    ) {
        self.append_with(now, batch, origin, Confirmation::Committed, done);
    }

    /// Queues a coordinator's batch, which is confirmed once it is committed. The batch is rejected in any leader epoch
    /// other than `epoch`, because it could contradict what a later coordinator has written.
    pub(crate) fn append_in(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        pending: PendingBatch,
        done: AppendDone,
    ) {
        self.queue_in(now, epoch, pending, done);
        self.drain(now);
    }

    /// Like [`Self::append_in`], without disk IO. The caller must [`drain`](Self::drain) the queue afterwards.
    pub(crate) fn queue_in(&self, now: Now, epoch: LeaderEpoch, pending: PendingBatch, done: AppendDone) {
        self.queue(now, self.validate(now, pending), Confirmation::Committed, Some(epoch), None, done);
    }

    /// Queues a batch that has its own buffer.
    #[cfg(test)]
    pub(crate) fn append_with(
        self: &Arc<Self>,
        now: Now,
        batch: BytesMut,
        origin: AppendOrigin,
        confirmation: Confirmation,
        done: AppendDone,
    ) {
        self.enqueue(now, PendingBatch::new(batch, origin), confirmation, None, done);
    }

    /// Validates a batch on this thread and queues it. Either this call writes it, or another thread does.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        now: Now,
        pending: PendingBatch,
        confirmation: Confirmation,
        only_in: Option<LeaderEpoch>,
        done: AppendDone,
    ) {
        self.queue(now, self.validate(now, pending), confirmation, only_in, None, done);
        self.drain(now);
    }

    fn validate(&self, now: Now, pending: PendingBatch) -> Validation {
        let received_bytes = pending.batch.len() as u64;
        (self.log.validate(now, pending), received_bytes)
    }

    /// Like [`Self::enqueue`], for a producer's batch that is validated already.
    pub(crate) fn enqueue_validated(
        self: &Arc<Self>,
        now: Now,
        validation: Validation,
        confirmation: Confirmation,
        sequence: Option<Sequence>,
        done: AppendDone,
    ) {
        self.queue(now, validation, confirmation, None, sequence, done);
        self.drain(now);
    }

    fn queue(
        &self,
        now: Now,
        (validated, received_bytes): Validation,
        confirmation: Confirmation,
        only_in: Option<LeaderEpoch>,
        sequence: Option<Sequence>,
        done: AppendDone,
    ) {
        if self.is_mirror() {
            return done(now, Err(AppendError::Mirror));
        }
        match validated {
            Ok(batch) => {
                let (size_bytes, batch) = (batch.size_bytes() as u64, Some(batch));
                self.appends.lock().push(AppendJob {
                    batch,
                    size_bytes,
                    received_bytes,
                    confirmation,
                    only_in,
                    sequence,
                    done,
                });
            }
            Err(error) => {
                self.traffic.rejected(error.error_code(), received_bytes);
                self.record_rejection(sequence, error.error_code());
                done(now, Err(error));
            }
        }
    }

    /// Runs `work` under the append lock, then `follow_up` with its result, and then drains the appends that were
    /// queued in between. The drain comes last because it may write to disk.
    fn without_appends<T, U>(
        self: &Arc<Self>,
        now: Now,
        work: impl FnOnce() -> T,
        follow_up: impl FnOnce(T) -> U,
    ) -> U {
        let done = {
            let _appending = self.appending.lock();
            work()
        };
        let done = follow_up(done);
        self.drain(now);
        done
    }

    /// Returns the log end offset, or `None` if a coordinator's batch may still be queued or being written.
    pub(crate) fn coordinator_log_end(self: &Arc<Self>, now: Now) -> Option<Offset> {
        let appending = self.appending.try_lock()?;
        let has_no_coordinator_batch = self.appends.lock().iter().all(|job| job.only_in.is_none());
        let end = self.log.log_end_offset();
        drop(appending);
        // Other threads may have queued batches while the lock was held.
        self.drain(now);
        has_no_coordinator_batch.then_some(end)
    }

    /// Writes the queued batches, unless another thread is doing so. Any code that holds `appending` for another reason
    /// must call this afterwards, as [`without_appends`](Self::without_appends) does.
    pub(crate) fn drain(self: &Arc<Self>, now: Now) {
        self.write_queued(now, false);
    }

    /// `may_wait` applies to the first write only, so that the partitions of a slow disk take turns on its threads.
    fn write_queued(self: &Arc<Self>, now: Now, mut may_wait: bool) {
        // The lock holder checks the queue again after unlocking, so a batch that was queued while it held the lock is
        // not stranded.
        while !self.appends.lock().is_empty() {
            if self.awaits_identity() {
                return;
            }
            let Some(appending) = self.appending.try_lock() else { return };
            let is_held = || {
                0 < self.holds_appends.load(Ordering::Acquire) && self.lifecycle.get() == Lifecycle::Leading
            };
            if is_held() {
                drop(appending);
                // A concurrent `release_appends` could not take the lock, so check again.
                if is_held() {
                    return;
                }
                continue;
            }
            if !std::mem::take(&mut may_wait)
                && self.lifecycle.get() == Lifecycle::Leading
                && (self.is_offloaded.load(Ordering::SeqCst) || self.log.should_offload_append(now))
            {
                drop(appending);
                if self.offload_queued() {
                    return;
                }
                may_wait = true;
                continue;
            }
            let mut jobs = std::mem::take(&mut *self.appends.lock());
            if jobs.is_empty() {
                continue;
            }
            // The role cannot change while `appending` is held.
            let epoch = self.leader_epoch();
            let stale = take_stale(&mut jobs, epoch);
            let results = match self.lifecycle.get() {
                Lifecycle::Deleted => jobs.iter().map(|_| Err(AppendError::Log(LogError::Closed))).collect(),
                Lifecycle::Leading if !self.was_elected_as_mirror() => {
                    self.reject_early_batches(now, &mut jobs);
                    self.guard_unreplicated(now, &mut jobs);
                    self.log.append_validated(now, jobs.iter_mut().filter_map(|job| job.batch.take()), epoch)
                }
                // This broker was deposed while the batches were queued, or they were queued before it led a mirror.
                Lifecycle::Leading | Lifecycle::NotLeading | Lifecycle::Reassigned => {
                    jobs.iter().map(|_| Err(deposed(epoch, epoch))).collect()
                }
            };
            for (job, result) in jobs.iter().zip(&results) {
                if let Err(error) = result {
                    self.record_rejection(job.sequence, error.error_code());
                }
            }
            let written = Written::of(&results, &jobs);
            if let Some(written) = &written {
                // Record this under the append lock, so that end offsets are recorded in order.
                self.replicas.lock().wrote(
                    written.end,
                    written.bytes,
                    written.sync_up_to.is_some().then_some(written.first),
                );
            }
            drop(appending);
            self.settle(now, epoch, written, results, jobs);
            for job in stale {
                (job.done)(now, Err(deposed(job.only_in.unwrap_or(epoch), epoch)));
            }
        }
    }

    /// Leaves the queued batches to a disk thread. Returns false if those threads have stopped.
    fn offload_queued(self: &Arc<Self>) -> bool {
        let partition = Arc::clone(self);
        let write = move || {
            partition.write_queued(partition.services.clock.now(), true);
            partition.is_offloaded.store(false, Ordering::SeqCst);
            partition.drain(partition.services.clock.now());
        };
        let is_offloaded = self.is_offloaded.swap(true, Ordering::SeqCst) || self.log.offload(write);
        if !is_offloaded {
            self.is_offloaded.store(false, Ordering::SeqCst);
        }
        is_offloaded
    }

    /// Returns whether the queue must wait until the log's identity is synced, as it must before the first batch.
    /// Network threads never wait for a sync, so the sync thread drains the queue afterwards.
    fn awaits_identity(self: &Arc<Self>) -> bool {
        // This runs on every append. After the first batch it is a single check.
        let is_awaited = self.needs_identity_sync() && self.check_role().is_ok();
        if is_awaited && !self.is_identifying.swap(true, Ordering::AcqRel) {
            let partition = Arc::clone(self);
            self.after_identity_sync(move |now| {
                partition.is_identifying.store(false, Ordering::Release);
                partition.write_queued(now, true);
            });
        }
        is_awaited
    }

    /// Returns whether the log's identity must be synced first. False for a failed log, whose operations report the
    /// failure.
    fn needs_identity_sync(&self) -> bool {
        !self.log.is_topic_id_durable() && self.log.check_usable().is_ok()
    }

    /// Runs `work`, which changes the log: at once, or on the sync thread after the log's identity is synced.
    fn after_identity_sync(&self, work: impl FnOnce(Now) + Send + 'static) {
        let clock = Arc::clone(&self.services.clock);
        if self.needs_identity_sync() {
            // If the sync failed, `work` gets the same error from the log.
            self.services.flush_queue.sync_topic_id(&self.log, Box::new(move |_| work(clock.now())));
        } else {
            work(clock.now());
        }
    }

    /// Pauses appends until another broker leads, or until a matching [`release_appends`](Self::release_appends).
    pub(crate) fn hold_appends(&self) {
        self.holds_appends.fetch_add(1, Ordering::AcqRel);
    }

    /// Undoes one [`hold_appends`](Self::hold_appends). Queued batches are written, or rejected if another broker now
    /// leads.
    pub(crate) fn release_appends(self: &Arc<Self>, now: Now) {
        self.holds_appends.fetch_sub(1, Ordering::AcqRel);
        self.drain(now);
    }

    /// Whether batches wait in memory to be written.
    pub(crate) fn has_queued_appends(&self) -> bool {
        !self.appends.lock().is_empty()
            || self.is_offloaded.load(Ordering::SeqCst) && self.appending.is_locked()
    }

    /// Returns whether no write is in progress and all records are committed.
    pub(crate) fn is_all_committed(&self) -> bool {
        self.appending.try_lock().is_some() && self.log.log_end_offset() <= self.high_watermark()
    }

    /// Wakes the followers and confirms the appends: at once, or after the sync that `flush.messages` requires.
    fn settle(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        written: Option<Written>,
        results: AppendResults,
        waiting: Queued,
    ) {
        debug_assert_eq!(results.len(), waiting.len(), "the log returns one result per batch");
        for (result, job) in results.iter().zip(&waiting) {
            match result {
                Ok(appended) => {
                    let record_count = appended.last_offset.get() - appended.first_offset.get() + 1;
                    self.traffic.produced(record_count, job.received_bytes);
                }
                Err(error) => self.traffic.rejected(error.error_code(), job.received_bytes),
            }
        }
        self.log_disk_state(&results);
        if let Some(written) = &written {
            // Followers fetch uncommitted records too.
            self.notify(now, Change::Appended(written.bytes));
            self.schedule(Check::Transactions);
            self.schedule(Check::Remote);
        }
        let sync_up_to = results.iter().flatten().filter_map(|appended| appended.sync_up_to).max();
        let Some(sync_up_to) = sync_up_to else {
            self.confirm(now, epoch, results, waiting);
            return;
        };
        let partition = Arc::clone(self);
        let finish = Box::new(move |synced: Result<Offset, LogError>| {
            let now = partition.services.clock.now();
            match synced {
                Ok(_) => {
                    if let Some(written) = &written {
                        let mut replicas = partition.replicas.lock();
                        if replicas.leads_in(epoch) {
                            replicas.synced(written.first);
                        }
                    }
                    partition.confirm(now, epoch, results, waiting);
                }
                // LOG-3: the log is offline or closed. Appends that wait for this sync, or behind it, never commit.
                Err(error) => {
                    for (job, result) in waiting.into_iter().zip(results) {
                        (job.done)(now, result.and(Err(AppendError::Log(error.clone()))));
                    }
                    let behind = partition.replicas.lock().take_all();
                    for Committing { done, .. } in behind {
                        done(now, Err(AppendError::Log(error.clone())));
                    }
                }
            }
        });
        // The flush queue wakes the sync thread itself.
        self.services.flush_queue.request(&self.log, sync_up_to, Some(finish));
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

    /// Reports the records written in `epoch` to the leader state, and completes the appends that are now confirmed.
    /// The others wait for their commit. If the epoch has changed, the records may have been truncated and replaced, so
    /// the outcome of `acks=all` appends is unknown.
    fn confirm(self: &Arc<Self>, now: Now, epoch: LeaderEpoch, results: AppendResults, waiting: Queued) {
        let mut ready = SmallVec::<[_; 1]>::new();
        let deferred = {
            let mut replicas = self.replicas.lock();
            let leads = replicas.leads_in(epoch);
            let end = replicas.counted_end();
            let effects = replicas.leader().filter(|_| leads).map(|leader| {
                if leader.is_replicated() {
                    for (node, fetched_at) in self.subscribers.follower_fetches() {
                        leader.on_idle_fetch(fetched_at, node);
                    }
                }
                leader.on_append(now.monotonic, end)
            });
            let deferred = self.follow_up(&mut replicas, effects.unwrap_or_default());
            let high_watermark = self.high_watermark();
            for (AppendJob { confirmation, done, .. }, result) in waiting.into_iter().zip(results) {
                match result {
                    Ok(appended) if confirmation == Confirmation::Committed && !leads => {
                        ready.push((done, Err(undecided(&appended))));
                    }
                    Ok(appended)
                        if confirmation == Confirmation::Committed
                            && high_watermark <= appended.last_offset =>
                    {
                        if let Some(Committing { appended, done }) =
                            replicas.wait(Committing { appended, done })
                        {
                            ready.push((done, Err(undecided(&appended))));
                        }
                    }
                    result => ready.push((done, result)),
                }
            }
            deferred
        };
        self.run(now, deferred);
        for (done, result) in ready {
            done(now, result);
        }
    }

    /// Logs when the disk becomes full, and when appends succeed again.
    fn log_disk_state(&self, results: &[Result<Appended, AppendError>]) {
        let full = results.iter().find_map(|result| match result {
            Err(AppendError::Log(error @ LogError::DiskFull { .. })) => Some(error),
            Ok(_) | Err(_) => None,
        });
        let (topic, partition) = (&*self.topic, self.index.get());
        match full {
            Some(error) if !self.is_disk_full.swap(true, Ordering::Relaxed) => {
                tracing::error!(topic, partition, "rejecting records until disk space is available: {error}");
            }
            None if results.iter().any(Result::is_ok) && self.is_disk_full.swap(false, Ordering::Relaxed) => {
                tracing::info!(topic, partition, "disk space is available again; accepting records");
            }
            Some(_) | None => {}
        }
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
        self.without_appends(now, begin, |(waiting, trimming)| {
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

/// A summary of the records that a group of appends wrote.
struct Written {
    /// The first offset.
    first: Offset,
    /// The log end offset afterwards.
    end: Offset,
    bytes: u64,
    /// The offset up to which `flush.messages` requires a sync.
    sync_up_to: Option<Offset>,
}

impl Written {
    /// Returns `None` if nothing was written, for example if all batches were duplicates.
    fn of(results: &[Result<Appended, AppendError>], jobs: &[AppendJob]) -> Option<Self> {
        let mut written: Option<Self> = None;
        for (appended, bytes) in
            results.iter().zip(jobs).filter_map(|(result, job)| Some((result.as_ref().ok()?, job.size_bytes)))
        {
            if appended.is_duplicate {
                continue;
            }
            let end = appended.last_offset.next();
            match &mut written {
                Some(written) => {
                    written.end = written.end.max(end);
                    written.bytes += bytes;
                    written.sync_up_to = written.sync_up_to.max(appended.sync_up_to);
                }
                None => {
                    written = Some(Self {
                        first: appended.first_offset,
                        end,
                        bytes,
                        sync_up_to: appended.sync_up_to,
                    });
                }
            }
        }
        written
    }
}

/// Removes and returns the jobs that are restricted to another leader epoch.
fn take_stale(jobs: &mut Queued, epoch: LeaderEpoch) -> Vec<AppendJob> {
    let is_stale = |job: &AppendJob| job.only_in.is_some_and(|only| only != epoch);
    if !jobs.iter().any(is_stale) {
        return Vec::new();
    }
    let (stale, in_time): (Vec<_>, Vec<_>) = std::mem::take(jobs).into_iter().partition(is_stale);
    *jobs = in_time.into();
    stale
}
