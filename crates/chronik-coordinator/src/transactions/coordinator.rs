//! The coordinator of all transactional ids of one partition of `__transaction_state`. It queues requests, writes
//! records and requests external actions. The transition rules are in [`transitions`](super::transitions).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ErrorCode, Limit, MonotonicMs, Now, Offset, ProducerId, Usage};

use crate::runtime::{
    self, Coordinator, Phase, Producer, Record, RequestContext, Timers, Waiter, WriteId, Writes, append_error,
};

use super::config::{PARK_MS, PENDING_WRITES_MAX, RETRY_MS, TransactionConfig, WRITE_TIMEOUT_MS};
use super::records::{TransactionReplayError, read_record, record};
use super::response::{ResponseKind, TransactionResponse};
use super::transaction::{PRODUCER_EPOCH_MAX, Partitions, Status, Transaction};
use super::transitions::{Event, Step, after_end, step};

/// The effects of a call to the transaction coordinator.
pub(crate) type Effects = runtime::Effects<TransactionResponse>;

/// An action outside the log that the broker performs for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalAction {
    /// Allocate a new producer id, and pass it to [`TransactionCoordinator::producer_id`].
    ProducerId {
        /// Identifies this allocation.
        ticket: u64,
    },
    /// Write markers, and report them to [`TransactionCoordinator::markers_written`].
    Markers(Markers),
    /// Close a connection once all of its requests have completed. Its producer's transaction has timed out, or has
    /// moved to another coordinator. The producer may be waiting indefinitely, and a disconnect makes it check its
    /// state.
    CloseConnection(u64),
}

/// The markers that end a transaction in its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// Identifies this set of markers: the offset after the record that decided the outcome. A later transaction of the
    /// same id has a higher number, even under another coordinator.
    pub number: u64,
    /// The transactional id.
    pub transactional_id: Arc<str>,
    /// The producer, with the epoch that the markers carry.
    pub producer: Producer,
    /// True to commit, false to abort.
    pub commits: bool,
    /// 2 where the markers' epoch is higher than that of the records.
    pub transaction_version: i16,
    /// The partitions that need a marker.
    pub partitions: Partitions,
}

/// The key of a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A transaction has exceeded its timeout.
    TimeOut(Arc<str>),
    /// Retry writing the completion of a transaction.
    Complete(Arc<str>),
    /// Requests parked for an id have reached their deadline.
    Parked(Arc<str>),
    /// A write was not committed in time for the responses that wait for it.
    Write(WriteId),
    /// Check for expired ids.
    Expiry,
}

impl From<WriteId> for Timer {
    fn from(write: WriteId) -> Self {
        Self::Write(write)
    }
}

/// The state of an id after a write commits. `next` is `None` if the id is removed.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) id: Arc<str>,
    pub(crate) next: Option<Transaction>,
    /// If a new producer takes over, its connection. It may be older than the connection of the fenced producer.
    pub(crate) taken_over: Option<u64>,
    /// If the transaction timed out, the connection of its producer's last request, or 0 if unknown.
    pub(crate) timed_out: Option<u64>,
}

impl Change {
    pub(crate) fn of(id: &Arc<str>, next: Option<Transaction>) -> Self {
        Self { id: Arc::clone(id), next, taken_over: None, timed_out: None }
    }
}

impl runtime::CoordinatorTypes for TransactionCoordinator {
    type Timer = Timer;
    type Changes = Vec<Change>;

    fn write_timeout_ms(_config: &TransactionConfig) -> u64 {
        WRITE_TIMEOUT_MS
    }
}

/// A request that waits for a pending transition or for a producer id.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) waiter: Waiter,
    pub(super) kind: ResponseKind,
    pub(super) event: Event,
    /// The connection that it arrived on.
    pub(super) connection: u64,
    /// When it fails with `CONCURRENT_TRANSACTIONS` if it is still parked.
    pub(super) deadline: MonotonicMs,
}

