//! Manifests, which have the names and statistics of Parquet files.

use bytes::Bytes;
use serde_json::json;

use super::avro::{self, Decoder, Encoder};
use super::{Manifest, Metadata, name_of, schema};
use crate::change::{Attempt, ColumnMetrics, Content, Entry, TableFile};
use crate::config::Partitioning;
use crate::error::TableError;

/// A manifest ends at this number of entries.
const ENTRIES_MAX: u64 = 1024;
/// It also ends when its entries reach this size.
const ENTRIES_BYTES_MAX: u64 = 1 << 20;
/// With fewer entries, a manifest can be large only because of the schema in its header.
const FULL_ENTRIES_MIN: u64 = 8;
/// The fields from `key_metadata` on, which are always null.
const UNUSED_FIELDS: [u8; 4] = [0; 4];

/// What the snapshot that wrote a manifest did with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It kept the file.
    Existing,
    /// It added the file.
    Added,
    /// It removed the file, which may no longer exist.
    Deleted,
}

/// A record of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestEntry {
    /// The status.
    pub status: Status,
    /// The snapshot that added or removed the file.
    pub snapshot_id: u64,
    /// The version that added the file.
    pub sequence_number: u64,
    /// The file.
    pub entry: Entry,
}

impl Manifest {
    /// Whether its live files take half of a manifest, so that merging it gains little.
    pub fn is_full(&self) -> bool {
        let count = self.live_count();
        let entry_bytes = self.size_bytes / (count + u64::from(self.file_counts[2])).max(1);
        count >= ENTRIES_MAX / 2
            || (count >= FULL_ENTRIES_MIN && count * entry_bytes >= ENTRIES_BYTES_MAX / 2)
    }
}

/// Encodes one manifest.
pub struct ManifestWriter {
    manifest: Manifest,
    oldest_timestamp_us: Option<i64>,
    out: Encoder,
}

impl ManifestWriter {
    /// Begins a manifest for a new snapshot.
    pub fn new(content: Content, snapshot_id: u64, sequence_number: u64) -> Self {
        let manifest = Manifest {
            name: String::new(),
            size_bytes: 0,
            content,
            sequence_number,
            min_sequence_number: sequence_number,
            snapshot_id,
            file_counts: [0; 3],
            row_counts: [0; 3],
            has_null_partition: false,
            partition_bounds: [None; 2],
        };
        Self { manifest, oldest_timestamp_us: None, out: Encoder::default() }
    }

    fn count(&self) -> u64 {
        self.manifest.file_counts.iter().sum::<u32>().into()
    }

    /// Whether further entries belong in another manifest.
    pub fn is_at_limit(&self) -> bool {
        self.count() >= ENTRIES_MAX || self.out.0.len() as u64 >= ENTRIES_BYTES_MAX
    }

    /// Adds an entry.
    pub fn push(&mut self, metadata: &Metadata, record: &ManifestEntry) {
        let (Self { manifest, oldest_timestamp_us, out }, Entry { file, metrics }) = (self, &record.entry);
        let index = match record.status {
            Status::Added => 0,
            Status::Existing => 1,
            Status::Deleted => 2,
        };
        manifest.file_counts[index] += 1;
        manifest.row_counts[index] = manifest.row_counts[index].saturating_add(file.row_count);
        if record.status != Status::Deleted {
            manifest.min_sequence_number = manifest.min_sequence_number.min(record.sequence_number);
            *oldest_timestamp_us = file.max_timestamp_us.into_iter().chain(*oldest_timestamp_us).min();
        }
        out.long(record.status as u8);
        for number in [record.snapshot_id, record.sequence_number, record.sequence_number] {
            out.optional(Some(number), Encoder::long);
        }
        out.long(file.content == Content::Deletes);
        out.bytes(format!("{}/{}", metadata.location, file.name));
        out.bytes("PARQUET");
        if metadata.state.layout.partitioning != Partitioning::None {
            let [lower, upper] = manifest.partition_bounds;
            manifest.partition_bounds =
                [lower.into_iter().chain(file.partition).min(), upper.max(file.partition)];
            manifest.has_null_partition |= file.partition.is_none();
            out.optional(file.partition, Encoder::long);
        }
        out.long(file.row_count);
        out.long(file.size_bytes);
        encode_map(out, metrics, |_| None::<u64>, Encoder::long);
        encode_map(out, metrics, |_| Some(file.row_count), Encoder::long);
        encode_map(out, metrics, |it| Some(it.null_count), Encoder::long);
        encode_map(out, metrics, |it| it.nan_count, Encoder::long);
        encode_map(out, metrics, |it| it.lower.as_ref(), Encoder::bytes);
        encode_map(out, metrics, |it| it.upper.as_ref(), Encoder::bytes);
        out.0.extend(UNUSED_FIELDS);
    }

