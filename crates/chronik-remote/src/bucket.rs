//! The interface to an object store.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::BoxFuture;
use thiserror::Error;

/// How often a [retrying](Store::retrying) store tries a read.
const READ_ATTEMPTS_MAX: u32 = 6;

/// Called once with the result of an operation, on any thread and possibly before the operation's method returns.
pub type BucketDone<T> = Box<dyn FnOnce(Result<T, BucketError>) + Send>;

/// The kinds of failure that callers handle differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketErrorKind {
    /// The object does not exist.
    NotFound,
    /// [`PutMode::Create`] found an object.
    Exists,
    /// Any other failure. A write may have taken effect, or may still take effect later.
    Failed,
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct BucketError {
    /// The kind.
    pub kind: BucketErrorKind,
    /// One line with the operation, the key and the cause. It contains no credential.
    pub message: String,
}

impl BucketError {
    /// Creates an error.
    pub fn new(kind: BucketErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

/// How a write treats an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// It is replaced.
    Overwrite,
    /// The write fails. Of concurrent writes, one succeeds.
    Create,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// Its key.
    pub key: String,
    /// Its size.
    pub size_bytes: u64,
}

/// An object store. Keys are relative to the prefix in its URL, and `/` separates their parts.
///
/// No method blocks, and every operation completes within a deadline of the implementation.
pub trait Bucket: Send + Sync {
    /// The URL, without credentials. Equal URLs give equal text.
    fn location(&self) -> &str;

    /// Writes an object atomically and durably.
    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>);

    /// Reads an object, or a range of its bytes. The result may be shorter than the range.
    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>);

    /// Lists all objects below a prefix that ends with `/`, sorted by key.
    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>);

    /// Lists the distinct prefixes one level below a prefix, sorted. All end with `/`, and some may have no objects.
    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>);

    /// Deletes objects. A missing one is not an error.
    fn delete(&self, keys: Vec<String>, done: BucketDone<()>);
}

/// Receives the error of a read, and completes when the read should be repeated.
type Backoff = Arc<dyn Fn(BucketError) -> BoxFuture<'static, ()> + Send + Sync>;

/// A [`Bucket`] whose operations are futures. Each operation starts at once, and continues if its future is dropped.
#[derive(Clone)]
pub struct Store {
    bucket: Arc<dyn Bucket>,
    backoff: Option<Backoff>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.location())
    }
}

impl Store {
    /// Wraps a bucket.
    pub fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self { bucket, backoff: None }
    }

    /// The same bucket, for work that needs many reads in a row. A read that fails is repeated after `backoff`, so that
    /// an occasional failure does not restart that work.
    #[must_use]
    pub fn retrying(
        &self,
        backoff: impl Fn(BucketError) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { bucket: Arc::clone(&self.bucket), backoff: Some(Arc::new(backoff)) }
    }

    fn read<T, F>(&self, start: F) -> impl Future<Output = Result<T, BucketError>> + use<T, F>
    where
        T: Send + 'static,
        F: Fn(&dyn Bucket, BucketDone<T>),
    {
        let (done, first) = completion();
        start(&*self.bucket, done);
        let retry = self.backoff.clone().map(|backoff| (backoff, Arc::clone(&self.bucket)));
        async move {
            let mut result = first.await;
            let Some((backoff, bucket)) = retry else { return result };
            for _ in 1..READ_ATTEMPTS_MAX {
                match result {
                    Err(error) if error.kind == BucketErrorKind::Failed => backoff(error).await,
                    Ok(_) | Err(_) => break,
                }
                let (done, next) = completion();
                start(&*bucket, done);
                result = next.await;
            }
            result
        }
    }

    /// The bucket.
    pub fn bucket(&self) -> &Arc<dyn Bucket> {
        &self.bucket
    }

    /// See [`Bucket::location`].
    pub fn location(&self) -> &str {
        self.bucket.location()
    }

    /// See [`Bucket::put`].
    pub fn put(
        &self,
        key: &str,
        bytes: Bytes,
        mode: PutMode,
    ) -> impl Future<Output = Result<(), BucketError>> + use<> {
        let (done, result) = completion();
        self.bucket.put(key, bytes, mode, done);
        result
    }

    /// See [`Bucket::get`].
    pub fn get(
        &self,
        key: &str,
        range: Option<Range<u64>>,
    ) -> impl Future<Output = Result<Bytes, BucketError>> + use<> {
        let key = key.to_owned();
        self.read(move |bucket, done| bucket.get(&key, range.clone(), done))
    }

    /// See [`Bucket::list`].
    pub fn list(&self, prefix: &str) -> impl Future<Output = Result<Vec<Listed>, BucketError>> + use<> {
        let prefix = prefix.to_owned();
        self.read(move |bucket, done| bucket.list(&prefix, done))
    }

    /// See [`Bucket::list_prefixes`].
    pub fn list_prefixes(
        &self,
        prefix: &str,
    ) -> impl Future<Output = Result<Vec<String>, BucketError>> + use<> {
        let prefix = prefix.to_owned();
        self.read(move |bucket, done| bucket.list_prefixes(&prefix, done))
    }

    /// See [`Bucket::delete`].
    pub fn delete(&self, keys: Vec<String>) -> impl Future<Output = Result<(), BucketError>> + use<> {
        let (done, result) = completion();
        self.bucket.delete(keys, done);
        result
    }
}

fn completion<T: Send + 'static>() -> (BucketDone<T>, impl Future<Output = Result<T, BucketError>>) {
    let (sender, receiver) = oneshot::channel();
    let stopped = || BucketError::new(BucketErrorKind::Failed, "the bucket's client has stopped");
    (Box::new(move |result| drop(sender.send(result))), async move {
        receiver.await.unwrap_or_else(|_| Err(stopped()))
    })
}
