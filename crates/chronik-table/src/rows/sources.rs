//! What a table remembers of the field that fills each column.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Columns, Field, Type, Value};

/// The sources by field id.
pub(super) type Sources = BTreeMap<i32, Source>;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The fields that fill a column. Those from `record` on need [`Typing::Declared`](crate::Typing::Declared).
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a column")]
pub(super) struct Source {
    /// The id of the newest schema with the field.
    pub(super) schema: i64,
    /// The field's name there.
    pub(super) name: String,
    /// Its other names. Each applies to the schemas before an id.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) former: BTreeMap<String, i64>,
    /// Its number in each Protobuf message.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) numbers: BTreeMap<String, u32>,
    /// Whether the column's strings are JSON text, or its structs are unions.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) encoded: bool,
    /// The CRC-32C of the name of the first record or message with the field.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) record: u32,
    /// The timestamp of a recent record whose embedded schema has it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) embedded_ms: i64,
    /// Whether records of another name have it too.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_shared: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_key: bool,
    /// Whether it is part of a key that has had several types.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_widened_key: bool,
    /// Whether the column's strings are numbers.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) has_numbers: bool,
    /// The value for earlier schemas, in the column's type.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) default: Option<Value<'static>>,
    /// If set, the files of lower schema ids are yet to be rewritten with this column.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) missing_below: Option<i32>,
    /// Whether they get the default.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) fills: bool,
    /// The narrower column whose values they get, and whose name and place this one then takes.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) replaces: Option<i32>,
}

impl Source {
    /// The order of the newest schema that has the field, among the embedded or the registered ones.
    pub(super) fn newest(&self, is_embedded: bool) -> i64 {
        if is_embedded { self.embedded_ms } else { self.schema }
    }
}

pub(super) fn sources(columns: &Columns) -> Result<Sources, String> {
    if columns.sources.is_empty() {
        return Ok(Sources::new());
    }
    serde_json::from_str(&columns.sources).map_err(|cause| cause.to_string())
}

/// The name of a key's field that has had several types, and whether its schema is embedded.
pub(crate) fn widened_key(columns: &Columns) -> Option<(String, bool)> {
    let source = sources(columns).ok()?.into_values().find(|it| it.is_widened_key)?;
    Some((source.name, source.schema == 0))
}

/// The pairs of columns that have the values of one field, each with its path and its type.
pub(crate) fn split_fields(columns: &Columns) -> Vec<[(String, &Type); 2]> {
    let (sources, mut found) = (sources(columns).unwrap_or_default(), Vec::new());
    let mut pending: Vec<(String, &[Field])> = vec![(String::new(), &columns.fields)];
    while let Some((path, fields)) = pending.pop() {
        let mut seen = BTreeMap::new();
        for field in fields {
            if !field.children().is_empty() {
                pending.push((format!("{path}{}.", field.name), field.children()));
            }
            if let Some(source) = sources.get(&field.id).filter(|it| it.replaces.is_none())
                && let Some(other) = seen.insert((&source.name, source.record, source.is_key), field)
            {
                found.push([other, field].map(|it| (format!("{path}{}", it.name), &it.kind)));
            }
        }
    }
    found
}
