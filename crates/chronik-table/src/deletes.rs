//! Position delete files.
//!
//! The live ones list no position twice, and only rows of live data files. So the rows of the data files minus those of
//! the delete files are the rows of the table.

use std::collections::{BTreeMap, BTreeSet};

use chronik_schema::Value;

use crate::change::{Attempt, Change, Content, TableFile};
use crate::context::Context;
use crate::data::{self, FileWriter};
use crate::error::TableError;
use crate::index::Index;

/// A new delete file absorbs those with up to this many times its rows, so their number is logarithmic.
const ABSORBED_RATIO: u64 = 4;
/// It always absorbs those with up to this many rows.
const ABSORBED_ROWS: u64 = 256;

/// A set of rows of one data file. It takes at most a bit per row.
#[derive(Default)]
pub(crate) struct Positions {
    words: Vec<u64>,
}

impl Positions {
    pub(crate) fn count(&self) -> u64 {
        self.words.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn contains(&self, position: usize) -> bool {
        self.words.get(position / 64).is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    pub(crate) fn insert(&mut self, position: usize) {
        let index = position / 64;
        if index >= self.words.capacity() {
            self.words.reserve_exact(index + 1 + index / 8 - self.words.len());
        }
        self.words.resize(self.words.len().max(index + 1), 0);
        self.words[index] |= 1 << (position % 64);
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.words.resize(self.words.len().max(other.words.len()), 0);
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word |= other);
    }

    pub(crate) fn remove(&mut self, other: &Self) {
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word &= !other);
    }
}

/// Extends a change so that it deletes the `new` rows, which are keyed by file name, and so that no delete file refers
/// to a data file that it removes. The new rows get one delete file, unless that would exceed the memory. The index must have the
/// delete files among `live`.
pub(crate) async fn update(
    context: &Context,
    index: &mut Index,
    attempt: &mut Attempt,
    live: &[TableFile],
    new: BTreeMap<String, Positions>,
    change: &mut Change,
) -> Result<(), TableError> {
    let removed: BTreeSet<_> = change.removed.iter().map(|it| it.name.clone()).collect();
    let mut files: Vec<_> = live.iter().filter(|it| it.content == Content::Deletes).collect();
    files.sort_by_key(|file| file.row_count);
    let (mut row_count, mut absorbed) = (new.values().map(Positions::count).sum::<u64>(), Vec::new());
    for file in files {
        let is_outdated = index.targets(file).any(|it| removed.contains(it.0));
        let is_small = file.row_count <= ABSORBED_ROWS.max(row_count * ABSORBED_RATIO)
            && file.size_bytes < data::file_bytes(context) as u64 / 2;
        if is_small && (is_outdated || row_count > 0) {
            row_count += index.targets(file).filter(|it| !removed.contains(it.0)).map(|it| it.1).sum::<u64>();
            absorbed.push(file);
        } else if is_outdated {
            // With positions in young files, it would be outdated again by their next merge.
            replace(context, index, attempt, (&[file], BTreeMap::new()), &removed, change).await?;
        }
    }
    replace(context, index, attempt, (&absorbed, new), &removed, change).await
}

/// Replaces delete files with their positions in the data files that are not `removed`, and with the `new` ones.
async fn replace(
    context: &Context,
    index: &mut Index,
    attempt: &mut Attempt,
    (files, mut new): (&[&TableFile], BTreeMap<String, Positions>),
    removed: &BTreeSet<String>,
    change: &mut Change,
) -> Result<(), TableError> {
    let targets: BTreeSet<_> =
        files.iter().flat_map(|file| index.targets(file)).map(|it| it.0.clone()).collect();
    for target in targets.difference(removed) {
        let kept = index.deleted_rows(context, target, |name| files.iter().any(|it| it.name == name)).await?;
        new.entry(target.clone()).or_default().add(&kept);
    }
    change.removed.extend(files.iter().copied().cloned());
    let new = new.into_iter().rev().filter(|it| 0 < it.1.count());
    let mut pending: Vec<_> = new.map(|(name, positions)| (context.place.url(&name), positions, 0)).collect();
    while !pending.is_empty() {
        let mut writer = FileWriter::new(data::delete_fields());
        while !pending.is_empty() && writer.encoded_bytes() < data::file_bytes(context) {
            let limit = data::group_bytes(context);
            let job = move || write_row_group(&mut writer, &mut pending, limit).map(|()| (writer, pending));
            (writer, pending) = context.executor.offload(job).await?;
        }
        let encoded = context.executor.offload(move || writer.finish()).await?;
        change.added.push(attempt.put(&context.place, encoded, (Content::Deletes, 0, None)).await?);
    }
    Ok(())
}

/// `pending` has the URL, the deleted rows and the next word to write of each data file, in descending order.
fn write_row_group(
    writer: &mut FileWriter,
    pending: &mut Vec<(String, Positions, usize)>,
    limit_bytes: usize,
) -> Result<(), TableError> {
    while let Some((url, positions, next)) = pending.last_mut()
        && writer.buffered_bytes() < limit_bytes
    {
        let mut word = positions.words[*next];
        while word != 0 {
            let position = *next as u64 * 64 + u64::from(word.trailing_zeros());
            writer.push(&[Value::Bytes(url.as_bytes().into()), Value::Long(position.cast_signed())])?;
            word &= word - 1;
        }
        *next += 1;
        if *next == positions.words.len() {
            pending.pop();
        }
    }
    writer.end_row_group()
}
