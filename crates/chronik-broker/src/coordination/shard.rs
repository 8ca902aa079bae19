//! One partition of an internal topic in one leader epoch: its coordinator, and the requests that wait for it.
//!
//! The coordinator is called under the shard's lock, and its writes are appended under that lock, so that they stand in the
//! log in the order of their ids. The partition reports the outcome of a write from within the append or later, from any
//! thread. The outcome is queued, and the next thread that finds the lock free tells the coordinator: so an outcome never
//! waits for the lock that its own append holds. Answers are sent with no lock held.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use chronik_coordinator::{Completion, Coordinator, Effects, RequestId, Write, WriteId};
use chronik_log::{AppendError, AppendOrigin, Appended, PendingBatch};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::connection::Connection;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::timers::{Expire, TimerKey};
use crate::waiting::Waiting;

use super::loader::Loader;
use super::writes::{Writes, encode, is_certain};

/// Sends the answer to one request.
pub(crate) type ResponseCallback<R> = Box<dyn FnOnce(R) + Send>;

/// One partition of an internal topic, as long as this broker leads it in one epoch.
pub(crate) struct Shard<C: Coordinator> {
    loader: Weak<Loader<C>>,
    /// `None` for a shard that refuses everything, see [`Shard::not_coordinator`].
    id: Option<ShardId>,
    state: Mutex<State<C>>,
    /// Outcomes of writes that the coordinator has not been told. Bounded by its own bound on pending writes.
    outcomes: Mutex<Vec<WriteOutcome>>,
    /// The requests that the coordinator holds; it completes each of them, also one whose client is gone.
    waiting: Mutex<BTreeMap<RequestId, PendingRequest<C::Response>>>,
}

/// A partition, and the leader epoch of a shard of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShardId {
    pub(super) topic_id: TopicId,
    pub(super) index: PartitionIndex,
    pub(super) leader_epoch: LeaderEpoch,
}

struct State<C> {
    coordinator: C,
    phase: Phase,
    /// Set while loaded.
    partition: Option<Arc<Partition>>,
    /// Topics that were deleted while the shard was loading. Bounded by the topics that there were.
    deleted_topics: BTreeSet<String>,
    /// Counts how often the shard was loaded and unloaded. Write ids begin anew with each coordinator, and the outcome of an
    /// earlier one's write 3 must not be taken for that of this one's.
    generation: u64,
    writes: Writes,
    timer: Option<(MonotonicMs, TimerKey)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The log has to be read first; every request is refused with `COORDINATOR_LOAD_IN_PROGRESS`.
    Loading,
    Loaded,
    /// Another broker leads the partition, or its topic is deleted. A retired shard stays so: if this broker is elected again,
    /// that epoch has a shard of its own.
    Retired,
}

/// The outcome of a write.
struct WriteOutcome {
    generation: u64,
    write: WriteId,
    outcome: Result<Appended, AppendError>,
}

/// A request that waits for the coordinator, and its response once that is there.
type PendingRequest<R> = Arc<Waiting<(ResponseCallback<R>, Option<R>)>>;

/// What a coordinator has left to be done once the shard's lock is free.
struct DeferredWork<C: Coordinator> {
    responses: Vec<(PendingRequest<C::Response>, C::Response)>,
    actions: Vec<C::Errand>,
}

impl<C: Coordinator> Default for DeferredWork<C> {
    fn default() -> Self {
        Self { responses: Vec::new(), actions: Vec::new() }
    }
}

impl<C: Coordinator> Shard<C> {
    /// The shard of a partition that this broker has begun to lead. It has read nothing yet.
    pub(super) fn new(partitions: &Partitions, loader: &Arc<Loader<C>>, shard_id: ShardId) -> Self {
        Self::with(loader, Some(shard_id), Phase::Loading, loader.new_coordinator(partitions))
    }

    /// A shard that refuses everything with `NOT_COORDINATOR`.
    pub(super) fn not_coordinator(partitions: &Partitions, loader: &Arc<Loader<C>>) -> Self {
        let mut coordinator = loader.new_coordinator(partitions);
        let effects = coordinator.unload();
        debug_assert!(effects.is_empty(), "a new coordinator has no pending requests");
        Self::with(loader, None, Phase::Retired, coordinator)
    }

