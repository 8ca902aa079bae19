//! Finds and reads the versions of a table.
//!
//! The newest version is the highest in a listing. The hint only serves readers that cannot list.

use std::sync::Arc;

use bytes::Bytes;
use chronik_remote::{BucketErrorKind, Store};
use chronik_types::TopicId;
use serde::Deserialize;

use crate::columns::Field;
use crate::config::Layout;
use crate::context::{Place, TABLES, Topic};
use crate::error::TableError;
use crate::format::{Metadata, metadata_name, unreadable, version_of};
use crate::source::Progress;

/// How often a listed version can be deleted before it is read.
const LOAD_ATTEMPTS_MAX: usize = 3;

/// A metadata file.
#[derive(Clone, Debug)]
pub struct Version {
    /// Its number.
    pub number: u64,
    /// Its absolute URL.
    pub url: String,
    /// Its content.
    pub json: Bytes,
}

/// A version of a table, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Its number.
    pub version: u64,
    /// The URL at which it was written.
    pub metadata_url: String,
    /// The table's URL.
    pub location: String,
    /// The topic's name at that time.
    pub topic_name: String,
    /// The layout.
    pub layout: Layout,
    /// The columns of the current schema.
    pub columns: Arc<[Field]>,
    /// In milliseconds since the epoch.
    pub committed_ms: i64,
    /// Without deleted rows.
    pub row_count: u64,
    /// The live data and delete files.
    pub file_count: u64,
    /// Their size.
    pub size_bytes: u64,
    /// The snapshots that readers see.
    pub snapshot_count: u64,
    /// How far it has read the topic.
    pub progress: Progress,
    /// What could make a query's result wrong or incomplete, each with a remedy.
    pub warnings: Vec<String>,
}

impl Summary {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self {
            version: metadata.state.version,
            metadata_url: format!("{}/{}", metadata.location, metadata_name(metadata.state.version)),
            location: metadata.location.clone(),
            topic_name: metadata.state.topic_name.clone(),
            layout: metadata.state.layout,
            columns: Arc::clone(&metadata.columns.fields),
            committed_ms: metadata.updated_ms,
            row_count: metadata
                .counter("total-records")
                .saturating_sub(metadata.counter("total-position-deletes")),
            file_count: metadata
                .counter("total-data-files")
                .saturating_add(metadata.counter("total-delete-files")),
            size_bytes: metadata.counter("total-files-size"),
            snapshot_count: metadata.snapshots.len().saturating_sub(metadata.hidden_count) as u64,
            progress: metadata.progress.clone(),
            warnings: crate::warnings::of(metadata),
        }
    }
}

/// The whole content of the version that drops a table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DropMark {
    dropped_in_generation: u64,
}

pub(crate) fn drop_mark(generation: u64) -> Bytes {
    serde_json::json!({"dropped_in_generation": generation}).to_string().into()
}

impl Version {
    /// If this version marks the table as dropped, the generation of its writer.
    pub fn dropped_in(&self) -> Option<u64> {
        serde_json::from_slice(&self.json).ok().map(|mark: DropMark| mark.dropped_in_generation)
    }

    /// Parses it.
    pub fn metadata(&self) -> Result<Metadata, TableError> {
        Metadata::parse(&metadata_name(self.number), &self.json)
    }

    /// Parses and summarizes it.
    pub fn summary(&self) -> Result<Summary, TableError> {
        Ok(Summary::of(&self.metadata()?))
    }

    /// An upper bound of the rows that a rebuild loses because they are below the topic's start offsets or beyond its end.
    pub fn lost_row_count(&self, topic: &Topic) -> Result<u64, TableError> {
        let summary = self.summary()?;
        let length = |start: i64, end: i64| end.max(start).abs_diff(start);
        let lost = summary.progress.positions.iter().enumerate().map(|(partition, it)| {
            let (start, end) =
                topic.heads.get(partition).map_or((0, 0), |head| (head.start_offset, head.end_offset()));
            length(it.first_offset, it.read_offset)
                - length(it.first_offset.max(start), it.read_offset.min(end))
        });
        Ok(lost.fold(0, u64::saturating_add).min(summary.row_count))
    }
}

/// The newest version. `None` if the table does not exist or is dropped.
pub async fn newest(place: &Place) -> Result<Option<Version>, TableError> {
    Ok(newest_or_mark(place).await?.filter(|it| it.dropped_in().is_none()))
}

pub(crate) async fn newest_or_mark(place: &Place) -> Result<Option<Version>, TableError> {
    let mut name = String::new();
    for _ in 0..LOAD_ATTEMPTS_MAX {
        let Some(number) = numbers(place).await?.pop() else { return Ok(None) };
        name = metadata_name(number);
        if let Some(json) = get(place, &name).await? {
            return Ok(Some(Version { number, url: place.url(&name), json }));
        }
    }
    Err(unreadable(&name, "it is listed, but does not exist"))
}

/// The tables that have a directory. Some may be empty or dropped.
pub async fn table_ids(store: &Store) -> Result<Vec<TopicId>, TableError> {
    let id = |prefix: &String| {
        let id = u128::from_str_radix(prefix.strip_prefix(TABLES)?.strip_suffix('/')?, 16).ok()?;
        (*prefix == format!("{TABLES}{id:032x}/")).then_some(TopicId(id))
    };
    Ok(store.list_prefixes(TABLES).await?.iter().filter_map(id).collect())
}

/// The numbers of all versions, in ascending order.
pub(crate) async fn numbers(place: &Place) -> Result<Vec<u64>, TableError> {
    let mut numbers: Vec<_> =
        list(place, "metadata/").await?.iter().filter_map(|it| version_of(it)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The names of the files below a directory.
pub(crate) async fn list(place: &Place, directory: &str) -> Result<Vec<String>, TableError> {
    let (root, listed) = (place.key(""), place.store.list(&place.key(directory)).await?);
    Ok(listed.into_iter().filter_map(|it| Some(it.key.strip_prefix(&root)?.to_owned())).collect())
}

/// Reads a file, if it exists.
pub(crate) async fn get(place: &Place, name: &str) -> Result<Option<Bytes>, TableError> {
    match place.store.get(&place.key(name), None).await {
        Err(error) if error.kind == BucketErrorKind::NotFound => Ok(None),
        result => Ok(Some(result?)),
    }
}
