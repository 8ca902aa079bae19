//! Matches the fields of a schema with columns, and adds, widens and renames columns. A column never moves.

use std::collections::BTreeMap;

use chronik_schema::{Member, Members, Scalar, Shape, Typing};

use super::plan::{Placement, Plan};
use super::sources::{Source, Sources, sources};
use super::types::{Cast, column_type, joined, promoted, value_type};
use super::{EXTRA, names, optional, required};
use crate::{Columns, Field, Part, Type};

/// The columns of a table, including nested ones.
const COLUMNS_MAX: usize = 4_000;
/// The size of [`Columns::sources`], which every version of the table repeats.
const SOURCES_BYTES_MAX: usize = 1 << 20;
/// Iceberg refuses a column with the name of a partition field, and Spark one with that of a metadata column.
const RESERVED: [&str; 14] = [
    EXTRA,
    "kafka_timestamp_day",
    "kafka_timestamp_hour",
    "_change_ordinal",
    "_change_type",
    "_commit_snapshot_id",
    "_deleted",
    "_file",
    "_last_updated_sequence_number",
    "_metadata",
    "_partition",
    "_pos",
    "_row_id",
    "_spec_id",
];

/// Where the values of one schema go.
pub(super) struct Mapping {
    pub(super) placement: Placement,
    /// The position of `kafka_extra`.
    pub(super) extra: Option<usize>,
    /// Whether it is unusable, because a [`Rewrite`](super::Rewrite) has to replace a column first.
    pub(super) is_blocked: bool,
}

/// Where a schema comes from.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) part: Part,
    pub(super) is_embedded: bool,
    /// Its id, or the timestamp of a record that embeds it. It is higher for a newer schema of the same kind.
    pub(super) order: i64,
}

/// The columns that also hold the fields of a schema.
pub(super) fn evolve(
    columns: &Columns,
    origin: Origin,
    members: &Members,
    needs_extra: bool,
) -> Result<(Columns, Mapping), String> {
    let mut evolution = Evolution {
        is_key: origin.part == Part::Key,
        is_embedded: origin.is_embedded,
        schema: origin.order,
        typing: columns.typing,
        next_schema_id: columns.schema_id.saturating_add(1),
        sources: sources(columns)?,
        last_id: columns.last_field_id,
    };
    let mut fields = columns.fields.to_vec();
    let placement = evolution.merge_struct(&mut fields, members, &RESERVED);
    let mut extra = fields.iter().position(|field| field.name == EXTRA);
    if needs_extra && extra.is_none() {
        extra = Some(fields.len());
        fields.push(optional(evolution.next_id(), EXTRA, Type::String));
    }
    let sources = serde_json::to_string(&evolution.sources).map_err(|cause| cause.to_string())?;
    if COLUMNS_MAX < fields.iter().map(Field::count).sum() || SOURCES_BYTES_MAX < sources.len() {
        return Err(format!(
            "the table would exceed the limit of {COLUMNS_MAX} columns or {SOURCES_BYTES_MAX} bytes of names; use another topic for this schema"
        ));
    }
    let next = Columns { sources, last_field_id: evolution.last_id, ..columns.clone() };
    let is_blocked = evolution.sources.values().any(|it| it.replaces.is_some());
    Ok((next.with_fields(fields), Mapping { placement, extra, is_blocked }))
}

struct Evolution {
    is_key: bool,
    is_embedded: bool,
    schema: i64,
    typing: Typing,
    /// The table's schema id if its fields change.
    next_schema_id: i32,
    sources: Sources,
    last_id: i32,
}

impl Evolution {
    fn next_id(&mut self) -> i32 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    /// The source of a column, if this part of the records fills it.
    fn source(&self, field: &Field) -> Option<&Source> {
        self.sources.get(&field.id).filter(|it| it.is_key == self.is_key)
    }

    /// A column for a shape. Its structs have no fields until they are merged.
    fn create(&mut self, name: &str, shape: &Shape) -> Field {
        let id = self.next_id();
        let kind = match shape {
            Shape::Scalar(scalar) => column_type(*scalar, self.typing),
            Shape::Struct(_) | Shape::Union(_) => Type::Struct(Vec::new()),
            Shape::List(element) => Type::List(self.create("element", element).into()),
            Shape::Map(key, value) => Type::Map(
                [required(self.next_id(), "key", value_type(*key)), self.create("value", value)].into(),
            ),
        };
        optional(id, name, kind)
    }

