//! Parquet files.
//!
//! They use only what every reader supports: version 1 pages, the plain and dictionary encodings, and the column order
//! that the type defines. Spark's vectorized reader for Iceberg has long rejected the delta encodings.

mod column;
mod footer;
mod nesting;
mod reader;
mod schema;
mod statistics;
mod writer;

pub use reader::read_rows;
pub(crate) use reader::{FileReader, Part};
pub(crate) use schema::{FILE_PATH, POSITION, delete_fields};
pub use writer::{EncodedFile, FileWriter};

use crate::context::Context;

/// The largest file that maintenance writes.
const FILE_BYTES_MAX: usize = 64 << 20;
/// The largest decoded row group that it builds.
const GROUP_BYTES_MAX: usize = 8 << 20;

fn invalid(cause: &str) -> parquet::errors::ParquetError {
    parquet::errors::ParquetError::General(cause.to_owned())
}

/// The size up to which maintenance fills a file. Finishing one takes twice its size, and row groups take the rest.
pub(crate) fn file_bytes(context: &Context) -> usize {
    (context.memory_bytes / 3).clamp(256 << 10, FILE_BYTES_MAX)
}

/// The decoded size up to which it fills a row group.
pub(crate) fn group_bytes(context: &Context) -> usize {
    (file_bytes(context) / 3).min(GROUP_BYTES_MAX)
}
