//! Iceberg tables: the leader of a topic's partition 0 runs the table's writer (ADR 93).
//!
//! `schedule` decides when a table needs a step, and `step` runs it. Tables have their own executor, pool and read
//! cache, so they delay neither uploads nor consumers (TABLE-4).

mod commands;
mod host;
mod publish;
mod schedule;
mod status;
mod step;
mod topic;

use std::sync::{Arc, OnceLock};

use chronik_executor::{Executor, Pool};
use chronik_log::LogManager;
use chronik_metadata::MetadataImage;
use chronik_remote::Reader;
use chronik_table::{Context, Place, TableError, Writer};
use chronik_types::TopicId;
use parking_lot::Mutex;

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::registry::Registry;
use crate::remote::Remote;

use host::NodeHost;
pub use publish::{PublishDone, Publisher};
pub use status::{TableState, TableStatus};
pub(crate) use topic::{Located, layout_names};

/// The read cache for each thread, if there is enough memory.
const CACHE_BYTES_MAX: u64 = 20 << 20;
/// The memory of one step, if there is enough.
const STEP_BYTES_MAX: u64 = 64 << 20;
/// Rather than get less than this, fewer steps run than the threads could serve.
const STEP_BYTES_MIN: u64 = 8 << 20;
/// The memory with which a thread has the largest cache, a full step for a backfill, and one for other tables.
pub const TABLE_THREAD_BYTES: u64 = CACHE_BYTES_MAX + 2 * STEP_BYTES_MAX;
/// The concurrent steps for each thread. Most of them wait for the bucket.
const STEPS_PER_THREAD_MAX: u64 = 4;
/// The maximum number of requests to the other catalog at once.
const PUBLICATIONS_MAX: u64 = 4;
/// The maximum number of clients' requests that wait for the bucket.
const REQUESTS_MAX: usize = 256;
const NO_BUCKET: &str = "this node has no bucket; set remote.storage.url on all nodes";

/// The tables that this node writes.
pub struct Tables {
    cluster: Arc<Cluster>,
    logs: Arc<LogManager>,
    remote: Arc<Remote>,
    registry: Arc<Registry>,
    registry_failure: host::RegistryFailure,
    pub(crate) executor: Arc<Executor>,
    /// `None` without a bucket.
    reader: Option<Arc<Reader>>,
    schedule: Mutex<schedule::Schedule>,
    step_bytes: usize,
    steps: Arc<Budget>,
    /// Backfills and failing tables need this too. It leaves half the steps to the other tables.
    slow_steps: Arc<Budget>,
    publisher: OnceLock<Arc<dyn Publisher>>,
    publications: Arc<Budget>,
    /// Each waiting request has a clone.
    requests: Arc<()>,
}

impl Tables {
    pub(crate) fn new(
        logs: &Arc<LogManager>,
        remote: &Arc<Remote>,
        registry: &Arc<Registry>,
        pool: Pool,
    ) -> Arc<Self> {
        let cluster = Arc::clone(&remote.cluster);
        let (total_bytes, threads) =
            (cluster.config.remote.table_memory_bytes, cluster.config.iceberg_threads as u64);
        let cache_bytes = (total_bytes / 4).min(threads * CACHE_BYTES_MAX);
        let half_bytes = (total_bytes - cache_bytes) / 2;
        let step_bytes = (half_bytes / threads).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX).min(half_bytes).max(1);
        let step_count = ((total_bytes - cache_bytes) / step_bytes).clamp(2, threads * STEPS_PER_THREAD_MAX);
        let reader = remote.store().map(|store| {
            let clock = Arc::clone(&cluster.clock);
            Reader::new(store.clone(), Box::new(move || clock.now().monotonic), cache_bytes)
        });
        Arc::new(Self {
            cluster,
            logs: Arc::clone(logs),
            remote: Arc::clone(remote),
            registry: Arc::clone(registry),
            registry_failure: Arc::default(),
            executor: Executor::with_pool(pool),
            reader,
            schedule: Mutex::default(),
            step_bytes: usize::try_from(step_bytes).unwrap_or(usize::MAX),
            steps: Budget::new(step_count),
            slow_steps: Budget::new(step_count / 2),
            publisher: OnceLock::new(),
            publications: Budget::new(PUBLICATIONS_MAX),
            requests: Arc::default(),
        })
    }

    /// Sets the client of the other catalog. Call it once, before the node's tasks run.
    pub fn set_publisher(&self, publisher: Arc<dyn Publisher>) {
        self.publisher.get_or_init(|| publisher);
    }

    /// Where a table is stored, if this node has a bucket.
    pub fn place(&self, id: TopicId) -> Option<Place> {
        let store = self.remote.store()?;
        let url = self.cluster.config.remote.reader_url.as_deref().unwrap_or(store.location());
        Some(Place::new(store.clone(), url, id))
    }

    /// Counts a client's request until the result is dropped, unless there are too many.
    pub(crate) fn admit_request(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.requests) <= REQUESTS_MAX).then(|| Arc::clone(&self.requests))
    }

    fn new_writer(&self, host: &Arc<NodeHost>) -> Result<Writer, TableError> {
        let (place, reader) = self
            .place(host.id)
            .zip(self.reader.clone())
            .ok_or_else(|| TableError::Paused(NO_BUCKET.to_owned()))?;
        if place.location.contains(['#', '?']) {
            let cause = "readers cannot open a path with # or ?; use another remote.storage.url";
            return Err(TableError::Paused(cause.to_owned()));
        }
        let (host, executor) = (Arc::<NodeHost>::clone(host), Arc::clone(&self.executor));
        Ok(Writer::new(Context {
            place,
            host,
            reader,
            executor,
            memory_bytes: self.step_bytes,
            thread_count: self.cluster.config.iceberg_threads,
            thread_backlog_bytes: self.cluster.config.remote.table_thread_backlog_bytes,
        }))
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.cluster.metadata.image()
    }
}

/// The delay after failures in a row, which doubles with each.
fn backoff_ms(failure_count: u32) -> u64 {
    const FIRST_MS: u64 = 250;
    const LAST_MS: u64 = 30_000;
    (FIRST_MS << failure_count.saturating_sub(1).min(16)).min(LAST_MS)
}