/// The trigger of a state transition.
#[derive(Clone, Debug)]
pub(super) enum Cause {
    Request(Request),
    TimeOut,
    Ended,
}

/// What a pending transition waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    Write,
    ProducerId,
}

/// One transactional id.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    /// The committed state; `None` until its first record is committed.
    pub(super) transaction: Option<Transaction>,
    /// The log offset of that state's record.
    recorded_at: Offset,
    /// Its producer id before the log lost records. Partitions may know later epochs and transactions of that id.
    outdated_id: Option<ProducerId>,
    pub(super) pending: Option<Pending>,
    /// Requests that wait for the pending transition, in order. At most [`PARKED_MAX`](super::config::PARKED_MAX).
    pub(super) parked: VecDeque<Request>,
    /// The partitions whose markers are not written yet.
    unmarked: Partitions,
    /// While the id is busy, the time from which its write, producer id or markers are overdue.
    pub(super) due: MonotonicMs,
    /// The newest connection on which its producer has sent a request.
    connection: u64,
    /// Its usage of `max.transactional.ids`.
    usage: Usage,
}

impl Entry {
    fn status(&self) -> Option<Status> {
        self.transaction.as_ref().map(|transaction| transaction.status)
    }

    /// The state with all epochs used up, if its producer id is outdated. A new producer then gets a new id, and the
    /// abort of an open transaction covers all lost epochs.
    fn exhausted_if_outdated(&self) -> Option<Transaction> {
        let mut transaction =
            self.transaction.as_ref().filter(|it| Some(it.producer.id) == self.outdated_id)?.clone();
        transaction.producer.epoch = PRODUCER_EPOCH_MAX;
        Some(transaction)
    }

    fn begin(&mut self, now: Now, pending: Pending) {
        (self.pending, self.due) = (Some(pending), now.monotonic.plus_ms(PARK_MS));
    }

    /// Whether a request would have to wait.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.is_some() || self.status().is_some_and(Status::is_ending)
    }

    /// Whether the client has abandoned this request and continued on a newer connection.
    ///
    /// Example: an `EndTxn` is delayed on connection 3. The client retries on connection 4, succeeds, and begins the
    /// next transaction with the same epoch. The delayed `EndTxn` must not end that transaction. If every `EndTxn`
    /// bumps the epoch, the epoch already detects this.
    pub(super) fn is_superseded(&self, request: &Request) -> bool {
        self.has_ordered_connections(request) && request.connection < self.connection
    }

    /// Whether the request comes from the current producer, and that producer keeps its epoch.
    fn has_ordered_connections(&self, request: &Request) -> bool {
        let producer = request.event.producer_without_epoch_bump();
        self.transaction.as_ref().is_some_and(|transaction| Some(transaction.producer) == producer)
    }

    pub(super) fn is_vacant(&self) -> bool {
        self.transaction.is_none() && self.pending.is_none() && self.parked.is_empty()
    }
}

/// The coordinator of all transactional ids of one partition of `__transaction_state`. See the crate for how it is
/// driven.
#[derive(Clone, Debug)]
pub struct TransactionCoordinator {
    phase: Phase,
    pub(super) config: TransactionConfig,
    pub(super) entries: BTreeMap<Arc<str>, Entry>,
    pub(super) timers: Timers<Timer>,
    writes: Writes<Vec<Change>, TransactionResponse>,
    actions: Vec<ExternalAction>,
    /// Producer id allocations in flight, by ticket: the transactional id and the cause.
    awaiting: BTreeMap<u64, (Arc<str>, Cause)>,
    /// The ids whose markers are in flight, by [`Markers::number`].
    pub(super) endings: BTreeMap<u64, Arc<str>>,
    /// The next ticket. It starts at the coordinator's seed, so that results for an earlier coordinator are ignored.
    next_ticket: u64,
    /// See [`Coordinator::set_loss_offset`].
    loss_offset: Offset,
}

