//! Position delete files.
//!
//! The live ones list no position twice, and only rows of live data files. So the rows of the data files minus those of
//! the delete files are the rows of the table.

use std::collections::{BTreeMap, BTreeSet};

use chronik_schema::Value;
use futures_util::TryStreamExt;

use crate::change::{Attempt, Change, Content, TableFile};
use crate::context::Context;
use crate::data::{self, FILE_PATH, FileReader, FileWriter, POSITION};
use crate::error::TableError;

/// A new delete file absorbs those with up to this many times its rows, so their number is logarithmic.
const ABSORBED_RATIO: u64 = 4;
/// It always absorbs those with up to this many rows.
const ABSORBED_ROWS: u64 = 256;

/// A set of rows of one data file. It takes at most a bit per row.
#[derive(Default)]
pub(crate) struct Positions {
    words: Vec<u64>,
    pub(crate) count: u64,
}

impl Positions {
    pub(crate) fn contains(&self, position: usize) -> bool {
        self.words.get(position / 64).is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    pub(crate) fn insert(&mut self, position: usize) {
        let index = position / 64;
        if index >= self.words.capacity() {
            self.words.reserve_exact(index + 1 + index / 8 - self.words.len());
        }
        self.words.resize(self.words.len().max(index + 1), 0);
        self.count += u64::from(!self.contains(position));
        self.words[index] |= 1 << (position % 64);
    }
}

/// The deleted rows of a table.
#[derive(Default)]
pub(crate) struct Deletes {
    /// The name, the number of rows and the deleted rows of each data file, sorted by name.
    data: Vec<(String, u64, Positions)>,
    /// The delete files, each with the indexes of the data files that it refers to.
    files: Vec<(TableFile, BTreeSet<usize>)>,
}

impl Deletes {
    /// Reads the delete files among `live`.
    pub(crate) async fn load(context: &Context, live: &[TableFile]) -> Result<Self, TableError> {
        let of = |content| live.iter().filter(move |file| file.content == content);
        let sorted: BTreeMap<_, _> =
            of(Content::Data).map(|file| (file.name.clone(), file.row_count)).collect();
        let data =
            sorted.into_iter().map(|(name, row_count)| (name, row_count, Positions::default())).collect();
        let files = of(Content::Deletes).cloned().collect();
        Self { data, files: Vec::new() }.read(context, files).await
    }

    fn index(&self, name: &[u8]) -> Option<usize> {
        self.data.binary_search_by(|(it, ..)| it.as_bytes().cmp(name)).ok()
    }

    /// The number of deleted rows of a data file.
    pub(crate) fn count(&self, file: &TableFile) -> u64 {
        self.index(file.name.as_bytes()).map_or(0, |index| self.data[index].2.count)
    }

    /// Removes and returns the deleted rows of a data file.
    pub(crate) fn take(&mut self, file: &TableFile) -> Positions {
        self.index(file.name.as_bytes())
            .map(|index| std::mem::take(&mut self.data[index].2))
            .unwrap_or_default()
    }

    /// Adds the positions in delete files.
    async fn read(mut self, context: &Context, files: Vec<TableFile>) -> Result<Self, TableError> {
        let mut readers = FileReader::open_all(context, files, Some(&[FILE_PATH, POSITION]));
        while let Some(mut reader) = readers.try_next().await? {
            let mut targets = BTreeSet::new();
            while let Some(part) = reader.next(context).await? {
                let prefix = context.place.url("");
                let job = move || {
                    let mut current = usize::MAX;
                    let scanned = part.scan(|_, [url, position]| {
                        let name = url?.strip_prefix(prefix.as_bytes())?;
                        if self.data.get(current).is_none_or(|(it, ..)| it.as_bytes() != name) {
                            current = self.index(name)?;
                            targets.insert(current);
                        }
                        let (_, row_count, positions) = &mut self.data[current];
                        let position = u64::from_le_bytes(position?.try_into().ok()?);
                        positions.insert(usize::try_from(position).ok().filter(|_| position < *row_count)?);
                        Some(())
                    });
                    scanned.map(|()| (self, targets))
                };
                (self, targets) = context.executor.offload(job).await?;
            }
            self.files.push((reader.file, targets));
        }
        Ok(self)
    }

    /// Extends a change so that it deletes the `new` rows, which are keyed by file name, and so that no delete file
    /// refers to a data file that it removes. It gets one delete file, unless that would exceed the memory.
    pub(crate) async fn update(
        mut self,
        context: &Context,
        attempt: &mut Attempt,
        mut new: BTreeMap<String, Positions>,
        change: &mut Change,
    ) -> Result<(), TableError> {
        let removed: BTreeSet<_> =
            change.removed.iter().filter_map(|it| self.index(it.name.as_bytes())).collect();
        let mut row_count: u64 = new.values().map(|positions| positions.count).sum();
        let mut replaced = Vec::new();
        self.files.sort_by_cached_key(|(file, targets)| (targets.is_disjoint(&removed), file.row_count));
        for (file, targets) in self.files.drain(..) {
            let is_small = file.row_count <= ABSORBED_ROWS.max(row_count * ABSORBED_RATIO)
                && file.size_bytes < data::file_bytes(context) as u64 / 2;
            if targets.is_subset(&removed) {
                change.removed.push(file);
            } else if !targets.is_disjoint(&removed) || row_count > 0 && is_small {
                row_count += file.row_count;
                replaced.push(file);
            }
        }
        change.removed.extend_from_slice(&replaced);
        for (name, _, positions) in &mut self.data {
            *positions = new.remove(name).unwrap_or_default();
        }
        let mut pending = Vec::new();
        for (index, (name, _, positions)) in
            self.read(context, replaced).await?.data.into_iter().enumerate().rev()
        {
            if positions.count > 0 && !removed.contains(&index) {
                pending.push((context.place.url(&name), positions, 0));
            }
        }
        while !pending.is_empty() {
            let mut writer = FileWriter::new(data::delete_fields());
            while !pending.is_empty() && writer.encoded_bytes() < data::file_bytes(context) {
                let limit = data::group_bytes(context);
                let job =
                    move || write_row_group(&mut writer, &mut pending, limit).map(|()| (writer, pending));
                (writer, pending) = context.executor.offload(job).await?;
            }
            let encoded = context.executor.offload(move || writer.finish()).await?;
            change.added.push(attempt.put(&context.place, encoded, (Content::Deletes, 0, None)).await?);
        }
        Ok(())
    }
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
