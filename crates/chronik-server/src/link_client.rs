//! The client for requests to the source cluster of a link.
//!
//! Each address and channel has a queue, and a thread with one blocking connection. The thread starts with the first
//! request, and ends when it is idle or the client is dropped. It is never joined, so a shutdown does not wait for a source.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chronik_broker::{SourceCallback, SourceChannel, SourceClient, SourceConnector};
use chronik_client::{Address, ClientError, Connection, Deadline, Security};
use parking_lot::Mutex;

use crate::text::one_line;

const STACK_BYTES: usize = 512 * 1024;
/// The requests that are sent without reading a response. They must fit into the sockets' buffers.
const PIPELINE_BYTES_MAX: usize = 8 * 1024;
/// The number of addresses whose idle `Records` connection is remembered as lost.
const LOST_ADDRESSES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The time to look up the name, connect and authenticate.
    connect: Duration,
    /// The time without a byte of the response.
    stall: Duration,
    /// The time without a request after which a connection is closed.
    idle: Duration,
    /// The threads of all links together.
    threads: usize,
    /// The requests that wait for one connection.
    queued: usize,
}

const LIMITS: Limits = Limits {
    connect: Duration::from_secs(15),
    stall: Duration::from_secs(10),
    idle: Duration::from_mins(1),
    threads: 1024,
    queued: 1024,
};

/// Creates the clients of all links.
#[derive(Debug)]
pub(crate) struct LinkConnector {
    limits: Limits,
    thread_count: Arc<AtomicUsize>,
    /// `link.oauthbearer.allowed.urls`.
    allowed_token_urls: Option<String>,
}

impl LinkConnector {
    pub(crate) fn new(allowed_token_urls: Option<String>) -> Self {
        Self { limits: LIMITS, thread_count: Arc::default(), allowed_token_urls }
    }
}

impl SourceConnector for LinkConnector {
    fn open(&self, settings: &BTreeMap<String, Vec<u8>>) -> Result<Arc<dyn SourceClient>, String> {
        Ok(Arc::new(LinkClient {
            security: Arc::new(
                Security::of_link(settings)?.with_allowed_token_urls(self.allowed_token_urls.as_deref()),
            ),
            limits: self.limits,
            thread_count: Arc::clone(&self.thread_count),
            routes: Arc::default(),
        }))
    }
}

type RouteKey = (Address, SourceChannel);

struct LinkClient {
    security: Arc<Security>,
    limits: Limits,
    thread_count: Arc<AtomicUsize>,
    routes: Arc<Mutex<Routes>>,
}

#[derive(Default)]
struct Routes {
    open: BTreeMap<RouteKey, Route>,
    /// The addresses whose `Records` connection was closed as idle. The next request reports that.
    lost: BTreeSet<Address>,
}

/// The client's end of a thread. Dropping it ends the thread.
struct Route {
    queue: SyncSender<Call>,
    socket: Option<TcpStream>,
    /// How long the latest response took from its first byte.
    transfer_time: Duration,
}

impl Drop for Route {
    fn drop(&mut self) {
        if let Some(socket) = &self.socket {
            // This fails if the source has closed it first.
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

/// A request whose callback has not run yet.
struct Call {
    frame: Bytes,
    done: Option<SourceCallback>,
}

impl Call {
    fn finish(mut self, result: Result<Bytes, String>) {
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(CLOSED.to_owned()));
        }
    }
}

const CLOSED: &str = "the link has closed its connections";

impl SourceClient for LinkClient {
    fn call(&self, address: &(String, u16), channel: SourceChannel, frame: Bytes, done: SourceCallback) {
        let key = (Address { host: address.0.clone(), port: address.1 }, channel);
        // The callback may call again, so it runs without the lock.
        if let Err((call, message)) = self.enqueue(&key, Call { frame, done: Some(done) }) {
            call.finish(Err(one_line(&message)));
        }
    }

    fn transfer_ms(&self, address: &(String, u16), channel: SourceChannel) -> u64 {
        let key = (Address { host: address.0.clone(), port: address.1 }, channel);
        let time = self.routes.lock().open.get(&key).map(|route| route.transfer_time);
        time.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
    }
}

impl LinkClient {
    fn enqueue(&self, key: &RouteKey, mut call: Call) -> Result<(), (Call, String)> {
        let (address, channel) = key;
        let mut routes = self.routes.lock();
        if *channel == SourceChannel::Records && routes.lost.remove(address) {
            return Err((call, format!("the idle connection to {address} was closed")));
        }
        if let Some(route) = routes.open.get(key) {
            call = match route.queue.try_send(call) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(call)) => {
                    return Err((
                        call,
                        format!("{} requests are already waiting for {address}", self.limits.queued),
                    ));
                }
                Err(TrySendError::Disconnected(call)) => call,
            };
            // The thread has panicked.
            routes.open.remove(key);
            return Err((call, format!("the connection to {address} has failed")));
        }
        let (queue, calls) = mpsc::sync_channel(self.limits.queued);
        if let Err(cause) = self.spawn(key, calls) {
            return Err((call, format!("cannot connect to {address}: {cause}")));
        }
        let route = routes.open.entry(key.clone()).or_insert(Route {
            queue,
            socket: None,
            transfer_time: Duration::ZERO,
        });
        route.queue.try_send(call).map_err(|(TrySendError::Full(call) | TrySendError::Disconnected(call))| {
            (call, format!("the connection to {address} has failed"))
        })
    }

    fn spawn(&self, key: &RouteKey, calls: Receiver<Call>) -> Result<(), String> {
        let is_allowed = self.thread_count.fetch_add(1, Ordering::Relaxed) < self.limits.threads;
        let worker = Worker {
            key: key.clone(),
            security: Arc::clone(&self.security),
            limits: self.limits,
            thread_count: Arc::clone(&self.thread_count),
            routes: Arc::downgrade(&self.routes),
            connection: None,
        };
        if !is_allowed {
            return Err(format!("the links of this node already have {} connections", self.limits.threads));
        }
        let thread = std::thread::Builder::new().name("link-client".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || worker.run(&calls)).map(drop).map_err(|error| error.to_string())
    }
}

