//! One attempt at each operation, on a service or in a directory.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::{Listed, PutMode};
use object_store::path::Path;
use object_store::{GetOptions, PutOptions};

use crate::deadline::Deadline;
use crate::failure::Failure;

/// The operations of [`Bucket`](chronik_remote::Bucket), without retries. Listings may be unsorted.
pub(crate) trait Backend: Send + Sync + 'static {
    /// Whether dropping an operation's future ends it. A blocked system call cannot be cancelled.
    const IS_CANCELLABLE: bool;

    /// How many reads may be in flight beside this many writes.
    fn reads_max(writes_max: usize) -> usize;

    /// What to check if an operation times out.
    fn timeout_remedy(&self) -> String;

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode) -> impl Attempt<()>;

    fn get(&self, key: &str, range: Option<Range<u64>>, deadline: &Deadline) -> impl Attempt<Bytes>;

    fn list(&self, prefix: &str, deadline: &Arc<Deadline>) -> impl Attempt<Vec<Listed>>;

    fn list_prefixes(&self, prefix: &str) -> impl Attempt<Vec<String>>;

    fn delete(&self, keys: &[String], deadline: &Deadline) -> impl Attempt<()>;
}

/// The future of one attempt.
pub(crate) trait Attempt<T>: Future<Output = Result<T, Failure>> + Send {}

impl<T, F: Future<Output = Result<T, Failure>> + Send> Attempt<T> for F {}

/// The library's form of a key.
pub(crate) fn path(key: &str) -> Result<Path, Failure> {
    Path::parse(key).map_err(|_| Failure::new("the key is invalid"))
}

pub(crate) fn put_options(mode: PutMode) -> PutOptions {
    match mode {
        PutMode::Overwrite => object_store::PutMode::Overwrite.into(),
        PutMode::Create => object_store::PutMode::Create.into(),
    }
}

pub(crate) fn get_options(range: Option<Range<u64>>) -> GetOptions {
    GetOptions { range: range.map(Into::into), ..GetOptions::default() }
}
