//! The coordinator of all transactional ids of one partition of `__transaction_state`: who is asked when, what is written,
//! and what it takes beside the log. What may follow what is in [`transitions`](super::transitions).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ErrorCode, Limit, MonotonicMs, Now, Offset, ProducerId, Usage};

use crate::runtime::{
    self, Coordinator, Phase, Producer, Record, RequestContext, Timers, Waiter, WriteId, Writes, append_error,
};

use super::config::{PARK_MS, PARKED_MAX, PENDING_WRITES_MAX, RETRY_MS, TransactionConfig, WRITE_TIMEOUT_MS};
use super::records::{TransactionReplayError, read_record, record};
use super::response::{Form, TransactionResponse};
use super::transaction::{Partitions, Status, Transaction};
use super::transitions::{Event, Step, step};

/// What a call to the transaction coordinator brings about.
pub(crate) type Effects = runtime::Effects<TransactionResponse>;

/// What the coordinator cannot do by its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Errand {
    /// A producer id that nobody has had, for [`TransactionCoordinator::producer_id`].
    ProducerId {
        /// Names the wish.
        ticket: u64,
    },
    /// Markers for [`TransactionCoordinator::markers_placed`].
    Markers(Markers),
    /// The end of a connection, once everything that has come over it is answered. The producer behind it has let the time of its
    /// transaction pass, or another coordinator goes on with that. It may wait for what never comes, and looks around when a connection
    /// ends.
    EndConnection(u64),
}

/// The end of a transaction, on its way to the partitions that it has reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// Names this end: the offset after the record that decides it. A later transaction of the same id has a higher number,
    /// also when another coordinator ends it.
    pub number: u64,
    /// Whose transaction it is.
    pub transactional_id: Arc<str>,
    /// The producer, with the epoch that the markers carry.
    pub producer: Producer,
    /// How it ends.
    pub commits: bool,
    /// 2 where the markers' epoch is higher than that of the records.
    pub transaction_version: i16,
    /// Where markers are to be written.
    pub partitions: Partitions,
}

/// What a timer is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A transaction has taken as long as it may.
    TimeOut(Arc<str>),
    /// The end of a transaction could not be written down.
    Complete(Arc<str>),
    /// Requests have waited for an id as long as they may.
    Parked(Arc<str>),
    /// The commit of a write takes too long for the replies that wait for it.
    Write(WriteId),
    /// Expired ids are to be looked for.
    Expiry,
}

impl From<WriteId> for Timer {
    fn from(write: WriteId) -> Self {
        Self::Write(write)
    }
}

/// What an id becomes with the commit of a write; `None` when it is forgotten.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) id: Arc<str>,
    pub(crate) next: Option<Transaction>,
    /// Given where another producer takes over: the connection over which it has asked. It may be older than that of the
    /// producer that it fences.
    pub(crate) taken_over: Option<u64>,
    /// Given where a transaction has taken too long: the connection over which its producer has last asked, 0 if none is known.
    pub(crate) timed_out: Option<u64>,
}

impl runtime::Parts for TransactionCoordinator {
    type Timer = Timer;
    type Changes = Vec<Change>;

    fn write_timeout_ms(_config: &TransactionConfig) -> u64 {
        WRITE_TIMEOUT_MS
    }
}

/// A request that waits for its turn or for a producer id.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) waiter: Waiter,
    pub(super) form: Form,
    pub(super) event: Event,
    /// The connection that it came over.
    pub(super) connection: u64,
    /// It hears `CONCURRENT_TRANSACTIONS` then.
    pub(super) deadline: MonotonicMs,
}

/// What has an id looked at.
#[derive(Clone, Debug)]
enum Cause {
    Request(Request),
    TimeOut,
    Ended,
}

/// A transition that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    Write,
    ProducerId,
}

