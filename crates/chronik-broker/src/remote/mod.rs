//! Remote storage for the partitions of this broker: uploads, reads of evicted records, retention across both tiers,
//! and the adoption of uploaded records by a leader that lacks them.
//!
//! `schedule` decides what each partition needs. The work that waits for the bucket runs as futures on one thread, so
//! no request thread ever waits for it. They read, checksum and append records on a pool of threads (ADR 85).
//!
//! Eviction follows two commits (ADR 51). The leader uploads records and commits the partition's new head. The
//! controller then writes a checkpoint to the bucket, and marks the heads that it covers. `eviction` deletes segments
//! below that mark, if `proof` allows it (ADR 55).

mod adopt;
mod audits;
mod backlog;
mod buffer_pool;
mod eviction;
mod flush;
mod lookup;
mod pace;
mod proof;
mod read;
mod repair;
mod retention;
mod schedule;
mod schemas;
mod stats;
mod upload;
mod upload_window;
mod writes;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use chronik_controller::{TopicOperation, allows};
use chronik_executor::{Executor, Pool};
use chronik_metadata::{ConfigResource, MetadataImage, PartitionKey, RemoteHead};
use chronik_remote::{Reader, Store};
use chronik_types::{MonotonicMs, Now};
use parking_lot::Mutex;

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::config::{RemoteConfig, RemoteSettings, TopicOverrides};
use crate::partitions::Partitions;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, SerialChannel};

use pace::Pace;
pub(crate) use read::{DownloadWaker, EvictedRead};
use schedule::Schedule;
use stats::Counters;
pub use stats::{RemoteFailure, RemoteOperation, RemoteStats};

/// The maximum number of partitions that download records to become leaders at once.
const ADOPTIONS_MAX: u64 = 16;
/// The maximum number of partitions that read their manifests for retention or for producer state at once.
const MANIFEST_READS_MAX: u64 = 16;
/// The maximum number of partitions that check their objects at once, for audits and for eviction each.
const CHECKS_MAX: u64 = 32;
/// The maximum number of partitions that are repaired at once. It leaves at least half the memory to uploads.
const REPAIRS_MAX: u64 = RemoteConfig::UPLOAD_OBJECTS_MIN / 2;

/// Why background work has failed. It is logged, and the work is repeated.
pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// The bucket, as this broker uses it.
struct Access {
    /// Counts its requests, and deletes only with proof.
    store: Store,
    reader: Arc<Reader>,
}

/// This broker's use of remote storage.
pub struct Remote {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) executor: Arc<Executor>,
    partitions: Arc<Partitions>,
    /// `None` if this node has no URL.
    access: Option<Access>,
    pub(crate) proof: Arc<proof::Proof>,
    audits: Mutex<audits::Audits>,
    evictions: Mutex<eviction::Evictions>,
    audit_permits: Arc<Budget>,
    repair_permits: Arc<Budget>,
    eviction_checks: Arc<Budget>,
    schedule: Mutex<Schedule>,
    /// Whether partitions are to be visited before the next tick.
    has_news: AtomicBool,
    upload_window: upload_window::UploadWindow,
    buffers: buffer_pool::BufferPool,
    schemas: schemas::SchemaQueries,
    end_offset_channel: Arc<SerialChannel>,
    adoptions: Arc<Budget>,
    manifest_reads: Arc<Budget>,
    upload_pace: Pace,
    read_pace: Pace,
    /// The number of flushes in progress, which make every upload due.
    flush_count: AtomicUsize,
    /// The number of offset lookups that wait for the bucket.
    lookup_count: AtomicUsize,
    counters: Arc<Counters>,
}

