//! Gives the rows of earlier files the columns that they lack: a wider one for a field, or a new one with its default.
//!
//! Iceberg can promote only a few types. For the others, a second column is added, and filled while appends wait. One commit
//! then gives it the name of the first, which is [retired](super::retired). So in every snapshot, a field's name covers all
//! rows (ADR 100).

use super::blank::empty_object;
use super::names::{self, RESERVED};
use super::plan::{CELLS_MAX, cell_count};
use super::sources::{Sources, sources};
use super::types::Cast;
use super::{ERROR_AT, EXTRA, KAFKA_COLUMNS, PARTIAL_ERROR, TOMBSTONE_AT};
use crate::{Columns, Field, TableError, Type, Value};

/// The work that a table's columns have left for merges.
pub struct Rewrite {
    pub(crate) columns: Columns,
    /// The files of lower schema ids need it.
    pub(crate) outdated_below: i32,
    sources: Sources,
}

impl Rewrite {
    /// `None` if all files are up to date.
    pub fn of(columns: &Columns) -> Option<Self> {
        let sources = sources(columns).ok()?;
        let outdated_below = sources.values().filter_map(|it| it.missing_below).max()?;
        Some(Self { columns: columns.clone(), outdated_below, sources })
    }

    /// Whether a column is being replaced.
    pub fn blocks_appends(&self) -> bool {
        self.sources.values().any(|it| it.replaces.is_some())
    }

    /// How to convert the rows of a file with these fields.
    pub fn upgrade(&self, fields: &[Field]) -> Upgrade {
        let extra = fields.iter().position(|it| it.name == EXTRA);
        let is_key = |field: &Field| self.sources.get(&field.id).is_some_and(|it| it.is_key);
        let origins =
            self.columns.fields.iter().map(is_key).zip(self.origins(fields, &self.columns.fields)).collect();
        let keys = (KAFKA_COLUMNS..fields.len()).filter(|at| is_key(&fields[*at])).collect();
        Upgrade { origins, keys, extra }
    }

    fn origins(&self, stored: &[Field], wanted: &[Field]) -> Vec<Origin> {
        let origin = |field: &Field| {
            let (source, find) = (self.sources.get(&field.id), |id| stored.iter().position(|it| it.id == id));
            match find(field.id).or_else(|| find(source?.replaces?)) {
                Some(at) => match (stored[at].innermost(), field.innermost()) {
                    (Type::Struct(from), Type::Struct(to)) => Origin::Structs(at, self.origins(from, to)),
                    (from, to) => Origin::Scalars(at, Cast::new(from, to)),
                },
                None => match source.and_then(|it| it.copies.iter().find_map(|id| find(*id))) {
                    Some(at) => Origin::Blank(at, empty_object(&field.kind)),
                    None => Origin::Missing(source.filter(|it| it.fills).and_then(|it| it.default.clone())),
                },
            }
        };
        wanted.iter().map(origin).collect()
    }

    /// The columns once no file is outdated.
    pub fn finish(mut self) -> Result<Columns, TableError> {
        let mut fields = self.columns.fields.to_vec();
        replace(&mut fields, &mut self.sources, &RESERVED);
        for source in self.sources.values_mut() {
            (source.missing_below, source.fills, source.replaces) = (None, false, None);
            source.copies.clear();
        }
        let sources =
            serde_json::to_string(&self.sources).map_err(|it| TableError::Encoding(it.to_string()))?;
        Ok(Columns { sources, ..self.columns }.with_fields(fields))
    }
}

fn replace(fields: &mut [Field], sources: &mut Sources, reserved: &[&str]) {
    for at in 0..fields.len() {
        if let Type::Struct(inner) = fields[at].innermost_mut() {
            replace(inner, sources, &[]);
        }
        let replaces = sources.get(&fields[at].id).and_then(|it| it.replaces);
        if let Some(former) = fields.iter().position(|it| Some(it.id) == replaces) {
            sources.remove(&fields[former].id);
            fields.swap(former, at);
            let name = fields[at].name.clone();
            names::assign(fields, &[(former, name.clone()), (at, format!("{name}_old"))], reserved);
        }
    }
}

