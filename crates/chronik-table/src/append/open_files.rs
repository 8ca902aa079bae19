//! The files that a commit is building: one for each schema and table partition, within a limit on their memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::{EncodedFile, FileWriter};
use crate::{Columns, TableError, Value};

/// The maximum memory of the rows in one row group.
const ROW_GROUP_BYTES_MAX: usize = 16 << 20;
/// The maximum number of files that are written to the bucket at once.
const PUTS_MAX: usize = 16;
/// The approximate memory of one column in a file's manifest entry.
const METRICS_BYTES: usize = 256;

/// A schema id and a table partition.
type Group = (i32, Option<i32>);

#[derive(Default)]
pub(super) struct OpenFiles {
    open: BTreeMap<Group, FileWriter>,
    open_bytes: usize,
    open_bytes_max: usize,
    finished: Vec<(Group, EncodedFile)>,
    finished_bytes: usize,
    entry_bytes: usize,
}

impl OpenFiles {
    pub(super) fn new(open_bytes_max: usize) -> Self {
        Self { open_bytes_max, ..Self::default() }
    }

    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The memory that the entries of the finished files hold until the commit.
    pub(super) fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Whether the finished files are to be taken before more rows are added.
    pub(super) fn needs_put(&self) -> bool {
        PUTS_MAX <= self.finished.len() || self.open_bytes_max / 8 < self.finished_bytes
    }

    pub(super) fn take_finished(&mut self) -> Vec<(Group, EncodedFile)> {
        self.finished_bytes = 0;
        std::mem::take(&mut self.finished)
    }

    /// Adds a row. Above the limit on memory, the largest files are finished.
    pub(super) fn push(
        &mut self,
        columns: &Columns,
        partition: Option<i32>,
        row: &[Value<'_>],
    ) -> Result<(), TableError> {
        let file = self
            .open
            .entry((columns.schema_id, partition))
            .and_modify(|file| self.open_bytes -= memory_bytes(file))
            .or_insert_with(|| FileWriter::new(Arc::clone(&columns.fields)));
        file.push(row)?;
        if ROW_GROUP_BYTES_MAX.min(self.open_bytes_max / 3) <= file.buffered_bytes() {
            file.end_row_group()?;
        }
        self.open_bytes += memory_bytes(file);
        while self.open_bytes_max < self.open_bytes
            && let Some((&group, _)) = self.open.iter().max_by_key(|(_, file)| memory_bytes(file))
        {
            self.finish(group)?;
        }
        Ok(())
    }

    /// Finishes as many files as are written at once.
    pub(super) fn finish_some(&mut self) -> Result<(), TableError> {
        while !self.needs_put()
            && let Some(&group) = self.open.keys().next()
        {
            self.finish(group)?;
        }
        Ok(())
    }

    fn finish(&mut self, group: Group) -> Result<(), TableError> {
        let Some(file) = self.open.remove(&group) else { return Ok(()) };
        self.open_bytes -= memory_bytes(&file);
        let file = file.finish()?;
        self.finished_bytes += file.bytes.len();
        self.entry_bytes += file.metrics.len() * METRICS_BYTES;
        self.finished.push((group, file));
        Ok(())
    }
}

fn memory_bytes(file: &FileWriter) -> usize {
    file.buffered_bytes() + file.encoded_bytes()
}
