//! The footer of a file, with the checksums that keep a merge from spreading corruption.
//!
//! The library writes no checksums, so a file has two additions, which other readers ignore:
//!
//! - The four bytes before the footer are the CRC-32C of all later bytes.
//! - The footer's key `chronik.row_groups` has, for each row group, its decoded size and the CRC-32C of each column.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, KeyValue, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::SchemaDescPtr;

use super::column::{Chunk, array};
use super::{invalid, schema};
use crate::columns::Field;

const ROW_GROUPS: &str = "chronik.row_groups";
/// `TYPE_ORDER` and `IEEE_754_TOTAL_ORDER` in Thrift's compact protocol.
const COLUMN_ORDERS: [[u8; 3]; 2] = [[0x1c, 0, 0], [0x2c, 0, 0]];

/// An encoded row group, or some of its columns.
pub(super) struct RowGroup {
    pub(super) row_count: usize,
    pub(super) decoded_bytes: usize,
    pub(super) chunks: Vec<Chunk>,
}

/// The entry [`ROW_GROUPS`].
pub(super) fn describe(groups: &[RowGroup]) -> KeyValue {
    let mut numbers = Vec::new();
    for group in groups {
        numbers.push(format!("{:x}", group.decoded_bytes));
        numbers.extend(group.chunks.iter().map(|chunk| format!("{:x}", chronik_types::crc32c(&chunk.bytes))));
    }
    KeyValue::new(ROW_GROUPS.to_owned(), numbers.join(" "))
}

/// Ends a file with its footer.
pub(super) fn write(mut file: SerializedFileWriter<Vec<u8>>) -> Result<Bytes> {
    let (start, column_count) = (file.bytes_written(), file.schema_descr().num_columns());
    file.write_all(&[0; 4])?;
    let mut bytes = file.into_inner()?;
    // The library always declares the total order for floats, which older readers do not know. The orders are the last
    // field, before a stop byte, the length and the magic number.
    let end = bytes.len() - 9;
    for order in bytes[..end].rchunks_exact_mut(3).take(column_count) {
        if !COLUMN_ORDERS.contains(&array(order)) {
            return Err(invalid("the footer does not end with the column orders"));
        }
        order.copy_from_slice(&COLUMN_ORDERS[0]);
    }
    let crc = chronik_types::crc32c(&bytes[start + 4..]);
    bytes[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    Ok(bytes.into_boxed_slice().into())
}

/// A verified footer.
pub(super) struct Footer {
    pub(super) fields: Arc<[Field]>,
    pub(super) schema: SchemaDescPtr,
    pub(super) metadata: ParquetMetaData,
    /// The entry [`ROW_GROUPS`].
    numbers: Vec<usize>,
}

impl Footer {
    /// The number of bytes that [`Self::parse`] needs of a file that ends with `tail`.
    pub(super) fn size_bytes(tail: &[u8]) -> usize {
        12 + tail.last_chunk::<8>().map_or(0, |end| u32::from_le_bytes(array(&end[..4])) as usize)
    }

    pub(super) fn parse(tail: &[u8]) -> Result<Self> {
        let start = tail.len().checked_sub(Self::size_bytes(tail));
        let (_, footer) = start
            .map(|start| tail[start..].split_at(4))
            .filter(|(crc, footer)| *crc == chronik_types::crc32c(footer).to_le_bytes())
            .ok_or_else(|| invalid("its footer does not match its checksum"))?;
        let metadata = ParquetMetaDataReader::decode_metadata(&footer[..footer.len() - 8])?;
        Self::new(metadata).ok_or_else(|| invalid("its footer has an unknown layout"))
    }

    fn new(metadata: ParquetMetaData) -> Option<Self> {
        let schema = metadata.file_metadata().schema_descr_ptr();
        let fields = schema::from_parquet(schema.root_schema())?.into();
        let entry = metadata.file_metadata().key_value_metadata()?.iter().find(|it| it.key == ROW_GROUPS)?;
        let words = entry.value.as_ref()?.split_ascii_whitespace();
        let numbers: Vec<_> = words.map(|it| usize::from_str_radix(it, 16).ok()).collect::<Option<_>>()?;
        let is_complete = numbers.len() == metadata.num_row_groups() * (1 + schema.num_columns());
        is_complete.then_some(Self { fields, schema, metadata, numbers })
    }

    pub(super) fn all_columns(&self) -> Vec<usize> {
        (0..self.schema.num_columns()).collect()
    }

    /// The part of the file that has these columns of a row group.
    pub(super) fn range(&self, group: usize, columns: &[usize]) -> Range<u64> {
        let ranges = columns.iter().map(|&column| range(self.metadata.row_group(group).column(column)));
        ranges.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or_default()
    }

    /// Verifies and returns columns of a row group. `bytes` is the part of the file from `start` on.
    pub(super) fn row_group(
        &self,
        group: usize,
        columns: &[usize],
        start: u64,
        bytes: &Bytes,
    ) -> Result<RowGroup> {
        let numbers = &self.numbers[group * (1 + self.schema.num_columns())..];
        let group = self.metadata.row_group(group);
        let mut chunks = Vec::with_capacity(columns.len());
        for &column in columns {
            let metadata = group.column(column);
            let range = range(metadata);
            let part = bytes
                .get(usize::try_from(range.start - start)?..usize::try_from(range.end - start)?)
                .filter(|part| chronik_types::crc32c(part) as usize == numbers[1 + column])
                .ok_or_else(|| {
                    invalid(&format!("the column at byte {} does not match its checksum", range.start))
                })?;
            let metadata = (metadata.clone().into_builder())
                .set_dictionary_page_offset(metadata.dictionary_page_offset().map(|_| 0))
                .set_data_page_offset(
                    metadata.data_page_offset().saturating_sub_unsigned(range.start).max(0),
                );
            chunks.push(Chunk { bytes: bytes.slice_ref(part), metadata: metadata.build()? });
        }
        Ok(RowGroup { row_count: group.num_rows().try_into()?, decoded_bytes: numbers[0], chunks })
    }
}

fn range(chunk: &ColumnChunkMetaData) -> Range<u64> {
    let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset()).cast_unsigned();
    start..start.saturating_add(chunk.compressed_size().cast_unsigned())
}