    fn with(loader: &Arc<Loader<C>>, shard_id: Option<ShardId>, phase: Phase, coordinator: C) -> Self {
        let state = State {
            coordinator,
            phase,
            partition: None,
            deleted_topics: BTreeSet::new(),
            generation: 0,
            writes: Writes::default(),
            timer: None,
        };
        Self {
            loader: Arc::downgrade(loader),
            id: shard_id,
            state: Mutex::new(state),
            outcomes: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    fn partitions(&self) -> Option<Arc<Partitions>> {
        self.loader.upgrade()?.partitions()
    }

    /// The epoch in which this broker leads the partition, −1 for [`Shard::not_coordinator`].
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.id.map_or(LeaderEpoch::NONE, |shard_id| shard_id.leader_epoch)
    }

    /// Whether the log still has to be read.
    pub(super) fn is_loading(self: &Arc<Self>, now: Now) -> bool {
        let is_loading = self.state.lock().phase == Phase::Loading;
        self.deliver_outcomes(now);
        is_loading
    }

    /// The partition to load from, once it has taken up the lead in this shard's epoch: before that, its log may still be
    /// truncated and get the records of another leader. Any other reason why there is none is logged.
    pub(super) fn open(&self, partitions: &Partitions) -> Result<Arc<Partition>, ErrorCode> {
        let shard_id = self.id.ok_or(ErrorCode::NotCoordinator)?;
        // Until this process is registered, it was an earlier process of this node that was elected. A log that is made now
        // would hide that the disk has been replaced.
        if partitions.cluster.registered_epoch().is_none() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let opened =
            partitions.partition_by_id(shard_id.topic_id, shard_id.index.get()).and_then(|partition| {
                partition.check_leader()?;
                if partition.leader_epoch() != shard_id.leader_epoch {
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                Ok(partition)
            });
        opened.inspect_err(|error| {
            // The image is there a moment before the partition has taken it up.
            if *error != ErrorCode::NotLeaderOrFollower {
                tracing::error!(
                    topic = C::TOPIC,
                    partition = shard_id.index.get(),
                    leader_epoch = shard_id.leader_epoch.get(),
                    %error,
                    "cannot open the coordinator log of {}",
                    C::KIND
                );
            }
        })
    }

    /// The log has been read into `coordinator`: requests are served from now on.
    pub(super) fn finish_loading(self: &Arc<Self>, now: Now, partition: Arc<Partition>, coordinator: C) {
        let Some(loader) = self.loader.upgrade() else { return };
        let mut deferred = DeferredWork::default();
        {
            let mut state = self.state.lock();
            if state.phase != Phase::Loading {
                // This broker was deposed meanwhile.
                return;
            }
            state.coordinator = coordinator;
            // The coordinator may have been made before a setting changed.
            state.coordinator.set_config(now, loader.config());
            state.partition = Some(partition);
            state.phase = Phase::Loaded;
            state.generation = state.generation.wrapping_add(1);
            let effects = state.coordinator.loaded(now);
            self.apply_effects(&mut state, now, AppendOrigin::Coordinator, effects, &mut deferred);
            let deleted = std::mem::take(&mut state.deleted_topics);
            if !deleted.is_empty() {
                let effects = state.coordinator.topics_deleted(now, &deleted);
                self.apply_effects(&mut state, now, AppendOrigin::Coordinator, effects, &mut deferred);
            }
        }
        self.after(now, deferred);
    }

    /// Settings have changed.
    pub(super) fn set_config(self: &Arc<Self>, now: Now, config: &C::Config) {
        {
            let mut state = self.state.lock();
            state.coordinator.set_config(now, config.clone());
            self.rearm(&mut state);
        }
        self.deliver_outcomes(now);
    }

    /// Has the coordinator handle a request. `respond` is called once, unless the client closes its `connection` first; a
    /// request of this broker itself has none.
    pub(crate) fn submit(
        self: &Arc<Self>,
        now: Now,
        id: RequestId,
        connection: Option<&Arc<Connection>>,
        respond: ResponseCallback<C::Response>,
        run: impl FnOnce(&mut C) -> Effects<C::Response>,
    ) {
        self.submit_as(now, AppendOrigin::Coordinator, id, connection, respond, run);
    }

    /// The same for a request that writes in the transaction of a producer, or ends it: what it writes is appended as `origin`.
    pub(crate) fn submit_as(
        self: &Arc<Self>,
        now: Now,
        origin: AppendOrigin,
        id: RequestId,
        connection: Option<&Arc<Connection>>,
        respond: ResponseCallback<C::Response>,
        run: impl FnOnce(&mut C) -> Effects<C::Response>,
    ) {
        // Without partitions the broker is gone, and its connections with it.
        let Some(partitions) = self.partitions() else { return };
        let finish = |(respond, response): (ResponseCallback<C::Response>, Option<C::Response>), _| {
            if let Some(response) = response {
                respond(response);
            }
        };
        let waiting = Waiting::new(&partitions.cluster, connection, |_| (respond, None), finish);
        self.waiting.lock().insert(id, Arc::clone(&waiting));
        self.run(now, origin, |state| run(&mut state.coordinator));
        if !waiting.is_over() {
            waiting.park_without_deadline();
        }
    }

    /// Tells the coordinator something that nobody waits for.
    pub(crate) fn notify(self: &Arc<Self>, now: Now, run: impl FnOnce(&mut C) -> Effects<C::Response>) {
        self.run(now, AppendOrigin::Coordinator, |state| run(&mut state.coordinator));
    }

    /// The partition, while its coordinator is loaded.
    pub(crate) fn partition(self: &Arc<Self>, now: Now) -> Option<Arc<Partition>> {
        let partition = self.state.lock().partition.clone();
        self.deliver_outcomes(now);
        partition
    }

    /// Reads from the coordinator.
    pub(crate) fn read<T>(self: &Arc<Self>, now: Now, read: impl FnOnce(&C) -> T) -> T {
        self.flush_deletions(now);
        let found = read(&self.state.lock().coordinator);
        self.deliver_outcomes(now);
        found
    }

    /// Reads from the coordinator, unless the shard is in use: its lock may wait for the disk, and not every thread may.
    pub(crate) fn try_read<T>(self: &Arc<Self>, now: Now, read: impl FnOnce(&C) -> T) -> Option<T> {
        let found = read(&self.state.try_lock()?.coordinator);
        self.deliver_outcomes(now);
        Some(found)
    }

    /// Applies the pending topic deletions, if there are any.
    pub(super) fn flush_deletions(self: &Arc<Self>, now: Now) {
        let pending = self.loader.upgrade().zip(self.id);
        if pending.is_some_and(|(loader, shard_id)| loader.deletions.contains(shard_id)) {
            self.run(now, AppendOrigin::Coordinator, |_| Effects::default());
        }
    }

    fn apply_deletions(self: &Arc<Self>, state: &mut State<C>, now: Now, deferred: &mut DeferredWork<C>) {
        let pending = self.loader.upgrade().zip(self.id);
        let Some(names) = pending.and_then(|(loader, shard_id)| loader.deletions.take(shard_id)) else {
            return;
        };
        if state.phase == Phase::Loading {
            state.deleted_topics.extend(names);
        } else {
            let effects = state.coordinator.topics_deleted(now, &names);
            self.apply_effects(state, now, AppendOrigin::Coordinator, effects, deferred);
        }
    }

    /// This broker does not lead the partition any more: every request that waits is refused with `NOT_COORDINATOR`, by what is
    /// given. That is called with no lock held, since a refused request of this broker asks for the next shard at once.
    pub(super) fn retire(self: Arc<Self>) -> impl FnOnce(Now) {
        let mut deferred = DeferredWork::default();
        self.unload(&mut self.state.lock(), Phase::Retired, &mut deferred);
        move |now| self.after(now, deferred)
    }

    fn unload(&self, state: &mut State<C>, phase: Phase, deferred: &mut DeferredWork<C>) {
        let effects = state.coordinator.unload();
        deferred.actions.extend(state.coordinator.take_errands());
        let loader = self.loader.upgrade();
        let reachable = loader.as_ref().and_then(|loader| Some((loader, loader.partitions()?)));
        if phase == Phase::Loading
            && let Some((loader, partitions)) = &reachable
        {
            // Requests that come before the log has been read again hear `COORDINATOR_LOAD_IN_PROGRESS` from a coordinator that
            // has read nothing, and not `NOT_COORDINATOR`.
            state.coordinator = loader.new_coordinator(partitions);
        }
        state.phase = phase;
        state.partition = None;
        state.generation = state.generation.wrapping_add(1);
        state.writes = Writes::default();
        if let Some((_, key)) = state.timer.take()
            && let Some((_, partitions)) = &reachable
        {
            partitions.cluster.timers.disarm(key);
        }
        self.collect(effects.completions, deferred);
    }

    fn run(
        self: &Arc<Self>,
        now: Now,
        origin: AppendOrigin,
        run: impl FnOnce(&mut State<C>) -> Effects<C::Response>,
    ) {
        let mut deferred = DeferredWork::default();
        {
            let mut state = self.state.lock();
            self.apply_deletions(&mut state, now, &mut deferred);
            let effects = run(&mut state);
            self.apply_effects(&mut state, now, origin, effects, &mut deferred);
        }
        self.after(now, deferred);
    }

    /// Appends the writes, collects the answers and errands, and sets the timer anew.
    fn apply_effects(
        self: &Arc<Self>,
        state: &mut State<C>,
        now: Now,
        origin: AppendOrigin,
        effects: Effects<C::Response>,
        deferred: &mut DeferredWork<C>,
    ) {
        self.collect(effects.completions, deferred);
        let mut writes = VecDeque::from(effects.writes);
        while let Some(Write { id, batch }) = writes.pop_front() {
            let batch = match encode(now, &batch) {
                Ok(batch) => batch,
                Err(error) => {
                    tracing::error!(topic = C::TOPIC, "cannot encode a state change of {}: {error}", C::KIND);
                    let effects = state.coordinator.failed(now, id, ErrorCode::UnknownServerError);
                    self.collect(effects.completions, deferred);
                    // Their ids are the highest, so they are appended last.
                    writes.extend(effects.writes);
                    continue;
                }
            };
            let Some(partition) = &state.partition else { continue };
            let (shard, generation) = (Arc::clone(self), state.generation);
            state.writes.begin(id);
            partition.append_in(
                now,
                self.leader_epoch(),
                PendingBatch { batch, origin },
                Box::new(move |now, outcome| {
                    shard.outcomes.lock().push(WriteOutcome { generation, write: id, outcome });
                    shard.deliver_outcomes(now);
                }),
            );
        }
        deferred.actions.extend(state.coordinator.take_errands());
        self.rearm(state);
    }

    fn collect(&self, completions: Vec<Completion<C::Response>>, deferred: &mut DeferredWork<C>) {
        if completions.is_empty() {
            return;
        }
        let mut waiting = self.waiting.lock();
        for Completion { request_id, response } in completions {
            deferred.responses.extend(waiting.remove(&request_id).map(|found| (found, response)));
        }
    }

    /// Does what is left, and tells the coordinator of outcomes that came while the lock was held.
    fn after(self: &Arc<Self>, now: Now, deferred: DeferredWork<C>) {
        self.finish(now, deferred);
        self.deliver_outcomes(now);
    }

    /// Sends the answers, and has the errands run.
    fn finish(self: &Arc<Self>, now: Now, DeferredWork { responses, actions }: DeferredWork<C>) {
        for (waiting, response) in responses {
            waiting.with_request(|(_, slot)| *slot = Some(response));
            waiting.end(now);
        }
        if !actions.is_empty()
            && let Some(loader) = self.loader.upgrade()
        {
            for action in actions {
                loader.actions.run(now, self, action);
            }
        }
    }

    /// Tells the coordinator the outcomes of its writes, unless another thread holds the lock: every thread calls this after it
    /// has released the lock, so that no outcome is left behind.
    fn deliver_outcomes(self: &Arc<Self>, now: Now) {
        while !self.outcomes.lock().is_empty() {
            let mut deferred = DeferredWork::default();
            {
                let Some(mut state) = self.state.try_lock() else { return };
                let outcomes = std::mem::take(&mut *self.outcomes.lock());
                for outcome in outcomes {
                    if outcome.generation == state.generation {
                        self.apply_outcome(&mut state, now, outcome, &mut deferred);
                    }
                }
            }
            self.finish(now, deferred);
        }
    }

    fn apply_outcome(
        self: &Arc<Self>,
        state: &mut State<C>,
        now: Now,
        WriteOutcome { write, outcome, .. }: WriteOutcome,
        deferred: &mut DeferredWork<C>,
    ) {
        let refused = match &outcome {
            // A marker of a transaction that has ended already. Another may be open by now.
            Ok(appended) if appended.is_duplicate => Some(ErrorCode::DuplicateSequenceNumber),
            Err(error) if is_certain(error) => Some(error.error_code()),
            Ok(_) | Err(_) => None,
        };
        if let Some(error) = refused {
            let effects = state.coordinator.failed(now, write, error);
            self.apply_effects(state, now, AppendOrigin::Coordinator, effects, deferred);
        }
        let committed_at = match outcome {
            Ok(appended) => refused.is_none().then_some(appended.first_offset),
            Err(_) if refused.is_some() => None,
            Err(error) => {
                // Only the log can tell whether the write is in it: it is read again.
                self.log_unknown_outcome(&error);
                self.unload(state, Phase::Loading, deferred);
                if let Some(loader) = self.loader.upgrade()
                    && let Some(partitions) = loader.partitions()
                {
                    loader.load(&partitions, now, Arc::clone(self));
                }
                return;
            }
        };
        for (write, first_offset) in state.writes.decide(write, committed_at) {
            let effects = state.coordinator.committed(now, write, first_offset);
            self.apply_effects(state, now, AppendOrigin::Coordinator, effects, deferred);
        }
    }

    /// Reports an outcome for a write, which is named by its position among those that are under way.
    #[cfg(test)]
    pub(crate) fn decide(
        self: &Arc<Self>,
        now: Now,
        position: usize,
        outcome: Result<Appended, AppendError>,
    ) {
        let (generation, write) = {
            let state = self.state.lock();
            (state.generation, state.writes.undecided(position).expect("the write is in flight"))
        };
        self.outcomes.lock().push(WriteOutcome { generation, write, outcome });
        self.deliver_outcomes(now);
    }

    fn log_unknown_outcome(&self, error: &AppendError) {
        let partition = self.id.map(|shard_id| shard_id.index.get());
        if matches!(error, AppendError::Undecided { .. }) {
            // So ends every lead that another broker takes over.
            tracing::debug!(topic = C::TOPIC, partition, "reloading the coordinator from its log: {error}");
        } else {
            tracing::error!(
                topic = C::TOPIC,
                partition,
                "the outcome of a write of {} is unknown: {error}",
                C::KIND
            );
        }
    }

    fn rearm(self: &Arc<Self>, state: &mut State<C>) {
        if state.phase != Phase::Loaded {
            return;
        }
        let Some(deadline) = state.coordinator.next_deadline() else { return };
        // A timer that fires early costs one look. Setting it anew whenever a request moves the next deadline would cost more.
        if state.timer.is_some_and(|(armed, _)| armed <= deadline) {
            return;
        }
        let Some(partitions) = self.partitions().filter(|partitions| !partitions.cluster.is_stopping())
        else {
            return;
        };
        if let Some((_, key)) = state.timer.take() {
            partitions.cluster.timers.disarm(key);
        }
        let key = partitions.cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>);
        state.timer = Some((deadline, key));
    }
}

impl<C: Coordinator> Expire for Shard<C> {
    fn expire(self: Arc<Self>, now: Now) {
        if self.partitions().is_none_or(|partitions| partitions.cluster.is_stopping()) {
            // Clients that wait are sent away, as Kafka does it, and find their coordinator again when the broker is back.
            self.retire()(now);
            return;
        }
        self.run(now, AppendOrigin::Coordinator, |state| {
            // The key that was armed is spent, unless an earlier one has taken its place meanwhile.
            if state.timer.is_some_and(|(armed, _)| armed <= now.monotonic) {
                state.timer = None;
            }
            if state.phase == Phase::Loaded { state.coordinator.poll(now) } else { Effects::default() }
        });
    }
}
