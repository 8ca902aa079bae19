//! A bucket on S3, Google Cloud Storage or Azure Blob Storage.

mod errors;
mod providers;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::{BucketErrorKind, Listed, PutMode};
use futures_util::{StreamExt as _, stream};
use object_store::ObjectStore;
use object_store::path::Path;

use crate::backend::{Backend, get_options, path, put_options};
use crate::deadline::Deadline;
use crate::failure::Failure;
use crate::http::Endpoint;
use crate::location::Provider;
use crate::variables::Variables;
use errors::Explainer;
use providers::Service;

/// How many keys are deleted together. It is the most that one S3 request takes.
const DELETE_BATCH_KEYS_MAX: usize = 1_000;

pub(crate) struct Cloud {
    service: Service,
    /// Empty, or with a trailing slash.
    prefix: String,
    explainer: Explainer,
}

impl Cloud {
    /// `path` has a slash before each part.
    pub(crate) fn new(
        provider: Provider,
        bucket: &str,
        path: &str,
        variables: &Variables,
    ) -> Result<Self, String> {
        let endpoint = Endpoint::find(provider, variables)?;
        let explainer = Explainer::new(provider, bucket, endpoint.as_ref(), variables);
        let service = Service::new(provider, bucket, endpoint.as_ref(), variables, &explainer)?;
        let prefix = path.strip_prefix('/').map(|path| format!("{path}/")).unwrap_or_default();
        Ok(Self { service, prefix, explainer })
    }

    fn path(&self, key: &str) -> Result<Path, Failure> {
        path(&format!("{}{key}", self.prefix))
    }

    /// The store, once it has credentials. A failure to get them must not be blamed on the bucket, and is not cached.
    async fn store(&self) -> Result<&dyn ObjectStore, Failure> {
        if let Some(refresh) = &self.service.refresh_credentials {
            refresh().await.map_err(|error| self.explainer.credentials(&error))?;
        }
        Ok(&*self.service.store)
    }
}

impl Backend for Cloud {
    const IS_CANCELLABLE: bool = true;
    const READS_MAX: usize = 32;

    fn timeout_remedy(&self) -> String {
        self.explainer.connection_remedy()
    }

    async fn put(&self, key: &str, bytes: Bytes, mode: PutMode) -> Result<(), Failure> {
        let result = self.store().await?.put_opts(&self.path(key)?, bytes.into(), put_options(mode)).await;
        result.map(drop).map_err(|error| match mode {
            PutMode::Overwrite => self.explainer.request(&error),
            PutMode::Create => self.explainer.create(&error),
        })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>, deadline: &Deadline) -> Result<Bytes, Failure> {
        let is_range = range.is_some();
        let response = match self.store().await?.get_opts(&self.path(key)?, get_options(range)).await {
            Ok(response) => response,
            Err(error) if is_range && errors::is_beyond_end(&error) => return Ok(Bytes::new()),
            Err(error) => return Err(self.explainer.object(&error)),
        };
        let size_bytes = response.range.end.saturating_sub(response.range.start);
        deadline.allow_bytes(size_bytes);
        // The library would abort on an absurd size, and a small result would keep the connection's large buffer alive.
        let (size, mut body) = (usize::try_from(size_bytes).unwrap_or(usize::MAX), Vec::new());
        body.try_reserve_exact(size)
            .map_err(|_| Failure::new(format!("its {size} bytes do not fit in memory")))?;
        let wrong_size = || Failure::new(format!("the response does not have the announced {size} bytes"));
        let mut chunks = response.into_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| self.explainer.request(&error))?;
            if size - body.len() < chunk.len() {
                return Err(wrong_size());
            }
            body.extend_from_slice(&chunk);
        }
        if body.len() == size { Ok(body.into()) } else { Err(wrong_size()) }
    }

    async fn list(&self, prefix: &str, deadline: &Arc<Deadline>) -> Result<Vec<Listed>, Failure> {
        let mut objects = self.store().await?.list(Some(&self.path(prefix)?));
        let mut listed = Vec::new();
        while let Some(object) = objects.next().await {
            let object = object.map_err(|error| self.explainer.request(&error))?;
            deadline.renew();
            // Consoles create an empty object for a folder, which the library lists without its trailing slash.
            let key =
                object.location.as_ref().strip_prefix(&self.prefix).filter(|key| key.starts_with(prefix));
            listed.extend(key.map(|key| Listed { key: key.to_owned(), size_bytes: object.size }));
        }
        Ok(listed)
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let listing = self.store().await?.list_with_delimiter(Some(&self.path(prefix)?)).await;
        let found = listing.map_err(|error| self.explainer.request(&error))?.common_prefixes;
        Ok(found
            .iter()
            .filter_map(|path| Some(format!("{}/", path.as_ref().strip_prefix(&self.prefix)?)))
            .collect())
    }

    async fn delete(&self, keys: &[String], deadline: &Deadline) -> Result<(), Failure> {
        for batch in keys.chunks(DELETE_BATCH_KEYS_MAX) {
            let paths = batch.iter().map(|key| self.path(key).map(Ok)).collect::<Result<Vec<_>, _>>()?;
            let mut results = self.store().await?.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                match result.map_err(|error| self.explainer.object(&error)) {
                    Err(failure) if failure.kind != BucketErrorKind::NotFound => return Err(failure),
                    Ok(_) | Err(_) => deadline.renew(),
                }
            }
        }
        Ok(())
    }
}
