//! A table's metadata file.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_schema::Typing;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{name_of, schema, unreadable, version_of};
use crate::columns::{Columns, Field};
use crate::config::{Layout, Partitioning};
use crate::error::TableError;
use crate::source::Progress;

/// The property `chronik.format`. It increases if an earlier build must not write a table.
const FORMAT: u64 = 3;
/// The format of a table without [`Columns::tracks_fields`].
const UNTRACKED_FORMAT: u64 = 2;
/// The format of a table with [`Typing::Basic`].
const BASIC_FORMAT: u64 = 1;

/// One version of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The table's identity for readers.
    pub uuid: String,
    /// Its absolute URL.
    pub location: String,
    /// The time of the commit. It increases even if a clock goes back.
    pub updated_ms: i64,
    /// The current schema.
    pub columns: Columns,
    /// The other schemas of the snapshots, by id.
    pub former_schemas: BTreeMap<i32, Arc<[Field]>>,
    /// Each partitioning that the table has had. The index is the id of its spec.
    pub specs: Vec<Partitioning>,
    /// The retained snapshots. The last is the current one.
    pub snapshots: Vec<Snapshot>,
    /// The number of the oldest ones that readers do not see. They are in the property `chronik.hidden`, and only keep their
    /// files for running queries and for another catalog.
    pub hidden_count: usize,
    /// The retained metadata files before this one, oldest first.
    pub log: Vec<FormerVersion>,
    /// The property `chronik.progress`.
    pub progress: Progress,
    /// The property `chronik.state`.
    pub state: State,
}

/// What a writer stores for its successor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The number of this version.
    pub version: u64,
    /// The nonce of the attempt that committed it.
    pub nonce: u64,
    /// The generation of the bucket.
    pub generation: u64,
    /// The topic's name.
    pub topic_name: String,
    /// The layout.
    pub layout: Layout,
    /// No live file has a row that was deleted before this time. `None` without delete files.
    pub deletes_since_ms: Option<i64>,
    /// The first version and the time of an unfinished purge of deleted rows.
    pub purge: Option<(u64, i64)>,
    /// The versions to which another catalog may refer, oldest first.
    pub pins: Vec<Pin>,
}

/// A version that stays readable for another catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The version.
    pub version: u64,
    /// When it was superseded.
    pub since_ms: i64,
    /// Whether it is known to have been sent.
    pub is_sent: bool,
}

/// The files of a table at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    /// The version that added it.
    pub sequence_number: u64,
    /// Its id.
    pub snapshot_id: u64,
    /// The snapshot that it superseded, which may have expired. A rebuild has none, so that no incremental read crosses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_snapshot_id: Option<u64>,
    /// The time of its commit.
    pub timestamp_ms: i64,
    /// What it has changed.
    pub summary: SnapshotSummary,
    /// The URL of its manifest list.
    pub manifest_list: String,
    /// The schema at its time.
    pub schema_id: i32,
}

impl Snapshot {
    /// The index after the last hole in a table's history, or 0.
    pub(crate) fn connected_from(all: &[Self]) -> usize {
        all.windows(2)
            .rposition(|it| it[1].parent_snapshot_id.is_some_and(|id| id != it[0].snapshot_id))
            .map_or(0, |at| at + 1)
    }
}

/// The `operation` of a snapshot, and Iceberg's counters. They stay text, because a table has thousands of snapshots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotSummary(Box<RawValue>);

impl SnapshotSummary {
    /// Encodes the entries.
    pub fn new(entries: &BTreeMap<String, String>) -> Self {
        Self(serde_json::value::to_raw_value(entries).unwrap_or_default())
    }

    /// The entry with this name.
    pub fn get(&self, name: &str) -> Option<&str> {
        serde_json::from_str::<BTreeMap<&str, &str>>(self.0.get()).ok()?.remove(name)
    }
}

