//! The requests and the progress of a verification.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;

use super::{Depth, Problem, Progress};
use crate::bucket::{BucketError, BucketErrorKind, Store};
use crate::error::RemoteError;

/// How often bytes are downloaded before they count as corrupt. The damage may have happened in transit.
const ATTEMPTS_MAX: u32 = 3;
/// After this many failures in a row, no more requests are sent. In an outage, each would wait for its deadline.
const FAILURES_MAX: u32 = 100;

pub(super) struct Reads<'a> {
    pub(super) store: &'a Store,
    pub(super) depth: Depth,
    observe: &'a dyn Fn(Progress),
    progress: Cell<Progress>,
    failure_count: Cell<u32>,
}

impl<'a> Reads<'a> {
    pub(super) fn new(store: &'a Store, depth: Depth, observe: &'a dyn Fn(Progress)) -> Self {
        Self { store, depth, observe, progress: Cell::default(), failure_count: Cell::new(0) }
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.get()
    }

    pub(super) fn advance(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.get();
        change(&mut progress);
        self.progress.set(progress);
        (self.observe)(progress);
    }

    /// Downloads and decodes an object, or a range of it.
    pub(super) async fn get<T>(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        decode: impl Fn(&str, &[u8]) -> Result<T, RemoteError>,
    ) -> Result<T, Problem> {
        let mut attempt = 1;
        loop {
            match self.request(key, range.clone()).await.and_then(|bytes| decode(key, &bytes)) {
                Err(RemoteError::Corrupt { .. }) if attempt < ATTEMPTS_MAX => attempt += 1,
                result => return result.map_err(|error| Problem::of(key, &error)),
            }
        }
    }

    async fn request(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, RemoteError> {
        if FAILURES_MAX <= self.failure_count.get() {
            let cause = format!("it was skipped, because {FAILURES_MAX} reads in a row had failed");
            return Err(BucketError::new(BucketErrorKind::Failed, cause).into());
        }
        let result = self.store.get(key, range).await;
        let has_failed = result.as_ref().is_err_and(|error| error.kind == BucketErrorKind::Failed);
        self.failure_count.update(|count| if has_failed { count + 1 } else { 0 });
        (self.observe)(self.progress.get());
        Ok(result?)
    }
}