impl Coordinator for TransactionCoordinator {
    const TOPIC: &'static str = "__transaction_state";
    const KIND: &'static str = "transactions";
    const STATE: &'static str = "transactional ids";
    type Config = TransactionConfig;
    type Response = TransactionResponse;
    type ReplayError = TransactionReplayError;
    type ExternalAction = ExternalAction;

    fn new(config: TransactionConfig, seed: u64) -> Self {
        Self {
            phase: Phase::Loading,
            config,
            entries: BTreeMap::new(),
            timers: Timers::default(),
            writes: Writes::default(),
            actions: Vec::new(),
            awaiting: BTreeMap::new(),
            endings: BTreeMap::new(),
            next_ticket: seed,
            loss_offset: Offset::ZERO,
        }
    }

    fn set_config(&mut self, now: Now, config: TransactionConfig) {
        let is_rescheduled = self.config.transaction_remove_expired_transaction_cleanup_interval_ms
            != config.transaction_remove_expired_transaction_cleanup_interval_ms;
        self.config = config;
        if is_rescheduled && self.phase == Phase::Active {
            self.schedule_expiry(now);
        }
    }

    fn set_loss_offset(&mut self, offset: Offset) {
        self.loss_offset = offset;
    }

    fn replay(
        &mut self,
        offset: Offset,
        _producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), TransactionReplayError> {
        let (id, transaction) = read_record(record)?;
        if transaction.is_some() {
            let precedes_loss = offset < self.loss_offset;
            let entry = self.entry(&id);
            if precedes_loss {
                entry.outdated_id = transaction.as_ref().map(|it| after_end(it).id);
            }
            entry.transaction = transaction;
            entry.recorded_at = offset;
        } else {
            self.entries.remove(&id);
        }
        Ok(())
    }

    /// This topic has no transactional records.
    fn replay_marker(&mut self, _offset: Offset, _producer: Producer, _marker: EndTxnMarker) {}

    /// Open transactions keep their remaining time by the wall clock, and prepared transactions resume writing markers.
    fn loaded(&mut self, now: Now) -> Effects {
        let mut fx = Effects::default();
        self.phase = Phase::Active;
        self.schedule_expiry(now);
        for id in self.entries.keys().cloned().collect::<Vec<_>>() {
            let transaction = self.entries.get(&id).and_then(|entry| entry.transaction.as_ref());
            if let Some(transaction) = transaction.filter(|transaction| transaction.status == Status::Ongoing)
            {
                let left_ms = transaction.deadline().get().saturating_sub(now.wall.get());
                // The previous coordinator's clock may have differed.
                let left_ms = left_ms.clamp(0, transaction.timeout_ms.max(0).into());
                let deadline = now.monotonic.plus_ms(u64::try_from(left_ms).unwrap_or(0));
                self.timers.schedule(Timer::TimeOut(id), deadline);
            } else {
                self.begin_ending(now, &id, &mut fx);
            }
        }
        fx
    }

    fn unload(&mut self) -> Effects {
        let mut fx = Effects::default();
        let mut env = self.env(Now::default(), &mut fx);
        for mut pending in std::mem::take(&mut env.writes.pending).into_values() {
            env.fail_held(&mut pending, ErrorCode::NotCoordinator);
        }
        for (id, cause) in std::mem::take(&mut self.awaiting).into_values() {
            if let Cause::Request(request) = cause {
                respond(&id, request, Err(ErrorCode::NotCoordinator), &mut fx);
            }
        }
        self.actions.clear();
        for (id, entry) in std::mem::take(&mut self.entries) {
            // The next coordinator does not know the connection, and the producer may not contact it unprompted.
            if entry.status() == Some(Status::Ongoing) && entry.connection != 0 {
                self.actions.push(ExternalAction::CloseConnection(entry.connection));
            }
            for request in entry.parked {
                respond(&id, request, Err(ErrorCode::NotCoordinator), &mut fx);
            }
        }
        self.phase = Phase::Unloaded;
        self.timers.clear();
        self.endings.clear();
        fx
    }

