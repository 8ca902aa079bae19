//! One share partition in one leader epoch: it connects a [`SharePartition`] to its coordinator, timer and fetches.
//!
//! Every event changes the state under the lock, and then calls [`ShareLeader::advance`], which starts whatever is due.
//! One call to the coordinator and one write to the dead-letter queue run at a time, so acknowledgements that arrive
//! meanwhile share the next write.
//!
//! Nothing notifies a leader that an empty group was reset or deleted, and a client that has unsubscribed keeps its
//! session open. The stored state is therefore verified before a new member gets records, and by every write.

mod load;
mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use chronik_share::{
    Acknowledgement, Acquired, Batch, DeadLetters, Demand, Settings, SharePartition, SharePartitionId,
    ShareState, StateRequest, Version,
};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Now};
use parking_lot::Mutex;

use super::dead_letters::{DEAD_LETTERS_MAX, DeadLetterError};
use super::{Shares, add, read};
use crate::partition::{Partition, Proof, Watcher};
use crate::timers::{Expire, TimerKey};

/// How long an unused share partition is kept, and how often one that is used but writes nothing is verified.
const IDLE_MS: u64 = 5_000;
/// The error of a share partition that was dropped as idle or outdated. No member holds records of it.
pub(crate) const IDLE: ErrorCode = ErrorCode::InvalidRecordState;
/// The delay before a failed call to the coordinator or write to the dead-letter queue is repeated.
const RETRY_MS: u64 = 250;
/// The delay of dead letters grows up to this, because each attempt may read and send a megabyte.
const DEAD_LETTER_RETRY_MS_MAX: u64 = 2_000;

/// The outcome of a member's acknowledgements for one partition, with a message for the client.
pub(crate) type AcknowledgeResult = Result<(), (ErrorCode, Option<String>)>;
type AcknowledgeDone = Box<dyn FnOnce(AcknowledgeResult) + Send>;

/// One partition that this broker leads, as one share group consumes it.
pub(crate) struct ShareLeader {
    id: SharePartitionId,
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    shares: Weak<Shares>,
    state: Mutex<State>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct State {
    /// `None` until it is loaded.
    records: Option<SharePartition>,
    /// The state epoch that was read.
    epoch: i32,
    /// Nothing is delivered before a new start offset is stored. A new leader would otherwise choose a later one.
    awaits_start: bool,
    /// Nothing is delivered while a new member waits for the verification of the stored state.
    awaits_verification: bool,
    /// When the coordinator last had this leader's state.
    verified_at: MonotonicMs,
    /// Why the share partition is no longer used.
    retired: Option<ErrorCode>,
    coordinator: Activity,
    dead_letters: Activity,
    /// Why the last write of dead letters has failed, and since when writes fail.
    dead_letter_failure: Option<(DeadLetterError, MonotonicMs)>,
    /// The acknowledgements that wait for their version to be stored. Each belongs to a waiting request.
    unconfirmed: Vec<(Version, AcknowledgeDone)>,
    /// The parked fetches, by id.
    watchers: BTreeMap<u64, Arc<dyn Watcher>>,
    /// Whether records may have become available since the watchers were last woken.
    has_news: bool,
    /// Whether a parked fetch does not watch the log, because it found no position.
    has_blocked_watcher: bool,
    /// The members whose sessions fetch it.
    members: BTreeSet<Arc<str>>,
    /// Set when the last member has left.
    is_abandoned: bool,
    used_at: MonotonicMs,
    timer: Option<(MonotonicMs, TimerKey)>,
    /// Whether a thread is in the loop of [`ShareLeader::advance`].
    is_advancing: bool,
    /// The size of the records that were last read, per offset.
    bytes_per_record: u64,
}

/// Work of which one piece runs at a time.
#[derive(Default)]
struct Activity {
    is_running: bool,
    /// Set from a failure until the next success.
    retry_at: Option<MonotonicMs>,
}

impl Activity {
    fn may_start(&self, now: Now) -> bool {
        !self.is_running && self.retry_at.is_none_or(|at| at <= now.monotonic)
    }

