//! The schema registry: serves the REST API from this node's copy of the registry's topic.
//!
//! Each node that needs schemas follows the committed log (`follower`), and publishes an immutable [`State`]. A schema
//! that this state has under its id or GUID is served at once. Every other request first catches up with the topic's
//! leader (REG-2). A change runs on that leader, one at a time, and only on a state that has the whole log (`writer`,
//! REG-1). The leader follows its own log like any other node, so it has nothing to load after a failover.
//!
//! The tasks run on one disk thread at a time, and give parsing and comparison to workers.

mod auditing;
mod follower;
mod forward;
mod leader;
mod ownership;
mod permissions;
mod requests;
mod topic;
mod writer;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_executor::{Executor, Pool};
use chronik_registry::{Counts, SchemaCache};
use chronik_security::Principal;
use chronik_types::{Limit, LimitKind, MonotonicMs};
use futures_util::future::{Either, select};
use parking_lot::Mutex;

use crate::authorization::AccessControl;
use crate::budget::Budget;
use crate::cluster::{Cluster, callback};
use crate::controller::Controller;
use crate::partitions::Partitions;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, SerialChannel};
use crate::remote::Remote;

pub(crate) use follower::Unavailable;
pub use topic::TopicOwner;

/// How long a request may wait for the topic's leader, and then for the commit of its change.
const WAIT_MS_MAX: u64 = 5_000;
/// The delay before a failed attempt is repeated.
const RETRY_MS: u64 = 25;

/// The authenticated client of a request.
#[derive(Clone, Debug)]
pub struct RegistryCaller {
    /// Its principal.
    pub principal: Principal,
    /// Its address.
    pub address: IpAddr,
}

/// The state of a node's registry.
#[derive(Clone, Debug)]
pub struct RegistryStats {
    /// The size of its contents.
    pub counts: Counts,
    /// Who writes to the topic.
    pub owner: TopicOwner,
    /// Whether the latest attempt to catch up with the topic's leader has succeeded.
    pub is_current: bool,
    /// The requests that this node has received from clients, by route and HTTP status.
    pub requests: BTreeMap<(&'static str, u16), u64>,
}

/// The schema registry of one node.
pub struct Registry {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    controller: Arc<Controller>,
    access_control: Arc<AccessControl>,
    /// `max.schemas.bytes`.
    pub(crate) limit: Arc<Limit>,
    /// Parsed schemas.
    pub(crate) cache: SchemaCache,
    executor: Arc<Executor>,
    schema_pool: Pool,
    payload_pool: Pool,
    follower: follower::Follower,
    fetch_channel: Arc<SerialChannel>,
    forward_channel: Arc<SerialChannel>,
    /// Held by the change that is being planned or appended.
    write_turn: Arc<Budget>,
    /// Whether a task is appending records that no request has caused.
    is_maintaining: AtomicBool,
    in_flight: Mutex<requests::InFlight>,
    request_counts: Mutex<BTreeMap<(&'static str, u16), u64>>,
}

impl Registry {
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        remote: &Arc<Remote>,
        controller: &Arc<Controller>,
        access_control: &Arc<AccessControl>,
        peers: &Arc<Peers>,
        schema_pool: Pool,
        payload_pool: Pool,
    ) -> Arc<Self> {
        let (cluster, limit) = (&partitions.cluster, Limit::new(LimitKind::Schemas));
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            partitions: Arc::clone(partitions),
            remote: Arc::clone(remote),
            controller: Arc::clone(controller),
            access_control: Arc::clone(access_control),
            follower: follower::Follower::new(&limit),
            limit,
            cache: SchemaCache::new(cluster.config.schema_cache_bytes_max),
            executor: executor_on_disk_threads(partitions),
            schema_pool,
            payload_pool,
            fetch_channel: SerialChannel::new(peers, PeerChannel::SchemaFetches),
            forward_channel: SerialChannel::new(peers, PeerChannel::SchemaChanges),
            write_turn: Budget::new(1),
            is_maintaining: AtomicBool::new(false),
            in_flight: Mutex::default(),
            request_counts: Mutex::default(),
        })
    }

    /// The state of the registry, or `None` if this node has not needed it.
    pub fn stats(&self) -> Option<RegistryStats> {
        self.follower.is_started().then(|| RegistryStats {
            counts: self.state().counts(),
            owner: self.locate(&self.cluster.metadata.image()).owner,
            is_current: self.follower.is_current(),
            requests: self.request_counts.lock().clone(),
        })
    }

    /// Runs a job on the worker for payloads.
    pub(crate) fn run_payload_job(&self, job: Box<dyn FnOnce() + Send>) {
        (self.payload_pool)(job);
    }

    /// The result of a job on a worker, or `None` if the worker has stopped or the job has panicked.
    async fn on_worker<T: Send + 'static>(
        &self,
        is_get: bool,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = callback();
        let pool = if is_get { &self.payload_pool } else { &self.schema_pool };
        pool(Box::new(move || done(job())));
        result.await
    }

    fn now(&self) -> MonotonicMs {
        self.cluster.clock.now().monotonic
    }

    /// The result of a future, unless it takes longer than `delay_ms`.
    async fn within<T>(&self, delay_ms: u64, future: impl Future<Output = T>) -> Option<T> {
        unless(self.cluster.sleep_ms(delay_ms), future).await
    }
}

/// The result of a future, unless `end` completes first.
async fn unless<T>(end: impl Future<Output = ()>, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(end)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

/// An executor whose tasks a timer has a disk thread poll, so that the registry needs no thread of its own.
fn executor_on_disk_threads(partitions: &Arc<Partitions>) -> Arc<Executor> {
    let (executor, polling) = (Arc::<Executor>::default(), Arc::new(Mutex::new(())));
    let (partitions, weak, is_armed) =
        (Arc::downgrade(partitions), Arc::downgrade(&executor), Arc::new(AtomicBool::new(false)));
    executor.set_waker(Box::new(move || {
        let Some(partitions) = partitions.upgrade().filter(|_| !is_armed.swap(true, Ordering::AcqRel)) else {
            return;
        };
        let (weak, is_armed, polling) = (weak.clone(), Arc::clone(&is_armed), Arc::clone(&polling));
        let poll = move || {
            let _polling = polling.lock();
            is_armed.swap(false, Ordering::AcqRel);
            if let Some(executor) = weak.upgrade() {
                executor.run();
            }
        };
        let (cluster, logs) = (&partitions.cluster, Arc::clone(&partitions.logs));
        cluster.timers.run_at(cluster.clock.now().monotonic, move |_| logs.offload(poll));
    }));
    executor
}