impl PartialEq for SnapshotSummary {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl Eq for SnapshotSummary {}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct LoggedSnapshot {
    timestamp_ms: i64,
    snapshot_id: u64,
}

/// An earlier metadata file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct FormerVersion {
    /// The time of its commit.
    pub timestamp_ms: i64,
    /// Its URL.
    pub metadata_file: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Document<'a> {
    table_uuid: String,
    location: String,
    last_updated_ms: i64,
    last_column_id: i32,
    current_schema_id: i32,
    schemas: Vec<Value>,
    partition_specs: Vec<Value>,
    properties: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    current_snapshot_id: Option<u64>,
    snapshots: Cow<'a, [Snapshot]>,
    #[serde(skip_deserializing)]
    snapshot_log: Vec<LoggedSnapshot>,
    metadata_log: Cow<'a, [FormerVersion]>,
    /// The fields that follow from the others.
    #[serde(flatten, skip_deserializing)]
    derived: Value,
}

/// Where the property `chronik.checksum` has its digits, and the CRC-32C of all other bytes.
fn checksum(json: &[u8]) -> Option<(Range<usize>, String)> {
    const KEY: &str = r#""chronik.checksum":""#;
    let start = str::from_utf8(json).ok()?.find(KEY)? + KEY.len();
    let crc = chronik_types::crc32c_append(chronik_types::crc32c(&json[..start]), json.get(start + 8..)?);
    Some((start..start + 8, format!("{crc:08x}")))
}

impl Metadata {
    /// Parses the file with this name, such as `metadata/v1.metadata.json`.
    pub fn parse(name: &str, json: &[u8]) -> Result<Self, TableError> {
        let document: Document<'_> =
            serde_json::from_slice(json).map_err(|error| unreadable(name, error.to_string()))?;
        let format = document.properties["chronik.format"].as_str().and_then(|it| it.parse::<u64>().ok());
        if let Some(format) = format.filter(|it| *it > FORMAT) {
            return Err(TableError::Paused(format!(
                "{name} has table format {format}, which this build does not support; upgrade this node"
            )));
        }
        Self::decode(document)
            .filter(|_| checksum(json).is_some_and(|(range, digits)| json[range] == *digits.as_bytes()))
            .filter(|it| Some(it.state.version) == version_of(name_of(name)) && it.is_consistent())
            .ok_or_else(|| unreadable(name, "it is corrupt, or another program has written it"))
    }

    fn decode(document: Document<'_>) -> Option<Self> {
        if document.current_snapshot_id != document.snapshots.last().map(|it| it.snapshot_id) {
            return None;
        }
        let property = |name: &str| document.properties[name].as_str();
        let decode =
            |it: &Value| Some((schema::decode_id(&it["schema-id"])?, schema::decode_struct(it)?.into()));
        let mut schemas: BTreeMap<_, _> = document.schemas.iter().map(decode).collect::<Option<_>>()?;
        let mut snapshots: Vec<_> = serde_json::from_str(property("chronik.hidden").unwrap_or("[]")).ok()?;
        let hidden_count = snapshots.len();
        snapshots.extend(document.snapshots.into_owned());
        let format = property("chronik.format")?.parse();
        Some(Self {
            uuid: document.table_uuid,
            location: document.location,
            updated_ms: document.last_updated_ms,
            columns: Columns {
                schema_id: document.current_schema_id,
                fields: schemas.remove(&document.current_schema_id)?,
                last_field_id: document.last_column_id,
                sources: property("chronik.sources")?.to_owned(),
                typing: if format == Ok(BASIC_FORMAT) { Typing::Basic } else { Typing::Declared },
                tracks_fields: format == Ok(FORMAT),
            },
            former_schemas: schemas,
            specs: document.partition_specs.iter().map(schema::decode_spec).collect::<Option<_>>()?,
            snapshots,
            hidden_count,
            log: document.metadata_log.into_owned(),
            progress: serde_json::from_str(property("chronik.progress")?).ok()?,
            state: serde_json::from_str(property("chronik.state")?).ok()?,
        })
    }

