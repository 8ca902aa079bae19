//! Matches the fields of a schema with columns, and adds, promotes and renames columns. A column never moves.

use std::collections::BTreeMap;

use chronik_schema::{Member, Members, Scalar, Shape};
use serde::{Deserialize, Serialize};

use super::plan::Plan;
use super::{names, optional, required};
use crate::{Columns, Field, Type};

/// The columns of a table, including nested ones.
const COLUMNS_MAX: usize = 4_000;
/// The size of [`Columns::sources`], which every version of the table repeats.
const SOURCES_BYTES_MAX: usize = 1 << 20;
const EXTRA: &str = "kafka_extra";
/// Iceberg refuses a column with the name of a partition field.
const RESERVED: [&str; 3] = [EXTRA, "kafka_timestamp_day", "kafka_timestamp_hour"];

/// The fields that fill a column.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Source {
    /// The id of the newest schema with the field.
    schema: i32,
    /// The field's name there.
    name: String,
    /// Its other names. Each applies to the schemas before an id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    former: BTreeMap<String, i32>,
    /// Its number in each Protobuf message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    numbers: BTreeMap<String, u32>,
    /// Whether the column's strings are JSON text, or its structs are unions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    encoded: bool,
}

/// The sources by field id.
pub(super) fn sources(columns: &Columns) -> Result<BTreeMap<i32, Source>, String> {
    if columns.sources.is_empty() {
        return Ok(BTreeMap::new());
    }
    serde_json::from_str(&columns.sources).map_err(|cause| cause.to_string())
}

/// Where the values of one schema go.
pub(super) struct Mapping {
    pub(super) slots: Vec<(usize, Plan)>,
    /// The position of `kafka_extra`.
    pub(super) extra: Option<usize>,
}

/// The columns that also hold the fields of the schema with this id.
pub(super) fn evolve(
    columns: &Columns,
    schema: i32,
    members: &Members,
    needs_extra: bool,
) -> Result<(Columns, Mapping), String> {
    let mut evolution = Evolution { schema, sources: sources(columns)?, last_id: columns.last_field_id };
    let mut fields = columns.fields.to_vec();
    let slots = evolution.merge_struct(&mut fields, members, &RESERVED);
    let mut extra = fields.iter().position(|field| field.name == EXTRA);
    if needs_extra && extra.is_none() {
        extra = Some(fields.len());
        fields.push(optional(evolution.next_id(), EXTRA, Type::String));
    }
    let sources = serde_json::to_string(&evolution.sources).map_err(|cause| cause.to_string())?;
    if COLUMNS_MAX < fields.iter().map(count).sum() || SOURCES_BYTES_MAX < sources.len() {
        return Err(format!(
            "the table would exceed the limit of {COLUMNS_MAX} columns or {SOURCES_BYTES_MAX} bytes of names; use another topic for this schema"
        ));
    }
    let mut next = Columns { sources, last_field_id: evolution.last_id, ..columns.clone() };
    if *fields != *columns.fields {
        (next.schema_id, next.fields) = (columns.schema_id.saturating_add(1), fields.into());
    }
    Ok((next, Mapping { slots, extra }))
}

struct Evolution {
    schema: i32,
    sources: BTreeMap<i32, Source>,
    last_id: i32,
}

impl Evolution {
    fn next_id(&mut self) -> i32 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    /// A column for a shape. Its structs have no fields until they are merged.
    fn create(&mut self, name: &str, shape: &Shape) -> Field {
        let id = self.next_id();
        let kind = match shape {
            Shape::Scalar(scalar) => column_type(*scalar),
            Shape::Struct(_) | Shape::Union(_) => Type::Struct(Vec::new()),
            Shape::List(element) => Type::List(self.create("element", element).into()),
            Shape::Map(key, value) => Type::Map(
                [required(self.next_id(), "key", column_type(*key)), self.create("value", value)].into(),
            ),
        };
        optional(id, name, kind)
    }

    /// Extends a type that [`fits`] the shape.
    fn merge(&mut self, kind: &mut Type, shape: &Shape) -> Plan {
        match (kind, shape) {
            (Type::Struct(fields), Shape::Struct(members) | Shape::Union(members)) => {
                Plan::Struct(self.merge_struct(fields, members, &[]))
            }
            (Type::List(element), Shape::List(shape)) => {
                Plan::Each(self.merge(&mut element.kind, shape).into(), count(element))
            }
            (Type::Map(entry), Shape::Map(_, shape)) => {
                Plan::Each(self.merge(&mut entry[1].kind, shape).into(), 1 + count(&entry[1]))
            }
            (Type::Long, Shape::Scalar(Scalar::Int)) | (Type::Double, Shape::Scalar(Scalar::Float)) => {
                Plan::Widen
            }
            (kind, shape) => {
                if let Shape::Scalar(scalar) = shape
                    && let Some(wider) = promoted(kind, *scalar)
                {
                    *kind = wider;
                }
                Plan::Keep
            }
        }
    }

