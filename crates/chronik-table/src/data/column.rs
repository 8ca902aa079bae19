//! One column of a row group, decoded and encoded.

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, Type as Physical, ZstdLevel};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl, get_column_writer};
use parquet::data_type::{AsBytes, ByteArray, DataType};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::SerializedPageReader;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::{ColumnDescPtr, ColumnDescriptor};

use super::{invalid, statistics};

/// Level 3 takes longer, and its columns are about as large.
const ZSTD_LEVEL: i32 = 1;
/// The number of values that are in the library's types at a time.
const BATCH_VALUES: usize = 1024;
/// The number of values that decide whether a column gets a dictionary.
const SAMPLE_VALUES: usize = 4096;

/// An encoded column. The offsets in its metadata are relative to its bytes.
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    pub(super) metadata: ColumnChunkMetaData,
}

/// A decoded column of any type. Each value, null and empty list has one level of each kind.
#[derive(Clone, Default)]
pub(super) struct Column {
    pub(super) definitions: Vec<i16>,
    pub(super) repetitions: Vec<i16>,
    /// The values in the plain encoding, except that a boolean takes a byte.
    pub(super) data: Vec<u8>,
}

/// Iterates over [`Column::data`].
#[derive(Clone)]
struct Values<'a> {
    data: &'a [u8],
    width: Option<usize>,
}

impl<'a> Iterator for Values<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let length = match self.width {
            Some(width) => width,
            None => u32::from_le_bytes(array(self.data.split_off(..4)?)) as usize,
        };
        self.data.split_off(..length)
    }
}

/// The size of each value, if it is fixed.
fn width(descriptor: &ColumnDescriptor) -> Option<usize> {
    match descriptor.physical_type() {
        Physical::BOOLEAN => Some(1),
        Physical::INT32 | Physical::FLOAT => Some(4),
        Physical::INT64 | Physical::DOUBLE => Some(8),
        Physical::FIXED_LEN_BYTE_ARRAY => descriptor.type_length().try_into().ok(),
        Physical::BYTE_ARRAY | Physical::INT96 => None,
    }
}

/// The bytes of a value whose type has this size.
pub(super) fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().unwrap_or([0; N])
}

/// The levels at one place of a column, and the value unless it is null.
#[derive(Clone, Copy)]
pub(super) struct Cell<'a> {
    pub(super) definition: i16,
    pub(super) repetition: i16,
    pub(super) value: Option<&'a [u8]>,
}

impl Column {
    pub(super) fn push_levels(&mut self, definition: i16, repetition: i16) {
        self.definitions.push(definition);
        self.repetitions.push(repetition);
    }

    pub(super) fn push_value(&mut self, value: &[u8], has_length: bool) {
        if has_length {
            #[expect(clippy::cast_possible_truncation, reason = "records and pages are smaller than 2 GiB")]
            self.data.extend_from_slice(&(value.len() as u32).to_le_bytes());
        }
        self.data.extend_from_slice(value);
    }

    pub(super) fn size_bytes(&self) -> usize {
        4 * self.definitions.len() + self.data.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + 4 * self.definitions.capacity() + self.data.capacity()
    }

