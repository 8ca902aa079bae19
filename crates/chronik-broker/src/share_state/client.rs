//! Sends requests to the share coordinators, and retries them while a coordinator moves.
//!
//! The calls for one broker are batched, and have their own connections, so replication never waits for them.

use std::mem::discriminant;
use std::sync::Arc;

use chronik_coordinator::{Coordinator as _, ShareCoordinator, StateResult};
use chronik_protocol::messages::{
    DeleteShareGroupStateRequest, InitializeShareGroupStateRequest, ReadShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
};
use chronik_share::{SharePartitionId, StateRequest};
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use super::ShareStates;
use super::messages::StateMessage;
use crate::coordination::Shards;
use crate::peer::PeerChannel;

/// How long a call is retried. It outlasts the election of a coordinator, and ends before clients time out.
const RETRY_MS_MAX: u64 = 10_000;
/// The delay before the first retry. It doubles up to `BACKOFF_MS_MAX`.
const BACKOFF_MS_MIN: u64 = 10;
const BACKOFF_MS_MAX: u64 = 100;
/// The maximum number of partitions and state batches in one request, which keeps it below a megabyte.
const REQUEST_ITEMS_MAX: usize = 10_000;

/// A request for one share partition, and the receiver of its result.
pub(super) struct Call {
    id: SharePartitionId,
    request: StateRequest,
    deadline: MonotonicMs,
    backoff_ms: u64,
    done: Box<dyn FnOnce(Now, StateResult) + Send>,
}

impl ShareStates {
    /// Sends a request to its coordinator. Calls `done` once, possibly before this returns.
    pub(crate) fn call(
        self: &Arc<Self>,
        now: Now,
        id: SharePartitionId,
        request: StateRequest,
        done: impl FnOnce(Now, StateResult) + Send + 'static,
    ) {
        self.start(now, vec![Call::new(now, id, request, Box::new(done))]);
    }

    /// Like [`Self::call`], for several requests. `done` gets their results in order.
    pub(crate) fn call_all(
        self: &Arc<Self>,
        now: Now,
        requests: Vec<(SharePartitionId, StateRequest)>,
        done: impl FnOnce(Now, Vec<StateResult>) + Send + 'static,
    ) {
        if requests.is_empty() {
            return done(now, Vec::new());
        }
        let results = vec![Err(ErrorCode::CoordinatorNotAvailable); requests.len()];
        let progress = Arc::new(Mutex::new(Some((requests.len(), results, done))));
        let call = |(position, (id, request))| {
            let progress = Arc::clone(&progress);
            let done = move |now, result| {
                let finished = progress.lock().take_if(|(missing_count, results, _)| {
                    results[position] = result;
                    *missing_count -= 1;
                    *missing_count == 0
                });
                if let Some((_, results, done)) = finished {
                    done(now, results);
                }
            };
            Call::new(now, id, request, Box::new(done))
        };
        self.start(now, requests.into_iter().enumerate().map(call).collect());
    }

    fn start(self: &Arc<Self>, now: Now, calls: Vec<Call>) {
        let cluster = &self.partitions.cluster;
        if cluster.metadata.image().topic(ShareCoordinator::TOPIC).is_none()
            && calls.iter().any(|call| call.backoff_ms == BACKOFF_MS_MIN)
            && let Some(create_topic) = self.create_topic.get()
        {
            create_topic();
        }
        let mut remote = Vec::new();
        for call in calls {
            match Shards::<ShareCoordinator>::leader(&self.partitions, &call.id.to_string()) {
                // This process was paused. A late deletion could erase state that was initialized since.
                _ if call.deadline < now.monotonic => {
                    self.finish(call, Err(ErrorCode::CoordinatorNotAvailable));
                }
                Some(node) if node == cluster.node_id() => {
                    let (id, request, states) = (call.id.clone(), call.request.clone(), Arc::clone(self));
                    self.handle(now, &id, &request, move |result| states.finish(call, result));
                }
                Some(node) => {
                    self.queues.push(node, call);
                    remote.extend(Some(node).filter(|node| !remote.contains(node)));
                }
                None => self.finish(call, Err(ErrorCode::CoordinatorNotAvailable)),
            }
        }
        for node in remote {
            self.send_queued(node);
        }
    }