impl Remote {
    pub(crate) fn new(partitions: &Arc<Partitions>, peers: &Arc<Peers>, pool: Pool) -> Arc<Self> {
        let (cluster, counters) = (Arc::clone(&partitions.cluster), Arc::<Counters>::default());
        let (config, proof) = (&cluster.config.remote, proof::Proof::new(&cluster));
        let access = config.store.as_ref().map(|store| {
            let (store, clock) = (counters.count_requests_to(store, &proof), Arc::clone(&cluster.clock));
            let reader = Reader::new(
                store.clone(),
                Box::new(move || clock.now().monotonic),
                cluster.config.remote_cache_bytes,
            );
            Access { store, reader }
        });
        Arc::new(Self {
            executor: Executor::with_pool(pool),
            partitions: Arc::clone(partitions),
            access,
            proof,
            audits: Mutex::default(),
            evictions: Mutex::default(),
            audit_permits: Budget::new(CHECKS_MAX),
            repair_permits: Budget::new(REPAIRS_MAX),
            eviction_checks: Budget::new(CHECKS_MAX),
            schedule: Mutex::default(),
            has_news: AtomicBool::new(false),
            upload_window: upload_window::UploadWindow::new(config),
            buffers: buffer_pool::BufferPool::new(config),
            schemas: schemas::SchemaQueries::new(config.object_bytes),
            end_offset_channel: SerialChannel::new(peers, PeerChannel::EndOffsets),
            adoptions: Budget::new(ADOPTIONS_MAX),
            manifest_reads: Budget::new(MANIFEST_READS_MAX),
            upload_pace: Pace::new("remote.log.manager.copy.max.bytes.per.second"),
            read_pace: Pace::new("remote.log.manager.fetch.max.bytes.per.second"),
            flush_count: AtomicUsize::new(0),
            lookup_count: AtomicUsize::new(0),
            counters,
            cluster,
        })
    }

    /// This node's bucket, if it has a URL.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.access.as_ref().map(|access| &access.store)
    }

    fn access(&self) -> Result<&Access, &'static str> {
        self.access
            .as_ref()
            .ok_or("this node has no remote.storage.url; set the same one as on the other nodes")
    }

    /// Whether remote storage concerns this node. If not, its task never runs.
    pub(crate) fn is_in_use(&self, image: &MetadataImage) -> bool {
        self.access.is_some()
            || image.remote_state().is_some()
            || image.remote_location_of(self.cluster.node_id()).is_some()
            || chronik_remote::restore::is_pending(image)
    }

    /// Schedules [`run`](Self::run) after a change of the metadata.
    pub(crate) fn wake_if_in_use(&self, image: &MetadataImage) {
        if self.is_in_use(image) {
            self.executor.wake();
        }
    }

    /// Runs the work that is due, and returns when to run it again.
    pub(crate) fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let next_tick = self.visit_due(now);
        if self.executor.run() { Some(now.monotonic) } else { next_tick }
    }

    /// A topic's effective remote storage configs.
    pub fn settings(&self, image: &MetadataImage, topic: &Arc<str>) -> RemoteSettings {
        let (none, values) = (TopicOverrides::new(), self.cluster.configs.values());
        let overrides = image.configs(&ConfigResource::Topic(Arc::clone(topic)));
        let mut settings = RemoteSettings::resolve(overrides.map_or(&none, |set| set), &values);
        if !settings.is_backed_up && !is_backup_declined(image, topic) {
            // The setting of one node must not end a backup that the others keep.
            let mut others = image.brokers().filter(|broker| broker.id != self.cluster.node_id());
            settings.is_backed_up = others.any(|broker| image.bucket_report(broker.id).backs_up);
        }
        settings.is_backed_up |= schemas::is_uploaded_first(image, topic);
        settings.is_backed_up &= allows(image, &**topic, TopicOperation::BackUp);
        settings
    }

    /// A partition's current head, which is empty if it has none.
    pub(crate) fn head(&self, key: PartitionKey) -> Arc<RemoteHead> {
        self.cluster.metadata.image().remote_head(key).cloned().unwrap_or_default()
    }

    pub(crate) fn now(&self) -> Now {
        self.cluster.clock.now()
    }
}

/// Whether a config of the topic or of the whole cluster turns its backup off, as opposed to the setting of a node.
fn is_backup_declined(image: &MetadataImage, topic: &Arc<str>) -> bool {
    let own = image.config(&ConfigResource::Topic(Arc::clone(topic)), "remote.backup.enable");
    let value = own.or_else(|| image.config(&ConfigResource::BrokerDefault, "log.remote.backup.enable"));
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"))
}

/// Lets the other tasks run.
async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}
