//! A leader's appends, from their queue to their acknowledgement.

use std::sync::Arc;
use std::sync::atomic::Ordering;

#[cfg(test)]
use bytes::BytesMut;
#[cfg(test)]
use chronik_log::AppendOrigin;
use chronik_log::{AppendError, AppendResults, Appended, LogError, PendingBatch, ValidatedBatch};
use chronik_replication::{Confirmation, Phase, RoleView, Verdict, WriteTerms, decide_write};
use chronik_types::{LeaderEpoch, Now, Offset};
use smallvec::SmallVec;

use super::append_queue::{Host, Jobs};
use super::replicas::{Committing, deposed, undecided};
use super::{Change, Check, Partition};
use crate::first_batches::Sequence;
use crate::timers::Timeout;

/// Called once with an append's result when it can be acknowledged: after the commit, or after the leader's write,
/// depending on its [`Confirmation`].
pub(crate) type AppendDone = Box<dyn FnOnce(Now, Result<Appended, AppendError>) + Send>;

/// The result of a batch's validation, and its size before that.
type Validation = (Result<ValidatedBatch, AppendError>, u64);

pub(super) type Queued = Jobs<AppendJob>;

/// What the sender of a batch requires.
pub(crate) struct Terms {
    pub(crate) write: WriteTerms,
    /// Set for an idempotent producer's batch.
    pub(crate) sequence: Option<Sequence>,
    /// Started if the batch has to wait for more than the leader's own log.
    pub(crate) timeout: Option<Timeout>,
}

impl Terms {
    pub(super) fn committed(only_in: Option<LeaderEpoch>) -> Self {
        Self {
            write: WriteTerms { confirmation: Confirmation::Committed, only_in },
            sequence: None,
            timeout: None,
        }
    }
}

pub(super) struct AppendJob {
    /// `None` once the log has taken it.
    pub(super) batch: Option<ValidatedBatch>,
    size_bytes: u64,
    /// The size before any recompression.
    received_bytes: u64,
    pub(super) terms: Terms,
    /// Whether a pause has found it in the queue.
    was_paused: bool,
    done: AppendDone,
}

/// The result of one turn at the append lock.
pub(super) struct Turn {
    epoch: LeaderEpoch,
    jobs: Queued,
    results: AppendResults,
    written: Option<Written>,
    refused: Vec<(AppendJob, AppendError)>,
}

impl Host for Arc<Partition> {
    type Job = AppendJob;
    type Written = Turn;

    fn role(&self) -> RoleView {
        Partition::role(self)
    }

    /// Network threads never wait for a sync, such as that of the log's identity before its first batch.
    fn must_delegate(&self, may_wait: bool) -> bool {
        self.needs_identity_sync() || !may_wait && self.log.should_offload_append(self.now())
    }

    fn delegate(&self) -> bool {
        let partition = Self::clone(self);
        let run = move || {
            if partition.appends.run_delegated(&partition) {
                partition.start_timeouts();
            }
        };
        if self.needs_identity_sync() {
            self.after_identity_sync(move |_| run());
            return true;
        }
        self.log.offload(run)
    }

    fn write(&self, role: RoleView, queued: Queued) -> Turn {
        let (now, epoch) = (self.now(), role.epoch);
        let (mut jobs, mut refused) = (Queued::new(), Vec::new());
        for mut job in queued {
            if let Verdict::Write(confirmation) =
                decide_write(role, job.terms.write, || self.lease(now.monotonic))
            {
                job.terms.write.confirmation = confirmation;
                jobs.push(job);
            } else {
                let error = refusal(role, job.terms.write.only_in.unwrap_or(epoch));
                self.record_rejection(job.terms.sequence, error.error_code());
                refused.push((job, error));
            }
        }
        self.reject_early_batches(now, &mut jobs);
        let results =
            self.log.append_validated(now, jobs.iter_mut().filter_map(|job| job.batch.take()), epoch);
        for (job, result) in jobs.iter().zip(&results) {
            if let Err(error) = result {
                self.record_rejection(job.terms.sequence, error.error_code());
            }
        }
        let written = Written::of(&results, &jobs);
        if let Some(written) = &written {
            // Record this under the append lock, so that end offsets are recorded in order.
            let syncing_from = written.sync_up_to.map(|_| written.first);
            self.replicas.lock().wrote(written.end, written.bytes, syncing_from);
        }
        Turn { epoch, jobs, results, written, refused }
    }