/// One transactional id.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    /// What the committed log says; `None` until its first record is committed.
    pub(super) transaction: Option<Transaction>,
    /// Where the record stands that says so.
    recorded_at: Offset,
    pub(super) pending: Option<Pending>,
    /// Requests that wait for the transition under way, in their order. At most [`PARKED_MAX`].
    parked: VecDeque<Request>,
    /// The partitions whose markers are not placed yet.
    unmarked: Partitions,
    /// The newest connection over which its producer has asked something.
    connection: u64,
    /// What it counts toward `max.transactional.ids`.
    usage: Usage,
}

impl Entry {
    fn status(&self) -> Option<Status> {
        self.transaction.as_ref().map(|transaction| transaction.status)
    }

    /// Whether a request would have to wait.
    fn is_busy(&self) -> bool {
        self.pending.is_some() || self.status().is_some_and(Status::is_ending)
    }

    pub(super) fn is_vacant(&self) -> bool {
        self.transaction.is_none() && self.pending.is_none() && self.parked.is_empty()
    }
}

/// The coordinator of all transactional ids of one partition of `__transaction_state`. See the crate for how it is driven.
#[derive(Clone, Debug)]
pub struct TransactionCoordinator {
    phase: Phase,
    pub(super) config: TransactionConfig,
    pub(super) entries: BTreeMap<Arc<str>, Entry>,
    pub(super) timers: Timers<Timer>,
    writes: Writes<Vec<Change>, TransactionResponse>,
    errands: Vec<Errand>,
    /// Wishes for producer ids: for whom, and why.
    awaiting: BTreeMap<u64, (Arc<str>, Cause)>,
    /// Ends whose markers are under way.
    endings: BTreeMap<u64, Arc<str>>,
    /// Numbers wishes. It begins at the coordinator's seed, so that what is told of an earlier one's is passed over.
    next_ticket: u64,
}

impl Coordinator for TransactionCoordinator {
    const TOPIC: &'static str = "__transaction_state";
    const KIND: &'static str = "transactions";
    const STATE: &'static str = "transactional ids";
    type Config = TransactionConfig;
    type Response = TransactionResponse;
    type ReplayError = TransactionReplayError;
    type Errand = Errand;

    fn new(config: TransactionConfig, seed: u64) -> Self {
        Self {
            phase: Phase::Loading,
            config,
            entries: BTreeMap::new(),
            timers: Timers::default(),
            writes: Writes::default(),
            errands: Vec::new(),
            awaiting: BTreeMap::new(),
            endings: BTreeMap::new(),
            next_ticket: seed,
        }
    }

    fn set_config(&mut self, now: Now, config: TransactionConfig) {
        let is_rescheduled = self.config.expiration_check_interval_ms != config.expiration_check_interval_ms;
        self.config = config;
        if is_rescheduled && self.phase == Phase::Active {
            self.schedule_expiry(now);
        }
    }

    fn replay(
        &mut self,
        offset: Offset,
        _producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), TransactionReplayError> {
        let (id, transaction) = read_record(record)?;
        if transaction.is_some() {
            let entry = self.entry(&id);
            entry.transaction = transaction;
            entry.recorded_at = offset;
        } else {
            self.entries.remove(&id);
        }
        Ok(())
    }

    /// Nobody writes transactions here.
    fn replay_marker(&mut self, _offset: Offset, _producer: Producer, _marker: EndTxnMarker) {}

