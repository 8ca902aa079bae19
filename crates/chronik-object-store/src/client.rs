//! Runs a backend's operations on their own threads, with bounded concurrency, deadlines and retries.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_remote::{Bucket, BucketDone, BucketError, Listed, PutMode, Store};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use crate::backend::{Attempt, Backend};
use crate::cloud::Cloud;
use crate::deadline::Deadline;
use crate::directory::Directory;
use crate::failure::Failure;
use crate::location::Location;
use crate::retry::retry;
use crate::settings::Settings;
use crate::variables::Variables;
use crate::{Caller, OpenError, Opened};

/// HTTP and the callbacks, which verify downloads, get a thread per core within these bounds. One can hash an upload
/// while another serves reads.
const WORKER_THREADS_MIN: usize = 2;
const WORKER_THREADS_MAX: usize = 16;
/// How many writes of checkpoints and owner objects may be in flight, in addition to the uploads.
const CONTROL_WRITES_MAX: usize = 2;
/// How many listings and deletions may be in flight.
const MAINTENANCE_MAX: usize = 4;
/// How many operations on the files of Iceberg tables may be in flight, in addition.
const TABLE_OPERATIONS_MAX: usize = 16;
/// The threads for name lookups and credential files, beyond one for each operation in flight.
const SPARE_BLOCKING_THREADS: usize = 2;

/// Creates the client for a location. `timeout` is the time for an operation on a small object.
pub(crate) fn connect(
    location: &Location,
    variables: &Variables,
    caller: Caller,
    timeout: Duration,
) -> Result<Opened, OpenError> {
    let unusable = |cause| OpenError::Client { location: location.to_string(), cause };
    let Some((provider, name)) = &location.bucket else {
        let store = Client::start(Directory::new(location.path.as_ref(), caller), location, caller, timeout);
        return Ok(Opened {
            store: store.map_err(unusable)?,
            reader_url: location.reader_url(variables),
            warnings: Vec::new(),
        });
    };
    let Settings { variables, unsupported, warnings, copies, profile_keys, .. } =
        Settings::resolve(*provider, variables).map_err(unusable)?;
    if caller == Caller::Command && !unsupported.is_empty() {
        return Err(unusable(unsupported.join("; ")));
    }
    let warnings = [unsupported, warnings].concat();
    let cloud =
        Cloud::new(*provider, (name, &location.path), &variables, copies, profile_keys, &warnings, caller)
            .map_err(unusable)?;
    Ok(Opened {
        store: Client::start(cloud, location, caller, timeout).map_err(unusable)?,
        reader_url: location.reader_url(&variables),
        warnings,
    })
}

struct Client<B> {
    backend: Arc<B>,
    location: String,
    caller: Caller,
    timeout: Duration,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    // Each kind of operation has its own permits, so that hung writes cannot delay reads. Operations wait for a permit
    // in order, and only until their deadline.
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    control_writes: Arc<Semaphore>,
    maintenance: Arc<Semaphore>,
    tables: Arc<Semaphore>,
}

impl<B: Backend> Client<B> {
    fn start(backend: B, location: &Location, caller: Caller, timeout: Duration) -> Result<Store, String> {
        let core_count = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let writes_max = caller.transfers_max();
        let reads_max = B::reads_max(writes_max);
        let runtime = Builder::new_multi_thread()
            .worker_threads(core_count.clamp(WORKER_THREADS_MIN, WORKER_THREADS_MAX))
            .max_blocking_threads(
                reads_max
                    + writes_max
                    + CONTROL_WRITES_MAX
                    + MAINTENANCE_MAX
                    + TABLE_OPERATIONS_MAX
                    + SPARE_BLOCKING_THREADS,
            )
            .thread_name("bucket")
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start its threads: {error}"))?;
        Ok(Store::new(Arc::new(Self {
            backend: Arc::new(backend),
            location: location.to_string(),
            caller,
            timeout,
            runtime: Some(runtime),
            reads: Arc::new(Semaphore::new(reads_max)),
            writes: Arc::new(Semaphore::new(writes_max)),
            control_writes: Arc::new(Semaphore::new(CONTROL_WRITES_MAX)),
            maintenance: Arc::new(Semaphore::new(MAINTENANCE_MAX)),
            tables: Arc::new(Semaphore::new(TABLE_OPERATIONS_MAX)),
        })))
    }

    fn deadline(&self) -> Arc<Deadline> {
        Arc::new(Deadline::new(self.timeout))
    }

