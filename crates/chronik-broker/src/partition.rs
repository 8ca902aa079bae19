//! One partition as this broker serves it: its log, its leadership, and who waits for it.
//!
//! Two threads at once meet here, and only here on the data path: the append queue (whoever finds the log free
//! writes for all that are queued), the high watermark, and the waiters. A parked fetch registers itself before
//! it looks at the high watermark a last time; an append moves the high watermark before it looks at the waiters.
//! So one of the two always sees the other, and no wake-up is lost.
//!
//! Locks are taken in this order: `changing_role`, `appending`, `replicas`. No callback runs with any of them held.

mod initial_sync;
mod isr_batcher;
mod lifecycle;
mod readers;
mod replicas;
mod replication;
mod role;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicUsize, Ordering};

use bytes::BytesMut;
use chronik_log::{
    AppendError, AppendOrigin, Appended, FlushQueue, Log, LogError, PendingBatch, ValidatedBatch,
};
use chronik_metadata::MetadataLog;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Now, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::clock::SharedClock;
use crate::stats::TrafficCounters;

pub(crate) use isr_batcher::IsrBatcher;
pub(crate) use replication::{Applied, LeaderContext, LeaderResponse, position_in};
pub(crate) use role::RoleChangeError;
pub(crate) use transactions::{MarkerDone, TransactionEnd, marker_batch};

use initial_sync::InitialSyncFlush;
use lifecycle::{AtomicLifecycle, Lifecycle};
pub(crate) use readers::Isolation;
use readers::{Readers, Redirects};
use replicas::{Committing, Replicas, Trimming, deposed, fail, undecided};

/// Called once with what became of an append, when it may be acknowledged: when it is committed, or, for those who
/// do not ask for that, when it is in the leader's log.
pub(crate) type AppendDone = Box<dyn FnOnce(Now, Result<Appended, AppendError>) + Send>;

/// Told that records have become readable. It is called without any lock held.
pub(crate) trait Watcher: Send + Sync {
    /// `bytes` more can be read; returns whether the watcher has now seen enough to be woken.
    fn arrived(&self, bytes: u64) -> bool;
    /// It has seen enough.
    fn wake(self: Arc<Self>, now: Now);
}

/// What partitions share with the broker.
pub(crate) struct PartitionServices {
    pub(crate) node_id: NodeId,
    pub(crate) metadata: Arc<dyn MetadataLog>,
    /// Takes changes of the ISR.
    pub(crate) isr_batcher: Arc<IsrBatcher>,
    pub(crate) flush_queue: Arc<FlushQueue>,
    pub(crate) clock: SharedClock,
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
/// | `role_change_failed` | a role change that ran | any; the role may differ from the image |
/// | `is_role_change_postponed` | every attempted role change | any; the role may differ from the image |
/// | `is_identifying` | the append path | any; appends stay queued while it is set |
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
    /// Others have replicas of it, so that it may be given to them.
    is_replicated: AtomicBool,
    initial_sync: InitialSyncFlush,
    /// This process has registered, and is in the ISR.
    is_in_sync: AtomicBool,
    /// The disk has kept it from becoming what the image says.
    pub(crate) role_change_failed: AtomicBool,
    /// The last role change found the partition locked for too long.
    is_role_change_postponed: AtomicBool,
    changing_role: Mutex<()>,
    /// This replica is in neither ISR nor ELR, so truncating its log loses nothing that was committed.
    may_truncate: AtomicBool,
    /// While this broker leads, appends stay in the queue: another is about to take over. Counts who holds them.
    holds_appends: AtomicUsize,
    /// The last append found the disk full. The log says so once, not for each batch that is refused.
    is_disk_full: AtomicBool,
    /// The last read failed.
    is_unreadable: AtomicBool,
    /// Where some of what was given from the disk lately begins.
    recent_reads: RecentReads,
    high_watermark: AtomicI64,
    /// The syncing thread has been asked to make durable whose log this is.
    is_identifying: AtomicBool,
    appends: Mutex<Queued>,
    appending: Mutex<()>,
    replicas: Mutex<Replicas>,
    redirects: Redirects,
    /// Told of what is committed.
    readers: Readers,
    /// Told of what is in the log: followers.
    append_watchers: Mutex<BTreeMap<u64, Arc<dyn Watcher>>>,
}

