//! Reads the files of snapshots, and writes new snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::PutMode;
use futures_util::future::try_join_all;

use super::commit::{Draft, Table};
use crate::change::{Change, Content, TableFile};
use crate::context::Context;
use crate::error::TableError;
use crate::format::{self, Manifest, ManifestEntry, ManifestWriter, Snapshot, SnapshotSummary, Status};
use crate::versions;

/// The number of manifests that are read or written at a time.
pub(super) const REQUESTS_MAX: usize = 4;
/// A manifest with at most this many files is merged into the next one.
const SMALL_FILES_MAX: u64 = 16;
/// Larger integers change in some JSON parsers.
const SNAPSHOT_ID_MAX: u64 = (1 << 53) - 1;

async fn read<T: Send + 'static>(
    context: &Context,
    name: &str,
    parse: fn(&str, &[u8]) -> Result<T, TableError>,
) -> Result<T, TableError> {
    let bytes = versions::get(&context.place, name)
        .await?
        .ok_or_else(|| format::unreadable(name, "it does not exist"))?;
    let name = name.to_owned();
    context.executor.offload(move || parse(&name, &bytes)).await
}

pub(super) async fn read_list(
    context: &Context,
    snapshot: Option<&Snapshot>,
) -> Result<Vec<Manifest>, TableError> {
    let Some(snapshot) = snapshot else { return Ok(Vec::new()) };
    read(context, format::name_of(&snapshot.manifest_list), format::parse_manifest_list).await
}

/// Reads the live files of each manifest, concurrently.
pub(super) async fn read_files(
    context: &Context,
    manifests: &[Manifest],
) -> Result<Vec<Vec<TableFile>>, TableError> {
    let parse = |name: &str, bytes: &[u8]| {
        Ok(format::parse_entries(name, bytes)?.into_iter().map(|it| it.file).collect())
    };
    try_join_all(manifests.iter().map(|it| read(context, &it.name, parse))).await
}

impl Table {
    /// The live files of the selected manifests. Only these files can be removed.
    pub(super) async fn live_files(
        &mut self,
        select: impl Fn(&Manifest) -> bool,
    ) -> Result<Vec<TableFile>, TableError> {
        let unread: Vec<_> = self
            .manifests
            .iter()
            .filter(|it| select(it) && !self.files.contains_key(&it.name))
            .cloned()
            .collect();
        for manifests in unread.chunks(REQUESTS_MAX) {
            let files = read_files(&self.context, manifests).await?;
            self.files.extend(manifests.iter().map(|it| it.name.clone()).zip(files));
        }
        Ok(self
            .manifests
            .iter()
            .filter(|it| select(it))
            .filter_map(|it| self.files.get(&it.name))
            .flatten()
            .cloned()
            .collect())
    }

    /// Commits a draft with a new snapshot.
    pub(super) async fn commit_snapshot(
        &mut self,
        draft: Draft,
        operation: &str,
        mut change: Change,
    ) -> Result<(), TableError> {
        let Context { place, executor, .. } = &self.context;
        let put =
            |(name, bytes): (String, Bytes)| place.store.put(&place.key(&name), bytes, PutMode::Overwrite);
        let summary = summarize(&draft, operation, &change);
        let removed: Arc<BTreeSet<_>> = Arc::new(change.removed.into_iter().map(|it| it.name).collect());
        let is_changed = |it: &Manifest| {
            self.files.get(&it.name).is_some_and(|files| files.iter().any(|it| removed.contains(&it.name)))
        };
        let (snapshot_id, sequence_number) =
            (draft.attempt.nonce % SNAPSHOT_ID_MAX + 1, draft.attempt.version);
        let mut builder =
            Box::new(Builder { draft, snapshot_id, open: None, files: Vec::new(), unwritten: Vec::new() });
        for content in [Content::Data, Content::Deletes] {
            let added: Vec<_> = change.added.extract_if(.., |it| it.file.content == content).collect();
            for manifest in take_rewritten(&mut builder.draft.manifests, content, added.len(), is_changed) {
                let (entries, removed) = (
                    read(&self.context, &manifest.name, format::parse_manifest).await?,
                    Arc::clone(&removed),
                );
                let copy = move || {
                    for mut it in entries.into_iter().filter(|it| it.status != Status::Deleted) {
                        it.status = Status::Existing;
                        if removed.contains(&it.entry.file.name) {
                            (it.status, it.snapshot_id) = (Status::Deleted, snapshot_id);
                        }
                        builder.push(it);
                    }
                    builder
                };
                builder = executor.offload(copy).await;
                if builder.unwritten.len() >= REQUESTS_MAX {
                    try_join_all(builder.unwritten.drain(..).map(put)).await?;
                }
            }
            let add = move || {
                for entry in added {
                    builder.push(ManifestEntry {
                        status: Status::Added,
                        snapshot_id,
                        sequence_number,
                        entry,
                    });
                }
                builder.end_manifest();
                builder
            };
            builder = executor.offload(add).await;
        }
        builder.end_snapshot(summary);
        try_join_all(builder.unwritten.into_iter().map(put)).await?;
        self.files.extend(builder.files);
        self.commit(builder.draft).await
    }
}