    /// Adds a column for a member. With `fills`, the earlier rows are to get its default.
    fn add(
        &mut self,
        fields: &mut Vec<Field>,
        member: &Member,
        record: u32,
        fills: bool,
        is_retyped: bool,
    ) -> usize {
        let field = self.create("", &member.shape);
        let mut default = member.default.clone().filter(|_| !is_retyped);
        if let Some((scalar, default)) = innermost(&member.shape).zip(default.as_mut())
            && let Some(cast) = Cast::new(&value_type(scalar), field.innermost())
        {
            cast.apply(default, &mut None);
        }
        let (is_key, fills) = (self.is_key, fills && default.is_some());
        let missing_below = fills.then_some(self.next_schema_id);
        self.sources
            .insert(field.id, Source { record, is_key, default, missing_below, fills, ..Source::default() });
        fields.push(field);
        fields.len() - 1
    }

    /// Makes a column hold the values of a member too. If Iceberg cannot promote it, this returns its replacement.
    fn widen(&mut self, field: &mut Field, member: &Member) -> Option<Field> {
        let (scalar, mut source) = (innermost(&member.shape)?, self.sources.get(&field.id)?.clone());
        let former = field.innermost().clone();
        let wider = joined(&former, source.has_numbers, scalar, self.typing)?;
        source.is_widened_key |=
            self.is_key && (former != wider || wider != column_type(scalar, self.typing));
        source.has_numbers |= scalar == Scalar::Number || wider == Type::String && former != wider;
        if let Some((cast, default)) = Cast::new(&former, &wider).zip(source.default.as_mut()) {
            cast.apply(default, &mut None);
        }
        if promoted(&former, &wider).is_some() {
            *field.innermost_mut() = wider;
            self.sources.insert(field.id, source);
            return None;
        }
        let mut replacement = self.create("", &member.shape);
        *replacement.innermost_mut() = wider;
        (source.missing_below, source.replaces) = (Some(self.next_schema_id), Some(field.id));
        self.sources.insert(replacement.id, source);
        Some(replacement)
    }

    /// Extends the structs in a type that [fits](Self::fits) the shape.
    fn merge(&mut self, kind: &mut Type, shape: &Shape) -> Plan {
        match (kind, shape) {
            (Type::Struct(fields), Shape::Struct(members) | Shape::Union(members)) => {
                Plan::Struct(self.merge_struct(fields, members, &[]))
            }
            (Type::List(element), Shape::List(shape)) => {
                Plan::Each(self.merge(&mut element.kind, shape).into(), element.count())
            }
            (Type::Map(entry), Shape::Map(_, shape)) => {
                Plan::Each(self.merge(&mut entry[1].kind, shape).into(), 1 + entry[1].count())
            }
            (kind, shape) => innermost(shape)
                .and_then(|it| Cast::new(&value_type(it), kind))
                .map_or(Plan::Keep, Plan::Cast),
        }
    }