    /// Returns whether this is the first failure in a row.
    fn end(&mut self, now: Now, has_failed: bool) -> bool {
        self.is_running = false;
        let before =
            std::mem::replace(&mut self.retry_at, has_failed.then(|| now.monotonic.plus_ms(RETRY_MS)));
        has_failed && before.is_none()
    }
}

/// Work to do without the lock.
enum Task {
    Load,
    Verify,
    Write(Version, ShareState),
    DeadLetters(Vec<DeadLetters>),
    Respond(Vec<AcknowledgeDone>, AcknowledgeResult),
    Wake(Vec<Arc<dyn Watcher>>),
}

/// Where a fetch would start to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The first offset that could be acquired.
    pub(crate) next_offset: i64,
    /// The offset after all records in flight.
    pub(crate) window_end: i64,
    pub(crate) bytes_per_record: u64,
}

impl ShareLeader {
    pub(super) fn new(
        now: Now,
        shares: &Arc<Shares>,
        id: SharePartitionId,
        partition: Arc<Partition>,
    ) -> Arc<Self> {
        let state = Mutex::new(State { used_at: now.monotonic, ..State::default() });
        Arc::new(Self {
            id,
            leader_epoch: partition.leader_epoch(),
            partition,
            shares: Arc::downgrade(shares),
            state,
        })
    }

    pub(crate) fn id(&self) -> &SharePartitionId {
        &self.id
    }

    pub(crate) fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    pub(super) fn acquired_count(&self) -> Option<i64> {
        self.state.lock().records.as_ref().map(SharePartition::acquired_count)
    }

    /// The number of dead letters that wait for another attempt.
    pub(super) fn waiting_dead_letters(&self) -> i64 {
        let state = self.state.lock();
        let records = state.records.as_ref().filter(|_| state.dead_letter_failure.is_some());
        records.map_or(0, |records| records.dead_letters().map(|letters| letters.count()).sum())
    }

    /// Why the share partition was retired, unless it was only idle or outdated.
    pub(crate) fn failure(&self) -> Option<ErrorCode> {
        self.state.lock().retired.filter(|error| *error != IDLE)
    }

