//! Reads a file, one row group at a time.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::BucketErrorKind;
use chronik_schema::Value;
use futures_util::stream::{self, BoxStream, StreamExt};
use parquet::errors::ParquetError;

use super::column::Column;
use super::footer::{Footer, RowGroup};
use super::invalid;
use super::nesting::{Levels, join_struct};
use crate::change::TableFile;
use crate::columns::Field;
use crate::context::Context;
use crate::error::TableError;

/// The first request reads this much of a file's end, so a small file needs no other.
const TAIL_BYTES: u64 = 256 << 10;
/// The number of files that are opened at a time.
const OPENING_MAX: usize = 4;
/// The number of row groups that are fetched at a time, if only some columns are read.
const FETCHING_MAX: usize = 4;

pub(super) fn unreadable(name: &str, cause: impl Display) -> TableError {
    let cause = cause.to_string().trim_start_matches("Parquet error: ").to_owned();
    TableError::Unreadable { name: name.to_owned(), cause }
}

/// The fields and all rows of a file. The rows of a delete file are a URL and a position.
#[expect(clippy::needless_pass_by_value, reason = "callers pass what the bucket has returned")]
pub fn read_rows(name: &str, bytes: Bytes) -> Result<(Vec<Field>, Vec<Vec<Value<'static>>>), TableError> {
    let read = || {
        let (footer, mut rows) = (Footer::parse(&bytes)?, Vec::new());
        if !bytes.starts_with(b"PAR1") {
            return Err(invalid("it does not start with Parquet's magic number"));
        }
        for index in 0..footer.metadata.num_row_groups() {
            let group = footer.row_group(index, &footer.all_columns(), 0, &bytes)?;
            join_rows(&footer, &group, |_, row| rows.push(row))?;
        }
        Ok((footer.fields.to_vec(), rows))
    };
    read().map_err(|cause| unreadable(name, cause))
}

/// Visits the rows of a group that has all columns, each with its index.
fn join_rows(
    footer: &Footer,
    group: &RowGroup,
    mut visit: impl FnMut(usize, Vec<Value<'static>>),
) -> Result<(), ParquetError> {
    let columns = decode(group)?;
    let described = columns.iter().zip(footer.schema.columns());
    let mut cells: Vec<_> = described.map(|(column, it)| column.cells(it).peekable()).collect();
    for index in 0..group.row_count {
        let row = join_struct(&footer.fields, Levels::default(), &mut cells);
        visit(index, row.ok_or_else(|| invalid("its columns do not match each other"))?);
    }
    Ok(())
}

fn decode(group: &RowGroup) -> Result<Vec<Column>, ParquetError> {
    let mut columns = vec![Column::default(); group.chunks.len()];
    for (column, chunk) in columns.iter_mut().zip(&group.chunks) {
        column.decode(chunk, group.row_count, &|_| true)?;
    }
    Ok(columns)
}

async fn get(context: &Context, name: &str, range: Range<u64>) -> Result<Bytes, TableError> {
    context.place.store.get(&context.place.key(name), Some(range)).await.map_err(|error| {
        if error.kind == BucketErrorKind::NotFound {
            unreadable(name, "it does not exist")
        } else {
            error.into()
        }
    })
}

/// A file in the bucket.
pub(crate) struct FileReader {
    pub(crate) file: TableFile,
    pub(super) footer: Arc<Footer>,
    /// The end of the file, and where it starts.
    tail: (u64, Bytes),
    columns: Vec<usize>,
}

impl FileReader {
    /// Opens files in their order, to read the columns with these ids or else all.
    pub(crate) fn open_all<'a>(
        context: &'a Context,
        files: Vec<TableFile>,
        ids: Option<&'static [i32]>,
    ) -> BoxStream<'a, Result<Self, TableError>> {
        stream::iter(files).map(move |file| Self::open(context, file, ids)).buffered(OPENING_MAX).boxed()
    }

    async fn open(
        context: &Context,
        file: TableFile,
        ids: Option<&'static [i32]>,
    ) -> Result<Self, TableError> {
        let (name, end) = (&file.name, file.size_bytes);
        let mut start = end.saturating_sub(TAIL_BYTES);
        let mut bytes = get(context, name, start..end).await?;
        if let Some(earlier) = end.checked_sub(Footer::size_bytes(&bytes) as u64).filter(|it| *it < start) {
            (start, bytes) = (earlier, get(context, name, earlier..end).await?);
        }
        let tail = (start, bytes.clone());
        let parsed = context.executor.offload(move || Footer::parse(&bytes)).await;
        let footer = Arc::new(parsed.map_err(|cause| unreadable(name, cause))?);
        let mut groups = footer.metadata.row_groups().iter();
        if groups.try_fold(file.row_count, |left, it| left.checked_sub(it.num_rows().cast_unsigned()))
            != Some(0)
        {
            return Err(unreadable(name, "its number of rows is not that in its manifest"));
        }
        let find = |id: &i32| footer.schema.columns().iter().position(|it| it.get_basic_info().id() == *id);
        let columns = ids.map_or_else(|| Some(footer.all_columns()), |ids| ids.iter().map(find).collect());
        let columns = columns.ok_or_else(|| unreadable(name, "a column is missing"))?;
        Ok(Self { file, footer, tail, columns })
    }

    pub(crate) fn fields(&self) -> &[Field] {
        &self.footer.fields
    }

    /// Fetches the row groups in their order.
    pub(crate) fn parts<'a>(&'a self, context: &'a Context) -> BoxStream<'a, Result<Part, TableError>> {
        let mut next_position = 0;
        let parts = (0..self.footer.metadata.num_row_groups()).map(move |group| {
            let first_position = next_position;
            // Opening has compared their sum with the manifest.
            next_position += usize::try_from(self.footer.metadata.row_group(group).num_rows()).unwrap_or(0);
            self.part(context, group, first_position)
        });
        let is_whole = self.columns.len() == self.footer.schema.num_columns();
        stream::iter(parts).buffered(if is_whole { 1 } else { FETCHING_MAX }).boxed()
    }

    async fn part(&self, context: &Context, group: usize, first_position: usize) -> Result<Part, TableError> {
        let (name, range) = (self.file.name.clone(), self.footer.range(group, &self.columns));
        let (start, bytes) = if range.start >= self.tail.0 {
            self.tail.clone()
        } else {
            (range.start, get(context, &name, range).await?)
        };
        let (footer, columns) = (Arc::clone(&self.footer), self.columns.clone());
        Ok(Part { name, footer, first_position, group, columns, start, bytes })
    }
}

