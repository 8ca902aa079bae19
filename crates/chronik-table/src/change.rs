//! The files of a table, and the changes that a commit makes to them.

use chronik_remote::PutMode;

use crate::columns::field_id;
use crate::context::Place;
use crate::data::EncodedFile;
use crate::error::TableError;

/// What a Parquet file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// Rows.
    Data,
    /// The positions of deleted rows.
    Deletes,
}

/// A Parquet file, with what maintenance needs to know of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    /// `data/<version>-<nonce>-<serial>-<schema id>.parquet`.
    pub name: String,
    /// Its content.
    pub content: Content,
    /// The day or hour since the epoch. `None` without partitioning, and for rows without a timestamp.
    pub partition: Option<i32>,
    /// The number of its rows, including deleted ones.
    pub row_count: u64,
    /// Its size.
    pub size_bytes: u64,
    /// The upper bound of `kafka_timestamp`, if every row has one.
    pub max_timestamp_us: Option<i64>,
}

impl TableFile {
    /// The id of the schema with which it was written.
    pub fn schema_id(&self) -> Option<i32> {
        self.name.strip_suffix(".parquet")?.rsplit('-').next()?.parse().ok()
    }
}

/// The statistics of a primitive column outside lists and maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnMetrics {
    /// The column.
    pub field_id: i32,
    /// The number of nulls. The number of all values is that of the rows.
    pub null_count: u64,
    /// The number of values that are NaN, if the type has them.
    pub nan_count: Option<u64>,
    /// A lower bound of the other values, in Iceberg's binary form.
    pub lower: Option<Vec<u8>>,
    /// An upper bound.
    pub upper: Option<Vec<u8>>,
}

impl ColumnMetrics {
    /// Finds [`TableFile::max_timestamp_us`].
    pub fn max_timestamp_us(all: &[Self]) -> Option<i64> {
        let column = all.iter().find(|it| it.field_id == field_id::TIMESTAMP && it.null_count == 0)?;
        Some(i64::from_le_bytes(column.upper.as_deref()?.try_into().ok()?))
    }
}

/// A file with its statistics, as a manifest has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The file.
    pub file: TableFile,
    /// The statistics.
    pub metrics: Vec<ColumnMetrics>,
}

/// The difference between two snapshots.
#[derive(Debug, Default)]
pub struct Change {
    /// The new files, which are in the bucket already.
    pub added: Vec<Entry>,
    /// The files that the table no longer needs.
    pub removed: Vec<TableFile>,
}

/// One attempt to commit a version. It names the files that are written for it.
#[derive(Debug)]
pub struct Attempt {
    /// The version.
    pub version: u64,
    /// Distinguishes the attempts at one version.
    pub nonce: u64,
    serial: u64,
}

impl Attempt {
    /// Begins an attempt.
    pub fn new(version: u64, nonce: u64) -> Self {
        Self { version, nonce, serial: 0 }
    }

    /// A new name in a directory.
    pub fn name(&mut self, directory: &str, suffix: &str) -> String {
        self.serial += 1;
        format!("{directory}/{}-{:016x}-{}{suffix}", self.version, self.nonce, self.serial)
    }

    /// Starts to write a Parquet file to the bucket.
    pub fn put(
        &mut self,
        place: &Place,
        encoded: EncodedFile,
        (content, schema_id, partition): (Content, i32, Option<i32>),
    ) -> impl Future<Output = Result<Entry, TableError>> + use<> {
        let EncodedFile { bytes, row_count, metrics } = encoded;
        let file = TableFile {
            name: self.name("data", &format!("-{schema_id}.parquet")),
            content,
            partition,
            row_count,
            size_bytes: bytes.len() as u64,
            max_timestamp_us: ColumnMetrics::max_timestamp_us(&metrics),
        };
        let written = place.store.put(&place.key(&file.name), bytes, PutMode::Overwrite);
        async move { Ok(written.await.map(|()| Entry { file, metrics })?) }
    }
}
