//! Requests that wait for a transition of their transactional id, and continue as soon as it ends (ADR 101).

use std::collections::VecDeque;
use std::sync::Arc;

use chronik_types::{ErrorCode, MonotonicMs, Now};

use crate::runtime::{self, Producer};

use super::config::PARKED_MAX;
use super::coordinator::{Cause, Effects, Entry, Request, Timer, TransactionCoordinator, respond};
use super::response::{ResponseKind, TransactionResponse};
use super::transaction::Transaction;
use super::transitions::{Event, Step, step};

impl Request {
    /// Whether a partition leader has sent it. The leader's request also carries those of other producers.
    fn is_from_leader(&self) -> bool {
        matches!(
            (&self.kind, &self.event),
            (ResponseKind::AddPartitionsToTxn(_), Event::Add { client_version: 1.., .. })
        )
    }
}

impl Entry {
    /// Keeps a leader's request from waiting for a transition that is overdue.
    fn deadline_of(&self, request: &Request) -> MonotonicMs {
        if request.is_from_leader() { request.deadline.min(self.due) } else { request.deadline }
    }
}

impl TransactionCoordinator {
    /// Reports that a marker with this number has failed, and will be retried. Partition leaders no longer wait for it.
    pub fn markers_delayed(&mut self, now: Now, number: u64) -> runtime::Effects<TransactionResponse> {
        let mut fx = Effects::default();
        if let Some(id) = self.endings.get(&number).cloned() {
            self.entry(&id).due = now.monotonic;
            self.expire_parked(now, &id, &mut fx);
        }
        fx
    }

    /// Parks a request until the pending transition ends.
    pub(super) fn park(
        &mut self,
        now: Now,
        id: &Arc<str>,
        request: Request,
        is_first: bool,
        fx: &mut Effects,
    ) {
        let entry = self.entry(id);
        if entry.parked.len() >= PARKED_MAX {
            respond(id, request, Err(ErrorCode::ConcurrentTransactions), fx);
            return;
        }
        if is_first {
            entry.parked.push_front(request);
        } else {
            entry.parked.push_back(request);
        }
        self.expire_parked(now, id, fx);
    }

    /// Fails the parked requests of an id that have reached their deadline, and schedules the next one.
    pub(super) fn expire_parked(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        let (due, waiting): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut entry.parked)
            .into_iter()
            .partition(|request| entry.deadline_of(request) <= now.monotonic);
        entry.parked = waiting;
        if let Some(deadline) = entry.parked.iter().map(|request| entry.deadline_of(request)).min() {
            self.timers.schedule(Timer::Parked(Arc::clone(id)), deadline);
        }
        for request in due {
            respond(id, request, Err(ErrorCode::ConcurrentTransactions), fx);
        }
    }

    /// Takes the additions at the head of the queue that succeed after the state `next`, so that they can share its
    /// write. Returns them with their results, and the state after them if it differs.
    pub(super) fn take_additions(
        &mut self,
        now: Now,
        id: &str,
        next: &Transaction,
    ) -> (Vec<(Request, Producer)>, Option<Transaction>) {
        let (mut taken, mut extended) = (Vec::new(), None);
        let Some(entry) = self.entries.get_mut(id) else { return (taken, extended) };
        while let Some(request) = entry.parked.front()
            && matches!(request.event, Event::Add { .. })
            && !entry.is_superseded(request)
        {
            let current = extended.as_ref().unwrap_or(next);
            let producer = match step(Some(current), false, &request.event, None, now.wall) {
                Step::Grant(producer) => producer,
                Step::Write(state, producer) => {
                    extended = Some(state);
                    producer
                }
                Step::Reject(_) | Step::AbortFirst(_) | Step::NeedsProducerId => break,
            };
            taken.extend(entry.parked.pop_front().map(|request| (request, producer)));
        }
        (taken, extended)
    }

    /// After a transition, runs the parked requests until one of them starts another.
    pub(super) fn run_parked(&mut self, now: Now, id: &Arc<str>, fx: &mut Effects) {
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
}
