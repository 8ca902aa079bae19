//! Puts the responses of one connection back into request order.
//!
//! Each request opens a slot, and its [`Ticket`] fills the slot later, from any thread. The connection's task takes
//! completed slots from the front. Dropping a ticket without a response closes the connection, because the client would
//! mistake the next response for the missing one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;

use chronik_broker::{ConnectionTask, DeferredJob, Reply, Response};
use parking_lot::Mutex;

use crate::budget::Lease;
use crate::sender::memory_bytes;

/// The response slots of one connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    /// Bytes of responses that are complete but not yet taken, including file regions.
    completed_bytes: AtomicU64,
    /// The number of slots, readable without the lock.
    open_count: AtomicUsize,
    /// The connection should close once no request is in flight.
    is_ending: AtomicBool,
    /// Whether jobs are queued, readable without the lock.
    has_jobs: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the request whose slot is at the front.
    first: u64,
    slots: VecDeque<Slot>,
    /// Set only while the task sleeps, so that a response completed on the task's own thread causes no wakeup.
    waker: Option<Waker>,
    /// A wakeup was requested while the task was running.
    poked: bool,
    closed: bool,
    jobs: Jobs,
}

/// Deferred jobs. Each completes a request, so the limit on requests in flight bounds them.
#[derive(Default)]
struct Jobs(Vec<DeferredJob>);

impl std::fmt::Debug for Jobs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Jobs({})", self.0.len())
    }
}

