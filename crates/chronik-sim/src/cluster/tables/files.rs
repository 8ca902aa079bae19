//! Reads the snapshots of tables as a query engine would. Files never change, so each is decoded once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chronik_table::data::read_rows;
use chronik_table::{Field, Type, Value};
use serde_json::Value as Json;

use super::avro;
use crate::cluster::checkers::{Finding, Rule};
use crate::cluster::remote::URL;
use crate::cluster::remote::contents::Record;

/// The status of a manifest entry whose file is removed.
const REMOVED: i64 = 2;
const HOUR_MS: i64 = 3_600_000;

/// The objects of the bucket.
pub(in crate::cluster) type Objects = BTreeMap<String, Bytes>;
/// The records that rows stand for, by partition and offset.
pub(in crate::cluster) type Rows = BTreeMap<(i32, i64), Arc<Record>>;

/// The key of an absolute URL.
pub(in crate::cluster) fn key_of(url: &str) -> &str {
    url.strip_prefix(URL).and_then(|rest| rest.strip_prefix('/')).unwrap_or(url)
}

#[derive(Default)]
struct Parquet {
    key: String,
    rows: Vec<((i32, i64), Arc<Record>)>,
    /// The deleted positions, by the key of their file.
    deletes: BTreeMap<String, BTreeSet<i64>>,
    columns: Vec<Column>,
}

/// The true statistics of a column.
struct Column {
    id: i32,
    kind: Type,
    null_count: usize,
    bounds: Option<(Ordered, Ordered)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ordered {
    Number(i64),
    Bytes(Vec<u8>),
}

/// The contents of a manifest or a snapshot.
#[derive(Default)]
pub(in crate::cluster) struct Contents {
    /// Its own key, and all that it refers to.
    pub(in crate::cluster) keys: Vec<String>,
    /// The live files, with their sequence numbers.
    files: Vec<(i64, Arc<Parquet>)>,
}

impl Contents {
    /// The rows that are not deleted. Fails if two are of one record.
    pub(in crate::cluster) fn rows(&self) -> Result<Rows, String> {
        let mut rows = Rows::new();
        for (sequence, file) in &self.files {
            let later = self.files.iter().filter(|(other, _)| sequence <= other);
            let deletes: Vec<_> = later.filter_map(|(_, other)| other.deletes.get(&file.key)).collect();
            for (position, (at, row)) in (0..).zip(&file.rows) {
                if !deletes.iter().any(|it| it.contains(&position))
                    && rows.insert(*at, Arc::clone(row)).is_some()
                {
                    return Err(format!("{at:?} has a second row in {}", file.key));
                }
            }
        }
        Ok(rows)
    }
}

/// The files that were decoded so far.
#[derive(Default)]
pub(in crate::cluster) struct Decoded {
    schemas: avro::Schemas,
    contents: BTreeMap<String, Arc<Contents>>,
    parquet: BTreeMap<String, Arc<Parquet>>,
}

impl Decoded {
    /// Reads a manifest list or a manifest, and checks the statistics of its files.
    pub(in crate::cluster) fn read(
        &mut self,
        objects: &Objects,
        url: &str,
    ) -> Result<Arc<Contents>, Finding> {
        let key = key_of(url);
        if let Some(contents) = self.contents.get(key) {
            return Ok(Arc::clone(contents));
        }
        let records = avro::records(get(objects, key)?, &mut self.schemas);
        let mut contents = Contents { keys: vec![key.to_owned()], files: Vec::new() };
        for record in records.ok_or_else(|| unreadable(key, "is not an Avro file"))? {
            if let Some(url) = record["manifest_path"].as_str() {
                check_size(objects, key_of(url), &record["manifest_length"])?;
                let manifest = self.read(objects, url)?;
                contents.keys.extend_from_slice(&manifest.keys);
                contents.files.extend_from_slice(&manifest.files);
            } else if record["status"] != REMOVED {
                let (entry, sequence) = (&record["data_file"], record["sequence_number"].as_i64());
                let file = self.read_parquet(objects, entry)?;
                if let Some(text) = file.find_wrong_statistic(entry) {
                    let text = format!("{key} misdescribes {}: {text}", file.key);
                    return Err(Finding { rule: Rule::TableMerges, text });
                }
                contents.keys.push(file.key.clone());
                contents
                    .files
                    .push((sequence.ok_or_else(|| unreadable(key, "lacks a sequence number"))?, file));
            }
        }
        Ok(Arc::clone(self.contents.entry(key.to_owned()).or_insert(Arc::new(contents))))
    }

