//! A parked request. It completes exactly once: when its condition is met, when it times out, or when its connection
//! closes.
//!
//! All parked requests use this type: a fetch that waits for records, a produce for replicas, an admin request for its
//! proposal, and a coordinator request for its commit. Work that a request has started continues if its client
//! disconnects.

use std::sync::{Arc, OnceLock, Weak};

use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::connection::{Connection, Parked};
use crate::timers::{Expire, Timed, Timeout, TimerKey};

/// Responds to a request with the state at the given time.
type Finish<T> = Box<dyn Fn(T, Now) + Send + Sync>;

/// A parked request, with the state that its response needs.
pub(crate) struct Waiting<T: Send + 'static> {
    id: u64,
    /// Weak, because the cluster's timers hold the parked requests.
    cluster: Weak<Cluster>,
    /// `None` for this broker's own requests, and for a produce, whose records are appended even if the client
    /// disconnects.
    connection: Option<Arc<Connection>>,
    timer: OnceLock<TimerKey>,
    /// `None` once the request has completed or its client has disconnected.
    request: Mutex<Option<T>>,
    finish: Finish<T>,
}

impl<T: Send + 'static> Waiting<T> {
    /// Creates a request that [`Waiting::end`] completes. It is not parked yet. `request` receives an id that is unique
    /// within the broker.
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

    /// Parks the request on its connection until `deadline` at the latest. Call it once.
    pub(crate) fn park(self: &Arc<Self>, deadline: MonotonicMs) {
        self.arm(deadline);
        self.park_without_deadline();
    }

    /// A timeout that ends the request at `deadline`, once it is started.
    pub(crate) fn timeout(self: &Arc<Self>, deadline: MonotonicMs) -> Timeout {
        Timeout { request: Arc::clone(self) as Arc<dyn Timed>, deadline }
    }

    /// Only the first call has an effect.
    fn arm(self: &Arc<Self>, deadline: MonotonicMs) {
        if let Some(cluster) = self.cluster.upgrade() {
            self.timer.get_or_init(|| cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>));
        }
    }

    /// Parks the request without a timer, for operations that have their own timeout. Call it once.
    pub(crate) fn park_without_deadline(self: &Arc<Self>) {
        if let Some(connection) = &self.connection {
            connection.park(self.id, Arc::clone(self) as Arc<dyn Parked>);
            if connection.is_closed() {
                // The client disconnected while the request was being parked.
                self.cancel();
            }
        }
        if self.is_over() {
            // Another thread may have completed the request while it was being parked.
            self.unregister();
        }
    }

    /// Returns whether the request has completed or its client has disconnected.
    pub(crate) fn is_over(&self) -> bool {
        self.request.lock().is_none()
    }

    /// Calls `access` with the request, unless it has completed.
    pub(crate) fn with_request<R>(&self, access: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.request.lock().as_mut().map(access)
    }

    /// Responds to the request, unless it has completed.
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

impl<T: Send + 'static> Timed for Waiting<T> {
    fn start(self: Arc<Self>, deadline: MonotonicMs) {
        self.arm(deadline);
        if self.is_over() {
            self.unregister();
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
