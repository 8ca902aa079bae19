//! A node's client of the bucket. It passes each operation to the world, which decides what becomes of it.

use std::fmt;
use std::ops::Range;
use std::sync::mpsc;

use bytes::Bytes;
use chronik_remote::{Bucket, BucketDone, BucketError, BucketErrorKind, Listed, PutMode};

use crate::cluster::effects::{Effect, Effects, Incarnation};

/// The URL of the cluster's bucket, and one that is set by mistake.
pub(in crate::cluster) const URL: &str = "s3://simulated";
pub(super) const OTHER_URL: &str = "s3://other";

/// An operation on the bucket.
#[derive(Clone)]
pub(in crate::cluster) enum Operation {
    Put { key: String, bytes: Bytes, mode: PutMode },
    Get { key: String, range: Option<Range<u64>> },
    List { prefix: String },
    ListPrefixes { prefix: String },
    Delete { keys: Vec<String> },
}

/// The result of an operation. Only the field of its kind is filled.
#[derive(Default)]
pub(super) struct Output {
    pub(super) bytes: Bytes,
    pub(super) listed: Vec<Listed>,
    prefixes: Vec<String>,
}

/// An operation that a process has started.
pub(in crate::cluster) struct Call {
    pub(super) incarnation: Incarnation,
    pub(super) operation: Operation,
    pub(super) done: BucketDone<Output>,
}

impl Operation {
    /// Its key, its prefix, or the first of its keys.
    pub(in crate::cluster) fn key(&self) -> &str {
        match self {
            Self::Put { key, .. } | Self::Get { key, .. } => key,
            Self::List { prefix } | Self::ListPrefixes { prefix } => prefix,
            Self::Delete { keys } => keys.first().map_or("", String::as_str),
        }
    }

    pub(in crate::cluster) fn is_write(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Delete { .. })
    }

    /// Performs the operation on a bucket that completes it at once.
    pub(super) fn perform(self, bucket: &dyn Bucket) -> Result<Output, BucketError> {
        let none = Output::default();
        match self {
            Self::Put { key, bytes, mode } => {
                at_once(|done| bucket.put(&key, bytes, mode, done)).map(|()| none)
            }
            Self::Get { key, range } => {
                at_once(|done| bucket.get(&key, range, done)).map(|bytes| Output { bytes, ..none })
            }
            Self::List { prefix } => {
                at_once(|done| bucket.list(&prefix, done)).map(|listed| Output { listed, ..none })
            }
            Self::ListPrefixes { prefix } => at_once(|done| bucket.list_prefixes(&prefix, done))
                .map(|prefixes| Output { prefixes, ..none }),
            Self::Delete { keys } => at_once(|done| bucket.delete(keys, done)).map(|()| none),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, bytes, .. } => write!(f, "PUT {key} ({} bytes)", bytes.len()),
            Self::Get { key, range } => write!(f, "GET {key} {range:?}"),
            Self::List { prefix } | Self::ListPrefixes { prefix } => write!(f, "LIST {prefix}"),
            Self::Delete { keys } => write!(f, "DELETE {keys:?}"),
        }
    }
}

fn at_once<T: Send + 'static>(start: impl FnOnce(BucketDone<T>)) -> Result<T, BucketError> {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver
        .try_recv()
        .unwrap_or_else(|error| Err(BucketError::new(BucketErrorKind::Failed, error.to_string())))
}

/// The bucket, as one process sees it.
pub(in crate::cluster) struct NodeBucket {
    pub(in crate::cluster) incarnation: Incarnation,
    pub(in crate::cluster) url: &'static str,
    pub(in crate::cluster) effects: Effects,
}

impl NodeBucket {
    fn call<T: 'static>(&self, operation: Operation, done: BucketDone<T>, select: fn(Output) -> T) {
        let done = Box::new(move |result: Result<Output, _>| done(result.map(select)));
        self.effects.push(Effect::Bucket(Call { incarnation: self.incarnation, operation, done }));
    }
}

impl Bucket for NodeBucket {
    fn location(&self) -> &'static str {
        self.url
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        self.call(Operation::Put { key: key.to_owned(), bytes, mode }, done, drop);
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        self.call(Operation::Get { key: key.to_owned(), range }, done, |output| output.bytes);
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        self.call(Operation::List { prefix: prefix.to_owned() }, done, |output| output.listed);
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        self.call(Operation::ListPrefixes { prefix: prefix.to_owned() }, done, |output| output.prefixes);
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        self.call(Operation::Delete { keys }, done, drop);
    }
}