/// The appends that are written together; most often it is one.
type Queued = SmallVec<[AppendJob; 1]>;

struct AppendJob {
    /// `None` once the log has taken it.
    batch: Option<ValidatedBatch>,
    size_bytes: u64,
    confirmation: Confirmation,
    /// Written in this leader epoch or not at all; in whichever it is where there is none.
    only_in: Option<LeaderEpoch>,
    done: AppendDone,
}

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    /// When it is in the leader's log (`acks` 0 and 1).
    Appended,
    /// When all replicas in sync have it (`acks=all`).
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
        // What is committed beyond that is known once this broker leads, or hears from its leader.
        let high_watermark = log.high_watermark();
        Self {
            topic,
            topic_id,
            index,
            traffic: TrafficCounters::default(),
            log,
            services,
            leader_epoch: AtomicI32::new(LeaderEpoch::NONE.get()),
            lifecycle: AtomicLifecycle::default(),
            is_replicated: AtomicBool::new(false),
            initial_sync: InitialSyncFlush::default(),
            is_in_sync: AtomicBool::new(false),
            role_change_failed: AtomicBool::new(false),
            is_role_change_postponed: AtomicBool::new(false),
            changing_role: Mutex::new(()),
            may_truncate: AtomicBool::new(false),
            holds_appends: AtomicUsize::new(0),
            is_disk_full: AtomicBool::new(false),
            is_unreadable: AtomicBool::new(false),
            recent_reads: RecentReads::default(),
            high_watermark: AtomicI64::new(high_watermark.get()),
            is_identifying: AtomicBool::new(false),
            appends: Mutex::default(),
            appending: Mutex::new(()),
            replicas: Mutex::default(),
            redirects: Redirects::default(),
            readers: Readers::default(),
            append_watchers: Mutex::new(BTreeMap::new()),
        }
    }

    /// The log itself.
    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The epoch in which this broker leads, −1 before the first.
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.load(Ordering::Acquire))
    }

    /// Everything below this offset is committed and may be read.
    pub(crate) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::SeqCst))
    }

    /// Everything below this offset is decided: committed, and in no transaction that may yet be aborted.
    pub(crate) fn last_stable_offset(&self) -> Offset {
        self.log.last_stable_offset(self.high_watermark())
    }

    /// Says why the partition cannot be served now, if so: another broker leads it, or may do so by now.
    pub(crate) fn check_leader(&self) -> Result<(), ErrorCode> {
        self.check_role()?;
        if self.may_be_deposed() { Err(ErrorCode::NotLeaderOrFollower) } else { Ok(()) }
    }

    /// Whether the cluster may have given the lead to another broker without this one's knowing.
    pub(crate) fn may_be_deposed(&self) -> bool {
        self.is_replicated() && self.services.metadata.contact_until() < self.services.clock.now().monotonic
    }

    /// The same, as far as this broker knows.
    pub(crate) fn check_role(&self) -> Result<(), ErrorCode> {
        match self.lifecycle.get() {
            Lifecycle::Leading => Ok(()),
            Lifecycle::NotLeading | Lifecycle::Reassigned => Err(ErrorCode::NotLeaderOrFollower),
            Lifecycle::Deleted => Err(ErrorCode::UnknownTopicOrPartition),
        }
    }

    /// Compares the leader epoch that a client knows (−1: none) with the one in force (KIP-320).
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

    /// Queues a batch that a coordinator of this leader epoch has decided, which is confirmed once it is committed. In
    /// another epoch it would contradict what others have decided meanwhile, and is refused (replication points 9 and 14).
    pub(crate) fn append_in(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        pending: PendingBatch,
        done: AppendDone,
    ) {
        self.enqueue(now, pending, Confirmation::Committed, Some(epoch), done);
    }

    /// Checks a batch on this thread, and queues it. It is written by this call, or by another thread that is writing to
    /// this partition now.
    pub(crate) fn append_with(
        self: &Arc<Self>,
        now: Now,
        batch: BytesMut,
        origin: AppendOrigin,
        confirmation: Confirmation,
        done: AppendDone,
    ) {
        self.enqueue(now, PendingBatch { batch, origin }, confirmation, None, done);
    }

    fn enqueue(
        self: &Arc<Self>,
        now: Now,
        pending: PendingBatch,
        confirmation: Confirmation,
        only_in: Option<LeaderEpoch>,
        done: AppendDone,
    ) {
        match self.log.validate(now, pending) {
            Ok(batch) => {
                let (size_bytes, batch) = (batch.size_bytes() as u64, Some(batch));
                self.appends.lock().push(AppendJob { batch, size_bytes, confirmation, only_in, done });
                self.drain(now);
            }
            Err(error) => done(now, Err(error)),
        }
    }

    /// Does `work` while nobody appends, then `follow_up` with what that gave, and then answers those who came meanwhile and
    /// left their batches in the queue. They come last, as their batches may have to be written.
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

    /// The log's end; nothing, while a coordinator's batch may be on its way there.
    pub(crate) fn coordinator_log_end(self: &Arc<Self>, now: Now) -> Option<Offset> {
        let appending = self.appending.try_lock()?;
        let has_no_coordinator_batch = self.appends.lock().iter().all(|job| job.only_in.is_none());
        let end = self.log.log_end_offset();
        drop(appending);
        // Others have left their batches to whoever held it.
        self.drain(now);
        has_no_coordinator_batch.then_some(end)
    }

    /// Writes what is queued, unless another thread does so already. Whoever has held `appending` for another reason calls it
    /// afterwards, as [`without_appends`](Self::without_appends) does.
    fn drain(self: &Arc<Self>, now: Now) {
        // Whoever pushes after the holder's last look at the queue finds the lock free: the holder looks again
        // after it has let go.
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
                // Whoever has let them go meanwhile found the lock taken.
                if is_held() {
                    return;
                }
                continue;
            }
            let mut jobs = std::mem::take(&mut *self.appends.lock());
            if jobs.is_empty() {
                continue;
            }
            // No role begins while `appending` is held.
            let epoch = self.leader_epoch();
            let stale = take_stale(&mut jobs, epoch);
            let results = match self.lifecycle.get() {
                Lifecycle::Deleted => jobs.iter().map(|_| Err(AppendError::Log(LogError::Closed))).collect(),
                Lifecycle::Leading => {
                    self.log.append_validated(now, jobs.iter_mut().filter_map(|job| job.batch.take()), epoch)
                }
                // This broker was deposed while the batches were queued.
                Lifecycle::NotLeading | Lifecycle::Reassigned => {
                    jobs.iter().map(|_| Err(deposed(epoch, epoch))).collect()
                }
            };
            let written = Written::of(&results, &jobs);
            if let Some(written) = &written {
                // Noted before anybody else can append: the ends must arrive in order.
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

    /// Whether what is queued waits for a sync of whose log this is, as before a log's first batch. No thread that serves
    /// clients waits for a sync: the syncing thread goes on with the queue.
    fn awaits_identity(self: &Arc<Self>) -> bool {
        // Every append asks, and after the first batch one look at the log answers.
        let is_awaited = self.needs_identity_sync() && self.check_role().is_ok();
        if is_awaited && !self.is_identifying.swap(true, Ordering::AcqRel) {
            let partition = Arc::clone(self);
            self.after_identity_sync(move |now| {
                partition.is_identifying.store(false, Ordering::Release);
                partition.drain(now);
            });
        }
        is_awaited
    }

    /// Nothing is owed to a log that has failed: whoever uses it hears of that.
    fn needs_identity_sync(&self) -> bool {
        !self.log.is_identified() && self.log.check_usable().is_ok()
    }

    /// Does `work` that changes the log: at once, or on the syncing thread, where it is to be synced first whose log this is.
    fn after_identity_sync(&self, work: impl FnOnce(Now) + Send + 'static) {
        let clock = Arc::clone(&self.services.clock);
        if self.needs_identity_sync() {
            // What has failed shows again in the work.
            self.services.flush_queue.identify(&self.log, Box::new(move |_| work(clock.now())));
        } else {
            work(clock.now());
        }
    }

    /// Has appends wait until another broker leads, or until as many calls of [`release_appends`](Self::release_appends).
    pub(crate) fn hold_appends(&self) {
        self.holds_appends.fetch_add(1, Ordering::AcqRel);
    }

    /// Ends what [`hold_appends`](Self::hold_appends) has begun: what has waited is written, or refused where another leads.
    pub(crate) fn release_appends(self: &Arc<Self>, now: Now) {
        self.holds_appends.fetch_sub(1, Ordering::AcqRel);
        self.drain(now);
    }

    /// Whether batches wait in memory to be written.
    pub(crate) fn has_queued_appends(&self) -> bool {
        !self.appends.lock().is_empty()
    }

    /// Whether nobody writes, and all replicas in sync have everything.
    pub(crate) fn is_all_committed(&self) -> bool {
        self.appending.try_lock().is_some() && self.log.log_end_offset() <= self.high_watermark()
    }

    /// Tells everyone what was appended: at once, or after the sync that `flush.messages` asks for.
    fn settle(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        written: Option<Written>,
        results: Vec<Result<Appended, AppendError>>,
        waiting: Queued,
    ) {
        debug_assert_eq!(results.len(), waiting.len(), "the log returns one result per batch");
        let failed_count = results.iter().filter(|result| result.is_err()).count();
        let (records, bytes) =
            written.as_ref().map_or((0, 0), |written| (written.record_count, written.bytes));
        self.traffic.produced(results.len(), failed_count, records, bytes);
        self.log_disk_state(&results);
        if let Some(written) = &written {
            // Followers fetch what is in the log, committed or not.
            wake(&self.append_watchers, now, written.bytes);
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
                // LOG-3: the directory is offline. What waits for this sync, or behind it, is never committed.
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
        // The queue wakes its thread itself, whoever asks first.
        self.services.flush_queue.request(&self.log, sync_up_to, Some(finish));
    }

    /// Whether others have replicas of it.
    pub(crate) fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Acquire)
    }

    /// Notes that records from this offset on are given from the disk, to a follower or a client; whether they were lately.
    pub(crate) fn is_repeated_read(&self, to_follower: bool, offset: Offset) -> bool {
        self.recent_reads.record(to_follower, offset)
    }

    /// Notes how a read went; whether that is news.
    pub(crate) fn record_read(&self, succeeded: bool) -> bool {
        self.is_unreadable.load(Ordering::Relaxed) == succeeded
            && self.is_unreadable.swap(!succeeded, Ordering::Relaxed) == succeeded
    }

    /// Counts what this broker has written in `epoch`, and answers those who wait for no more than that, or for what is
    /// committed by now. The others wait on. Where another epoch has begun meanwhile, what was written may have been cut
    /// away, and others' records may stand in its place.
    fn confirm(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        results: Vec<Result<Appended, AppendError>>,
        waiting: Queued,
    ) {
        let mut ready = SmallVec::<[_; 1]>::new();
        let deferred = {
            let mut replicas = self.replicas.lock();
            let leads = replicas.leads_in(epoch);
            let end = replicas.counted_end();
            let effects =
                replicas.leader().filter(|_| leads).map(|leader| leader.appended(now.monotonic, end));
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

    /// Tells the operator when the disk has become full, and when appends succeed again.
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

    /// Tells `watcher`, known as `id`, of everything that becomes readable from now on.
    pub(crate) fn watch(&self, id: u64, isolation: Isolation, watcher: Arc<dyn Watcher>) {
        self.readers.insert(id, isolation, watcher);
    }

    /// Forgets a watcher.
    pub(crate) fn unwatch(&self, id: u64) {
        let committed = self.readers.remove(id);
        let appended = self.append_watchers.lock().remove(&id);
        drop((committed, appended));
    }

    /// Tells `watcher`, known as `id`, of everything that is appended from now on.
    pub(crate) fn watch_appends(&self, id: u64, watcher: Arc<dyn Watcher>) {
        self.append_watchers.lock().insert(id, watcher);
    }

    /// Other nodes hold the partition now, and this one does not. Whoever waits has been told who leads.
    pub(crate) fn mark_reassigned(self: &Arc<Self>, now: Now) {
        self.lifecycle.set_reassigned();
        self.retire(now);
    }

    /// The topic was deleted: nothing more is appended, and everyone who waits is woken to see it.
    pub(crate) fn retire(self: &Arc<Self>, now: Now) {
        self.lifecycle.set_deleted();
        // An append that is under way finishes before the log goes; those that queued up meanwhile are refused.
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

    /// This broker may have been replaced: whoever waits for it, as leader or as follower, is told to look elsewhere. What is
    /// under way may yet be committed, as with any leader that is deposed.
    pub(crate) fn on_lease_lost(self: &Arc<Self>, now: Now) {
        if !self.may_be_deposed() {
            return;
        }
        let (waiting, trimming) = {
            let mut replicas = self.replicas.lock();
            (replicas.take_all(), replicas.take_all_trimming())
        };
        fail(now, waiting, trimming);
        self.readers.wake_all(now);
    }

    /// Wakes all who wait, however little there is to see.
    fn wake_all(&self, now: Now) {
        self.readers.wake_all(now);
        wake(&self.append_watchers, now, u64::MAX);
    }
}

/// Where some of what was given lately begins. Whoever cannot read something asks for it again, with other requests in between.
#[derive(Default)]
struct RecentReads([AtomicI64; Self::COUNT]);

impl RecentReads {
    /// More than a client has under way, and little enough for ten thousand partitions.
    const COUNT: usize = 8;

    /// Notes an offset, in the place of another one perhaps; whether it was noted already.
    fn record(&self, to_follower: bool, offset: Offset) -> bool {
        // Never 0, with which places begin.
        let mark = (offset.get() << 2) | if to_follower { 2 } else { 1 };
        let at = mark.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61;
        let slot = usize::try_from(at).ok().and_then(|at| self.0.get(at));
        slot.is_some_and(|slot| slot.swap(mark, Ordering::Relaxed) == mark)
    }
}

/// What a group of appends wrote.
struct Written {
    /// The first offset.
    first: Offset,
    /// The log's end after it.
    end: Offset,
    record_count: i64,
    bytes: u64,
    /// Where `flush.messages` asks for a sync.
    sync_up_to: Option<Offset>,
}

impl Written {
    /// `None` where nothing was written, as when all are duplicates.
    fn of(results: &[Result<Appended, AppendError>], jobs: &[AppendJob]) -> Option<Self> {
        let mut written: Option<Self> = None;
        for (appended, bytes) in
            results.iter().zip(jobs).filter_map(|(result, job)| Some((result.as_ref().ok()?, job.size_bytes)))
        {
            if appended.is_duplicate {
                continue;
            }
            let end = appended.last_offset.next();
            let record_count = end.get() - appended.first_offset.get();
            match &mut written {
                Some(written) => {
                    written.end = written.end.max(end);
                    written.record_count += record_count;
                    written.bytes += bytes;
                    written.sync_up_to = written.sync_up_to.max(appended.sync_up_to);
                }
                None => {
                    written = Some(Self {
                        first: appended.first_offset,
                        end,
                        record_count,
                        bytes,
                        sync_up_to: appended.sync_up_to,
                    });
                }
            }
        }
        written
    }
}

/// Takes out the jobs that are for another leader epoch than this.
fn take_stale(jobs: &mut Queued, epoch: LeaderEpoch) -> Vec<AppendJob> {
    let is_stale = |job: &AppendJob| job.only_in.is_some_and(|only| only != epoch);
    if !jobs.iter().any(is_stale) {
        return Vec::new();
    }
    let (stale, in_time): (Vec<_>, Vec<_>) = std::mem::take(jobs).into_iter().partition(is_stale);
    *jobs = in_time.into();
    stale
}

fn wake(watchers: &Mutex<BTreeMap<u64, Arc<dyn Watcher>>>, now: Now, bytes: u64) {
    let mut ready = SmallVec::<[Arc<dyn Watcher>; 4]>::new();
    for watcher in watchers.lock().values() {
        if watcher.arrived(bytes) {
            ready.push(Arc::clone(watcher));
        }
    }
    for watcher in ready {
        watcher.wake(now);
    }
}