    fn settle(&self, Turn { epoch, jobs, results, written, refused }: Turn) {
        let now = self.now();
        if !jobs.is_empty() {
            self.settle_written(now, epoch, written, results, jobs);
        }
        for (job, error) in refused {
            self.traffic.rejected(error.error_code(), job.received_bytes);
            (job.done)(now, Err(error));
        }
    }
}

/// The error for a batch that was meant for the epoch `wanted`, and is not written.
fn refusal(role: RoleView, wanted: LeaderEpoch) -> AppendError {
    let is_deleted = wanted == role.epoch && role.phase == Phase::Deleted;
    if is_deleted { AppendError::Log(LogError::Closed) } else { deposed(wanted, role.epoch) }
}

impl Partition {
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
        self.drain();
    }

    /// Like [`Self::append_in`], without disk IO. The caller must [`drain`](Self::drain) the queue afterwards.
    pub(crate) fn queue_in(&self, now: Now, epoch: LeaderEpoch, pending: PendingBatch, done: AppendDone) {
        self.queue(now, self.validate(now, pending), Terms::committed(Some(epoch)), done);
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
        let validation = self.validate(now, PendingBatch::new(batch, origin));
        self.enqueue(
            now,
            validation,
            Terms { write: WriteTerms { confirmation, only_in: None }, ..Terms::committed(None) },
            done,
        );
    }

    pub(super) fn validate(&self, now: Now, pending: PendingBatch) -> Validation {
        let received_bytes = pending.batch.len() as u64;
        (self.log.validate(now, pending), received_bytes)
    }

    /// Queues a validated batch. Either this call writes it, or another thread does.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        now: Now,
        validation: Validation,
        terms: Terms,
        done: AppendDone,
    ) {
        self.queue(now, validation, terms, done);
        self.drain();
    }

    fn queue(&self, now: Now, (validated, received_bytes): Validation, terms: Terms, done: AppendDone) {
        if self.is_mirror() {
            return done(now, Err(AppendError::Mirror));
        }
        match validated {
            Ok(batch) => {
                let (size_bytes, batch) = (batch.size_bytes() as u64, Some(batch));
                let job = AppendJob { batch, size_bytes, received_bytes, terms, was_paused: false, done };
                self.appends.backlog.lock().jobs.push(job);
            }
            Err(error) => {
                self.traffic.rejected(error.error_code(), received_bytes);
                self.record_rejection(terms.sequence, error.error_code());
                done(now, Err(error));
            }
        }
    }

    /// Runs `work` under the append lock, then `follow_up` with its result, and then drains the appends that were
    /// queued in between. The drain comes last because it may write to disk.
    pub(crate) fn without_appends<T, U>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T,
        follow_up: impl FnOnce(T) -> U,
    ) -> U {
        let done = {
            let _appending = self.appends.appending.lock();
            work()
        };
        let done = follow_up(done);
        self.drain();
        done
    }

    /// Returns the log end offset, or `None` if a coordinator's batch may still be queued or being written.
    pub(crate) fn coordinator_log_end(&self) -> Option<Offset> {
        let backlog = self.appends.backlog.lock();
        let is_idle = !backlog.is_writing && backlog.jobs.iter().all(|job| job.terms.write.only_in.is_none());
        is_idle.then(|| self.log.log_end_offset())
    }

    /// Writes the queued batches, unless another thread will. Any code that takes the append lock must call this
    /// afterwards, as [`without_appends`](Self::without_appends) does.
    pub(crate) fn drain(self: &Arc<Self>) {
        if self.appends.drain(self) {
            self.start_timeouts();
        }
    }

    /// Starts the timeouts of the batches that a pause keeps in the queue.
    fn start_timeouts(&self) {
        let mut backlog = self.appends.backlog.lock();
        let is_new = |job: &mut AppendJob| {
            (!std::mem::replace(&mut job.was_paused, true)).then(|| job.terms.timeout.take())
        };
        let timeouts: Vec<_> = backlog.jobs.iter_mut().rev().map_while(is_new).flatten().collect();
        drop(backlog);
        timeouts.into_iter().rev().for_each(Timeout::start);
    }

    /// Returns whether the log's identity must be synced first. False for a failed log, whose operations report the
    /// failure.
    pub(super) fn needs_identity_sync(&self) -> bool {
        !self.log.is_topic_id_durable() && self.log.check_usable().is_ok()
    }

    /// Runs `work`, which changes the log: at once, or on the sync thread after the log's identity is synced.
    pub(super) fn after_identity_sync(&self, work: impl FnOnce(Now) + Send + 'static) {
        let clock = Arc::clone(&self.services.clock);
        if self.needs_identity_sync() {
            // If the sync failed, `work` gets the same error from the log.
            self.services.flush_queue.sync_topic_id(&self.log, Box::new(move |_| work(clock.now())));
        } else {
            work(clock.now());
        }
    }

    /// Whether batches wait in memory for another thread to write them.
    pub(crate) fn has_queued_appends(&self) -> bool {
        let backlog = self.appends.backlog.lock();
        !backlog.jobs.is_empty() || backlog.is_delegated && backlog.is_writing
    }

    /// The log end offset, unless a write is in progress. It is final while appends are paused.
    pub(super) fn idle_log_end(&self) -> Option<Offset> {
        let backlog = self.appends.backlog.lock();
        (!backlog.is_writing).then(|| self.log.log_end_offset())
    }

    /// Returns whether no write is in progress and all records are committed.
    pub(crate) fn is_all_committed(&self) -> bool {
        self.idle_log_end().is_some_and(|end| end <= self.high_watermark())
    }

    /// Wakes the followers and confirms the appends: at once, or after the sync that `flush.messages` requires.
    fn settle_written(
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

    /// Reports the records written in `epoch` to the leader state, and completes the appends that are now confirmed.
    /// The others wait for their commit. If the epoch has changed, the records may have been truncated and replaced, so
    /// the outcome of `acks=all` appends is unknown.
    pub(super) fn confirm(
        self: &Arc<Self>,
        now: Now,
        epoch: LeaderEpoch,
        results: AppendResults,
        waiting: Queued,
    ) {
        // The role or the lease may have ended during the write, or a handover may have begun. A pause or a seal only
        // concerns later batches.
        let role = RoleView { is_paused: false, ..self.role() };
        let is_immediate = |job: &AppendJob| job.terms.write.confirmation == Confirmation::Appended;
        let terms = WriteTerms { confirmation: Confirmation::Appended, only_in: Some(epoch) };
        let may_acknowledge = waiting.iter().any(is_immediate)
            && decide_write(role, terms, || self.lease(now.monotonic))
                == Verdict::Write(Confirmation::Appended);
        let (mut ready, mut timeouts) = (SmallVec::<_, 1>::new(), Vec::new());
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
            for (job, result) in waiting.into_iter().zip(results) {
                let needs_commit = !(may_acknowledge && is_immediate(&job));
                let AppendJob { terms, done, .. } = job;
                match result {
                    Ok(appended) if needs_commit && !leads => ready.push((done, Err(undecided(&appended)))),
                    Ok(appended) if needs_commit && high_watermark <= appended.last_offset => {
                        timeouts.extend(terms.timeout);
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
        timeouts.into_iter().for_each(Timeout::start);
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