/// Where a column gets its value. The structs and the scalars can be within lists and maps.
enum Origin {
    Scalars(usize, Option<Cast>),
    Structs(usize, Vec<Origin>),
    /// A column of another type without values, and the empty object of the new type.
    Blank(usize, Option<Value<'static>>),
    Missing(Option<Value<'static>>),
}

/// Converts the rows of one file.
pub struct Upgrade {
    /// For each column, whether the key fills it, and where it gets its value.
    origins: Vec<(bool, Origin)>,
    /// The positions of the key's columns and of `kafka_extra` in the file.
    keys: Vec<usize>,
    extra: Option<usize>,
}

impl Upgrade {
    /// The row with the table's current columns.
    pub fn row<'a>(&self, row: &[Value<'a>]) -> Vec<Value<'a>> {
        let has = |at: &usize| row.get(*at).is_some_and(|it| *it != Value::Null);
        let is_undecoded =
            matches!(row.get(ERROR_AT), Some(Value::Bytes(it)) if !it.starts_with(PARTIAL_ERROR.as_bytes()));
        let has_value = !is_undecoded && row.get(TOMBSTONE_AT) != Some(&Value::Boolean(true));
        // Undeclared data may be the field itself.
        let (fills_value, fills_key) = (has_value && !self.extra.iter().any(has), self.keys.iter().any(has));
        let mut converting = Converting::default();
        let convert = |(is_key, origin): &(bool, Origin)| {
            converting.fills = if *is_key { fills_key } else { fills_value };
            converting.column(origin, row)
        };
        let mut values: Vec<_> = self.origins.iter().map(convert).collect();
        if let (Some(fault), Some(error @ Value::Null)) = (converting.fault, values.get_mut(ERROR_AT)) {
            *error = Value::Bytes(format!("{PARTIAL_ERROR}{fault}").into_bytes().into());
        }
        values
    }
}

/// The state of one row while it is converted.
#[derive(Default)]
struct Converting {
    fills: bool,
    /// The cells of its defaults.
    cell_count: usize,
    fault: Option<String>,
}

impl Converting {
    fn column<'a>(&mut self, origin: &Origin, siblings: &[Value<'a>]) -> Value<'a> {
        match origin {
            Origin::Scalars(at, cast) => {
                let mut value = siblings.get(*at).cloned().unwrap_or_default();
                if let Some(cast) = cast {
                    cast.apply(&mut value, &mut self.fault);
                }
                value
            }
            Origin::Structs(at, origins) => self.structs(origins, siblings.get(*at).unwrap_or(&Value::Null)),
            Origin::Blank(at, empty) => {
                let value = siblings.get(*at).filter(|it| **it != Value::Null);
                value.map_or_default(|it| empty.as_ref().unwrap_or(it).clone())
            }
            Origin::Missing(Some(default)) if self.fills => {
                self.cell_count += 1 + cell_count(default);
                if self.cell_count <= CELLS_MAX {
                    return default.clone();
                }
                self.fault.get_or_insert_with(|| {
                    format!("the defaults exceed the limit of {CELLS_MAX} values in a row")
                });
                Value::Null
            }
            Origin::Missing(_) => Value::Null,
        }
    }

    fn structs<'a>(&mut self, origins: &[Origin], value: &Value<'a>) -> Value<'a> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other values have no structs")]
        match value {
            Value::Struct(values) => {
                Value::Struct(origins.iter().map(|it| self.column(it, values)).collect())
            }
            Value::List(values) => Value::List(values.iter().map(|it| self.structs(origins, it)).collect()),
            Value::Map(entries) => {
                Value::Map(entries.iter().map(|(key, it)| (key.clone(), self.structs(origins, it))).collect())
            }
            _ => Value::Null,
        }
    }
}