    fn send_queued(self: &Arc<Self>, to: NodeId) {
        let now = self.partitions.cluster.clock.now().monotonic;
        self.fail_queued(to, |call| call.deadline < now);
        while let Some((channel, calls)) = self.queues.take_some(to, take_batch) {
            match calls[0].request {
                StateRequest::Initialize { .. } => {
                    self.send::<InitializeShareGroupStateRequest>(to, channel, calls);
                }
                StateRequest::Read { .. } => self.send::<ReadShareGroupStateRequest>(to, channel, calls),
                StateRequest::Write(_) | StateRequest::WriteAfterRead(_) | StateRequest::Truncate { .. } => {
                    self.send::<WriteShareGroupStateRequest>(to, channel, calls);
                }
                StateRequest::Delete => self.send::<DeleteShareGroupStateRequest>(to, channel, calls),
                StateRequest::Summarize => self.send::<ReadShareGroupStateSummaryRequest>(to, channel, calls),
            }
        }
    }

    /// Fails queued calls. Those that have time left are routed again.
    fn fail_queued(self: &Arc<Self>, to: NodeId, is_failed: impl Fn(&Call) -> bool) {
        for call in self.queues.remove_where(to, is_failed) {
            self.finish(call, Err(ErrorCode::CoordinatorNotAvailable));
        }
    }

    fn send<M: StateMessage>(self: &Arc<Self>, to: NodeId, channel: usize, calls: Vec<Call>) {
        let sent: Vec<_> = calls.iter().map(|call| (&call.id, call.request.for_node())).collect();
        let request =
            M::from_requests(&calls[0].id.group, sent.iter().map(|(id, request)| (*id, &**request)));
        let states = Arc::clone(self);
        let done = move |_, response: Option<M::Response>| {
            states.queues.release(to, channel);
            if response.is_none() {
                // The broker is probably down, and its coordinators are moving. Each request would wait for its timeout.
                states.fail_queued(to, |_| true);
            }
            let mut results = response.map_or_default(M::results).into_iter();
            for call in calls {
                // Chronik responds in the order of the request.
                let result =
                    results.next().filter(|(partition, _)| *partition == (call.id.topic_id, call.id.index));
                states.finish(
                    call,
                    result.map_or(Err(ErrorCode::CoordinatorNotAvailable), |(_, result)| result),
                );
            }
            states.send_queued(to);
        };
        let channel = PeerChannel::ShareState(u8::try_from(channel).unwrap_or(0));
        self.peers.send(to, channel, &request, M::MAX_VERSION, done);
    }

    /// Reports the result of a call, or retries it.
    fn finish(self: &Arc<Self>, mut call: Call, result: StateResult) {
        let cluster = &self.partitions.cluster;
        let now = cluster.clock.now();
        // The coordinator may not know a new topic yet.
        let is_transient = match result {
            Err(
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
            ) => true,
            Err(ErrorCode::UnknownTopicOrPartition) => {
                cluster.metadata.image().topic_by_id(call.id.topic_id).is_some()
            }
            Ok(_) | Err(_) => false,
        };
        if !is_transient || call.deadline <= now.monotonic || cluster.is_stopping() {
            return (call.done)(now, result);
        }
        let retry_at = now.monotonic.plus_ms(call.backoff_ms);
        call.backoff_ms = (2 * call.backoff_ms).min(BACKOFF_MS_MAX);
        let states = Arc::downgrade(self);
        cluster.timers.run_at(retry_at, move |now| {
            if let Some(states) = states.upgrade() {
                states.start(now, vec![call]);
            }
        });
    }
}

impl Call {
    fn new(
        now: Now,
        id: SharePartitionId,
        request: StateRequest,
        done: Box<dyn FnOnce(Now, StateResult) + Send>,
    ) -> Self {
        Self { id, request, deadline: now.monotonic.plus_ms(RETRY_MS_MAX), backoff_ms: BACKOFF_MS_MIN, done }
    }
}

/// Takes the oldest call, and the others that fit in its request: those of the same group and kind.
fn take_batch(waiting: &mut Vec<Call>) -> Vec<Call> {
    let key = |call: &Call| (Arc::clone(&call.id.group), discriminant(&call.request));
    let (first, mut item_count) = (waiting.first().map(key), 0);
    let fits = |call: &mut Call| {
        let is_taken = item_count < REQUEST_ITEMS_MAX && Some(key(call)) == first;
        if is_taken {
            item_count += if let StateRequest::WriteAfterRead(state) = &call.request {
                1 + state.batches.len()
            } else {
                1
            };
        }
        is_taken
    };
    waiting.extract_if(.., fits).collect()
}
