//! Builds a file in memory.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use chronik_schema::Value;
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::SchemaDescPtr;

use super::column::{Chunk, Column};
use super::footer::{self, RowGroup};
use super::nesting::{Levels, split_struct};
use super::reader::{FileReader, Part, unreadable};
use super::{schema, statistics};
use crate::change::ColumnMetrics;
use crate::columns::Field;
use crate::error::TableError;

/// The memory of a column's descriptor, or of a chunk's metadata.
const METADATA_BYTES: usize = size_of::<Chunk>() + 128;

/// A complete file.
#[derive(Debug)]
pub struct EncodedFile {
    /// Its content.
    pub bytes: Bytes,
    /// The number of its rows.
    pub row_count: u64,
    /// Its statistics.
    pub metrics: Vec<ColumnMetrics>,
}

/// Builds one file in memory. It is cheap to create, so thousands can be open. After an error, it cannot finish.
pub struct FileWriter {
    fields: Arc<[Field]>,
    schema: Option<SchemaDescPtr>,
    /// Empty while no row is buffered.
    columns: Vec<Column>,
    column_bytes: usize,
    buffered_rows: usize,
    groups: Vec<RowGroup>,
    encoded_bytes: usize,
    failure: Option<TableError>,
}

impl FileWriter {
    /// Begins a file.
    pub fn new(fields: Arc<[Field]>) -> Self {
        Self {
            fields,
            schema: None,
            columns: Vec::new(),
            column_bytes: 0,
            buffered_rows: 0,
            groups: Vec::new(),
            encoded_bytes: 0,
            failure: None,
        }
    }

    /// Begins a file with the columns of another one.
    pub(crate) fn like(file: &FileReader) -> Self {
        Self { schema: Some(Arc::clone(&file.footer.schema)), ..Self::new(Arc::clone(&file.footer.fields)) }
    }

    /// Buffers a row whose values have exactly the fields' types. Missing trailing values are null.
    pub fn push(&mut self, row: &[Value<'_>]) -> Result<(), TableError> {
        if row.len() > self.fields.len() {
            return Err(self.fail("a row has more values than columns".to_owned()));
        }
        if self.columns.is_empty() {
            self.columns = vec![Column::default(); self.fields.iter().map(schema::column_count).sum()];
        }
        if let Err(field) = split_struct(&self.fields, row, Levels::default(), &mut self.columns) {
            return Err(self.fail(format!("a value does not have the type of the field {:?}", field.name)));
        }
        self.count(1);
        Ok(())
    }

    /// Adds the rows of a row group whose position in their file `keeps` accepts. Small row groups are joined up to
    /// `group_bytes` of decoded values, and large ones are copied as they are.
    pub(crate) fn append(
        &mut self,
        part: &Part,
        keeps: &dyn Fn(usize) -> bool,
        group_bytes: usize,
    ) -> Result<(), TableError> {
        if part.footer.fields != self.fields {
            return Err(unreadable(&part.name, "its columns differ from those of other files of its schema"));
        }
        let group = part.verify()?;
        let keeps = |row| keeps(part.first_position + row);
        let kept = (0..group.row_count).filter(|&row| keeps(row)).count();
        let is_copied = kept == group.row_count && group.decoded_bytes >= group_bytes / 2;
        if is_copied || self.decoded_bytes() > group_bytes.saturating_sub(group.decoded_bytes) {
            self.end_row_group()?;
        }
        if is_copied {
            self.add(group);
        } else if kept > 0 {
            self.columns.resize(group.chunks.len(), Column::default());
            for (column, chunk) in self.columns.iter_mut().zip(&group.chunks) {
                let decoded = column.decode(chunk, group.row_count, &keeps);
                decoded.map_err(|cause| self.failure.insert(unreadable(&part.name, cause)).clone())?;
            }
            self.count(kept);
        }
        Ok(())
    }

    /// The memory of the buffered rows and of the writer itself.
    pub fn buffered_bytes(&self) -> usize {
        size_of::<Self>() + self.column_bytes
    }

    /// The memory of the finished row groups.
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_bytes + self.schema.as_ref().map_or(0, |schema| schema.num_columns() * METADATA_BYTES)
    }

    /// Compresses the buffered rows to a row group, and frees their memory.
    pub fn end_row_group(&mut self) -> Result<(), TableError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        self.encode().map_err(|error| self.fail(error.to_string()))
    }

    /// Completes the file.
    pub fn finish(mut self) -> Result<EncodedFile, TableError> {
        self.end_row_group()?;
        self.assemble().map_err(|error| TableError::Encoding(error.to_string()))
    }

    fn fail(&mut self, cause: String) -> TableError {
        self.failure.insert(TableError::Encoding(cause)).clone()
    }

    fn count(&mut self, new_rows: usize) {
        self.buffered_rows += new_rows;
        self.column_bytes = self.columns.iter().map(Column::memory_bytes).sum();
    }

    fn decoded_bytes(&self) -> usize {
        self.columns.iter().map(Column::size_bytes).sum()
    }

    fn add(&mut self, group: RowGroup) {
        self.encoded_bytes += group.chunks.iter().map(|it| it.bytes.len() + METADATA_BYTES).sum::<usize>();
        self.groups.push(group);
    }

    fn schema(&mut self) -> Result<SchemaDescPtr, ParquetError> {
        let schema = self.schema.take().map_or_else(|| schema::to_parquet(&self.fields), Ok)?;
        Ok(Arc::clone(self.schema.insert(schema)))
    }

    fn encode(&mut self) -> Result<(), ParquetError> {
        if self.buffered_rows > 0 {
            let (schema, decoded_bytes) = (self.schema()?, self.decoded_bytes());
            let mut chunks = Vec::with_capacity(self.columns.len());
            for (column, descriptor) in take(&mut self.columns).into_iter().zip(schema.columns()) {
                chunks.push(column.encode(descriptor)?);
            }
            self.add(RowGroup { row_count: self.buffered_rows, decoded_bytes, chunks });
            (self.buffered_rows, self.column_bytes) = (0, 0);
        }
        Ok(())
    }

    fn assemble(mut self) -> Result<EncodedFile, ParquetError> {
        let schema = self.schema()?;
        let properties = WriterProperties::builder()
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_offset_index_disabled(true)
            .set_key_value_metadata(Some(vec![footer::describe(&self.groups)]));
        let buffer = Vec::with_capacity(self.encoded_bytes());
        let mut file =
            SerializedFileWriter::new(buffer, schema.root_schema_ptr(), Arc::new(properties.build()))?;
        let row_count = self.groups.iter().map(|group| group.row_count as u64).sum();
        for group in self.groups {
            let mut output = file.next_row_group()?;
            for Chunk { bytes, metadata } in group.chunks {
                let column = ColumnCloseResult {
                    bytes_written: bytes.len() as u64,
                    rows_written: group.row_count as u64,
                    metadata,
                    bloom_filter: None,
                    column_index: None,
                    offset_index: None,
                };
                output.append_column(&bytes, column)?;
            }
            output.close()?;
        }
        let metrics = statistics::metrics(&schema, file.flushed_row_groups());
        Ok(EncodedFile { bytes: footer::write(file)?, row_count, metrics })
    }
}
