//! Merges small files, and rewrites those with deleted rows or outdated columns.
//!
//! Each merge lowers the number of outdated files or of deleted rows, or else that of files, so merging ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryStreamExt;

use crate::change::{Attempt, Change, Content, TableFile};
use crate::context::Context;
use crate::data::{self, FileReader, FileWriter};
use crate::deletes;
use crate::error::TableError;
use crate::index::Index;
use crate::rows::Rewrite;

/// This many files of a size class are due. It is also the ratio between the sizes of neighbouring classes.
const FAN_IN: usize = 8;
/// The smallest class ends here. That leaves four classes below a full file, and so at most 28 files that are not due.
const SMALL_BYTES: u64 = 64 << 10;
/// The most files that become one.
const GROUP_FILES_MAX: usize = 64;
/// A snapshot gets no further group once it replaces this many files.
const SNAPSHOT_FILES_MAX: usize = 512;
/// The same for their size.
const SNAPSHOT_BYTES_MAX: u64 = 128 << 20;

/// Writes the files of one `replace` snapshot, as a bounded amount of work. `live` has all data and delete files. With
/// `purges`, a single deleted row is enough to rewrite a file. Returns `None` if nothing is due; it then reads only the
/// delete files that the index lacks.
pub async fn merge(
    context: &Context,
    index: &mut Index,
    attempt: &mut Attempt,
    live: &[TableFile],
    purges: bool,
    pending: Option<&Rewrite>,
) -> Result<Option<Change>, TableError> {
    let mut deleted = BTreeMap::new();
    if live.iter().any(|it| it.content == Content::Deletes) {
        index.update(context, live, |it| it.content == Content::Deletes).await?;
        for (name, count) in live.iter().flat_map(|it| index.targets(it)) {
            *deleted.entry(name.clone()).or_default() += count;
        }
    }
    let (files, limit_bytes) = (live.to_vec(), data::file_bytes(context) as u64);
    let outdated_below = pending.map(|it| it.outdated_below);
    let groups =
        context.executor.offload(move || plan(&files, &deleted, purges, outdated_below, limit_bytes)).await;
    if groups.is_empty() {
        return Ok(None);
    }
    let (mut change, mut size_bytes) = (Change::default(), 0);
    for group in groups {
        size_bytes += group.iter().map(|file| file.size_bytes).sum::<u64>();
        let pending = pending.filter(|_| group[0].schema_id() < outdated_below);
        rewrite(context, index, attempt, group, pending, &mut change).await?;
        if change.removed.len() >= SNAPSHOT_FILES_MAX || size_bytes >= SNAPSHOT_BYTES_MAX {
            break;
        }
    }
    deletes::update(context, index, attempt, live, BTreeMap::new(), &mut change).await?;
    Ok(Some(change))
}

/// Orders files as they were written: by version, then by serial number.
fn age(file: &TableFile) -> (Option<u64>, Option<u64>) {
    let number = |index| file.name.split(['/', '-']).nth(index)?.parse().ok();
    (number(1), number(3))
}

/// The groups of files that are due. The oldest come first, so that none waits forever. Outdated ones come
/// last, because they can be very many.
fn plan(
    live: &[TableFile],
    deleted: &BTreeMap<String, u64>,
    purges: bool,
    outdated_below: Option<i32>,
    limit_bytes: u64,
) -> Vec<Vec<TableFile>> {
    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for file in live.iter().filter(|file| file.content == Content::Data) {
        // Any two files that are not full fit into one.
        let is_full = file.size_bytes > limit_bytes / 2;
        let class = (file.size_bytes / SMALL_BYTES).checked_ilog(FAN_IN as u64);
        // A row without a timestamp would keep the rows of the other files from expiring.
        let key = (is_full, class, file.schema_id(), file.partition, file.max_timestamp_us.is_some());
        classes.entry(key).or_default().push(file);
    }
    let mut groups = Vec::new();
    for ((is_full, _, schema_id, ..), mut files) in classes {
        files.sort_by_cached_key(|file| age(file));
        while !is_full && files.len() >= FAN_IN {
            groups.push(take_group(&mut files, limit_bytes));
        }
        let count_min = |file: &TableFile| if purges { 1 } else { file.row_count.div_ceil(4) };
        files.retain(|file| schema_id < outdated_below || deleted.get(&file.name) >= Some(&count_min(file)));
        while !files.is_empty() {
            groups.push(take_group(&mut files, limit_bytes));
        }
    }
    groups.sort_by_cached_key(|group| (group[0].schema_id() < outdated_below, age(&group[0])));
    groups
}