    fn merge_struct(
        &mut self,
        fields: &mut Vec<Field>,
        members: &Members,
        reserved: &[&str],
    ) -> Vec<(usize, Plan)> {
        let (mut slots, mut wanted) = (Vec::new(), BTreeMap::new());
        for (member, found) in members.all.iter().zip(self.find(fields, members)) {
            let at = found.unwrap_or(fields.len());
            if found.is_none() {
                fields.push(self.create("", &member.shape));
            }
            // An alias means nothing if it is the name of another field or column.
            let is_column = |name: &str| {
                fields
                    .iter()
                    .filter_map(|field| self.sources.get(&field.id))
                    .any(|source| source.name == name)
            };
            let aliases: Vec<_> = member
                .aliases
                .iter()
                .filter(|alias| members.position(alias).is_none() && !is_column(alias))
                .collect();
            let source = self.sources.entry(fields[at].id).or_default();
            for alias in aliases {
                source.former.entry(alias.clone()).or_insert(self.schema);
            }
            source.numbers.extend(member.number.map(|number| (members.message.clone(), number)));
            // One message does not rename a column that it shares with others.
            let is_renamed =
                source.schema < self.schema && source.name != member.name && source.numbers.len() <= 1;
            if found.is_none() || is_renamed {
                let former = std::mem::replace(&mut source.name, member.name.clone());
                if found.is_some() && member.number.is_none() {
                    source.former.insert(former, self.schema);
                }
                wanted.insert(at, member.name.as_str());
            }
            (source.schema, source.encoded) = (source.schema.max(self.schema), is_encoded(&member.shape));
            slots.push((at, self.merge(&mut fields[at].kind, &member.shape)));
        }
        names::assign(fields, &wanted, reserved);
        slots
    }

    /// The position of each member's column. No two members get the same.
    fn find(&self, fields: &[Field], members: &Members) -> Vec<Option<usize>> {
        let mut matches = Vec::new();
        for (at, field) in fields.iter().enumerate() {
            let Some(source) = self.sources.get(&field.id) else { continue };
            for (index, member) in members.all.iter().enumerate() {
                if let Some(rank) = self.rank(source, member, members)
                    && source.encoded == is_encoded(&member.shape)
                    && fits(&field.kind, &member.shape)
                {
                    matches.push((rank, at, index));
                }
            }
        }
        matches.sort_unstable();
        let (mut found, mut is_taken) = (vec![None; members.all.len()], vec![false; fields.len()]);
        for (_, at, index) in matches {
            if found[index].is_none() && !is_taken[at] {
                (found[index], is_taken[at]) = (Some(at), true);
            }
        }
        found
    }

    /// Whether a member is the field of a column. The lowest rank wins.
    fn rank(&self, source: &Source, member: &Member, members: &Members) -> Option<u8> {
        if let Some(number) = source.numbers.get(&members.message) {
            return (member.number == Some(*number)).then_some(0);
        }
        let is_before_rename = source.former.get(&member.name).is_some_and(|until| self.schema < *until);
        if is_before_rename && members.position(&source.name).is_none() {
            Some(1)
        } else if source.name == member.name {
            Some(2)
        } else if member.aliases.contains(&source.name) {
            Some(3)
        } else {
            member.aliases.iter().any(|alias| source.former.contains_key(alias)).then_some(4)
        }
    }
}

fn fits(kind: &Type, shape: &Shape) -> bool {
    match (kind, shape) {
        (Type::Struct(_), Shape::Struct(_) | Shape::Union(_)) => true,
        (Type::List(element), Shape::List(shape)) => fits(&element.kind, shape),
        (Type::Map(entry), Shape::Map(key, shape)) => {
            entry[0].kind == column_type(*key) && fits(&entry[1].kind, shape)
        }
        (_, Shape::Scalar(scalar)) => promoted(kind, *scalar).is_some(),
        _ => false,
    }
}

/// The type that holds both, if Iceberg can promote to it.
fn promoted(kind: &Type, scalar: Scalar) -> Option<Type> {
    match (kind, scalar) {
        (Type::Int, Scalar::Long) | (Type::Long, Scalar::Int) => Some(Type::Long),
        (Type::Float, Scalar::Double) | (Type::Double, Scalar::Float) => Some(Type::Double),
        (&Type::Decimal { precision, scale }, Scalar::Decimal(digits, places)) if scale == places => {
            Some(Type::Decimal { precision: precision.max(digits), scale })
        }
        _ => Some(column_type(scalar)).filter(|other| other == kind),
    }
}

fn column_type(scalar: Scalar) -> Type {
    match scalar {
        Scalar::Boolean => Type::Boolean,
        Scalar::Int => Type::Int,
        Scalar::Long => Type::Long,
        Scalar::Float => Type::Float,
        Scalar::Double => Type::Double,
        Scalar::Decimal(precision, scale) => Type::Decimal { precision, scale },
        Scalar::Date => Type::Date,
        Scalar::Time => Type::Time,
        Scalar::Timestamp => Type::Timestamp,
        Scalar::Instant => Type::TimestampTz,
        Scalar::String | Scalar::Json => Type::String,
        Scalar::Binary => Type::Binary,
    }
}

fn is_encoded(shape: &Shape) -> bool {
    match shape {
        Shape::Scalar(Scalar::Json) | Shape::Union(_) => true,
        Shape::Scalar(_) | Shape::Struct(_) => false,
        Shape::List(inner) | Shape::Map(_, inner) => is_encoded(inner),
    }
}

/// Counts a field and all fields in it.
fn count(field: &Field) -> usize {
    1 + if let Type::Struct(fields) = &field.kind {
        fields.iter().map(count).sum()
    } else if let Type::List(element) = &field.kind {
        count(element)
    } else if let Type::Map(entry) = &field.kind {
        entry.iter().map(count).sum()
    } else {
        0
    }
}
