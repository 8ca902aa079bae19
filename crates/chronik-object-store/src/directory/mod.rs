//! A bucket in a directory, which all nodes share.
//!
//! Only the probe creates the directory. If it is missing later, as when its file system is not mounted, operations fail:
//! it must neither seem empty nor receive objects that the real one lacks.

mod walk;

use std::error::Error;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Once};

use bytes::Bytes;
use chronik_remote::{Listed, PutMode};
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use crate::backend::{Backend, get_options, path, put_options};
use crate::deadline::Deadline;
use crate::failure::{Failure, chain, root_cause, sanitize};

pub(crate) struct Directory {
    root: Arc<Path>,
    sweep: Once,
}

impl Directory {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.into(), sweep: Once::new() }
    }

    /// Runs a function on the root, if that exists, on a thread that may block.
    async fn with_root<T: Send + 'static>(
        &self,
        function: impl FnOnce(&Path) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let root = Arc::clone(&self.root);
        let task = tokio::task::spawn_blocking(move || match root.metadata() {
            Ok(metadata) if metadata.is_dir() => function(&root),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(explain(&error)),
            Ok(_) | Err(_) => Err(Failure::new("the directory does not exist; mount it, or correct the URL")),
        });
        task.await.map_err(|error| explain(&error))?
    }

    async fn store(&self) -> Result<LocalFileSystem, Failure> {
        let store =
            self.with_root(|root| LocalFileSystem::new_with_prefix(root).map_err(|error| explain(&error)));
        Ok(store.await?.with_fsync(true).with_automatic_cleanup(true))
    }

    /// Removes the staging files of this node's previous process, once they are old enough. Listings remove any others.
    fn sweep_once(&self) {
        self.sweep.call_once(|| {
            let root = Arc::clone(&self.root);
            tokio::spawn(async move {
                tokio::time::sleep(walk::ABANDONED_AFTER).await;
                tokio::task::spawn_blocking(move || {
                    for prefix in walk::OWN_PREFIXES {
                        // Operations report a failing directory.
                        drop(walk::walk(&root, prefix, &mut |_, _| Ok(())));
                    }
                });
            });
        });
    }
}

/// Explains an error of the file system.
pub(crate) fn explain(error: &(dyn Error + 'static)) -> Failure {
    use io::ErrorKind::{NotFound, QuotaExceeded, StorageFull};
    let kind = chain(error).find_map(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind);
    let remedy = if matches!(kind, Some(StorageFull | QuotaExceeded)) {
        "free or add disk space"
    } else {
        "check that the directory is mounted, and that this user may read and write it"
    };
    // A deletion removes empty directories, possibly one that a write has just created.
    let is_transient = kind == Some(NotFound);
    Failure { is_transient, ..Failure::new(format!("{}; {remedy}", sanitize(&root_cause(error), &[]))) }
}

impl Backend for Directory {
    const IS_CANCELLABLE: bool = false;
    const READS_MAX: usize = 8;

    fn timeout_remedy(&self) -> String {
        "check the directory's file system".to_owned()
    }

    async fn put(&self, key: &str, bytes: Bytes, mode: PutMode) -> Result<(), Failure> {
        self.sweep_once();
        match self.store().await?.put_opts(&path(key)?, bytes.into(), put_options(mode)).await {
            Ok(_) => Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) if mode == PutMode::Create => {
                Err(Failure::exists())
            }
            Err(error) => Err(explain(&error)),
        }
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>, deadline: &Deadline) -> Result<Bytes, Failure> {
        // The library rejects a range that starts at the end of the file, so the range is applied here.
        let mut file = match self.store().await?.get_opts(&path(key)?, get_options(None)).await {
            Ok(file) => file,
            Err(object_store::Error::NotFound { .. }) => return Err(Failure::not_found()),
            Err(error) => return Err(explain(&error)),
        };
        if let Some(range) = range {
            file.range = range.start..range.end.min(file.meta.size);
        }
        if file.range.is_empty() {
            return Ok(Bytes::new());
        }
        deadline.allow_bytes(file.range.end - file.range.start);
        file.bytes().await.map_err(|error| explain(&error))
    }

    async fn list(&self, prefix: &str, deadline: &Arc<Deadline>) -> Result<Vec<Listed>, Failure> {
        path(prefix)?;
        let (prefix, deadline) = (prefix.to_owned(), Arc::clone(deadline));
        self.with_root(move |root| {
            let mut listed = Vec::new();
            let walked = walk::walk(root, &prefix, &mut |key, file| {
                deadline.renew();
                listed.push(Listed { key, size_bytes: file.metadata()?.len() });
                Ok(())
            });
            walked.map(|()| listed).map_err(|error| explain(&error))
        })
        .await
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let listing = self.store().await?.list_with_delimiter(Some(&path(prefix)?)).await;
        let found = listing.map_err(|error| explain(&error))?.common_prefixes;
        Ok(found.iter().map(|path| format!("{path}/")).collect())
    }

    async fn delete(&self, keys: &[String], deadline: &Deadline) -> Result<(), Failure> {
        let store = self.store().await?;
        for key in keys {
            match store.delete(&path(key)?).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => deadline.renew(),
                Err(error) => return Err(explain(&error)),
            }
        }
        Ok(())
    }
}
