//! A shard: the coordinator of one internal partition in one leader epoch, and its pending requests.
//!
//! The coordinator runs under the shard's lock, and its writes are queued under that lock, so they appear in the log
//! in id order. Responses are sent and batches are written with no lock held, so a slow disk delays no request that
//! writes nothing. `outcomes` brings the results back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use chronik_coordinator::{Completion, Coordinator, Effects, RequestId, Write, WriteId};
use chronik_log::{AppendError, AppendOrigin, Appended, PendingBatch};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::clock::SharedClock;
use crate::connection::Connection;
use crate::partition::{Partition, Proof};
use crate::partitions::Partitions;
use crate::timers::{Expire, TimerKey};
use crate::waiting::Waiting;

use super::loader::Loader;
use super::outcomes::{Outcomes, Recipient};
use super::writes::{Writes, encode, is_certain};

/// Sends the response to one request.
pub(crate) type ResponseCallback<R> = Box<dyn FnOnce(R) + Send>;

/// One partition of an internal topic, while this broker leads it in one epoch.
pub(crate) struct Shard<C: Coordinator> {
    loader: Weak<Loader<C>>,
    clock: SharedClock,
    /// `None` for the placeholder from [`Shard::not_coordinator`].
    id: Option<ShardId>,
    state: Mutex<State<C>>,
    outcomes: Outcomes<WriteOutcome>,
    /// The requests that the coordinator holds. It completes each one, even if the client has disconnected.
    waiting: Mutex<BTreeMap<RequestId, PendingRequest<C::Response>>>,
}

/// Identifies a shard by partition and leader epoch.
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
    /// Topics deleted while the shard was loading. Bounded by the number of topics that existed.
    deleted_topics: BTreeSet<String>,
    generation: u64,
    writes: Writes,
    timer: Option<(MonotonicMs, TimerKey)>,
}

impl<C> Recipient for State<C> {
    fn generation(&self) -> u64 {
        self.generation
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The log is being replayed. Every request fails with `COORDINATOR_LOAD_IN_PROGRESS`.
    Loading,
    Loaded,
    /// Another broker leads the partition, or the topic was deleted. This phase is final: a later election of this
    /// broker creates a new shard.
    Retired,
}

/// The outcome of a write.
struct WriteOutcome {
    write: WriteId,
    outcome: Result<Appended, AppendError>,
}

/// A request that waits for the coordinator, and a slot for its response.
type PendingRequest<R> = Arc<Waiting<(ResponseCallback<R>, Option<R>)>>;

/// Work to do after the shard's lock is released.
struct DeferredWork<C: Coordinator> {
    responses: Vec<(PendingRequest<C::Response>, C::Response)>,
    actions: Vec<C::ExternalAction>,
    /// The partition, if batches were queued in it.
    queued_in: Option<Arc<Partition>>,
}

impl<C: Coordinator> Default for DeferredWork<C> {
    fn default() -> Self {
        Self { responses: Vec::new(), actions: Vec::new(), queued_in: None }
    }
}

impl<C: Coordinator> Shard<C> {
    /// Creates the unloaded shard of a partition that this broker has started to lead.
    pub(super) fn new(partitions: &Partitions, loader: &Arc<Loader<C>>, shard_id: ShardId) -> Self {
        Self::with(partitions, loader, Some(shard_id), Phase::Loading, loader.new_coordinator(partitions))
    }

    /// Creates a placeholder that fails every request with `NOT_COORDINATOR`.
    pub(super) fn not_coordinator(partitions: &Partitions, loader: &Arc<Loader<C>>) -> Self {
        let mut coordinator = loader.new_coordinator(partitions);
        let effects = coordinator.unload();
        debug_assert!(effects.is_empty(), "a new coordinator has no pending requests");
        Self::with(partitions, loader, None, Phase::Retired, coordinator)
    }

    fn with(
        partitions: &Partitions,
        loader: &Arc<Loader<C>>,
        shard_id: Option<ShardId>,
        phase: Phase,
        coordinator: C,
    ) -> Self {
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
            clock: Arc::clone(&partitions.cluster.clock),
            id: shard_id,
            state: Mutex::new(state),
            outcomes: Outcomes::new(),
            waiting: Mutex::default(),
        }
    }

    fn partitions(&self) -> Option<Arc<Partitions>> {
        self.loader.upgrade()?.partitions()
    }