    /// Fails if the share partition is retired, or must be because its leader epoch has ended.
    pub(crate) fn retire_if_deposed(self: &Arc<Self>, now: Now) -> Result<(), ErrorCode> {
        let is_same =
            |epoch| if epoch == self.leader_epoch { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) };
        let role = self.partition.check_leader(Proof::None).and_then(is_same);
        let retired = self.state.lock().retired;
        retired.map_or(role, Err).inspect_err(|error| self.retire(now, *error))
    }

    fn retire(self: &Arc<Self>, now: Now, error: ErrorCode) {
        self.state.lock().retired.get_or_insert(error);
        if let Some(shares) = self.shares.upgrade() {
            shares.forget(self);
        }
        self.advance(now);
    }

    /// Records a fetch of `member`, and starts loading or verifying the state if that is due.
    pub(super) fn record_fetch(self: &Arc<Self>, now: Now, member: &Arc<str>) {
        let mut state = self.state.lock();
        let is_new = !state.members.contains(member) && state.members.insert(Arc::clone(member));
        (state.used_at, state.is_abandoned) = (now.monotonic, false);
        state.awaits_verification |= is_new && state.records.is_some() && !state.awaits_start;
        let is_due = is_new || state.is_verification_due();
        drop(state);
        if is_due {
            self.advance(now);
        }
    }

    /// Returns `None` while the state is loading or the window is full.
    pub(crate) fn position(&self, settings: &Settings) -> Result<Option<Position>, ErrorCode> {
        let state = self.state.lock();
        state.retired.map_or_else(|| Ok(state.position(settings)), Err)
    }

    /// Archives the available records below the log start offset.
    pub(crate) fn skip_deleted(self: &Arc<Self>, now: Now, log_start_offset: i64) {
        if let Some(records) = &mut self.state.lock().records {
            records.skip(records.start_offset(), log_start_offset - 1);
        }
        self.advance(now);
    }

    /// Acquires records among the batches that were read from an offset, whose size is `len_bytes`.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        now: Now,
        demand: Demand<'_>,
        read: (i64, &[Batch]),
        len_bytes: u64,
        settings: &Settings,
    ) -> Vec<Acquired> {
        let mut state = self.state.lock();
        let offset_count: i64 = read.1.iter().map(|batch| batch.last - batch.first + 1).sum();
        state.bytes_per_record = len_bytes / offset_count.max(1).cast_unsigned();
        // The member's session may have closed during the read.
        let is_allowed = state.retired.is_none() && state.members.contains(demand.member);
        let records = state.records.as_mut().filter(|_| is_allowed);
        let acquired = records.map(|records| records.acquire(now.monotonic, demand, read, settings));
        drop(state);
        self.advance(now);
        acquired.unwrap_or_default()
    }

    /// Applies a member's acknowledgements, and calls `done` once they are stored or have failed.
    pub(crate) fn acknowledge(
        self: &Arc<Self>,
        now: Now,
        member: &str,
        all: &[Acknowledgement],
        settings: &Settings,
        done: AcknowledgeDone,
    ) {
        let mut state = self.state.lock();
        let retired = state.retired;
        let applied = match (&mut state.records, retired) {
            (_, Some(error)) => Err((error, None)),
            (None, None) => Err((ErrorCode::InvalidRecordState, None)),
            (Some(records), None) => (records.acknowledge(now.monotonic, member, all, settings))
                .map_err(|error| (error.error_code(), Some(error.to_string()))),
        };
        match applied {
            Ok(version) => {
                state.unconfirmed.push((version, done));
                (state.has_news, state.used_at) = (true, now.monotonic);
                drop(state);
                if let Some(shares) = self.shares.upgrade() {
                    for Acknowledgement { first, last, kind } in all {
                        add(
                            &shares.counters.acknowledgements[*kind as usize],
                            (last - first).saturating_add(1),
                        );
                    }
                }
                self.advance(now);
            }
            Err(error) => {
                drop(state);
                done(Err(error));
            }
        }
    }

    /// Records that a member's session no longer fetches the partition.
    pub(super) fn leave(self: &Arc<Self>, now: Now, member: &str, releases_records: bool) {
        let Some(shares) = self.shares.upgrade() else { return };
        let settings = shares.settings(&self.id.group).partition;
        let mut state = self.state.lock();
        state.is_abandoned |= state.members.remove(member) && state.members.is_empty();
        if let Some(records) = state.records.as_mut().filter(|_| releases_records) {
            let released_count = records.release_member(now.monotonic, member, &settings);
            state.has_news |= 0 < released_count;
        }
        drop(state);
        self.advance(now);
    }

    /// Registers a parked fetch. Returns whether the position differs from `seen`, so that it must read again.
    pub(crate) fn watch(
        &self,
        id: u64,
        watcher: Arc<dyn Watcher>,
        seen: Option<i64>,
        settings: &Settings,
    ) -> bool {
        let mut state = self.state.lock();
        state.watchers.insert(id, watcher);
        state.has_blocked_watcher |= seen.is_none();
        state.retired.is_some() || state.position(settings).map(|position| position.next_offset) != seen
    }

    pub(crate) fn unwatch(&self, id: u64) {
        let removed = self.state.lock().watchers.remove(&id);
        drop(removed);
    }

    /// Runs all tasks that are due. Tasks may complete at once and call this again, so only one thread loops.
    pub(super) fn advance(self: &Arc<Self>, now: Now) {
        let Some(shares) = self.shares.upgrade() else { return };
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_advancing, true) {
            return;
        }
        while let Some(task) = self.next_task(&mut state, now, &shares) {
            drop(state);
            self.run(now, &shares, task);
            state = self.state.lock();
        }
        state.is_advancing = false;
        let is_idle = state.watchers.is_empty()
            && (state.is_abandoned || IDLE_MS <= now.monotonic.since_ms(state.used_at));
        if is_idle
            && !state.coordinator.is_running
            && state.records.as_ref().is_none_or(SharePartition::is_settled)
        {
            state.retired.get_or_insert(IDLE);
        }
        self.rearm(&mut state, now, &shares);
        if state.retired.is_some() {
            drop(state);
            shares.forget(self);
        }
    }

    fn next_task(&self, state: &mut State, now: Now, shares: &Shares) -> Option<Task> {
        if let Some(error) = state.retired {
            return state.fail_unconfirmed(error).or_else(|| state.wake());
        }
        let Some(records) = &state.records else {
            let may_start = state.coordinator.may_start(now);
            state.coordinator.is_running |= may_start;
            return may_start.then_some(Task::Load);
        };
        let stored = records.stored_version();
        if state.unconfirmed.iter().any(|(version, _)| *version <= stored) {
            let confirmed = state.unconfirmed.extract_if(.., |(version, _)| *version <= stored);
            return Some(Task::Respond(confirmed.map(|(_, done)| done).collect(), Ok(())));
        }
        if state.coordinator.may_start(now) && state.is_verification_due() {
            state.coordinator.is_running = true;
            return Some(Task::Verify);
        }
        if state.coordinator.may_start(now)
            && let Some((version, changes)) = records.changes()
        {
            state.coordinator.is_running = true;
            let (state_epoch, leader_epoch) = (state.epoch, self.leader_epoch.get());
            return Some(Task::Write(version, ShareState { state_epoch, leader_epoch, ..changes }));
        }
        if state.dead_letters.may_start(now) && records.dead_letters().next().is_some() {
            state.dead_letters.is_running = true;
            return Some(Task::DeadLetters(records.dead_letters().take(DEAD_LETTERS_MAX).collect()));
        }
        if std::mem::take(&mut state.has_news) && !state.watchers.is_empty() {
            let settings = shares.settings(&self.id.group);
            let has_records = state.position(&settings.partition)?.next_offset
                < read::readable_end(&self.partition, &settings);
            if std::mem::take(&mut state.has_blocked_watcher) || has_records {
                return state.wake();
            }
        }
        None
    }

    fn run(self: &Arc<Self>, now: Now, shares: &Arc<Shares>, task: Task) {
        match task {
            Task::Load => self.load(now, shares),
            Task::Verify => self.call(now, StateRequest::Summarize, Self::verified),
            Task::Write(version, changes) => {
                self.call(now, StateRequest::WriteAfterRead(changes), move |leader, now, result| {
                    leader.written(now, result.map(|_| version));
                });
            }
            Task::DeadLetters(letters) => shares.write_dead_letters(now, self, &letters),
            Task::Respond(all, result) => all.into_iter().for_each(|done| done(result.clone())),
            Task::Wake(watchers) => watchers.into_iter().for_each(|watcher| watcher.wake(now)),
        }
    }

    fn rearm(self: &Arc<Self>, state: &mut State, now: Now, shares: &Shares) {
        let cluster = &shares.partitions.cluster;
        let retries = [state.coordinator.retry_at, state.dead_letters.retry_at];
        let retries = retries.into_iter().flatten().filter(|at| now.monotonic < *at);
        let locks = state.records.as_ref().and_then(SharePartition::next_deadline);
        let deadline = retries.chain(locks).fold(now.monotonic.plus_ms(IDLE_MS), MonotonicMs::min);
        let is_needed = state.retired.is_none() && !cluster.is_stopping();
        // An early timer costs one check, which is cheaper than rearming for every request.
        if is_needed && state.timer.is_some_and(|(armed, _)| armed <= deadline) {
            return;
        }
        if let Some((_, key)) = state.timer.take() {
            cluster.timers.disarm(key);
        }
        state.timer =
            is_needed.then(|| (deadline, cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>)));
    }
}