impl ConnectionTask for Outbox {
    fn defer(&self, job: DeferredJob) {
        let mut state = self.state.lock();
        if state.closed {
            // The job may own a ticket, which takes the lock when it is dropped.
            drop(state);
            return;
        }
        state.jobs.0.push(job);
        self.has_jobs.store(true, Ordering::Relaxed);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[derive(Debug)]
enum Slot {
    /// With the lease of the request, once its handler has returned.
    Pending(Option<Lease>),
    Completed(Reply, Lease),
    Dropped,
}

/// A completed slot, taken from the front of the outbox.
#[derive(Debug)]
pub(crate) enum CompletedSlot {
    /// A response to send, and its share of the memory budget.
    Response(Response, Lease),
    /// The final response, and the reason to close the connection after it.
    Last(Response, Lease, String),
    /// A request that needs no response.
    Nothing,
    /// The broker wants the connection closed.
    Close(String),
    /// The request was dropped without a response.
    Dropped,
}

impl Outbox {
    /// Opens the next slot. `lease` is resized to the response later.
    pub(crate) fn open(self: &Arc<Self>, lease: Lease) -> Ticket {
        let mut state = self.state.lock();
        let sequence = state.first.wrapping_add(state.slots.len() as u64);
        state.slots.push_back(Slot::Pending(None));
        self.open_count.store(state.slots.len(), Ordering::Relaxed);
        Ticket { outbox: Arc::clone(self), sequence, lease: Some(lease) }
    }

    /// Keeps the lease of the newest request until that gets its response. `lease` is not called if it has one already.
    pub(crate) fn hold_until_response(&self, lease: impl FnOnce() -> Lease) {
        let mut state = self.state.lock();
        if let Some(Slot::Pending(held)) = state.slots.back_mut() {
            *held = Some(lease());
        } else {
            // Outside the lock, since dropping a lease may wake others.
            drop(state);
            drop(lease);
        }
    }

    /// Takes the deferred jobs.
    pub(crate) fn take_jobs(&self) -> Vec<DeferredJob> {
        if !self.has_jobs.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let mut state = self.state.lock();
        self.has_jobs.store(false, Ordering::Relaxed);
        std::mem::take(&mut state.jobs.0)
    }

    /// Takes the front slot if it is complete.
    pub(crate) fn take_front(&self) -> Option<CompletedSlot> {
        let mut state = self.state.lock();
        state.waker = None;
        if matches!(state.slots.front(), None | Some(Slot::Pending(_))) {
            return None;
        }
        state.first = state.first.wrapping_add(1);
        let slot = state.slots.pop_front();
        self.open_count.store(state.slots.len(), Ordering::Relaxed);
        drop(state);
        match slot {
            None | Some(Slot::Pending(_)) => None,
            Some(Slot::Dropped) => Some(CompletedSlot::Dropped),
            Some(Slot::Completed(Reply::Nothing, _)) => Some(CompletedSlot::Nothing),
            Some(Slot::Completed(Reply::Close(reason), _)) => Some(CompletedSlot::Close(reason)),
            Some(Slot::Completed(Reply::Response(response), lease)) => {
                self.completed_bytes.fetch_sub(response.len_bytes(), Ordering::Relaxed);
                Some(CompletedSlot::Response(response, lease))
            }
            Some(Slot::Completed(Reply::Last(response, reason), lease)) => {
                Some(CompletedSlot::Last(response, lease, reason))
            }
        }
    }

    /// The number of requests that are in progress or whose response has not been taken.
    pub(crate) fn open_count(&self) -> usize {
        self.open_count.load(Ordering::Relaxed)
    }

    /// Bytes of responses that have not been taken.
    pub(crate) fn completed_bytes(&self) -> u64 {
        self.completed_bytes.load(Ordering::Relaxed)
    }

    /// Registers the task's waker. Returns false if there is already work to do; a response at the front counts only if
    /// the task `can_take` it.
    pub(crate) fn sleep(&self, waker: &Waker, can_take: bool) -> bool {
        let mut state = self.state.lock();
        let is_ready = !matches!(state.slots.front(), None | Some(Slot::Pending(_)));
        if state.poked || !state.jobs.0.is_empty() || can_take && is_ready {
            state.poked = false;
            return false;
        }
        state.waker = Some(waker.clone());
        true
    }

    /// Closes the connection as soon as no request is in flight.
    pub(crate) fn end(&self) {
        self.is_ending.store(true, Ordering::Release);
        self.poke();
    }

    /// Whether the connection should close once no request is in flight.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Acquire)
    }

    /// Wakes the task so that it checks its state.
    pub(crate) fn poke(&self) {
        let waker = {
            let mut state = self.state.lock();
            state.poked = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Discards all responses, including future ones.
    pub(crate) fn close(&self) {
        let slots = {
            let mut state = self.state.lock();
            state.closed = true;
            state.waker = None;
            self.open_count.store(0, Ordering::Relaxed);
            // A request that is still parked keeps its memory, and so its lease.
            let completed = state.slots.iter_mut().filter(|slot| !matches!(slot, Slot::Pending(_)));
            completed.map(|slot| std::mem::replace(slot, Slot::Dropped)).collect::<Vec<_>>()
        };
        // Outside the lock, since dropping a lease may wake others.
        drop((slots, self.take_jobs()));
    }

    fn fill(&self, sequence: u64, mut slot: Slot) {
        let mut state = self.state.lock();
        let is_closed = state.closed;
        let index = sequence.wrapping_sub(state.first);
        let mut request = None;
        if let Some(open) = usize::try_from(index).ok().and_then(|index| state.slots.get_mut(index)) {
            if let Slot::Pending(held) = open {
                request = held.take();
            }
            if !is_closed {
                if let Slot::Completed(Reply::Response(response), _) = &slot {
                    self.completed_bytes.fetch_add(response.len_bytes(), Ordering::Relaxed);
                }
                std::mem::swap(open, &mut slot);
            }
        }
        let waker = if index == 0 { state.waker.take() } else { None };
        drop(state);
        drop((request, slot));
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A handle that must be used to respond to one request.
#[derive(Debug)]
pub(crate) struct Ticket {
    outbox: Arc<Outbox>,
    sequence: u64,
    lease: Option<Lease>,
}

impl Ticket {
    /// Completes the request.
    pub(crate) fn respond(mut self, reply: Reply) {
        if let Some(mut lease) = self.lease.take() {
            lease.resize(match &reply {
                Reply::Response(response) | Reply::Last(response, _) => {
                    response.parts.iter().map(memory_bytes).sum()
                }
                Reply::Nothing | Reply::Close(_) => 0,
            });
            self.outbox.fill(self.sequence, Slot::Completed(reply, lease));
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.lease.take().is_some() {
            self.outbox.fill(self.sequence, Slot::Dropped);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use bytes::Bytes;
    use chronik_broker::ResponsePart;

    use super::super::budget::{Admission, Budget};
    use super::super::sender::PART_BYTES;
    use super::*;

    fn lease(budget: &Arc<Budget>, bytes: u64) -> Lease {
        match budget.acquire(bytes) {
            Admission::Granted(lease) => lease,
            Admission::Waiting(_) => panic!("the budget is large"),
        }
    }

    fn response(text: &'static str) -> Reply {
        Reply::Response(Bytes::from_static(text.as_bytes()).into())
    }

    fn taken(outbox: &Outbox) -> String {
        match outbox.take_front() {
            None => "-".to_owned(),
            Some(CompletedSlot::Response(response, _)) => match response.parts.first() {
                Some(ResponsePart::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
                Some(ResponsePart::File { .. }) | None => "?".to_owned(),
            },
            Some(CompletedSlot::Last(..)) => "last".to_owned(),
            Some(CompletedSlot::Nothing) => "nothing".to_owned(),
            Some(CompletedSlot::Close(reason)) => format!("close {reason}"),
            Some(CompletedSlot::Dropped) => "dropped".to_owned(),
        }
    }

    #[derive(Default)]
    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn responses_are_taken_in_request_order() {
        let budget = Budget::new(1000);
        let outbox = Arc::new(Outbox::default());
        let [a, b, c, d] = std::array::from_fn(|_| outbox.open(lease(&budget, 10)));
        c.respond(Reply::Nothing);
        b.respond(response("b"));
        assert_eq!(taken(&outbox), "-");
        a.respond(response("a"));
        assert_eq!((taken(&outbox), taken(&outbox)), ("a".to_owned(), "b".to_owned()));
        assert_eq!((taken(&outbox), taken(&outbox)), ("nothing".to_owned(), "-".to_owned()));
        d.respond(Reply::Close("enough".to_owned()));
        assert_eq!(taken(&outbox), "close enough");
        assert_eq!((budget.used_bytes(), outbox.completed_bytes()), (0, 0));
    }

    #[test]
    fn the_lease_covers_the_request_then_the_response() {
        let budget = Budget::new(1000);
        let outbox = Arc::new(Outbox::default());
        let ticket = outbox.open(lease(&budget, 0));
        outbox.hold_until_response(|| lease(&budget, 100));
        assert_eq!(budget.used_bytes(), 100);
        ticket.respond(response("12345"));
        assert_eq!((budget.used_bytes(), outbox.completed_bytes()), (5 + PART_BYTES, 5));
        drop(outbox.take_front());
        assert_eq!((budget.used_bytes(), outbox.completed_bytes()), (0, 0));
    }

    #[test]
    fn a_dropped_ticket_is_reported() {
        let budget = Budget::new(1000);
        let outbox = Arc::new(Outbox::default());
        drop(outbox.open(lease(&budget, 100)));
        assert_eq!(taken(&outbox), "dropped");
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn only_a_sleeping_task_is_woken_and_only_for_the_front() {
        let budget = Budget::new(1000);
        let outbox = Arc::new(Outbox::default());
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let woken = || count.0.load(Ordering::SeqCst);
        let [a, b, c] = std::array::from_fn(|_| outbox.open(lease(&budget, 10)));

        assert!(outbox.sleep(&waker, true));
        b.respond(response("b"));
        assert_eq!(woken(), 0, "b is not at the front");
        a.respond(response("a"));
        assert_eq!(woken(), 1);
        assert!(!outbox.sleep(&waker, true), "there is something to send");
        assert!(outbox.sleep(&waker, false), "and no room for it");
        assert_eq!((taken(&outbox), taken(&outbox)), ("a".to_owned(), "b".to_owned()));
        c.respond(response("c"));
        assert_eq!(woken(), 1, "the task is awake");
        assert_eq!(taken(&outbox), "c");

        outbox.poke();
        assert!(!outbox.sleep(&waker, true), "poked while awake");
        assert!(outbox.sleep(&waker, true));
        outbox.poke();
        assert_eq!(woken(), 2);
    }

    #[test]
    fn responses_after_close_are_discarded_and_hold_no_memory() {
        let budget = Budget::new(1000);
        let outbox = Arc::new(Outbox::default());
        let ticket = outbox.open(lease(&budget, 0));
        outbox.hold_until_response(|| lease(&budget, 100));
        outbox.open(lease(&budget, 0)).respond(response("x"));
        outbox.hold_until_response(|| lease(&budget, 100));
        outbox.close();
        assert_eq!(budget.used_bytes(), 100, "the parked request still holds its frame");
        ticket.respond(response("late"));
        assert_eq!((budget.used_bytes(), taken(&outbox)), (0, "-".to_owned()));
    }
}
