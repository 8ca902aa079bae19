//! The requests and the progress of a verification.

use std::cell::Cell;
use std::ops::Range;

use super::{Depth, Problem, Progress};
use crate::audit::read_checked;
use crate::bucket::{BucketError, BucketErrorKind, Store};
use crate::error::RemoteError;
use crate::manifest::ObjectEntry;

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

    /// Counts a data object that has passed.
    pub(super) fn count(&self, entry: &ObjectEntry) {
        self.advance(|progress| {
            progress.object_count += 1;
            progress.done_bytes = progress.done_bytes.saturating_add(entry.span.size_bytes);
        });
    }

    /// Downloads and decodes an object, or a range of it.
    pub(super) async fn get<T>(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        decode: impl Fn(&str, &[u8]) -> Result<T, RemoteError>,
    ) -> Result<T, Problem> {
        self.request(read_checked(self.store, key, range, decode))
            .await
            .map_err(|error| Problem::of(key, &error))
    }

    /// Runs reads that have not started yet, unless the bucket keeps failing.
    pub(super) async fn request<T>(
        &self,
        reads: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        if FAILURES_MAX <= self.failure_count.get() {
            let cause = format!("it was skipped, because {FAILURES_MAX} reads in a row had failed");
            return Err(BucketError::new(BucketErrorKind::Failed, cause).into());
        }
        let result = reads.await;
        let has_failed = result.as_ref().is_err_and(|error| !error.is_unusable());
        self.failure_count.update(|count| if has_failed { count + 1 } else { 0 });
        (self.observe)(self.progress.get());
        result
    }
}
