//! One thread's connections to the leaders, each with several requests in flight.

use std::collections::{BTreeMap, VecDeque};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use chronik_admin::AdminError;
use chronik_client::{Ask, ClientError, Deadline, Pipeline};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::shared::Shared;
use crate::threads::thread_error;

/// How often a thread checks whether a connection has opened.
const CONNECT_POLL: Duration = Duration::from_millis(1);
/// The longest wait that a Fetch asks for. A node may be silent for this much longer than the timeout.
pub(crate) const FETCH_WAIT: Duration = Duration::from_millis(500);

/// What has happened on the connection to a node. `T` is what the caller has attached to a request.
#[derive(Debug)]
pub(crate) enum Event<A, T> {
    Response(T, A),
    /// The connection has failed, with these requests in flight.
    Disconnect(VecDeque<T>),
}

#[derive(Debug)]
struct Open<Q, T> {
    pipeline: Pipeline<Q>,
    version: i16,
    in_flight: VecDeque<T>,
    /// When the socket was last ready, or nothing was in flight.
    active_at: Duration,
}

#[derive(Debug)]
pub(crate) struct Connections<'a, Q, T> {
    shared: &'a Shared<'a>,
    /// The thread's position in `State::idle`.
    slot: usize,
    in_flight_max: usize,
    /// Connecting and authenticating block, so each runs on a thread that ends with the timeout.
    opening: BTreeMap<i32, Opening<Q>>,
    open: BTreeMap<i32, Open<Q, T>>,
}

/// Returns the pipeline and the version of its requests.
type Opening<Q> = JoinHandle<Result<(Pipeline<Q>, i16), ClientError>>;
type Events<Q, T> = Vec<(i32, Event<<Q as Ask>::Answer, T>)>;

impl<'a, Q: Ask, T> Connections<'a, Q, T> {
    pub(crate) const fn new(shared: &'a Shared<'a>, slot: usize, in_flight_max: usize) -> Self {
        Self { shared, slot, in_flight_max, opening: BTreeMap::new(), open: BTreeMap::new() }
    }

    /// Returns whether a node can take another request. Starts to connect if necessary.
    pub(crate) fn is_ready(&mut self, node: i32) -> bool {
        if let Some(open) = self.open.get(&node) {
            let is_expiring = open.pipeline.is_expiring();
            if !is_expiring || !open.in_flight.is_empty() {
                return !is_expiring && open.in_flight.len() < self.in_flight_max;
            }
            self.open.remove(&node);
        }
        if !self.opening.contains_key(&node) {
            let (client, deadline) = (self.shared.client.clone(), Deadline::after(self.shared.plan.timeout));
            let open = move || {
                let connection = client.open(node, deadline)?;
                let version = connection.version_of::<Q>().unwrap_or_default();
                Ok((Pipeline::new(connection)?, version))
            };
            match thread::Builder::new().name("bench-connect".to_owned()).spawn(open) {
                Ok(handle) => drop(self.opening.insert(node, handle)),
                Err(error) => self.shared.fail(thread_error(error)),
            }
        }
        false
    }

    /// Returns the version of the requests to a node that is connected.
    pub(crate) fn version(&self, node: i32) -> Option<i16> {
        self.open.get(&node).map(|open| open.version)
    }

    /// Queues a request for a node that was [ready](Self::is_ready) since the last wait.
    pub(crate) fn send(&mut self, node: i32, request: Q, tag: T) -> Result<(), ClientError> {
        let open = self.open.get_mut(&node).ok_or(ClientError::NodeAway(node))?;
        if open.in_flight.is_empty() {
            open.active_at = self.shared.now();
        }
        open.in_flight.push_back(tag);
        open.pipeline.push(request)
    }

    /// Writes the queued requests, and waits up to `limit` for responses.
    pub(crate) fn wait(&mut self, limit: Duration) -> Result<Events<Q, T>, AdminError> {
        let mut failed: BTreeMap<i32, ClientError> = BTreeMap::new();
        for (node, open) in &mut self.open {
            failed.extend(open.pipeline.flush().err().map(|error| (*node, error)));
        }
        let is_waiting = self.opening.is_empty() && failed.is_empty();
        let ready = self.poll(if is_waiting { limit } else { limit.min(CONNECT_POLL) })?;
        let (now, timeout, mut events) = (self.shared.now(), self.shared.plan.timeout, Vec::new());
        for ((node, open), is_ready) in self.open.iter_mut().zip(ready) {
            if is_ready {
                open.active_at = now;
                failed.extend(open.receive(*node, &mut events).err().map(|error| (*node, error)));
            } else if !open.in_flight.is_empty() && timeout + FETCH_WAIT < now.saturating_sub(open.active_at)
            {
                failed.insert(*node, open.pipeline.timeout_error(timeout));
            }
        }
        for (node, handle) in self.opening.extract_if(.., |_, handle| handle.is_finished()) {
            match handle.join().map_err(|_| thread_error("it has panicked"))? {
                Ok((pipeline, version)) => drop(
                    self.open
                        .insert(node, Open { pipeline, version, in_flight: VecDeque::new(), active_at: now }),
                ),
                Err(error) => drop(failed.insert(node, error)),
            }
        }
        for (node, error) in failed {
            self.shared.retry(error.into())?;
            events.push((
                node,
                Event::Disconnect(self.open.remove(&node).map_or_default(|open| open.in_flight)),
            ));
        }
        Ok(events)
    }

    /// Returns whether each open connection's socket is ready.
    fn poll(&self, limit: Duration) -> Result<Vec<bool>, AdminError> {
        let sockets = self.open.values().map(|Open { pipeline, .. }| {
            let writable = if pipeline.wants_write() { PollFlags::OUT } else { PollFlags::empty() };
            PollFd::new(pipeline.socket(), PollFlags::IN | writable)
        });
        let (mut sockets, began) = (sockets.collect::<Vec<_>>(), self.shared.now());
        match poll(&mut sockets, Some(&Timespec::try_from(limit).unwrap_or_default())) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(thread_error(error)),
        }
        let idle = self.shared.now().saturating_sub(began);
        self.shared.state.lock().idle[self.slot] += idle;
        Ok(sockets.iter().map(|socket| !socket.revents().is_empty()).collect())
    }
}

impl<Q: Ask, T> Open<Q, T> {
    fn receive(&mut self, node: i32, events: &mut Events<Q, T>) -> Result<(), ClientError> {
        while let Some(response) = self.pipeline.receive()? {
            // The pipeline rejects a response without a request.
            events.extend(self.in_flight.pop_front().map(|tag| (node, Event::Response(tag, response))));
        }
        Ok(())
    }
}