    fn merge_struct(&mut self, fields: &mut Vec<Field>, members: &Members, reserved: &[&str]) -> Placement {
        let is_declared = self.typing == Typing::Declared;
        let record = if is_declared { chronik_types::crc32c(members.record.as_bytes()) } else { 0 };
        // A default applies to the earlier rows only if all of them are from earlier versions of this record.
        let mut earlier = fields.iter().filter_map(|it| self.source(it)).peekable();
        let fills = earlier.peek().is_some()
            && earlier
                .all(|it| it.record == record && !it.is_shared && it.newest(self.is_embedded) <= self.schema);
        let (mut placement, mut wanted) = (Placement::default(), BTreeMap::new());
        for (member, found) in members.all.iter().zip(self.find(fields, members)) {
            let at = found.unwrap_or_else(|| {
                // The earlier rows have a value for a field whose type has changed.
                let is_retyped = member.default.is_some()
                    && fields
                        .iter()
                        .filter_map(|it| self.source(it))
                        .any(|it| self.rank(it, member, members).is_some());
                self.add(fields, member, record, fills, is_retyped)
            });
            if self.track(fields, at, found.is_none(), member, (members, record)) {
                let is_taken =
                    |it: &Field| self.source(it).is_none() && it.name.eq_ignore_ascii_case(&member.name);
                let prefix = if self.is_key && fields.iter().any(is_taken) { "key_" } else { "" };
                wanted.insert(at, format!("{prefix}{}", member.name));
            }
            if let Some(replacement) = self.widen(&mut fields[at], member) {
                wanted.insert(fields.len(), member.name.clone());
                fields.push(replacement);
            }
            placement.slots.push((at, self.merge(&mut fields[at].kind, &member.shape)));
        }
        names::assign(fields, &wanted, reserved);
        let mut missing: BTreeMap<_, _> = fields.iter().enumerate().collect();
        placement.slots.iter().for_each(|(at, _)| _ = missing.remove(at));
        for (at, field) in missing {
            // A later schema has dropped the field, and one that has it under its name has changed its type.
            let source = self.source(field).filter(|it| {
                it.record == record
                    && self.schema <= it.newest(self.is_embedded)
                    && members.position(&it.name).is_none()
            });
            placement.defaults.extend(source.and_then(|it| Some((at, it.default.clone()?))));
        }
        placement
    }

    /// Updates the source of a member's column, and returns whether the column needs a name.
    fn track(
        &mut self,
        fields: &[Field],
        at: usize,
        is_new: bool,
        member: &Member,
        (members, record): (&Members, u32),
    ) -> bool {
        // An alias means nothing if it is the name of another field or column.
        let is_column = |name: &str| fields.iter().filter_map(|it| self.source(it)).any(|it| it.name == name);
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
        let is_renamed = source.newest(self.is_embedded) < self.schema
            && source.name != member.name
            && source.numbers.len() <= 1;
        if is_new || is_renamed {
            let former = std::mem::replace(&mut source.name, member.name.clone());
            if !is_new && member.number.is_none() {
                source.former.insert(former, self.schema);
            }
        }
        let newest = if self.is_embedded { &mut source.embedded_ms } else { &mut source.schema };
        (*newest, source.encoded) = (self.schema.max(*newest), is_encoded(&member.shape));
        source.is_shared |= source.record != record;
        is_new || is_renamed
    }

    /// The position of each member's column. No two members get the same.
    fn find(&self, fields: &[Field], members: &Members) -> Vec<Option<usize>> {
        let mut matches = Vec::new();
        for (at, field) in fields.iter().enumerate() {
            let Some(source) = self.source(field) else { continue };
            for (index, member) in members.all.iter().enumerate() {
                if let Some(rank) = self.rank(source, member, members)
                    && source.encoded == is_encoded(&member.shape)
                    && self.fits(&field.kind, source, &member.shape)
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

    fn fits(&self, kind: &Type, source: &Source, shape: &Shape) -> bool {
        match (kind, shape) {
            (Type::Struct(_), Shape::Struct(_) | Shape::Union(_)) => true,
            (Type::List(element), Shape::List(shape)) => self.fits(&element.kind, source, shape),
            (Type::Map(entry), Shape::Map(key, shape)) => {
                entry[0].kind == value_type(*key) && self.fits(&entry[1].kind, source, shape)
            }
            (_, Shape::Scalar(scalar)) => joined(kind, source.has_numbers, *scalar, self.typing).is_some(),
            _ => false,
        }
    }
}

/// The scalar within all lists and maps.
fn innermost(shape: &Shape) -> Option<Scalar> {
    match shape {
        Shape::Scalar(scalar) => Some(*scalar),
        Shape::Struct(_) | Shape::Union(_) => None,
        Shape::List(inner) | Shape::Map(_, inner) => innermost(inner),
    }
}

fn is_encoded(shape: &Shape) -> bool {
    match shape {
        Shape::Scalar(Scalar::Json) | Shape::Union(_) => true,
        Shape::Scalar(_) | Shape::Struct(_) => false,
        Shape::List(inner) | Shape::Map(_, inner) => is_encoded(inner),
    }
}