/// Takes the changed manifests, and those that are not much larger than the new one, oldest first. The sizes of the
/// others then at least double, so few are not full, and an entry is rarely copied.
fn take_rewritten(
    manifests: &mut Vec<Manifest>,
    content: Content,
    added_count: usize,
    is_changed: impl Fn(&Manifest) -> bool,
) -> Vec<Manifest> {
    manifests.retain(|it| it.content != content || it.live_count() > 0);
    let mut taken: Vec<_> = manifests.extract_if(.., |it| it.content == content && is_changed(it)).collect();
    loop {
        let count = taken.iter().map(Manifest::live_count).sum::<u64>() + added_count as u64;
        let fits = |it: &Manifest| {
            it.content == content && !it.is_full() && it.live_count() <= SMALL_FILES_MAX.max(2 * count)
        };
        let Some(index) = manifests.iter().position(fits).filter(|_| count > 0) else { break };
        taken.push(manifests.remove(index));
    }
    taken.sort_by_key(|it| it.min_sequence_number);
    taken
}

/// Adds manifests and a snapshot to a draft.
struct Builder {
    draft: Draft,
    snapshot_id: u64,
    open: Option<(ManifestWriter, Vec<TableFile>)>,
    /// The live files of the new manifests.
    files: Vec<(String, Vec<TableFile>)>,
    unwritten: Vec<(String, Bytes)>,
}

impl Builder {
    fn push(&mut self, record: ManifestEntry) {
        let begin =
            || ManifestWriter::new(record.entry.file.content, self.snapshot_id, self.draft.attempt.version);
        let (writer, files) = self.open.get_or_insert_with(|| (begin(), Vec::new()));
        writer.push(&self.draft.metadata, &record);
        files.extend((record.status != Status::Deleted).then_some(record.entry.file));
        if writer.is_at_limit() {
            self.end_manifest();
        }
    }

    fn end_manifest(&mut self) {
        let Some((writer, files)) = self.open.take() else { return };
        let (manifest, bytes) = writer.finish(&self.draft.metadata, &mut self.draft.attempt);
        self.unwritten.push((manifest.name.clone(), bytes));
        self.files.push((manifest.name.clone(), files));
        self.draft.manifests.push(manifest);
    }

    fn end_snapshot(&mut self, summary: SnapshotSummary) {
        let Draft { attempt, metadata, manifests, parent_id } = &mut self.draft;
        let name = attempt.name("manifests", "-list.avro");
        let snapshot = Snapshot {
            sequence_number: attempt.version,
            snapshot_id: self.snapshot_id,
            parent_snapshot_id: *parent_id,
            timestamp_ms: metadata.updated_ms,
            summary,
            manifest_list: format!("{}/{name}", metadata.location),
            schema_id: metadata.columns.schema_id,
        };
        self.unwritten.push((name, format::encode_manifest_list(metadata, &snapshot, manifests)));
        metadata.snapshots.push(snapshot);
        if metadata.counter("total-delete-files") > 0 {
            metadata.state.deletes_since_ms.get_or_insert(metadata.updated_ms);
        } else {
            (metadata.state.deletes_since_ms, metadata.state.purge) = (None, None);
        }
    }
}

fn summarize(draft: &Draft, operation: &str, change: &Change) -> SnapshotSummary {
    let mut summary = BTreeMap::from([
        ("operation".into(), operation.into()),
        ("total-equality-deletes".into(), "0".into()),
    ]);
    let mut count = |name: &str, verb: &str, measure: fn(&TableFile) -> u64| {
        let added = change.added.iter().map(|it| measure(&it.file)).fold(0, u64::saturating_add);
        let removed = change.removed.iter().map(measure).fold(0, u64::saturating_add);
        let former =
            if draft.manifests.is_empty() { 0 } else { draft.metadata.counter(&format!("total-{name}")) };
        let changes = [("added", added), (verb, removed)].into_iter().filter(|it| it.1 > 0);
        let counters = changes.chain([("total", former.saturating_add(added).saturating_sub(removed))]);
        summary.extend(counters.map(|(prefix, value)| (format!("{prefix}-{name}"), value.to_string())));
    };
    count("data-files", "deleted", |it| u64::from(it.content == Content::Data));
    count("records", "deleted", |it| u64::from(it.content == Content::Data) * it.row_count);
    count("delete-files", "removed", |it| u64::from(it.content == Content::Deletes));
    count("position-deletes", "removed", |it| u64::from(it.content == Content::Deletes) * it.row_count);
    count("files-size", "removed", |it| it.size_bytes);
    SnapshotSummary::new(&summary)
}