    /// Checks the facts on which cleanup relies.
    fn is_consistent(&self) -> bool {
        self.snapshots.iter().map(|it| it.sequence_number).chain([self.state.version]).is_sorted()
            && self
                .snapshots
                .iter()
                .all(|it| version_of(name_of(&it.manifest_list)) == Some(it.sequence_number))
    }

    /// Encodes the file.
    pub fn encode(&self) -> Result<Bytes, TableError> {
        let (columns, current) = (&self.columns, self.snapshots.last());
        let schemas = self.former_schemas.iter().chain([(&columns.schema_id, &columns.fields)]);
        let spec = |(id, spec): (usize, &Partitioning)| json!({"spec-id": id, "fields": schema::encode_spec(*spec, &self.specs)});
        let (hidden, listed) = self.snapshots.split_at(self.hidden_count.min(self.snapshots.len()));
        let logged =
            |it: &Snapshot| LoggedSnapshot { timestamp_ms: it.timestamp_ms, snapshot_id: it.snapshot_id };
        let format = match (columns.typing, columns.tracks_fields) {
            (Typing::Basic, _) => BASIC_FORMAT,
            (Typing::Declared, false) => UNTRACKED_FORMAT,
            (Typing::Declared, true) => FORMAT,
        };
        let refs = current
            .map_or(json!({}), |it| json!({"main": {"snapshot-id": it.snapshot_id, "type": "branch"}}));
        let failed = |error: serde_json::Error| TableError::Encoding(error.to_string());
        let mut document = Document {
            table_uuid: self.uuid.clone(),
            location: self.location.clone(),
            last_updated_ms: self.updated_ms,
            last_column_id: columns.last_field_id,
            current_schema_id: columns.schema_id,
            schemas: schemas.map(|(id, fields)| schema::encode(*id, fields)).collect(),
            partition_specs: self.specs.iter().enumerate().map(spec).collect(),
            properties: json!({
                "chronik.checksum": "00000000",
                "chronik.format": format.to_string(),
                "chronik.progress": serde_json::to_string(&self.progress).map_err(failed)?,
                "chronik.sources": columns.sources,
                "chronik.state": serde_json::to_string(&self.state).map_err(failed)?,
                // Other engines then refuse to delete the table's files.
                "gc.enabled": "false",
                "write.parquet.compression-codec": "zstd",
            }),
            current_snapshot_id: current.map(|it| it.snapshot_id),
            snapshots: Cow::Borrowed(listed),
            // Across a hole, time travel would find a wrong snapshot. 0.5.0 has left holes.
            snapshot_log: listed[Snapshot::connected_from(listed)..].iter().map(logged).collect(),
            metadata_log: Cow::Borrowed(&self.log),
            derived: json!({
                "format-version": 2,
                "last-sequence-number": current.map_or(0, |it| it.sequence_number),
                "default-spec-id": self.spec_id(),
                "last-partition-id": schema::last_partition_id(self.specs.iter()),
                "default-sort-order-id": 0,
                "sort-orders": [{"order-id": 0, "fields": []}],
                "refs": refs,
            }),
        };
        if !hidden.is_empty() {
            document.properties["chronik.hidden"] = serde_json::to_string(hidden).map_err(failed)?.into();
        }
        let mut json = serde_json::to_vec(&document).map_err(failed)?;
        if let Some((range, digits)) = checksum(&json) {
            json[range].copy_from_slice(digits.as_bytes());
        }
        Ok(json.into())
    }

    /// The id of the current partition spec.
    pub fn spec_id(&self) -> usize {
        self.specs.iter().take_while(|it| **it != self.state.layout.partitioning).count()
    }

    /// A counter of the current snapshot, such as `total-records`.
    pub fn counter(&self, name: &str) -> u64 {
        self.snapshots.last().and_then(|it| it.summary.get(name)?.parse().ok()).unwrap_or(0)
    }

    /// Replaces the current schema.
    pub fn set_columns(&mut self, columns: Columns) {
        let former = std::mem::replace(&mut self.columns, columns);
        self.former_schemas.insert(former.schema_id, former.fields);
        self.former_schemas.remove(&self.columns.schema_id);
    }
}