/// The selected columns of a row group, as the bucket has returned them.
pub(crate) struct Part {
    pub(super) name: String,
    pub(super) footer: Arc<Footer>,
    pub(super) first_position: usize,
    group: usize,
    columns: Vec<usize>,
    start: u64,
    bytes: Bytes,
}

impl Part {
    pub(super) fn verify(&self) -> Result<RowGroup, TableError> {
        let group = self.footer.row_group(self.group, &self.columns, self.start, &self.bytes);
        group.map_err(|cause| unreadable(&self.name, cause))
    }

    /// Visits the position and the values of each row, until that fails. All columns must be selected.
    pub(crate) fn rows(
        &self,
        mut visit: impl FnMut(usize, Vec<Value<'static>>) -> Result<(), TableError>,
    ) -> Result<(), TableError> {
        let mut result = Ok(());
        let joined = join_rows(&self.footer, &self.verify()?, |index, row| {
            if result.is_ok() {
                result = visit(self.first_position + index, row);
            }
        });
        joined.map_err(|cause| unreadable(&self.name, cause)).and(result)
    }

    /// Visits the position and the values of each row, for columns outside lists and maps. Numbers are little-endian.
    /// `visit` returns `None` if the row is invalid.
    pub(crate) fn scan<const N: usize>(
        &self,
        mut visit: impl FnMut(usize, [Option<&[u8]>; N]) -> Option<()>,
    ) -> Result<(), TableError> {
        let group = self.verify()?;
        let columns = decode(&group).map_err(|cause| unreadable(&self.name, cause))?;
        let mut cells: [_; N] =
            std::array::from_fn(|at| columns[at].cells(group.chunks[at].metadata.column_descr()));
        for position in self.first_position..self.first_position + group.row_count {
            visit(position, cells.each_mut().map(|column| column.next()?.value)).ok_or_else(|| {
                unreadable(&self.name, format!("its row {position} does not fit the table"))
            })?;
        }
        Ok(())
    }
}
