//! A bucket in a directory, which all nodes share.
//!
//! Only the probe creates the directory. If it is missing later, as when its file system is not mounted, operations fail:
//! it must neither seem empty nor receive objects that the real one lacks.

mod root;
mod walk;
mod write;

use std::error::Error;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Once};

use bytes::Bytes;
use chronik_remote::{Listed, PutMode, checkpoint, keys};
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use crate::Caller;
use crate::backend::{Backend, get_options, path};
use crate::deadline::Deadline;
use crate::failure::{Failure, Transience, chain, root_cause, sanitize};
use root::Root;

pub(crate) struct Directory {
    root: Arc<Root>,
    caller: Caller,
    sweep: Once,
}

impl Directory {
    pub(crate) fn new(root: &Path, caller: Caller) -> Self {
        Self { root: Arc::new(Root::new(root)), caller, sweep: Once::new() }
    }

    /// Runs a function on the root, if that exists, on a thread that may block.
    async fn with_root<T: Send + 'static>(
        &self,
        function: impl FnOnce(&Root, &File) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let root = Arc::clone(&self.root);
        let task = tokio::task::spawn_blocking(move || root.with(|directory| function(&root, directory)));
        task.await.map_err(|error| explain(&error))?
    }

    async fn store(&self) -> Result<LocalFileSystem, Failure> {
        let store = self.with_root(|root, _| {
            LocalFileSystem::new_with_prefix(&root.path).map_err(|error| explain(&error))
        });
        Ok(store.await?.with_fsync(true).with_automatic_cleanup(true))
    }

    /// Tells a missing object from a root that was missing during the read.
    async fn confirm_missing(&self, key: &str) -> Failure {
        let key = key.to_owned();
        match self.with_root(move |root, _| Ok(root.path.join(key).is_file())).await {
            Ok(false) => Failure::not_found(),
            Ok(true) => explain(&io::Error::from(io::ErrorKind::NotFound)),
            Err(failure) => failure,
        }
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
                        drop(walk::walk(&root.path, prefix, true, &mut |_, _| Ok(())));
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
    let transience = if kind == Some(NotFound) { Transience::Brief } else { Transience::Permanent };
    Failure { transience, ..Failure::new(format!("{}; {remedy}", sanitize(&root_cause(error), &[]))) }
}

impl Backend for Directory {
    const IS_CANCELLABLE: bool = false;

    fn reads_max(writes_max: usize) -> usize {
        writes_max
    }

    fn timeout_remedy(&self) -> String {
        "check the directory's file system".to_owned()
    }

    async fn put(&self, key: &str, bytes: Bytes, mode: PutMode) -> Result<(), Failure> {
        self.sweep_once();
        let key = path(key)?.to_string();
        self.with_root(move |root, directory| {
            if key.starts_with(keys::DATA) || key.starts_with(checkpoint::PREFIX) {
                root.check_owned(directory)?;
            }
            let is_written = write::write(directory, &key, &bytes, mode).map_err(|error| explain(&error))?;
            is_written.then_some(()).ok_or_else(Failure::exists)
        })
        .await
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>, deadline: &Deadline) -> Result<Bytes, Failure> {
        // The library rejects a range that starts at the end of the file, so the range is applied here.
        let mut file = match self.store().await?.get_opts(&path(key)?, get_options(None)).await {
            Ok(file) => file,
            Err(object_store::Error::NotFound { .. }) => return Err(self.confirm_missing(key).await),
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
        let sweeps = self.caller != Caller::Command;
        self.with_root(move |root, _| {
            let mut listed = Vec::new();
            let walked = walk::walk(&root.path, &prefix, sweeps, &mut |key, file| {
                deadline.renew();
                listed.push(Listed { key, size_bytes: file.metadata()?.len() });
                Ok(())
            });
            walked.map(|()| listed).map_err(|error| explain(&error))
        })
        .await
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        path(prefix)?;
        let prefix = prefix.to_owned();
        self.with_root(move |root, _| {
            walk::subdirectories(&root.path, &prefix).map_err(|error| explain(&error))
        })
        .await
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
