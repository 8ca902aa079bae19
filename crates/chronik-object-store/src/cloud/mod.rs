//! A bucket on S3, Google Cloud Storage or Azure Blob Storage.

mod checksum;
mod errors;
mod providers;
mod response;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::{BucketErrorKind, Listed, PutMode};
use futures_util::{StreamExt as _, stream};
use object_store::path::Path;
use object_store::{Error, GetResult, ObjectStore};

use crate::Caller;
use crate::backend::{Backend, get_options, path, put_options};
use crate::deadline::Deadline;
use crate::failure::Failure;
use crate::http::Endpoint;
use crate::location::Provider;
use crate::settings::{CleanCopy, ProfileKeys};
use crate::variables::Variables;
use errors::Explainer;
use providers::Service;
use response::{Response, is_connection_error};

/// How many keys are deleted together. It is the most that one S3 request takes.
const DELETE_BATCH_KEYS_MAX: usize = 1_000;

pub(crate) struct Cloud {
    service: Service,
    /// Empty, or with a trailing slash.
    prefix: String,
    explainer: Explainer,
    copies: Vec<CleanCopy>,
}

impl Cloud {
    /// `path` has a slash before each part.
    pub(crate) fn new(
        provider: Provider,
        (bucket, path): (&str, &str),
        variables: &Variables,
        copies: Vec<CleanCopy>,
        profile_keys: Option<Arc<ProfileKeys>>,
        warnings: &[String],
        caller: Caller,
    ) -> Result<Self, String> {
        let endpoint = Endpoint::find(provider, variables)?;
        let explainer =
            Explainer::new(provider, bucket, endpoint.as_ref(), variables, profile_keys.as_deref(), warnings);
        let service =
            Service::new(provider, bucket, endpoint.as_ref(), variables, profile_keys, &explainer, caller)?;
        let prefix = path.strip_prefix('/').map_or_default(|path| format!("{path}/"));
        Ok(Self { service, prefix, explainer, copies })
    }

    fn path(&self, key: &str) -> Result<Path, Failure> {
        path(&format!("{}{key}", self.prefix))
    }

    /// The store, once it has credentials. A failure to get them must not be blamed on the bucket, and is not cached.
    async fn store(&self) -> Result<&dyn ObjectStore, Failure> {
        for copy in &self.copies {
            // The last token serves while its file is being replaced.
            drop(copy.update());
        }
        if let Some(refresh) = &self.service.refresh_credentials {
            refresh().await.map_err(|error| self.explainer.credentials(&error))?;
        }
        Ok(&*self.service.store)
    }

    async fn read_body(&self, response: GetResult, deadline: &Deadline) -> Result<Bytes, Failure> {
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

    /// A 404 without the code for a missing object may be about the bucket, or come from a proxy. A listing then fails too.
    async fn explain_read(&self, store: &dyn ObjectStore, path: &Path, error: &Error) -> Failure {
        let failure = self.explainer.object(error);
        if failure.kind == BucketErrorKind::NotFound
            && !Response::of(error).is_some_and(|response| response.has_code(&["BlobNotFound", "NoSuchKey"]))
            && let Err(error) = store.list_with_delimiter(Some(path)).await
        {
            return self.explainer.request(&error);
        }
        failure
    }
}

impl Backend for Cloud {
    const IS_CANCELLABLE: bool = true;

    /// Read-ahead grows with the memory too, to two downloads for each write, and must leave some for other reads.
    fn reads_max(writes_max: usize) -> usize {
        (3 * writes_max).max(32)
    }

    fn timeout_remedy(&self) -> String {
        self.explainer.connection_remedy()
    }

    async fn put(&self, key: &str, bytes: Bytes, mode: PutMode) -> Result<(), Failure> {
        let (store, path) = (self.store().await?, self.path(key)?);
        let result = match &self.service.checksum {
            Some(checksum) => checksum.put(store, &path, bytes, mode).await,
            None => store.put_opts(&path, bytes.into(), put_options(mode)).await,
        };
        result.map(drop).map_err(|error| match mode {
            PutMode::Overwrite => self.explainer.request(&error),
            PutMode::Create => self.explainer.create(&error),
        })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>, deadline: &Deadline) -> Result<Bytes, Failure> {
        let (store, path) = (self.store().await?, self.path(key)?);
        let error = match store.get_opts(&path, get_options(range.clone())).await {
            Ok(response) => return self.read_body(response, deadline).await,
            Err(error) => error,
        };
        match (range, Response::of(&error)) {
            (Some(_), Some(response)) if response.status == 416 => return Ok(Bytes::new()),
            // Some servers ignore a range that exceeds the object, and the library rejects their response.
            (Some(range), None) if !is_connection_error(&error) => {
                if let Ok(whole) = store.get_opts(&path, get_options(None)).await
                    && whole.meta.size <= range.end
                {
                    let bytes = self.read_body(whole, deadline).await?;
                    return Ok(
                        bytes.slice(usize::try_from(range.start).unwrap_or(usize::MAX).min(bytes.len())..)
                    );
                }
            }
            _ => {}
        }
        Err(self.explain_read(store, &path, &error).await)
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