    /// Open transactions keep what is left of their time by the wall clock, and those that were ending go on with it.
    fn loaded(&mut self, now: Now) -> Effects {
        let mut fx = Effects::default();
        self.phase = Phase::Active;
        self.schedule_expiry(now);
        for id in self.entries.keys().cloned().collect::<Vec<_>>() {
            let transaction = self.entries.get(&id).and_then(|entry| entry.transaction.as_ref());
            if let Some(transaction) = transaction.filter(|transaction| transaction.status == Status::Ongoing)
            {
                let left_ms = transaction.deadline().get().saturating_sub(now.wall.get());
                // The clock of the coordinator before may have been another one.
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
            env.refuse_held(&mut pending, ErrorCode::NotCoordinator);
        }
        for (id, cause) in std::mem::take(&mut self.awaiting).into_values() {
            if let Cause::Request(request) = cause {
                answer(&id, request, Err(ErrorCode::NotCoordinator), &mut fx);
            }
        }
        self.errands.clear();
        for (id, entry) in std::mem::take(&mut self.entries) {
            // The next coordinator does not know the connection, and its producer may not ask there by itself.
            if entry.status() == Some(Status::Ongoing) && entry.connection != 0 {
                self.errands.push(Errand::EndConnection(entry.connection));
            }
            for request in entry.parked {
                answer(&id, request, Err(ErrorCode::NotCoordinator), &mut fx);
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
        for change in pending.changes {
            self.apply(now, change, first_offset, &mut fx);
        }
        fx
    }

    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects {
        let mut fx = Effects::default();
        let Some(mut pending) = self.writes.pending.remove(&write) else { return fx };
        self.timers.cancel(&Timer::Write(write));
        let refusal = append_error(error);
        tracing::warn!(write = write.0, %error, "cannot write transaction state");
        self.env(now, &mut fx).refuse_held(&mut pending, refusal);
        for change in pending.changes {
            self.give_up(now, &change.id, refusal, &mut fx);
        }
        fx
    }

    /// Changes nothing: whoever places the markers knows which topics there are when it comes to that.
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
                Timer::Parked(id) => self.send_away(now, &id, &mut fx),
                Timer::Write(write) => self.write_timeout(now, write, &mut fx),
                Timer::Expiry => {
                    self.schedule_expiry(now);
                    self.expire(now, &mut fx);
                }
            }
        }
        fx
    }

    fn take_errands(&mut self) -> Vec<Errand> {
        std::mem::take(&mut self.errands)
    }
}