    /// Starts `work` once it has a permit, and reports its result or its timeout. `verb` and `key` are for the error.
    fn spawn<T: Send + 'static>(
        &self,
        (verb, key): (&str, &str),
        permits: &Arc<Semaphore>,
        deadline: Arc<Deadline>,
        work: impl Attempt<T> + 'static,
        done: BucketDone<T>,
    ) {
        let Some(runtime) = &self.runtime else { return };
        let action = format!("cannot {verb} {}/{key}", self.location);
        // Tables and their catalog must not delay uploads and checkpoints (TABLE-4).
        let permits = if key.starts_with("iceberg/") { &self.tables } else { permits };
        let (permits, backend, work) = (Arc::clone(permits), Arc::clone(&self.backend), Box::pin(work));
        runtime.spawn(async move {
            let result = run(permits, &deadline, work, B::IS_CANCELLABLE).await.unwrap_or_else(|| {
                let seconds = deadline.elapsed().as_secs();
                Err(Failure::new(format!("timed out after {seconds} s; {}", backend.timeout_remedy())))
            });
            done(
                result
                    .map_err(|failure| BucketError::new(failure.kind, format!("{action}: {}", failure.text))),
            );
        });
    }
}

/// Returns `None` if the deadline passes. Work that cannot be cancelled keeps its permit until it ends, which bounds the
/// threads that a hung file system can take.
async fn run<T: Send + 'static>(
    permits: Arc<Semaphore>,
    deadline: &Deadline,
    work: impl Attempt<T> + 'static,
    is_cancellable: bool,
) -> Option<Result<T, Failure>> {
    let permit = deadline.limit(permits.acquire_owned()).await?;
    let mut task = tokio::spawn(async move {
        let _permit = permit;
        work.await
    });
    let joined = deadline.limit(&mut task).await;
    if joined.is_none() && is_cancellable {
        task.abort();
    }
    Some(joined?.unwrap_or_else(|_| Err(Failure::new("the bucket's client has stopped"))))
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items
}

impl<B: Backend> Bucket for Client<B> {
    fn location(&self) -> &str {
        &self.location
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        let (backend, name, deadline) = (Arc::clone(&self.backend), key.to_owned(), self.deadline());
        deadline.allow_bytes(bytes.len() as u64);
        let verb = if mode == PutMode::Create { "create" } else { "write" };
        let (caller, limit) = (self.caller, Arc::clone(&deadline));
        let work = async move { retry(caller, &limit, || backend.put(&name, bytes.clone(), mode)).await };
        // Eviction waits for checkpoints, so they must not wait behind uploads.
        let is_control = key.starts_with("checkpoints/") || key.starts_with("owner/");
        let permits = if is_control { &self.control_writes } else { &self.writes };
        self.spawn((verb, key), permits, deadline, work, done);
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        // HTTP has no empty range.
        if range.as_ref().is_some_and(Range::is_empty) {
            return done(Ok(Bytes::new()));
        }
        let (backend, name, deadline) = (Arc::clone(&self.backend), key.to_owned(), self.deadline());
        let (caller, limit) = (self.caller, Arc::clone(&deadline));
        let work = async move { retry(caller, &limit, || backend.get(&name, range.clone(), &limit)).await };
        self.spawn(("read", key), &self.reads, deadline, work, done);
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        let (backend, name, deadline) = (Arc::clone(&self.backend), prefix.to_owned(), self.deadline());
        let (caller, limit) = (self.caller, Arc::clone(&deadline));
        let work = async move { retry(caller, &limit, || backend.list(&name, &limit)).await.map(sorted) };
        self.spawn(("list", prefix), &self.maintenance, deadline, work, done);
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        let (backend, name, deadline) = (Arc::clone(&self.backend), prefix.to_owned(), self.deadline());
        let (caller, limit) = (self.caller, Arc::clone(&deadline));
        let work = async move { retry(caller, &limit, || backend.list_prefixes(&name)).await.map(sorted) };
        self.spawn(("list", prefix), &self.maintenance, deadline, work, done);
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        let shown = match keys.as_slice() {
            [] => return done(Ok(())),
            [only] => only.clone(),
            [first, others @ ..] => format!("{first} and {} more", others.len()),
        };
        let (backend, deadline) = (Arc::clone(&self.backend), self.deadline());
        let (caller, limit) = (self.caller, Arc::clone(&deadline));
        let work = async move { retry(caller, &limit, || backend.delete(&keys, &limit)).await };
        self.spawn(("delete", &shown), &self.maintenance, deadline, work, done);
    }
}

impl<B> Drop for Client<B> {
    /// Does not wait for hung operations, and also works in a callback.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