impl State {
    fn position(&self, settings: &Settings) -> Option<Position> {
        let records = self.records.as_ref().filter(|_| !self.awaits_start && !self.awaits_verification)?;
        let next_offset = records.next_offset(settings)?;
        Some(Position {
            next_offset,
            window_end: records.end_offset(),
            bytes_per_record: self.bytes_per_record,
        })
    }

    fn is_verification_due(&self) -> bool {
        let is_old = self.verified_at.plus_ms(IDLE_MS) <= self.used_at;
        self.records.is_some() && !self.awaits_start && (self.awaits_verification || is_old)
    }

    fn fail_unconfirmed(&mut self, error: ErrorCode) -> Option<Task> {
        let all: Vec<_> = self.unconfirmed.drain(..).map(|(_, done)| done).collect();
        (!all.is_empty()).then_some(Task::Respond(all, Err((error, None))))
    }

    fn wake(&mut self) -> Option<Task> {
        let watchers = std::mem::take(&mut self.watchers);
        (!watchers.is_empty()).then(|| Task::Wake(watchers.into_values().collect()))
    }
}

impl Expire for ShareLeader {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(shares) = self.shares.upgrade().filter(|_| self.retire_if_deposed(now).is_ok()) else {
            return;
        };
        let settings = shares.settings(&self.id.group).partition;
        let mut state = self.state.lock();
        // The armed timer has fired, unless another one has replaced it since.
        state.timer.take_if(|(armed, _)| *armed <= now.monotonic);
        let expired_count =
            state.records.as_mut().map_or(0, |records| records.expire_locks(now.monotonic, &settings));
        let has_due =
            state.records.as_mut().is_some_and(|records| records.end_delays(now.monotonic, &settings));
        state.has_news |= has_due || 0 < expired_count;
        drop(state);
        add(&shares.counters.lock_timeouts, expired_count);
        self.advance(now);
    }
}