    /// Returns the shard's leader epoch, or −1 for [`Shard::not_coordinator`].
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.id.map_or(LeaderEpoch::NONE, |shard_id| shard_id.leader_epoch)
    }

    /// Returns whether the shard is still loading.
    pub(super) fn is_loading(self: &Arc<Self>, now: Now) -> bool {
        let is_loading = self.state.lock().phase == Phase::Loading;
        self.deliver_outcomes(now);
        is_loading
    }

    /// Returns the partition to load from, once it leads in this shard's epoch. Until then its log may still be
    /// truncated or receive another leader's records. Logs all other errors.
    pub(super) fn open(&self, partitions: &Partitions) -> Result<Arc<Partition>, ErrorCode> {
        let shard_id = self.id.ok_or(ErrorCode::NotCoordinator)?;
        // Until this incarnation is registered, the elected leader is an earlier one. Creating the log now would hide
        // that the disk was replaced.
        if partitions.cluster.registered_epoch().is_none() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let now = partitions.cluster.clock.now();
        let opened =
            partitions.partition_by_id(shard_id.topic_id, shard_id.index.get()).and_then(|partition| {
                let is_waived =
                    super::serves_without_lease::<C>(partitions, now, (shard_id.topic_id, shard_id.index));
                if partition.check_leader(if is_waived { Proof::None } else { Proof::Lease })?
                    != shard_id.leader_epoch
                {
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                Ok(partition)
            });
        opened.inspect_err(|error| {
            // Not an error: the partition applies the image slightly later.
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

    /// Installs the loaded `coordinator`, and starts serving requests.
    pub(super) fn finish_loading(self: &Arc<Self>, now: Now, partition: Arc<Partition>, coordinator: C) {
        let Some(loader) = self.loader.upgrade() else { return };
        let mut deferred = DeferredWork::default();
        {
            let mut state = self.state.lock();
            if state.phase != Phase::Loading {
                // This broker was deposed during the load.
                return;
            }
            state.coordinator = coordinator;
            // The settings may have changed since the coordinator was created.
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

    /// Applies new settings.
    pub(super) fn set_config(self: &Arc<Self>, now: Now, config: &C::Config) {
        {
            let mut state = self.state.lock();
            state.coordinator.set_config(now, config.clone());
            self.rearm(&mut state);
        }
        self.deliver_outcomes(now);
    }

    /// Passes a request to the coordinator. Calls `respond` once, unless the client closes `connection` first. Requests
    /// from this broker itself have no connection. `run` gets the time at which it has the shard's lock.
    pub(crate) fn submit(
        self: &Arc<Self>,
        id: RequestId,
        connection: Option<&Arc<Connection>>,
        respond: ResponseCallback<C::Response>,
        run: impl FnOnce(&mut C, Now) -> Effects<C::Response>,
    ) {
        self.submit_as(AppendOrigin::Coordinator, id, connection, respond, run);
    }

    /// Like [`Self::submit`], but appends with `origin`. For requests that write in a producer's transaction or end it.
    pub(crate) fn submit_as(
        self: &Arc<Self>,
        origin: AppendOrigin,
        id: RequestId,
        connection: Option<&Arc<Connection>>,
        respond: ResponseCallback<C::Response>,
        run: impl FnOnce(&mut C, Now) -> Effects<C::Response>,
    ) {
        // The broker was dropped, and its connections with it.
        let Some(partitions) = self.partitions() else { return };
        let finish = |(respond, response): (ResponseCallback<C::Response>, Option<C::Response>), _| {
            if let Some(response) = response {
                respond(response);
            }
        };
        let waiting = Waiting::new(&partitions.cluster, connection, |_| (respond, None), finish);
        self.waiting.lock().insert(id, Arc::clone(&waiting));
        self.run(origin, |state, now| run(&mut state.coordinator, now));
        if !waiting.is_over() {
            waiting.park_without_deadline();
        }
    }

    /// Passes an event that needs no response to the coordinator.
    pub(crate) fn notify(self: &Arc<Self>, run: impl FnOnce(&mut C, Now) -> Effects<C::Response>) {
        self.run(AppendOrigin::Coordinator, |state, now| run(&mut state.coordinator, now));
    }

    /// The partition, while its coordinator is loaded.
    pub(crate) fn partition(self: &Arc<Self>, now: Now) -> Option<Arc<Partition>> {
        let partition = self.state.lock().partition.clone();
        self.deliver_outcomes(now);
        partition
    }

    /// Reads from the coordinator.
    pub(crate) fn read<T>(self: &Arc<Self>, now: Now, read: impl FnOnce(&C) -> T) -> T {
        self.flush_deletions();
        let found = read(&self.state.lock().coordinator);
        self.deliver_outcomes(now);
        found
    }

    /// Reads from the coordinator unless the shard is locked. A large assignment holds the lock for longer than some
    /// threads can wait.
    pub(crate) fn try_read<T>(self: &Arc<Self>, now: Now, read: impl FnOnce(&C) -> T) -> Option<T> {
        let found = read(&self.state.try_lock()?.coordinator);
        self.deliver_outcomes(now);
        Some(found)
    }

    /// Applies the pending topic deletions, if there are any.
    pub(super) fn flush_deletions(self: &Arc<Self>) {
        let pending = self.loader.upgrade().zip(self.id);
        if pending.is_some_and(|(loader, shard_id)| loader.deletions.contains(shard_id)) {
            self.run(AppendOrigin::Coordinator, |_, _| Effects::default());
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

    /// Retires the shard. The returned closure fails all pending requests with `NOT_COORDINATOR`. Call it with no lock
    /// held, because a failed request from this broker looks up the next shard at once.
    pub(super) fn retire(self: Arc<Self>) -> impl FnOnce(Now) {
        let mut deferred = DeferredWork::default();
        self.unload(&mut self.state.lock(), Phase::Retired, &mut deferred);
        move |now| self.after(now, deferred)
    }

    fn unload(&self, state: &mut State<C>, phase: Phase, deferred: &mut DeferredWork<C>) {
        let effects = state.coordinator.unload();
        deferred.actions.extend(state.coordinator.take_external_actions());
        let loader = self.loader.upgrade();
        let reachable = loader.as_ref().and_then(|loader| Some((loader, loader.partitions()?)));
        if phase == Phase::Loading
            && let Some((loader, partitions)) = &reachable
        {
            // An empty coordinator returns `COORDINATOR_LOAD_IN_PROGRESS` during the reload, whereas the unloaded one
            // would return `NOT_COORDINATOR`.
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
        origin: AppendOrigin,
        run: impl FnOnce(&mut State<C>, Now) -> Effects<C::Response>,
    ) {
        let (mut deferred, mut state) = (DeferredWork::default(), self.state.lock());
        let now = self.clock.now();
        self.apply_deletions(&mut state, now, &mut deferred);
        let effects = run(&mut state, now);
        self.apply_effects(&mut state, now, origin, effects, &mut deferred);
        drop(state);
        self.after(now, deferred);
    }

    /// Queues the writes, collects the responses and actions, and rearms the timer.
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
                    // These writes have the highest ids, so they are appended last.
                    writes.extend(effects.writes);
                    continue;
                }
            };
            let Some(partition) = &state.partition else { continue };
            let (shard, generation) = (Arc::clone(self), state.generation);
            state.writes.begin(id);
            deferred.queued_in.get_or_insert_with(|| Arc::clone(partition));
            partition.queue_in(
                now,
                self.leader_epoch(),
                PendingBatch::new(batch, origin),
                Box::new(move |now, outcome| {
                    shard.outcomes.push(generation, WriteOutcome { write: id, outcome });
                    shard.deliver_outcomes(now);
                }),
            );
        }
        deferred.actions.extend(state.coordinator.take_external_actions());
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

    /// Runs the deferred work, and delivers the outcomes that arrived while the lock was held.
    fn after(self: &Arc<Self>, now: Now, deferred: DeferredWork<C>) {
        self.finish(now, deferred);
        self.deliver_outcomes(now);
    }

    /// Sends the responses, starts the actions, and writes the queued batches.
    fn finish(self: &Arc<Self>, now: Now, DeferredWork { responses, actions, queued_in }: DeferredWork<C>) {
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
        if let Some(partition) = queued_in {
            partition.drain();
        }
    }

    /// Every thread calls this after releasing the shard's lock.
    fn deliver_outcomes(self: &Arc<Self>, now: Now) {
        self.outcomes.deliver(
            &self.state,
            |state, outcome, deferred| self.apply_outcome(state, now, outcome, deferred),
            |deferred| self.finish(now, deferred),
        );
    }

    fn apply_outcome(
        self: &Arc<Self>,
        state: &mut State<C>,
        now: Now,
        WriteOutcome { write, outcome }: WriteOutcome,
        deferred: &mut DeferredWork<C>,
    ) {
        let refused = match &outcome {
            // This is a marker for a transaction that has already ended. Another transaction may be open by now.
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
                // Only the log knows whether the write succeeded, so reload it.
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

    /// Reports the outcome of the in-flight write at `position`.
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
        self.outcomes.push(generation, WriteOutcome { write, outcome });
        self.deliver_outcomes(now);
    }

    fn log_unknown_outcome(&self, error: &AppendError) {
        let partition = self.id.map(|shard_id| shard_id.index.get());
        if matches!(error, AppendError::CommitUnknown { .. }) {
            // This is normal when another broker takes over the leadership.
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
        // An early timer costs one poll, which is cheaper than rearming whenever a request postpones the deadline.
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
            // Fail the pending requests, as Kafka does. Clients find their coordinator again after the restart.
            self.retire()(now);
            return;
        }
        // The earlier time is right here: after a pause of the process, the quorum lease must expire before any session.
        self.run(AppendOrigin::Coordinator, |state, _| {
            // The armed timer has fired, unless another one has replaced it since.
            if state.timer.is_some_and(|(armed, _)| armed <= now.monotonic) {
                state.timer = None;
            }
            if state.phase == Phase::Loaded { state.coordinator.poll(now) } else { Effects::default() }
        });
    }
}