    pub(super) fn cells<'a>(
        &'a self,
        descriptor: &ColumnDescriptor,
    ) -> impl Iterator<Item = Cell<'a>> + use<'a> {
        let mut values = Values { data: &self.data, width: width(descriptor) };
        let defined = descriptor.max_def_level();
        self.definitions.iter().zip(&self.repetitions).map(move |(&definition, &repetition)| Cell {
            definition,
            repetition,
            value: if definition == defined { values.next() } else { None },
        })
    }

    pub(super) fn encode(self, descriptor: &ColumnDescPtr) -> Result<Chunk> {
        let data = Bytes::from(self.data);
        let mut values = Values { data: &data, width: width(descriptor) };
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(ZSTD_LEVEL)?))
            .set_dictionary_enabled(is_repetitive(values.clone()))
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_statistics_truncate_length(Some(statistics::max_bound_bytes(descriptor)))
            .set_offset_index_disabled(true);
        let mut sink = TrackedWrite::new(Vec::new());
        let pages = Box::new(SerializedPageWriter::new(&mut sink));
        let mut writer = get_column_writer(Arc::clone(descriptor), Arc::new(properties.build()), pages);
        let (mut start, count) = (0, self.definitions.len());
        let shared = |value: &[u8]| ByteArray::from(data.slice_ref(value));
        while start < count {
            // A batch has whole rows.
            let end = (start + BATCH_VALUES..count).find(|&at| self.repetitions[at] == 0).unwrap_or(count);
            let (definitions, repetitions) = (&self.definitions[start..end], &self.repetitions[start..end]);
            let count = definitions.iter().filter(|&&level| level == descriptor.max_def_level()).count();
            let batch = Batch { definitions, repetitions, values: values.by_ref().take(count).collect() };
            match &mut writer {
                ColumnWriter::BoolColumnWriter(to) => batch.write(to, |it| it == [1]),
                ColumnWriter::Int32ColumnWriter(to) => batch.write(to, |it| i32::from_le_bytes(array(it))),
                ColumnWriter::Int64ColumnWriter(to) => batch.write(to, |it| i64::from_le_bytes(array(it))),
                ColumnWriter::FloatColumnWriter(to) => batch.write(to, |it| f32::from_le_bytes(array(it))),
                ColumnWriter::DoubleColumnWriter(to) => batch.write(to, |it| f64::from_le_bytes(array(it))),
                ColumnWriter::ByteArrayColumnWriter(to) => batch.write(to, shared),
                ColumnWriter::FixedLenByteArrayColumnWriter(to) => batch.write(to, |it| shared(it).into()),
                ColumnWriter::Int96ColumnWriter(_) => Err(invalid("a column has the type INT96")),
            }?;
            start = end;
        }
        let metadata = statistics::make_portable(writer.close()?.metadata)?;
        Ok(Chunk { bytes: sink.into_inner()?.into_boxed_slice().into(), metadata })
    }

    /// Appends those of a chunk's `row_count` rows whose index `keeps` accepts.
    pub(super) fn decode(
        &mut self,
        chunk: &Chunk,
        row_count: usize,
        keeps: &dyn Fn(usize) -> bool,
    ) -> Result<()> {
        let descriptor = chunk.metadata.column_descr();
        let pages =
            SerializedPageReader::new(Arc::new(chunk.bytes.clone()), &chunk.metadata, row_count, None)?;
        let mut reader = get_column_reader(chunk.metadata.column_descr_ptr(), Box::new(pages));
        let (mut started, has_length) = (0_usize, width(descriptor).is_none());
        while started < row_count {
            let batch = match &mut reader {
                ColumnReader::BoolColumnReader(from) => read(from),
                ColumnReader::Int32ColumnReader(from) => read(from),
                ColumnReader::Int64ColumnReader(from) => read(from),
                ColumnReader::FloatColumnReader(from) => read(from),
                ColumnReader::DoubleColumnReader(from) => read(from),
                ColumnReader::ByteArrayColumnReader(from) => read(from),
                ColumnReader::FixedLenByteArrayColumnReader(from) => read(from),
                ColumnReader::Int96ColumnReader(_) => Err(invalid("a column has the type INT96")),
            }?;
            if batch.repetitions.first() != Some(&0) {
                return Err(invalid("a column has too few rows"));
            }
            for cell in batch.cells(descriptor) {
                started += usize::from(cell.repetition == 0);
                if keeps(started - 1) {
                    self.push_levels(cell.definition, cell.repetition);
                    if let Some(value) = cell.value {
                        self.push_value(value, has_length);
                    }
                }
            }
        }
        if started == row_count { Ok(()) } else { Err(invalid("a column has too many rows")) }
    }
}

/// Whether about half of the first values are repeated. For other columns, a dictionary costs both time and space.
fn is_repetitive(values: Values<'_>) -> bool {
    let mut seen = [0_u8; SAMPLE_VALUES];
    let (mut count, mut repeated) = (0, 0);
    for value in values.take(SAMPLE_VALUES) {
        // A CRC is linear, so consecutive numbers would collide in its low bits.
        let hash = (chronik_types::crc32c(value).wrapping_mul(0x9e37_79b1) >> 16) as usize;
        let (byte, bit) = (&mut seen[hash / 8 % SAMPLE_VALUES], 1 << (hash % 8));
        count += 1;
        repeated += usize::from(*byte & bit != 0);
        *byte |= bit;
    }
    2 * repeated > count
}

struct Batch<'a> {
    definitions: &'a [i16],
    repetitions: &'a [i16],
    values: Vec<&'a [u8]>,
}

impl Batch<'_> {
    fn write<T: DataType>(
        &self,
        to: &mut ColumnWriterImpl<'_, T>,
        convert: impl Fn(&[u8]) -> T::T,
    ) -> Result<usize> {
        let values: Vec<_> = self.values.iter().map(|value| convert(value)).collect();
        to.write_batch(&values, Some(self.definitions), Some(self.repetitions))
    }
}

fn read<T: DataType>(from: &mut ColumnReaderImpl<T>) -> Result<Column> {
    let (mut batch, mut values) = (Column::default(), Vec::new());
    let (_, _, count) = from.read_records(
        BATCH_VALUES,
        Some(&mut batch.definitions),
        Some(&mut batch.repetitions),
        &mut values,
    )?;
    // Levels that are always 0 are not stored.
    batch.definitions.resize(count, 0);
    batch.repetitions.resize(count, 0);
    for value in &values {
        batch.push_value(value.as_bytes(), T::get_physical_type() == Physical::BYTE_ARRAY);
    }
    Ok(batch)
}
