//! Parquet files.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;
use std::sync::Arc;
use bytes::Bytes;

/// A complete file.
pub struct EncodedFile { pub bytes: Bytes, pub row_count: u64, pub metrics: Vec<ColumnMetrics> }

/// Builds one file in memory. It is Send, and cheap to create: thousands can be open.
pub struct FileWriter;
impl FileWriter {
    pub fn new(fields: Arc<[Field]>) -> Self { todo!() }
    /// Buffers a row whose values have exactly the fields' types. Missing trailing values are null.
    pub fn push(&mut self, row: &[Value<'_>]) -> Result<(), TableError> { todo!() }
    /// The memory of the buffered rows and of the writer itself, in constant time.
    pub fn buffered_bytes(&self) -> usize { todo!() }
    /// The memory of the finished row groups, in constant time.
    pub fn encoded_bytes(&self) -> usize { todo!() }
    /// Compresses the buffered rows to a row group, and frees their memory.
    pub fn end_row_group(&mut self) -> Result<(), TableError> { todo!() }
    pub fn finish(self) -> Result<EncodedFile, TableError> { todo!() }
}

/// The fields and all rows of a file. The rows of a delete file are a URL and a position.
pub fn read_rows(name: &str, bytes: Bytes) -> Result<(Vec<Field>, Vec<Vec<Value<'static>>>), TableError> { todo!() }