    fn read_parquet(&mut self, objects: &Objects, entry: &Json) -> Result<Arc<Parquet>, Finding> {
        let key = key_of(entry["file_path"].as_str().unwrap_or_default());
        check_size(objects, key, &entry["file_size_in_bytes"])?;
        if let Some(file) = self.parquet.get(key) {
            return Ok(Arc::clone(file));
        }
        let (fields, rows) = read_rows(key, get(objects, key)?.clone())
            .map_err(|error| unreadable(key, &format!("is corrupt: {error}")))?;
        let columns = fields.iter().enumerate().map(|(at, field)| Column::of(field, at, &rows)).collect();
        let mut file = Parquet { key: key.to_owned(), columns, ..Parquet::default() };
        for row in &rows {
            if let ([Value::Bytes(url), Value::Long(position)], true) = (&row[..], entry["content"] == 1) {
                let target = key_of(&String::from_utf8_lossy(url)).to_owned();
                file.deletes.entry(target).or_default().insert(*position);
            } else {
                file.rows.push(
                    record_of(row)
                        .ok_or_else(|| unreadable(key, &format!("has the malformed row {row:?}")))?,
                );
            }
        }
        Ok(Arc::clone(self.parquet.entry(key.to_owned()).or_insert(Arc::new(file))))
    }
}

impl Parquet {
    /// Describes a field of a manifest entry by which a query would skip or miscount rows.
    fn find_wrong_statistic(&self, entry: &Json) -> Option<String> {
        let count = self.rows.len() + self.deletes.values().map(BTreeSet::len).sum::<usize>();
        if entry["record_count"] != count {
            return Some(format!("it has {count} distinct rows, not {}", entry["record_count"]));
        }
        for (name, period) in entry["partition"].as_object().into_iter().flatten() {
            let unit_ms = if name.ends_with("hour") { HOUR_MS } else { 24 * HOUR_MS };
            if let Some(row) = self.rows.iter().find(|(_, row)| *period != row.timestamp / unit_ms) {
                return Some(format!("{row:?} is not in {name}={period}"));
            }
        }
        self.columns.iter().find_map(|Column { id, kind, null_count, bounds }| {
            let find = |map: &str| entry[map].as_array()?.iter().find(|it| it["key"] == *id)?.get("value");
            if let Some(stated) = find("null_value_counts").filter(|it| **it != *null_count) {
                return Some(format!("column {id} has {null_count} nulls, not {stated}"));
            }
            let (min, max) = bounds.as_ref()?;
            let [lower, upper] =
                ["lower_bounds", "upper_bounds"].map(|map| Ordered::of_bound(kind, find(map)?));
            (lower.as_ref().is_some_and(|it| min < it) || upper.as_ref().is_some_and(|it| it < max)).then(
                || format!("column {id} has {min:?} to {max:?}, but the bounds {lower:?} and {upper:?}"),
            )
        })
    }
}

impl Column {
    fn of(field: &Field, at: usize, rows: &[Vec<Value<'_>>]) -> Self {
        let present = rows.iter().filter_map(|row| row.get(at)).filter(|it| **it != Value::Null);
        let values: Vec<_> = present.clone().filter_map(Ordered::of_value).collect();
        let bounds = values.iter().min().cloned().zip(values.into_iter().max());
        Self { id: field.id, kind: field.kind.clone(), null_count: rows.len() - present.count(), bounds }
    }
}

impl Ordered {
    fn of_value(value: &Value<'_>) -> Option<Self> {
        match value {
            Value::Boolean(it) => Some(Self::Number((*it).into())),
            Value::Int(it) => Some(Self::Number((*it).into())),
            Value::Long(it) => Some(Self::Number(*it)),
            Value::Bytes(it) => Some(Self::Bytes(it.to_vec())),
            _ => None,
        }
    }

    /// Numbers are little-endian, and none of a history is negative.
    fn of_bound(kind: &Type, bound: &Json) -> Option<Self> {
        let bytes: Vec<u8> = serde_json::from_value(bound.clone()).ok()?;
        Some(match kind {
            Type::String | Type::Binary => Self::Bytes(bytes),
            _ => Self::Number(bytes.iter().rfold(0, |high, byte| (high << 8) | i64::from(*byte))),
        })
    }
}

/// The record that a row stands for. `None` if its columns contradict each other.
fn record_of(row: &[Value<'_>]) -> Option<((i32, i64), Arc<Record>)> {
    let [Value::Int(partition), Value::Long(offset), Value::Long(time_us), ..] = row else { return None };
    let [key, raw, error, text] = [3, 4, 7, 8].map(|at| match row.get(at) {
        Some(Value::Bytes(bytes)) => Some(Bytes::copy_from_slice(bytes)),
        _ => None,
    });
    let is_text = |bytes: &Bytes| str::from_utf8(bytes).is_ok();
    let value = match (raw, error, text) {
        (None, None, Some(text)) if is_text(&text) => Some(text),
        (Some(raw), Some(_), None) if !is_text(&raw) => Some(raw),
        (raw, None, None) => raw,
        _ => return None,
    };
    let is_consistent = row.get(6) == Some(&Value::Boolean(value.is_none()));
    let record = Record { key, value, timestamp: time_us / 1_000, is_control: false, is_aborted: false };
    is_consistent.then(|| ((*partition, *offset), Arc::new(record)))
}

fn check_size(objects: &Objects, key: &str, stated: &Json) -> Result<(), Finding> {
    let size = get(objects, key)?.len();
    if *stated == size { Ok(()) } else { Err(unreadable(key, &format!("has {size} bytes, not {stated}"))) }
}

/// An object that a table refers to.
pub(in crate::cluster) fn get<'a>(objects: &'a Objects, key: &str) -> Result<&'a Bytes, Finding> {
    objects.get(key).ok_or_else(|| unreadable(key, "is missing"))
}

fn unreadable(key: &str, cause: &str) -> Finding {
    Finding { rule: Rule::TableSnapshots, text: format!("{key} {cause}") }
}
