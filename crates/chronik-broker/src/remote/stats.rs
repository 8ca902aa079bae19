//! The counters of remote storage, and the log lines about its failures.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use chronik_log::RepeatedWarning;
use chronik_remote::hold::Hold;
use chronik_remote::{
    Bucket, BucketDone, BucketError, BucketErrorKind, Listed, PutMode, ReaderStats, Store, keys,
};
use chronik_types::TimestampMs;
use parking_lot::Mutex;

use super::Remote;
use super::proof::Proof;

/// The kinds of requests to a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteOperation {
    /// A write.
    Put,
    /// A read.
    Get,
    /// A listing.
    List,
    /// A deletion of one or more objects.
    Delete,
}

impl RemoteOperation {
    /// All operations, in the order of their counters.
    pub const ALL: [Self; 4] = [Self::Put, Self::Get, Self::List, Self::Delete];

    /// The operation's name in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

/// Work with the bucket that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteFailure {
    /// When it failed.
    pub at: TimestampMs,
    /// One line with the work and the cause.
    pub message: String,
}

/// One broker's use of remote storage. The counts are totals since the process started.
#[derive(Clone, Debug, Default)]
pub struct RemoteStats {
    /// Whether this node may write to the bucket: the cluster has claimed it, and this node has verified that.
    pub is_writable: bool,
    /// Why this node evicts and deletes nothing, if the cluster has claimed a bucket.
    pub hold: Option<Hold>,
    /// The partitions led by this broker that have records which are lost from both tiers.
    pub damaged_count: usize,
    /// One line about the first of them.
    pub first_damage: Option<String>,
    /// The bytes that wait for their upload, in the partitions that this broker leads.
    pub upload_lag_bytes: u64,
    /// How long the oldest of them have waited at most.
    pub upload_lag_ms: u64,
    /// How long the upload that is most overdue has been due. It stays near 0 while uploads keep up.
    pub upload_overdue_ms: u64,
    /// The configured time between checkpoints.
    pub checkpoint_interval_ms: u64,
    /// The partitions that this broker cannot lead before it has downloaded records.
    pub adopting_count: usize,
    /// The requests, by [`RemoteOperation`].
    pub request_counts: [u64; 4],
    /// The failed requests, by [`RemoteOperation`].
    pub error_counts: [u64; 4],
    /// The bytes of successful writes.
    pub uploaded_bytes: u64,
    /// The bytes of successful reads.
    pub downloaded_bytes: u64,
    /// The read cache.
    pub reader: ReaderStats,
    /// The latest failure.
    pub last_failure: Option<RemoteFailure>,
}

#[derive(Default)]
pub(super) struct Counters {
    requests: [AtomicU64; 4],
    errors: [AtomicU64; 4],
    uploaded_bytes: AtomicU64,
    downloaded_bytes: AtomicU64,
    failures: Mutex<Failures>,
}

#[derive(Default)]
struct Failures {
    last: Option<RemoteFailure>,
    warning: RepeatedWarning,
}

impl Counters {
    pub(super) fn count_requests_to(self: &Arc<Self>, store: &Store, proof: &Arc<Proof>) -> Store {
        Store::new(Arc::new(Counted {
            bucket: Arc::clone(store.bucket()),
            counters: Arc::clone(self),
            proof: Arc::clone(proof),
        }))
    }
}

struct Counted {
    bucket: Arc<dyn Bucket>,
    counters: Arc<Counters>,
    proof: Arc<Proof>,
}

impl Counted {
    /// Counts a request now, and its outcome later. Only a partition's objects are expected to exist.
    fn count<T: 'static>(
        &self,
        (operation, key): (RemoteOperation, &str),
        done: BucketDone<T>,
        on_success: impl FnOnce(&Counters, &T) + Send + 'static,
    ) -> BucketDone<T> {
        let (counters, must_exist) = (Arc::clone(&self.counters), key.starts_with(keys::DATA));
        counters.requests[operation as usize].fetch_add(1, Ordering::Relaxed);
        Box::new(move |result| {
            match &result {
                Ok(value) => on_success(&counters, value),
                Err(error) if must_exist || error.kind == BucketErrorKind::Failed => {
                    counters.errors[operation as usize].fetch_add(1, Ordering::Relaxed);
                }
                Err(_) => {}
            }
            done(result);
        })
    }
}

impl Bucket for Counted {
    fn location(&self) -> &str {
        self.bucket.location()
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        let size_bytes = bytes.len() as u64;
        let done = self.count((RemoteOperation::Put, key), done, move |counters, ()| {
            counters.uploaded_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        });
        self.bucket.put(key, bytes, mode, done);
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        let done = self.count((RemoteOperation::Get, key), done, |counters, bytes| {
            counters.downloaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        });
        self.bucket.get(key, range, done);
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        self.bucket.list(prefix, self.count((RemoteOperation::List, prefix), done, |_, _| ()));
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        self.bucket.list_prefixes(prefix, self.count((RemoteOperation::List, prefix), done, |_, _| ()));
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        if let Some(hold) = self.proof.hold() {
            return done(Err(BucketError::new(BucketErrorKind::Failed, hold.to_string())));
        }
        self.bucket.delete(keys, self.count((RemoteOperation::Delete, ""), done, |_, ()| ()));
    }
}

impl Remote {
    /// Records that `work`, such as "upload orders-0", has failed and will be repeated.
    pub(crate) fn report_failure(&self, work: impl Display, cause: impl Display) {
        let (now, message) = (self.now(), format!("Cannot {work}: {cause}"));
        let mut failures = self.counters.failures.lock();
        if let Some(unlogged) = failures.warning.admit(now.monotonic) {
            tracing::warn!("{message}; will retry{unlogged}");
        }
        failures.last = Some(RemoteFailure { at: now.wall, message });
    }

    /// The current figures, or `None` if this node does not use remote storage.
    pub fn stats(&self) -> Option<RemoteStats> {
        let image = self.cluster.metadata.image();
        if !self.is_in_use(&image) {
            return None;
        }
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let last_failure = self.counters.failures.lock().last.clone();
        let mut stats = RemoteStats {
            is_writable: self.writable_generation(&image).is_some(),
            checkpoint_interval_ms: self.cluster.config.remote_log_manager_task_interval_ms,
            request_counts: self.counters.requests.each_ref().map(read),
            error_counts: self.counters.errors.each_ref().map(read),
            uploaded_bytes: read(&self.counters.uploaded_bytes),
            downloaded_bytes: read(&self.counters.downloaded_bytes),
            reader: self.access.as_ref().map_or_default(|access| access.reader.stats()),
            last_failure,
            hold: image.remote_state().and_then(|_| self.proof.hold()),
            ..RemoteStats::default()
        };
        self.schedule.lock().add_backlogs_to(self.now().monotonic, &mut stats);
        let audits = self.audits.lock();
        stats.damaged_count = audits.damages().count();
        stats.first_damage = audits.damages().next().map(|damage| damage.message.clone());
        Some(stats)
    }
}
