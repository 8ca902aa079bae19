//! A request that waits for several outcomes: of proposals to the metadata log, or of appends to partitions.
//!
//! The request is answered once: when the last outcome is there, or when the time that the client gave is up, with
//! the outcomes so far. Proposals and appends that are under way go on, and their outcomes are dropped.

use std::sync::Arc;

use chronik_types::{MonotonicMs, Now};

use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::waiting::Waiting;

/// Until when a request may be begun. What is under way then goes on, as on Kafka.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline(MonotonicMs);

impl Deadline {
    /// The client gave the request `timeout_ms` from when it came; with 0 or less there is no time to begin it.
    pub(super) fn of(context: &RequestContext, timeout_ms: i32) -> Self {
        Self(context.now.monotonic.plus_ms(u64::try_from(timeout_ms).unwrap_or(0)))
    }

    /// Whether it is too late to begin: nothing of the request is done, and all of it has timed out.
    pub(super) fn is_over(self, broker: &Broker) -> bool {
        self.0 <= broker.cluster.clock.now().monotonic
    }
}

/// Answers with the outcomes, in order; `None` stands for one that did not come in time.
type Finish<T> = Box<dyn FnOnce(RequestContext, Vec<Option<T>>) + Send>;

/// The outcomes that one request waits for, by their position. Clones stand for the same request.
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
    /// A request that waits for `count` outcomes; `finish` answers it.
    pub(super) fn new(
        broker: &Arc<Broker>,
        context: RequestContext,
        count: usize,
        finish: Finish<T>,
    ) -> Self {
        let connection = Arc::clone(&context.connection);
        Self::held_by(Some(&connection), broker, context, count, finish)
    }

    /// The same for a request that goes on when its client is gone, and counts as under way until it is answered.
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
        // No answer here depends on the time at which the wait ends.
        let respond = |pending: PendingRequest<T>, _now| (pending.finish)(pending.context, pending.outcomes);
        let waiting = Waiting::new(&broker.cluster, connection, |_| pending, respond);
        Self { waiting, received_at }
    }

    /// Notes an outcome, once for each position. The last one answers the request.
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

    /// Waits for what is still missing, for at most `timeout_ms` from when the request came. Called once, after
    /// everything has been begun. A timeout of 0 or less waits for nothing.
    pub(super) fn wait(&self, timeout_ms: i32) {
        match u64::try_from(timeout_ms) {
            Ok(0) | Err(_) => self.waiting.end(self.received_at),
            Ok(timeout_ms) => self.wait_until(Some(self.received_at.monotonic.plus_ms(timeout_ms))),
        }
    }

    /// The same until a deadline, or without one for as long as it takes.
    pub(super) fn wait_until(&self, deadline: Option<MonotonicMs>) {
        match (self.waiting.with_request(|pending| pending.missing_count), deadline) {
            (None, _) => {}
            (Some(0), _) => self.waiting.end(self.received_at),
            (Some(_), Some(deadline)) => self.waiting.park(deadline),
            (Some(_), None) => self.waiting.park_without_deadline(),
        }
    }
}