/// Removes the first file, and the next ones that fit.
fn take_group(files: &mut Vec<&TableFile>, limit_bytes: u64) -> Vec<TableFile> {
    let mut size_bytes = 0;
    let fitting = files.iter().take(GROUP_FILES_MAX).take_while(|file| {
        size_bytes += file.size_bytes;
        size_bytes <= limit_bytes
    });
    let count = fitting.count().max(1);
    files.drain(..count).cloned().collect()
}

/// Replaces a group of files with their rows that are not deleted. With `pending`, those get its columns.
async fn rewrite(
    context: &Context,
    index: &mut Index,
    attempt: &mut Attempt,
    group: Vec<TableFile>,
    pending: Option<&Rewrite>,
    change: &mut Change,
) -> Result<(), TableError> {
    let schema_id = pending.map(|it| it.columns.schema_id).or(group[0].schema_id());
    let kind = (Content::Data, schema_id.unwrap_or_default(), group[0].partition);
    let (file_bytes, group_bytes) = (data::file_bytes(context), data::group_bytes(context));
    // A large file is alone in its group. A node with more memory may have written it.
    let is_split = group[0].size_bytes > file_bytes as u64 || pending.is_some();
    let mut output = None;
    let mut readers = FileReader::open_all(context, group, None);
    while let Some(reader) = readers.try_next().await? {
        let mut skipped = index.deleted_rows(context, &reader.file.name, |_| true).await?;
        let upgrade = pending.map(|it| Arc::new(it.upgrade(reader.fields())));
        let mut parts = reader.parts(context);
        while let Some(part) = parts.try_next().await? {
            let begin = || {
                pending.map_or_else(
                    || FileWriter::like(&reader),
                    |it| FileWriter::new(Arc::clone(&it.columns.fields)),
                )
            };
            let (mut writer, upgrade) = (output.unwrap_or_else(begin), upgrade.clone());
            let job = move || {
                let appended = match upgrade {
                    None => writer.append(&part, &|row| !skipped.contains(row), group_bytes),
                    Some(upgrade) => part.rows(|position, row| {
                        if group_bytes <= writer.buffered_bytes() {
                            writer.end_row_group()?;
                        }
                        if skipped.contains(position) { Ok(()) } else { writer.push(&upgrade.row(&row)) }
                    }),
                };
                appended.map(|()| (Some(writer), skipped))
            };
            (output, skipped) = context.executor.offload(job).await?;
            let full = output.take_if(|writer| is_split && writer.encoded_bytes() >= file_bytes);
            put(context, attempt, full, kind, change).await?;
        }
        change.removed.push(reader.file.clone());
    }
    put(context, attempt, output, kind, change).await
}

async fn put(
    context: &Context,
    attempt: &mut Attempt,
    writer: Option<FileWriter>,
    kind: (Content, i32, Option<i32>),
    change: &mut Change,
) -> Result<(), TableError> {
    let Some(writer) = writer else { return Ok(()) };
    let encoded = context.executor.offload(move || writer.finish()).await?;
    if encoded.row_count > 0 {
        change.added.push(attempt.put(&context.place, encoded, kind).await?);
    }
    Ok(())
}
