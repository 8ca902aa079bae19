//! Finds out whether an S3 bucket needs a checksum with each write.
//!
//! A bucket with Object Lock refuses writes without one. Some other servers refuse writes with one, and hashing costs CPU.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use chronik_remote::PutMode;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, PutResult, Result};

use super::response::{Response, is_connection_error};
use crate::backend::put_options;

/// Writes with or without a checksum, whichever the server accepts.
pub(super) struct ChecksumSwitch {
    builder: AmazonS3Builder,
    /// The client that sends checksums. Most buckets never need it.
    client: OnceLock<Option<AmazonS3>>,
    is_on: AtomicBool,
    has_written: AtomicBool,
}

impl ChecksumSwitch {
    pub(super) fn new(builder: AmazonS3Builder) -> Self {
        let builder = builder.with_checksum_algorithm(Checksum::SHA256);
        Self { builder, client: OnceLock::new(), is_on: false.into(), has_written: false.into() }
    }

    /// `plain` is the client that sends no checksums.
    pub(super) async fn put(
        &self,
        plain: &dyn ObjectStore,
        path: &Path,
        bytes: Bytes,
        mode: PutMode,
    ) -> Result<PutResult> {
        let put = |is_on: bool| {
            let client = is_on.then(|| self.client.get_or_init(|| self.builder.clone().build().ok()));
            let store = client.and_then(Option::as_ref).map_or(plain, |client| client as &dyn ObjectStore);
            store.put_opts(path, bytes.clone().into(), put_options(mode))
        };
        let is_on = self.is_on.load(Relaxed);
        let mut result = put(is_on).await;
        let response = result.as_ref().err().and_then(Response::of);
        // Servers refuse an unknown header with various statuses.
        if response.is_some_and(|it| it.status == 400 || is_on && matches!(it.status, 403 | 501)) {
            let other = put(!is_on).await;
            let response = other.as_ref().err().and_then(Response::of);
            if response.is_none_or(|it| !matches!(it.status, 400 | 501)) {
                self.is_on.store(!is_on, Relaxed);
                result = other;
            }
        } else if result.as_ref().is_err_and(is_connection_error) && !self.has_written.load(Relaxed) {
            // A server may refuse a large write by closing the connection.
            self.is_on.store(!is_on, Relaxed);
        }
        self.has_written.fetch_or(result.is_ok(), Relaxed);
        result
    }
}
