//! What a table remembers of the field that fills each column.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::blank::Held;
use super::presence::Presences;
use crate::{Columns, Field, Type, Value};

/// The sources by field id.
pub(super) type Sources = BTreeMap<i32, Source>;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The fields that fill a column. Those from `record` on need [`Typing::Declared`](crate::Typing::Declared), and
/// those from `held` on [`Columns::tracks_fields`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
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
    #[serde(skip_serializing_if = "is_default")]
    pub(super) held: Held,
    /// The former columns of other types whose empty containers the earlier files are yet to get in this one.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) copies: Vec<i32>,
    /// Whether it may also have the values of another Protobuf field, whose number it has taken.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_mixed: bool,
    /// The field's first column, if that is another.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) first_id: Option<i32>,
}

impl Source {
    /// Identifies the field of the column `id`, which is the same in its columns of other types.
    pub(super) fn field(&self, id: i32) -> i32 {
        self.first_id.unwrap_or(id)
    }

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

/// Calls `visit` with the path of each struct, and with its columns that a field fills.
fn for_each_struct<'c>(columns: &'c Columns, mut visit: impl FnMut(&str, Vec<(&'c Field, &Source)>)) {
    let sources = sources(columns).unwrap_or_default();
    let mut pending: Vec<(String, &[Field])> = vec![(String::new(), &columns.fields)];
    while let Some((path, fields)) = pending.pop() {
        let parents = fields.iter().filter(|it| !it.children().is_empty());
        pending.extend(parents.map(|it| (format!("{path}{}.", it.name), it.children())));
        let filled = fields.iter().filter_map(|it| Some((it, sources.get(&it.id)?)));
        visit(&path, filled.filter(|it| it.1.replaces.is_none()).collect());
    }
}

/// The pairs of columns that have the values of one field, each with its path and its type.
pub(crate) fn split_fields(columns: &Columns) -> Vec<[(String, &Type); 2]> {
    let mut found = Vec::new();
    for_each_struct(columns, |path, fields| {
        let (mut by_name, mut by_field) = (BTreeMap::new(), BTreeMap::new());
        for (field, source) in fields {
            let namesake = by_name.insert((&source.name, source.is_key), field);
            if let Some(other) = by_field.insert(source.field(field.id), field).or(namesake) {
                found.push([other, field].map(|it| (format!("{path}{}", it.name), &it.kind)));
            }
        }
    });
    found
}

/// The paths of the columns that may have the values of a dropped field with the same name or number.
pub(crate) fn reused_columns(columns: &Columns, presences: &Presences, is_upsert: bool) -> Vec<String> {
    let (ids, mut found) = (presences.returned(is_upsert), Vec::new());
    for_each_struct(columns, |path, fields| {
        let reused =
            fields.iter().filter(|(it, own)| own.is_mixed || ids.binary_search(&own.field(it.id)).is_ok());
        found.extend(reused.map(|(it, _)| format!("{path}{}", it.name)));
    });
    found
}