    fn committed(&mut self, now: Now, write: WriteId, first_offset: Offset) -> Effects {
        let mut fx = Effects::default();
        let Some(pending) = self.writes.pending.remove(&write) else { return fx };
        self.timers.cancel(&Timer::Write(write));
        fx.completions.extend(pending.held);
        // An id can have two changes, and stays busy until both are applied.
        let mut changes = pending.changes.into_iter().peekable();
        while let Some(change) = changes.next() {
            let id = Arc::clone(&change.id);
            self.apply(now, change, first_offset, &mut fx);
            if changes.peek().is_none_or(|next| next.id != id) {
                self.run_parked(now, &id, &mut fx);
            }
        }
        fx
    }

    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects {
        let mut fx = Effects::default();
        let Some(mut pending) = self.writes.pending.remove(&write) else { return fx };
        self.timers.cancel(&Timer::Write(write));
        let client_error = append_error(error);
        tracing::warn!(write = write.0, %error, "cannot write transaction state");
        self.env(now, &mut fx).fail_held(&mut pending, client_error);
        for change in pending.changes {
            self.fail_transition(now, &change.id, client_error, &mut fx);
        }
        fx
    }

    /// Does nothing: the broker checks which topics exist when it writes the markers.
    fn topics_deleted(&mut self, _now: Now, _names: &BTreeSet<String>) -> Effects {
        Effects::default()
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.timers.next_deadline()
    }

    fn poll(&mut self, now: Now) -> Effects {
        let mut fx = Effects::default();
        while let Some(timer) = self.timers.pop_due(now.monotonic) {
            match timer {
                Timer::TimeOut(id) => self.time_out(now, &id, &mut fx),
                Timer::Complete(id) => self.decide(now, &id, Cause::Ended, None, &mut fx),
                Timer::Parked(id) => self.expire_parked(now, &id, &mut fx),
                Timer::Write(write) => self.write_timeout(now, write, &mut fx),
                Timer::Expiry => {
                    self.schedule_expiry(now);
                    self.expire(now, &mut fx);
                }
            }
        }
        fx
    }

    fn take_external_actions(&mut self) -> Vec<ExternalAction> {
        std::mem::take(&mut self.actions)
    }
}

