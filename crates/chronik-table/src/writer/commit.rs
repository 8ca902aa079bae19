//! The commit protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::PutMode;

use super::expiry::Expiry;
use crate::change::{Attempt, TableFile};
use crate::context::Context;
use crate::error::TableError;
use crate::format::{Manifest, Metadata, metadata_name};
use crate::versions;

pub(super) const HINT: &str = "metadata/version-hint.text";

/// A table during one step.
pub(super) struct Table {
    pub(super) context: Context,
    pub(super) expiry: Expiry,
    /// The last version that a listing has shown to be the newest.
    pub(super) metadata: Arc<Metadata>,
    /// The manifests of its current snapshot.
    pub(super) manifests: Vec<Manifest>,
    /// The live files of the manifests that were read or written.
    pub(super) files: BTreeMap<String, Vec<TableFile>>,
    /// The versions that the last commit has listed.
    pub(super) listed: Vec<u64>,
    pub(super) hint: Option<u64>,
}

/// The next version of a table.
pub(super) struct Draft {
    pub(super) attempt: Attempt,
    pub(super) metadata: Metadata,
    pub(super) manifests: Vec<Manifest>,
    /// The parent of its snapshot.
    pub(super) parent_id: Option<u64>,
}

impl Table {
    pub(super) fn new(context: Context, expiry: Expiry, metadata: Metadata) -> Self {
        Self {
            context,
            expiry,
            metadata: Arc::new(metadata),
            manifests: Vec::new(),
            files: BTreeMap::new(),
            listed: Vec::new(),
            hint: None,
        }
    }

    pub(super) fn version(&self) -> u64 {
        self.metadata.state.version
    }

    pub(super) fn wall_ms(&self) -> i64 {
        self.context.host.now().wall.get()
    }

    pub(super) fn attempt(&self) -> Attempt {
        Attempt::new(self.version() + 1, self.context.host.random())
    }

    /// Begins a version without changes. It has the current time, so write its Parquet files first.
    pub(super) async fn draft(&self, attempt: Attempt) -> Draft {
        let (former, expiry, now_ms) = (Arc::clone(&self.metadata), self.expiry, self.wall_ms());
        let mut metadata = self.context.executor.offload(move || expiry.supersede(&former, now_ms)).await;
        (metadata.state.version, metadata.state.nonce) = (attempt.version, attempt.nonce);
        let parent_id = metadata.snapshots.last().map(|it| it.snapshot_id);
        Draft { attempt, metadata, manifests: self.manifests.clone(), parent_id }
    }

    pub(super) async fn commit(&mut self, draft: Draft) -> Result<(), TableError> {
        let (mut metadata, expiry, now_ms) = (draft.metadata, self.expiry, self.wall_ms());
        let encode = move || {
            expiry.apply(&mut metadata, now_ms);
            (metadata.encode(), Arc::new(metadata))
        };
        let (json, metadata) = self.context.executor.offload(encode).await;
        self.listed = create_version(&self.context, draft.attempt.version, json?).await?;
        (self.metadata, self.manifests) = (metadata, draft.manifests);
        self.files.retain(|name, _| self.manifests.iter().any(|it| it.name == *name));
        self.update_hint().await
    }

    /// Commits a version without a new snapshot.
    pub(super) async fn commit_empty(&mut self) -> Result<(), TableError> {
        self.commit(self.draft(self.attempt()).await).await
    }

    pub(super) async fn update_hint(&mut self) -> Result<(), TableError> {
        if self.hint != Some(self.version()) {
            let place = &self.context.place;
            may_write(&self.context)?;
            place.store.put(&place.key(HINT), self.version().to_string().into(), PutMode::Overwrite).await?;
            self.hint = Some(self.version());
        }
        Ok(())
    }
}

pub(super) async fn read_hint(context: &Context) -> Result<Option<u64>, TableError> {
    Ok(versions::get(&context.place, HINT).await?.and_then(|it| str::from_utf8(&it).ok()?.parse().ok()))
}

/// Creates the newest version, and returns all versions. After an error, it may exist or appear later.
pub(super) async fn create_version(
    context: &Context,
    number: u64,
    json: Bytes,
) -> Result<Vec<u64>, TableError> {
    let (place, name) = (&context.place, metadata_name(number));
    may_write(context)?;
    if let Err(error) = place.store.put(&place.key(&name), json.clone(), PutMode::Create).await {
        // The bucket's client repeats requests, so even an existing file can be this one. The nonce distinguishes them.
        if versions::get(place, &name).await?.ok_or(error)? != json {
            return Err(TableError::Conflict(number));
        }
    }
    // The PUT also succeeds if another writer has created and deleted this version.
    confirm(context, number).await
}

/// Lists the versions, and fails unless this one is the newest.
pub(super) async fn confirm(context: &Context, number: u64) -> Result<Vec<u64>, TableError> {
    let numbers = versions::numbers(&context.place).await?;
    match numbers.last() {
        Some(&newest) if newest == number => Ok(numbers),
        Some(&newest) if newest > number => Err(TableError::Conflict(newest)),
        _ => Err(vanished(number)),
    }
}

pub(super) fn may_write(context: &Context) -> Result<(), TableError> {
    context.host.may_write().map_err(TableError::Held)
}

pub(super) fn vanished(number: u64) -> TableError {
    TableError::Paused(format!(
        "version {number} of the table is missing; restore its `metadata` directory from a copy of the bucket, or run \
         `chronik table rebuild`"
    ))
}