    /// Names the manifest, and returns its bytes.
    pub fn finish(self, metadata: &Metadata, attempt: &mut Attempt) -> (Manifest, Bytes) {
        let partitioning = metadata.state.layout.partitioning;
        let spec = schema::encode_spec(partitioning, &metadata.specs);
        let kind = if partitioning == Partitioning::Day {
            json!({"type": "int", "logicalType": "date"})
        } else {
            json!("int")
        };
        let partition = spec.get(0).map(|it| json!({"name": it["name"], "type": ["null", kind], "default": null, "field-id": it["field-id"]}));
        let avro_schema: String = include_str!("manifest.avsc").lines().collect();
        let header = [
            // The only empty array has the fields of the partition.
            ("avro.schema", avro_schema.replace("[]", &json!(partition.as_slice()).to_string())),
            ("schema", schema::encode(metadata.columns.schema_id, &metadata.columns.fields).to_string()),
            ("schema-id", metadata.columns.schema_id.to_string()),
            ("partition-spec", spec.to_string()),
            ("partition-spec-id", metadata.spec_id().to_string()),
            ("content", if self.manifest.content == Content::Data { "data" } else { "deletes" }.to_owned()),
        ];
        let count = self.count();
        let bytes = self.out.into_file(&header, count);
        let oldest = self.oldest_timestamp_us.map_or_default(|it| it.to_string());
        let name = attempt.name("manifests", &format!("-m{oldest}.avro"));
        (Manifest { name, size_bytes: bytes.len() as u64, ..self.manifest }, bytes)
    }
}

fn encode_map<'a, T>(
    out: &mut Encoder,
    metrics: &'a [ColumnMetrics],
    value: impl Fn(&'a ColumnMetrics) -> Option<T>,
    write: fn(&mut Encoder, T),
) {
    out.long(true);
    out.items(metrics.iter().filter_map(|it| Some((it.field_id, value(it)?))), |out, (id, value)| {
        out.long(id);
        write(out, value);
    });
}

/// Parses the manifest with this name.
pub fn parse_manifest(name: &str, bytes: &[u8]) -> Result<Vec<ManifestEntry>, TableError> {
    avro::parse(name, bytes, |input, spec| decode(input, spec != "[]"))
}

/// The live files of a manifest.
pub fn parse_entries(name: &str, bytes: &[u8]) -> Result<Vec<Entry>, TableError> {
    let all = parse_manifest(name, bytes)?.into_iter();
    Ok(all.filter(|it| it.status != Status::Deleted).map(|it| it.entry).collect())
}

fn decode(input: &mut Decoder<'_>, is_partitioned: bool) -> Option<ManifestEntry> {
    let status = *[Status::Existing, Status::Added, Status::Deleted].get(input.long::<usize>()?)?;
    let (snapshot_id, sequence_number) = (input.present()?.long()?, input.present()?.long()?);
    let _file_sequence_number: u64 = input.present()?.long()?;
    let content = if input.flag()? { Content::Deletes } else { Content::Data };
    let (name, _format) = (name_of(input.text()?).to_owned(), input.bytes()?);
    let partition = if is_partitioned && input.flag()? { Some(input.long()?) } else { None };
    let (row_count, size_bytes) = (input.long()?, input.long()?);
    let mut metrics = Vec::new();
    input.present()?.items(|_column_size| None)?;
    input.present()?.items(|input| {
        metrics.push(ColumnMetrics { field_id: input.long()?, ..ColumnMetrics::default() });
        input.long::<u64>().map(drop)
    })?;
    // All maps have the order of the value counts.
    let mut decode_map = |read: fn(&mut Decoder<'_>, &mut ColumnMetrics) -> Option<()>| {
        let mut columns = metrics.iter_mut();
        input.present()?.items(|input| {
            let id: i32 = input.long()?;
            read(input, columns.find(|it| it.field_id == id)?)
        })
    };
    decode_map(|input, column| input.long().map(|it| column.null_count = it))?;
    decode_map(|input, column| input.long().map(|it| column.nan_count = Some(it)))?;
    decode_map(|input, column| input.bytes().map(|it| column.lower = Some(it.to_vec())))?;
    decode_map(|input, column| input.bytes().map(|it| column.upper = Some(it.to_vec())))?;
    let max_timestamp_us = ColumnMetrics::max_timestamp_us(&metrics);
    let file = TableFile { name, content, partition, row_count, size_bytes, max_timestamp_us };
    let record = ManifestEntry { status, snapshot_id, sequence_number, entry: Entry { file, metrics } };
    UNUSED_FIELDS.iter().all(|null| input.byte() == Some(*null)).then_some(record)
}