impl TransactionCoordinator {
    /// Reports the result of a producer id allocation.
    pub fn producer_id(
        &mut self,
        now: Now,
        ticket: u64,
        producer_id: Result<ProducerId, ErrorCode>,
    ) -> runtime::Effects<TransactionResponse> {
        let mut fx = Effects::default();
        let Some((id, cause)) = self.awaiting.remove(&ticket) else { return fx };
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.pending = None;
        }
        match producer_id {
            Ok(producer_id) => {
                self.decide(now, &id, cause, Some(producer_id), &mut fx);
                self.run_parked(now, &id, &mut fx);
            }
            Err(error) => {
                if let Cause::Request(request) = cause {
                    respond(&id, request, Err(error), &mut fx);
                }
                self.fail_transition(now, &id, error, &mut fx);
            }
        }
        fx
    }

    /// Reports that the markers with this number are committed in these partitions, or that their topics are deleted.
    /// The call is idempotent.
    ///
    /// Markers that an earlier coordinator requested do not count: partitions treat this coordinator's markers as new,
    /// so they must be written before the next transaction begins.
    pub fn markers_written(
        &mut self,
        now: Now,
        number: u64,
        partitions: &Partitions,
    ) -> runtime::Effects<TransactionResponse> {
        let mut fx = Effects::default();
        let Some(id) = self.endings.get(&number).cloned() else { return fx };
        let Some(entry) = self.entries.get_mut(&id) else { return fx };
        for (topic, partition) in partitions.iter() {
            entry.unmarked.remove(topic, partition);
        }
        if entry.unmarked.is_empty() {
            self.endings.remove(&number);
            self.decide(now, &id, Cause::Ended, None, &mut fx);
        }
        fx
    }

    /// Whether the markers with this number are still needed.
    pub fn awaits_markers(&self, number: u64) -> bool {
        self.endings.contains_key(&number)
    }

    /// Fails if requests cannot be served now.
    pub(super) fn check_serving(&self) -> Result<(), ErrorCode> {
        self.phase.check_serving()
    }

    /// Handles a request that may write.
    pub(super) fn handle(
        &mut self,
        now: Now,
        context: &RequestContext,
        id: &str,
        kind: ResponseKind,
        event: Event,
    ) -> Effects {
        let mut fx = Effects::default();
        let deadline = now.monotonic.plus_ms(PARK_MS);
        let request =
            Request { waiter: context.waiter(), kind, event, connection: context.connection, deadline };
        let is_full = self.writes.pending.len() >= PENDING_WRITES_MAX;
        let checked = match self.check_serving() {
            Ok(()) if id.is_empty() => Err(ErrorCode::InvalidRequest),
            Ok(()) if is_full => Err(ErrorCode::CoordinatorNotAvailable),
            Ok(()) if matches!(request.event, Event::Init { .. }) => self.admit(now, id),
            other => other,
        };
        if let Err(error) = checked {
            respond(id, request, Err(error), &mut fx);
            return fx;
        }
        let id = self.entries.get_key_value(id).map_or_else(|| id.into(), |(id, _)| Arc::clone(id));
        self.decide(now, &id, Cause::Request(request), None, &mut fx);
        fx
    }

    /// Checks that a transactional id is known, or may be created.
    fn admit(&self, now: Now, id: &str) -> Result<(), ErrorCode> {
        let limit = &self.config.id_limit;
        if self.entries.contains_key(id) || limit.allows(Limit::count_of_id(id)) {
            return Ok(());
        }
        let log =
            |reached| tracing::warn!(transactional_id = id, "Refused a new transactional id: {reached}");
        Err(limit.refuse(now.monotonic, log).error_code())
    }

    /// The entry of an id, which is created if there is none.
    pub(super) fn entry(&mut self, id: &Arc<str>) -> &mut Entry {
        self.entries.entry(Arc::clone(id)).or_insert_with(|| {
            let mut entry = Entry::default();
            entry.usage.attach(&self.config.id_limit);
            entry.usage.set(Limit::count_of_id(id));
            entry
        })
    }

    pub(super) fn env<'a>(&'a mut self, now: Now, fx: &'a mut Effects) -> runtime::Env<'a, Self> {
        runtime::Env { now, config: &self.config, timers: &mut self.timers, writes: &mut self.writes, fx }
    }

    /// Computes the transition that `cause` triggers in the id's current state, and executes it.
    pub(super) fn decide(
        &mut self,
        now: Now,
        id: &Arc<str>,
        cause: Cause,
        fresh: Option<ProducerId>,
        fx: &mut Effects,
    ) {
        if let Cause::Request(request) = &cause
            && let Some(entry) = self.entries.get_mut(id).filter(|it| it.has_ordered_connections(request))
        {
            if entry.is_superseded(request) {
                fx.complete(request.waiter, TransactionResponse::Superseded);
                return;
            }
            entry.connection = request.connection;
        }
        let entry = self.entries.get(id);
        let event = match &cause {
            Cause::Request(request) => &request.event,
            Cause::TimeOut => &Event::TimeOut,
            Cause::Ended => &Event::Ended,
        };
        let is_pending = entry.is_some_and(|entry| entry.pending.is_some());
        // A producer that names its epoch may be a zombie, which a new id would no longer fence.
        let is_new_producer = matches!(event, Event::Init { expected: None, .. });
        let exhausted = entry.filter(|_| is_new_producer).and_then(Entry::exhausted_if_outdated);
        let current = exhausted.as_ref().or_else(|| entry?.transaction.as_ref());
        let decided = step(current, is_pending, event, fresh, now.wall);
        match (decided, cause) {
            (Step::Reject(ErrorCode::ConcurrentTransactions), Cause::Request(request)) => {
                self.park(now, id, request, false, fx);
            }
            (Step::Reject(error), Cause::Request(request)) => respond(id, request, Err(error), fx),
            (Step::Grant(producer), Cause::Request(request)) => respond(id, request, Ok(producer), fx),
            (Step::Reject(_) | Step::Grant(_), Cause::TimeOut | Cause::Ended) => {}
            (Step::Write(next, producer), cause) => {
                let taken_over = match &cause {
                    Cause::Request(request) if matches!(request.event, Event::Init { .. }) => {
                        Some(request.connection)
                    }
                    Cause::Request(_) | Cause::TimeOut | Cause::Ended => None,
                };
                let connection = self.entries.get(id).map_or(0, |entry| entry.connection);
                let timed_out = matches!(cause, Cause::TimeOut).then_some(connection);
                // A takeover resets the newest connection, so later requests must follow it.
                let (additions, extended) = if taken_over.is_some() {
                    (Vec::new(), None)
                } else {
                    self.take_additions(now, id, &next)
                };
                let mut changes = vec![Change { taken_over, timed_out, ..Change::of(id, Some(next)) }];
                changes.extend(extended.map(|state| Change::of(id, Some(state))));
                let write = self.write(now, changes, fx);
                let own = if let Cause::Request(request) = cause { Some((request, producer)) } else { None };
                for (Request { waiter, kind, .. }, producer) in own.into_iter().chain(additions) {
                    let response = kind.respond(id, waiter, Ok(producer));
                    self.env(now, fx).reply_after(Some(write), waiter, response);
                }
            }
            (Step::AbortFirst(next), cause) => {
                self.write(now, vec![Change::of(id, Some(next))], fx);
                if let Cause::Request(request) = cause {
                    self.park(now, id, request, true, fx);
                }
            }
            (Step::NeedsProducerId, cause) => {
                let ticket = self.next_ticket;
                self.next_ticket = ticket.wrapping_add(1);
                self.entry(id).begin(now, Pending::ProducerId);
                self.awaiting.insert(ticket, (Arc::clone(id), cause));
                self.actions.push(ExternalAction::ProducerId { ticket });
            }
        }
    }

    /// Writes the next state of ids, and marks them as pending until the write commits or fails.
    pub(super) fn write(&mut self, now: Now, changes: Vec<Change>, fx: &mut Effects) -> WriteId {
        for change in &changes {
            self.entry(&change.id).begin(now, Pending::Write);
        }
        let records: Vec<Record> =
            changes.iter().map(|change| record(&change.id, change.next.as_ref())).collect();
        self.env(now, fx).write(records, changes)
    }

    /// Applies a transition whose record is committed in the batch at `first_offset`.
    fn apply(
        &mut self,
        now: Now,
        Change { id, next, taken_over, timed_out }: Change,
        first_offset: Offset,
        fx: &mut Effects,
    ) {
        self.actions
            .extend(timed_out.filter(|connection| *connection != 0).map(ExternalAction::CloseConnection));
        let entry = self.entry(&id);
        entry.connection = taken_over.unwrap_or(entry.connection);
        let was_open = entry.status() == Some(Status::Ongoing);
        entry.pending = None;
        entry.transaction = next;
        entry.recorded_at = first_offset;
        let is_open = entry.status() == Some(Status::Ongoing);
        if let Some(transaction) = entry.transaction.as_ref().filter(|_| is_open && !was_open) {
            let timeout_ms = u64::try_from(transaction.timeout_ms).unwrap_or(0);
            self.timers.schedule(Timer::TimeOut(Arc::clone(&id)), now.monotonic.plus_ms(timeout_ms));
        } else if !is_open {
            self.timers.cancel(&Timer::TimeOut(Arc::clone(&id)));
            self.begin_ending(now, &id, fx);
        }
    }

    /// Requests the markers of a prepared transaction.
    fn begin_ending(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        let Some(transaction) =
            entry.transaction.clone().filter(|transaction| transaction.status.is_ending())
        else {
            return;
        };
        if transaction.partitions.is_empty() {
            self.decide(now, id, Cause::Ended, None, fx);
            return;
        }
        entry.unmarked = transaction.partitions.clone();
        entry.due = now.monotonic.plus_ms(PARK_MS);
        let number = u64::try_from(entry.recorded_at.get()).unwrap_or(0).saturating_add(1);
        self.endings.insert(number, Arc::clone(id));
        self.actions.push(ExternalAction::Markers(Markers {
            number,
            transactional_id: Arc::clone(id),
            producer: transaction.producer,
            commits: transaction.status == Status::PrepareCommit,
            transaction_version: transaction.client_version,
            partitions: transaction.partitions,
        }));
    }

    /// After a failed transition, fails the parked requests, and schedules a retry if no client will retry.
    fn fail_transition(&mut self, now: Now, id: &Arc<str>, error: ErrorCode, fx: &mut Effects) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        entry.pending = None;
        for request in std::mem::take(&mut entry.parked) {
            respond(id, request, Err(error), fx);
        }
        let retry = match entry.status() {
            Some(Status::Ongoing) => self
                .timers
                .deadline(&Timer::TimeOut(Arc::clone(id)))
                .is_none()
                .then(|| Timer::TimeOut(Arc::clone(id))),
            Some(Status::PrepareCommit | Status::PrepareAbort) => Some(Timer::Complete(Arc::clone(id))),
            Some(Status::Empty | Status::CompleteCommit | Status::CompleteAbort) | None => None,
        };
        if let Some(retry) = retry {
            self.timers.schedule(retry, now.monotonic.plus_ms(RETRY_MS));
        }
        self.timers.cancel(&Timer::Parked(Arc::clone(id)));
        if self.entries.get(id).is_some_and(Entry::is_vacant) {
            self.entries.remove(id);
        }
    }

    fn time_out(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        let Some(entry) = self.entries.get(id).filter(|entry| entry.status() == Some(Status::Ongoing)) else {
            return;
        };
        if entry.pending.is_some() {
            // Check again later: the transaction may be ending already, or its producer may keep adding partitions.
            self.timers.schedule(Timer::TimeOut(Arc::clone(id)), now.monotonic.plus_ms(RETRY_MS));
            return;
        }
        if let Some(transaction) = &entry.transaction {
            tracing::info!(
                transactional_id = &**id,
                producer_id = transaction.producer.id.get(),
                timeout_ms = transaction.timeout_ms,
                "aborting a transaction that exceeded its timeout"
            );
        }
        self.decide(now, id, Cause::TimeOut, None, fx);
    }

    /// Fails the responses that wait for a write whose commit has timed out. The write still takes effect if it
    /// commits.
    fn write_timeout(&mut self, now: Now, write: WriteId, fx: &mut Effects) {
        let mut env = self.env(now, fx);
        let Some(mut pending) = env.writes.pending.remove(&write) else { return };
        let client_error = append_error(ErrorCode::RequestTimedOut);
        env.fail_held(&mut pending, client_error);
        pending.client_error = Some(client_error);
        env.writes.pending.insert(write, pending);
    }
}

/// Responds to a request immediately.
pub(super) fn respond(id: &str, request: Request, outcome: Result<Producer, ErrorCode>, fx: &mut Effects) {
    let Request { waiter, kind, .. } = request;
    fx.complete(waiter, kind.respond(id, waiter, outcome));
}