/// The state of a thread.
struct Worker {
    key: RouteKey,
    security: Arc<Security>,
    limits: Limits,
    thread_count: Arc<AtomicUsize>,
    routes: Weak<Mutex<Routes>>,
    connection: Option<Connection>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.thread_count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Worker {
    fn run(mut self, calls: &Receiver<Call>) {
        while let Some(call) = calls.recv_timeout(self.limits.idle).ok().or_else(|| self.retire(calls)) {
            let mut pending = self.pipeline(call, calls);
            if let Err(message) = self.complete(&mut pending) {
                self.set_socket(None);
                // Collect them first, or a callback's next request would fail with them.
                pending.extend(calls.try_iter().take(self.limits.queued));
                for call in pending {
                    call.finish(Err(message.clone()));
                }
            }
        }
    }

    /// A request, and the queued ones that are sent together with it.
    fn pipeline(&self, first: Call, calls: &Receiver<Call>) -> VecDeque<Call> {
        let (mut size_bytes, mut pending) = (first.frame.len(), VecDeque::from([first]));
        while matches!(self.key.1, SourceChannel::Offsets(_))
            && size_bytes < PIPELINE_BYTES_MAX
            && let Ok(call) = calls.try_recv()
        {
            size_bytes += call.frame.len();
            pending.push_back(call);
        }
        pending
    }

    /// Sends requests in one write, and removes each one that gets its response.
    fn complete(&mut self, pending: &mut VecDeque<Call>) -> Result<(), String> {
        let frames: Vec<&[u8]> = pending.iter().map(|call| &*call.frame).collect();
        let mut response = self.exchange(&frames.concat())?;
        while let Some(call) = pending.pop_front() {
            if let Some((routes, connection)) = self.routes.upgrade().zip(self.connection.as_ref())
                && let Some(route) = routes.lock().open.get_mut(&self.key)
            {
                route.transfer_time = connection.transfer_time();
            }
            call.finish(Ok(response));
            let Some(mut connection) = self.connection.take_if(|_| !pending.is_empty()) else { break };
            // The request is already sent.
            response = connection.relay(&[], self.limits.stall).map_err(|error| self.describe(&error))?;
            self.connection = Some(connection);
        }
        Ok(())
    }

    /// Removes the route, unless a request has just arrived. Requests are queued under the same lock.
    fn retire(&self, calls: &Receiver<Call>) -> Option<Call> {
        let routes = self.routes.upgrade()?;
        let mut routes = routes.lock();
        if let Ok(call) = calls.try_recv() {
            return Some(call);
        }
        routes.open.remove(&self.key);
        if self.key.1 == SourceChannel::Records && self.connection.is_some() {
            if routes.lost.len() == LOST_ADDRESSES_MAX {
                routes.lost.pop_first();
            }
            routes.lost.insert(self.key.0.clone());
        }
        None
    }

    fn exchange(&mut self, frame: &[u8]) -> Result<Bytes, String> {
        if let Some(mut connection) = self.connection.take() {
            let renewed = connection.renew_session(&self.security, Deadline::after(self.limits.connect));
            match renewed.and_then(|()| connection.relay(frame, self.limits.stall)) {
                Ok(response) => {
                    self.connection = Some(connection);
                    return Ok(response);
                }
                // After a lost `Records` connection the source may have truncated its logs, so the broker must know.
                Err(
                    ClientError::Closed { .. } | ClientError::Broken { .. } | ClientError::NotLetIn { .. },
                ) if self.key.1 != SourceChannel::Records => {}
                Err(ClientError::Closed { address, .. }) => {
                    return Err(format!("{address} closed the connection"));
                }
                Err(error) => return Err(self.describe(&error)),
            }
        }
        let mut connection = self.connect()?;
        let response = connection.relay(frame, self.limits.stall).map_err(|error| self.describe(&error))?;
        self.connection = Some(connection);
        Ok(response)
    }

    fn connect(&self) -> Result<Connection, String> {
        if !self.set_socket(None) {
            return Err(CLOSED.to_owned());
        }
        let opened = Connection::open(&self.key.0, &self.security, Deadline::after(self.limits.connect));
        let opened = opened.and_then(|connection| Ok((connection.clone_socket()?, connection)));
        let (socket, connection) = opened.map_err(|error| self.describe(&error))?;
        if self.set_socket(Some(socket)) { Ok(connection) } else { Err(CLOSED.to_owned()) }
    }

    /// Sets the socket that dropping the client shuts down. Returns false if the client is gone.
    fn set_socket(&self, socket: Option<TcpStream>) -> bool {
        let Some(routes) = self.routes.upgrade() else { return false };
        let mut routes = routes.lock();
        routes.open.get_mut(&self.key).map(|route| route.socket = socket).is_some()
    }

    fn describe(&self, error: &ClientError) -> String {
        if let ClientError::NotLetIn { address, reason } = error
            && self.security.is_revealed_by(reason)
        {
            return format!("cannot authenticate to {address}: the source has rejected the credentials");
        }
        one_line(&error.to_string().replace("--command-config", "--source-config"))
    }
}
