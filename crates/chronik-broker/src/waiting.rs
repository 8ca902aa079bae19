//! A request that waits: until what it waits for is there, until its time is up, or until its connection ends. Whichever comes
//! first ends the wait, once.
//!
//! Every request waits so: a fetch for records, a produce for replicas, a request to the controller for what it has proposed, one
//! to a coordinator for the commit of its records. What a request has begun goes on when its client is gone.

use std::sync::{Arc, OnceLock, Weak};

use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::connection::{Connection, Parked};
use crate::timers::{Expire, TimerKey};

/// Answers a request with what there is at this time.
type Finish<T> = Box<dyn Fn(T, Now) + Send + Sync>;

/// A request that waits, with all that its answer needs.
pub(crate) struct Waiting<T: Send + 'static> {
    id: u64,
    /// Weak, since the cluster's timers hold what waits.
    cluster: Weak<Cluster>,
    /// `None` for a request of this broker itself, and for a produce: its records are appended though the client is gone.
    connection: Option<Arc<Connection>>,
    timer: OnceLock<TimerKey>,
    /// `None` once the request is answered, or its client gone.
    request: Mutex<Option<T>>,
    finish: Finish<T>,
}

impl<T: Send + 'static> Waiting<T> {
    /// A request that is answered by [`Waiting::end`], and is not held by anything else yet. `request` is told the number that
    /// names this wait among all others of the broker.
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        connection: Option<&Arc<Connection>>,
        request: impl FnOnce(u64) -> T,
        finish: impl Fn(T, Now) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let id = cluster.next_parked_id();
        Arc::new(Self {
            id,
            cluster: Arc::downgrade(cluster),
            connection: connection.cloned(),
            timer: OnceLock::new(),
            request: Mutex::new(Some(request(id))),
            finish: Box::new(finish),
        })
    }

    /// Has the connection hold the request, until this deadline at the latest. Called once.
    pub(crate) fn park(self: &Arc<Self>, deadline: MonotonicMs) {
        if let Some(cluster) = self.cluster.upgrade() {
            let armed = self.timer.set(cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>));
            debug_assert!(armed.is_ok(), "a request is parked once");
        }
        self.park_without_deadline();
    }

    /// Has the connection hold the request, where what it waits for keeps the time itself. Called once.
    pub(crate) fn park_without_deadline(self: &Arc<Self>) {
        if let Some(connection) = &self.connection {
            connection.park(self.id, Arc::clone(self) as Arc<dyn Parked>);
            if connection.is_closed() {
                // The client went between the look and the parking.
                self.cancel();
            }
        }
        if self.is_over() {
            // Whoever ended it may have come while it was being parked.
            self.unregister();
        }
    }

    /// Whether the request is answered, or its client gone.
    pub(crate) fn is_over(&self) -> bool {
        self.request.lock().is_none()
    }

    /// Looks at the request, unless the wait is over.
    pub(crate) fn with_request<R>(&self, access: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.request.lock().as_mut().map(access)
    }

    /// Answers the request, unless the wait is over.
    pub(crate) fn end(&self, now: Now) {
        if let Some(request) = self.take() {
            (self.finish)(request, now);
        }
    }

    fn take(&self) -> Option<T> {
        let request = self.request.lock().take()?;
        self.unregister();
        Some(request)
    }

    fn unregister(&self) {
        if let Some(key) = self.timer.get()
            && let Some(cluster) = self.cluster.upgrade()
        {
            cluster.timers.disarm(*key);
        }
        if let Some(connection) = &self.connection {
            connection.unpark(self.id);
        }
    }
}

impl<T: Send + 'static> Expire for Waiting<T> {
    fn expire(self: Arc<Self>, now: Now) {
        self.end(now);
    }
}

impl<T: Send + 'static> Parked for Waiting<T> {
    fn cancel(&self) {
        drop(self.take());
    }
}