impl TransactionCoordinator {
    /// A producer id that was wished for, or why there is none.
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
                self.settle(now, &id, &mut fx);
            }
            Err(error) => {
                if let Cause::Request(request) = cause {
                    answer(&id, request, Err(error), &mut fx);
                }
                self.give_up(now, &id, error, &mut fx);
            }
        }
        fx
    }

    /// Markers of an end that this coordinator has asked for are committed in these partitions, or their topics are gone. Told again it
    /// changes nothing. What an earlier coordinator has asked for counts for nothing: partitions take the markers of this one for new
    /// ones, and must have them before the next transaction begins.
    pub fn markers_placed(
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

    /// Whether an end still waits for markers. Where it does not, nobody need place them.
    pub fn awaits_markers(&self, number: u64) -> bool {
        self.endings.contains_key(&number)
    }

    /// Why a request cannot be served at the moment, if so.
    pub(super) fn check_serving(&self) -> Result<(), ErrorCode> {
        self.phase.check_serving()
    }

    /// Handles a request that may write.
    pub(super) fn ask(
        &mut self,
        now: Now,
        context: &RequestContext,
        id: &str,
        form: Form,
        event: Event,
    ) -> Effects {
        let mut fx = Effects::default();
        let deadline = now.monotonic.plus_ms(PARK_MS);
        let request =
            Request { waiter: context.waiter(), form, event, connection: context.connection, deadline };
        let is_full = self.writes.pending.len() >= PENDING_WRITES_MAX;
        let checked = match self.check_serving() {
            Ok(()) if id.is_empty() => Err(ErrorCode::InvalidRequest),
            Ok(()) if is_full => Err(ErrorCode::CoordinatorNotAvailable),
            Ok(()) if matches!(request.event, Event::Init { .. }) => self.admit(now, id),
            other => other,
        };
        if let Err(error) = checked {
            answer(id, request, Err(error), &mut fx);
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
    fn entry(&mut self, id: &Arc<str>) -> &mut Entry {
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

    /// Whether a client has given this request up. Say that an `EndTxn` is held up on connection 3, and its client asks again on
    /// connection 4, is answered and begins the next transaction, with the same epoch. When the first `EndTxn` arrives after all
    /// it must not end that one. Where each end raises the epoch, the epoch tells.
    fn is_overtaken(&mut self, id: &str, request: &Request) -> bool {
        let Some(producer) = request.event.producer_of_one_epoch() else { return false };
        let Some(entry) = self.entries.get_mut(id) else { return false };
        if entry.transaction.as_ref().is_none_or(|transaction| transaction.producer != producer) {
            return false;
        }
        let newest = entry.connection.max(request.connection);
        request.connection < std::mem::replace(&mut entry.connection, newest)
    }

    /// Looks at what `cause` means for the id as it is, and does that.
    fn decide(&mut self, now: Now, id: &Arc<str>, cause: Cause, fresh: Option<ProducerId>, fx: &mut Effects) {
        if let Cause::Request(request) = &cause
            && self.is_overtaken(id, request)
        {
            fx.complete(request.waiter, TransactionResponse::Overtaken);
            return;
        }
        let entry = self.entries.get(id);
        let event = match &cause {
            Cause::Request(request) => &request.event,
            Cause::TimeOut => &Event::TimeOut,
            Cause::Ended => &Event::Ended,
        };
        let is_pending = entry.is_some_and(|entry| entry.pending.is_some());
        let current = entry.and_then(|entry| entry.transaction.as_ref());
        let decided = step(current, is_pending, event, fresh, now.wall);
        match (decided, cause) {
            (Step::Refuse(ErrorCode::ConcurrentTransactions), Cause::Request(request)) => {
                self.park(id, request, false, fx);
            }
            (Step::Refuse(error), Cause::Request(request)) => answer(id, request, Err(error), fx),
            (Step::Grant(producer), Cause::Request(request)) => answer(id, request, Ok(producer), fx),
            (Step::Refuse(_) | Step::Grant(_), Cause::TimeOut | Cause::Ended) => {}
            (Step::Write(next, producer), cause) => {
                let taken_over = match &cause {
                    Cause::Request(request) if matches!(request.event, Event::Init { .. }) => {
                        Some(request.connection)
                    }
                    Cause::Request(_) | Cause::TimeOut | Cause::Ended => None,
                };
                let connection = self.entries.get(id).map_or(0, |entry| entry.connection);
                let timed_out = matches!(cause, Cause::TimeOut).then_some(connection);
                let change = Change { id: Arc::clone(id), next: Some(next), taken_over, timed_out };
                let write = self.write(now, vec![change], fx);
                if let Cause::Request(Request { waiter, form, .. }) = cause {
                    let response = form.answer(id, waiter, Ok(producer));
                    self.env(now, fx).reply_after(Some(write), waiter, response);
                }
            }
            (Step::AbortFirst(next), cause) => {
                let change =
                    Change { id: Arc::clone(id), next: Some(next), taken_over: None, timed_out: None };
                self.write(now, vec![change], fx);
                if let Cause::Request(request) = cause {
                    self.park(id, request, true, fx);
                }
            }
            (Step::NeedsProducerId, cause) => {
                let ticket = self.next_ticket;
                self.next_ticket = ticket.wrapping_add(1);
                self.entry(id).pending = Some(Pending::ProducerId);
                self.awaiting.insert(ticket, (Arc::clone(id), cause));
                self.errands.push(Errand::ProducerId { ticket });
            }
        }
    }

    /// Writes down what ids become, which are pending until that is decided.
    pub(super) fn write(&mut self, now: Now, changes: Vec<Change>, fx: &mut Effects) -> WriteId {
        for change in &changes {
            self.entry(&change.id).pending = Some(Pending::Write);
        }
        let records: Vec<Record> =
            changes.iter().map(|change| record(&change.id, change.next.as_ref())).collect();
        self.env(now, fx).write(records, changes)
    }

    /// Has a request wait for the transition that is under way.
    fn park(&mut self, id: &Arc<str>, request: Request, is_first: bool, fx: &mut Effects) {
        let entry = self.entry(id);
        if entry.parked.len() >= PARKED_MAX {
            answer(id, request, Err(ErrorCode::ConcurrentTransactions), fx);
            return;
        }
        if is_first {
            entry.parked.push_front(request);
        } else {
            entry.parked.push_back(request);
        }
        if let Some(deadline) = entry.parked.iter().map(|request| request.deadline).min() {
            self.timers.schedule(Timer::Parked(Arc::clone(id)), deadline);
        }
    }

    /// Those who have waited for an id long enough hear so.
    fn send_away(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        let (due, waiting): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut entry.parked)
            .into_iter()
            .partition(|request| request.deadline <= now.monotonic);
        entry.parked = waiting;
        if let Some(deadline) = entry.parked.iter().map(|request| request.deadline).min() {
            self.timers.schedule(Timer::Parked(Arc::clone(id)), deadline);
        }
        for request in due {
            answer(id, request, Err(ErrorCode::ConcurrentTransactions), fx);
        }
    }

    /// The record of a transition is committed, in a batch that begins at this offset.
    fn apply(
        &mut self,
        now: Now,
        Change { id, next, taken_over, timed_out }: Change,
        first_offset: Offset,
        fx: &mut Effects,
    ) {
        self.errands.extend(timed_out.filter(|connection| *connection != 0).map(Errand::EndConnection));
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
        self.settle(now, &id, fx);
    }

    /// Sends for the markers of an end that is decided.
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
        let number = u64::try_from(entry.recorded_at.get()).unwrap_or(0).saturating_add(1);
        self.endings.insert(number, Arc::clone(id));
        self.errands.push(Errand::Markers(Markers {
            number,
            transactional_id: Arc::clone(id),
            producer: transaction.producer,
            commits: transaction.status == Status::PrepareCommit,
            transaction_version: transaction.client_version,
            partitions: transaction.partitions,
        }));
    }

    /// A transition has ended: those who waited for it have their turn, until one of them begins another.
    fn settle(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        while let Some(entry) = self.entries.get_mut(id)
            && !entry.is_busy()
        {
            let Some(request) = entry.parked.pop_front() else {
                self.timers.cancel(&Timer::Parked(Arc::clone(id)));
                break;
            };
            self.decide(now, id, Cause::Request(request), None, fx);
        }
        if self.entries.get(id).is_some_and(Entry::is_vacant) {
            self.entries.remove(id);
        }
    }

    /// A transition has not taken place. Those who waited for it hear why, and what no client asks for is tried again.
    fn give_up(&mut self, now: Now, id: &Arc<str>, error: ErrorCode, fx: &mut Effects) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        entry.pending = None;
        for request in std::mem::take(&mut entry.parked) {
            answer(id, request, Err(error), fx);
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
            // It may be ending already, or its producer may be adding partitions for ever.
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

    /// The replies that wait for a write are refused, since its commit takes too long. It counts when it is committed after all.
    fn write_timeout(&mut self, now: Now, write: WriteId, fx: &mut Effects) {
        let mut env = self.env(now, fx);
        let Some(mut pending) = env.writes.pending.remove(&write) else { return };
        let refusal = append_error(ErrorCode::RequestTimedOut);
        env.refuse_held(&mut pending, refusal);
        pending.refusal = Some(refusal);
        env.writes.pending.insert(write, pending);
    }
}

/// Answers a request at once.
fn answer(id: &str, request: Request, outcome: Result<Producer, ErrorCode>, fx: &mut Effects) {
    let Request { waiter, form, .. } = request;
    fx.complete(waiter, form.answer(id, waiter, outcome));
}
