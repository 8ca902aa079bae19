//! Parks a request until several asynchronous operations complete, such as metadata proposals or appends.
//!
//! The request gets one response: when the last outcome arrives, or at the client's timeout with the outcomes so far.
//! Operations still in flight then continue, and their outcomes are dropped.

use std::sync::Arc;

use chronik_types::{MonotonicMs, Now};

use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::timers::Timeout;
use crate::waiting::Waiting;

/// The latest time at which a request may start work. As on Kafka, work that has started continues afterwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline(MonotonicMs);

impl Deadline {
    /// Returns the request's arrival time plus `timeout_ms`. A timeout of 0 or less has already expired.
    pub(super) fn of(context: &RequestContext, timeout_ms: i32) -> Self {
        Self(context.now.monotonic.plus_ms(u64::try_from(timeout_ms).unwrap_or(0)))
    }

    /// Returns whether it is too late to start. The caller then times out the whole request.
    pub(super) fn is_over(self, broker: &Broker) -> bool {
        self.0 <= broker.cluster.clock.now().monotonic
    }
}

/// Sends the response, given the outcomes in order. `None` marks an operation that timed out.
type Finish<T> = Box<dyn FnOnce(RequestContext, Vec<Option<T>>) + Send>;

/// The outcomes that one request waits for, by position. Clones refer to the same request.
pub(super) struct Outcomes<T: Send + 'static> {
    waiting: Arc<Waiting<PendingRequest<T>>>,
    received_at: Now,
}

impl<T: Send + 'static> Clone for Outcomes<T> {
    fn clone(&self) -> Self {
        Self { waiting: Arc::clone(&self.waiting), received_at: self.received_at }
    }
}

struct PendingRequest<T> {
    context: RequestContext,
    outcomes: Vec<Option<T>>,
    missing_count: usize,
    finish: Finish<T>,
}

impl<T: Send + 'static> Outcomes<T> {
    /// Creates a request that waits for `count` outcomes and then calls `finish`.
    pub(super) fn new(
        broker: &Arc<Broker>,
        context: RequestContext,
        count: usize,
        finish: Finish<T>,
    ) -> Self {
        let connection = context.cancelled_by();
        Self::held_by(connection.as_ref(), broker, context, count, finish)
    }

    /// Like [`Self::new`], but the request survives a client disconnect, and counts as in flight until it finishes.
    pub(super) fn outliving_client(
        broker: &Arc<Broker>,
        context: RequestContext,
        count: usize,
        finish: Finish<T>,
    ) -> Self {
        Self::held_by(None, broker, context, count, finish)
    }

    fn held_by(
        connection: Option<&Arc<Connection>>,
        broker: &Arc<Broker>,
        context: RequestContext,
        count: usize,
        finish: Finish<T>,
    ) -> Self {
        let received_at = context.now;
        let outcomes = std::iter::repeat_with(|| None).take(count).collect();
        let pending = PendingRequest { context, outcomes, missing_count: count, finish };
        // The response does not depend on the completion time.
        let respond = |pending: PendingRequest<T>, _now| (pending.finish)(pending.context, pending.outcomes);
        let waiting = Waiting::new(&broker.cluster, connection, |_| pending, respond);
        Self { waiting, received_at }
    }

    /// Stores an outcome. Call it once per position; the last call sends the response.
    pub(super) fn set(&self, position: usize, outcome: T) {
        let is_complete = self.waiting.with_request(|pending| {
            if let Some(slot) = pending.outcomes.get_mut(position)
                && slot.replace(outcome).is_none()
            {
                pending.missing_count = pending.missing_count.saturating_sub(1);
            }
            pending.missing_count == 0
        });
        if is_complete == Some(true) {
            self.waiting.end(self.received_at);
        }
    }

    /// Waits for the missing outcomes, until `timeout_ms` after the request arrived. Call it once, after starting all
    /// operations. A timeout of 0 or less responds at once.
    pub(super) fn wait(&self, timeout_ms: i32) {
        match u64::try_from(timeout_ms) {
            Ok(0) | Err(_) => self.waiting.end(self.received_at),
            Ok(timeout_ms) => self.wait_until(Some(self.received_at.monotonic.plus_ms(timeout_ms))),
        }
    }

    /// A deadline that an operation can start later.
    pub(super) fn timeout(&self, deadline: MonotonicMs) -> Timeout {
        self.waiting.timeout(deadline)
    }

    /// Like [`Self::wait`], with an absolute deadline. `None` waits indefinitely.
    pub(super) fn wait_until(&self, deadline: Option<MonotonicMs>) {
        match (self.waiting.with_request(|pending| pending.missing_count), deadline) {
            (None, _) => {}
            (Some(0), _) => self.waiting.end(self.received_at),
            (Some(_), Some(deadline)) => self.waiting.park(deadline),
            (Some(_), None) => self.waiting.park_without_deadline(),
        }
    }
}
