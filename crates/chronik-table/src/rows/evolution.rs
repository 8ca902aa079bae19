//! Adds, widens, replaces and renames columns, so that they hold the fields of a schema. No column changes its position.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_schema::{Member, Members, Scalar, Shape, Typing};

use super::blank::{Form, Held, empty_object};
use super::matching::is_encoded;
use super::names::{self, RESERVED};
use super::plan::{Placement, Plan};
use super::presence::{Presences, Roll};
use super::sources::{Source, Sources, sources};
use super::types::{Cast, column_type, joined, promoted, value_type};
use super::{EXTRA, LAST_KAFKA_ID, optional, required};
use crate::{Columns, Field, Part, Type, Value};

/// The columns of a table, including nested ones.
const COLUMNS_MAX: usize = 4_000;
/// The size of [`Columns::sources`], which every version of the table repeats.
const SOURCES_BYTES_MAX: usize = 1 << 20;
/// The documents of a database without schemas have this field. Debezium derives a schema from each.
const DOCUMENT_ID: &str = "_id";

/// Where the values of one schema go.
pub(super) struct Mapping {
    pub(super) placement: Placement,
    /// The position of `kafka_extra`.
    pub(super) extra: Option<usize>,
    pub(super) roll: Arc<Roll>,
}

/// The result of [`evolve`].
pub(super) struct Evolved {
    pub(super) columns: Columns,
    pub(super) mapping: Mapping,
    /// Whether the mapping is unusable, because a [`Rewrite`](super::Rewrite) has to replace a column first.
    pub(super) is_blocked: bool,
    pub(super) outdates_mappings: bool,
}

/// Where a schema comes from.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) part: Part,
    pub(super) is_embedded: bool,
    /// Its id, or the timestamp of a record that embeds it. It is higher for a newer schema of the same kind.
    pub(super) order: i64,
}

/// The columns that also hold the fields of a schema, and the values that one record has for them.
pub(super) fn evolve(
    columns: &Columns,
    presences: &Presences,
    origin: Origin,
    (members, values): (&Members, &[Value<'_>]),
    needs_extra: bool,
) -> Result<Evolved, String> {
    let mut former = sources(columns)?;
    let mut evolution = Evolution {
        is_key: origin.part == Part::Key,
        is_embedded: origin.is_embedded,
        schema: origin.order,
        typing: columns.typing,
        tracks_fields: columns.tracks_fields,
        next_schema_id: columns.schema_id.saturating_add(1),
        sources: former.clone(),
        presences,
        roll: Roll::default(),
        last_id: columns.last_field_id,
    };
    let mut fields = columns.fields.to_vec();
    let placement = evolution.merge_struct(&mut fields, members, &[values], &RESERVED);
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
    // Only defaults make a mapping depend on the order of other schemas.
    for (id, source) in former.iter_mut().filter(|(_, it)| it.default.is_none()) {
        if let Some(next) = evolution.sources.get(id) {
            (source.schema, source.embedded_ms) = (next.schema, next.embedded_ms);
        }
    }
    let is_tracked = columns.tracks_fields && members.position(DOCUMENT_ID).is_none();
    let mut roll = if is_tracked { evolution.roll } else { Roll::default() };
    // After a rename, a field's column of another type still has the former name.
    roll.present.sort_unstable();
    roll.absent.retain(|id| roll.present.binary_search(id).is_err());
    Ok(Evolved {
        outdates_mappings: former != evolution.sources || *fields != *columns.fields,
        is_blocked: evolution.sources.values().any(|it| it.replaces.is_some()),
        columns: Columns { sources, last_field_id: evolution.last_id, ..columns.clone() }.with_fields(fields),
        mapping: Mapping { placement, extra, roll: roll.into() },
    })
}

pub(super) struct Evolution<'a> {
    pub(super) is_key: bool,
    is_embedded: bool,
    pub(super) schema: i64,
    pub(super) typing: Typing,
    pub(super) tracks_fields: bool,
    /// The table's schema id if its fields change.
    next_schema_id: i32,
    pub(super) sources: Sources,
    pub(super) presences: &'a Presences,
    roll: Roll,
    last_id: i32,
}

/// A struct in a schema.
#[derive(Clone, Copy)]
struct Record<'a> {
    members: &'a Members,
    /// As in [`Source::record`].
    name: u32,
    /// Whether the earlier rows get the defaults of its new fields.
    fills: bool,
}

impl Evolution<'_> {
    fn next_id(&mut self) -> i32 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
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

    /// Adds a column for a member, and returns its position.
    fn add(&mut self, fields: &mut Vec<Field>, member: &Member, record: Record<'_>) -> usize {
        // The earlier rows have a value for a field whose type has changed.
        let is_column = |it: &Field| {
            self.source(it)
                .is_some_and(|own| self.rank((it.id, own), fields, member, record.members).is_some())
        };
        let mut default = member.default.clone().filter(|_| !fields.iter().any(is_column));
        // An older schema shows that an equal number was no rename.
        for field in fields.iter().filter(|_| member.number.is_some()) {
            if let Some(source) = self.sources.get_mut(&field.id) {
                source.is_mixed |= self.tracks_fields && source.former.get(&member.name) > Some(&self.schema);
            }
        }
        let field = self.create("", &member.shape);
        if let Some((scalar, default)) = innermost(&member.shape).zip(default.as_mut())
            && let Some(cast) = Cast::new(&value_type(scalar), field.innermost())
        {
            cast.apply(default, &mut None);
        }
        let fills = record.fills && default.is_some();
        let source = Source {
            record: record.name,
            is_key: self.is_key,
            held: if self.tracks_fields && default.is_none() { Held::Nulls } else { Held::Values },
            default,
            missing_below: fills.then_some(self.next_schema_id),
            fills,
            ..Source::default()
        };
        self.sources.insert(field.id, source);
        fields.push(field);
        fields.len() - 1
    }

    /// Gives the last column the place of the one at `at`, which has had no value. A rewrite copies its empty containers.
    fn replace_blank(&mut self, fields: &mut Vec<Field>, at: usize) {
        let former = fields.swap_remove(at);
        let blank = self.sources.remove(&former.id).unwrap_or_default();
        self.forget(former.children());
        let source = self.sources.entry(fields[at].id).or_default();
        (source.held, source.first_id) = (source.held.max(blank.held), Some(blank.field(former.id)));
        if blank.held == Held::Empties {
            source.copies = blank.copies.into_iter().chain([former.id]).collect();
            source.missing_below = Some(self.next_schema_id);
        }
    }

    fn forget(&mut self, fields: &[Field]) {
        for field in fields {
            self.sources.remove(&field.id);
            self.forget(field.children());
        }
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
        source.first_id = self.tracks_fields.then(|| source.field(field.id));
        self.sources.insert(replacement.id, source);
        Some(replacement)
    }

    /// Extends the structs in a type that fits the shape. `values` are those of the record.
    fn merge(&mut self, kind: &mut Type, shape: &Shape, values: &[&Value<'_>]) -> Plan {
        let items = || values.iter().flat_map(|it| super::plan::items(it)).collect::<Vec<_>>();
        match (kind, shape) {
            (Type::Struct(fields), Shape::Struct(members) | Shape::Union(members)) => {
                let structs = values
                    .iter()
                    .filter_map(|it| if let Value::Struct(it) = it { Some(&**it) } else { None });
                Plan::Struct(self.merge_struct(fields, members, &structs.collect::<Vec<_>>(), &[]))
            }
            (Type::List(element), Shape::List(shape)) => {
                Plan::Each(self.merge(&mut element.kind, shape, &items()).into(), element.count())
            }
            (Type::Map(entry), Shape::Map(_, shape)) => {
                Plan::Each(self.merge(&mut entry[1].kind, shape, &items()).into(), 1 + entry[1].count())
            }
            (kind, shape) => innermost(shape)
                .and_then(|it| Cast::new(&value_type(it), kind))
                .map_or(Plan::Keep, Plan::Cast),
        }
    }

    /// `structs` are the record's values of this struct.
    fn merge_struct(
        &mut self,
        fields: &mut Vec<Field>,
        members: &Members,
        structs: &[&[Value<'_>]],
        reserved: &[&str],
    ) -> Placement {
        let is_declared = self.typing == Typing::Declared;
        let name = if is_declared { chronik_types::crc32c(members.record.as_bytes()) } else { 0 };
        // A default applies to the earlier rows only if all of them are from earlier versions of this record.
        let mut earlier = fields.iter().filter_map(|it| self.source(it)).peekable();
        let fills = earlier.peek().is_some()
            && earlier
                .all(|it| it.record == name && !it.is_shared && it.newest(self.is_embedded) <= self.schema);
        let (record, found) = (Record { members, name, fills }, self.find(fields, members));
        let (mut placement, mut wanted, mut claims) = (Placement::default(), BTreeMap::new(), Vec::new());
        for (index, member) in members.all.iter().enumerate() {
            let values: Vec<_> = structs.iter().filter_map(|it| it.get(index)).collect();
            let form = Form::of_shape(&member.shape);
            let held = values.iter().map(|it| form.held(it)).max().unwrap_or(Held::Nulls);
            // The column that has the field's name, but another type.
            let named = (self.tracks_fields && found[index].is_none())
                .then(|| self.named_column(fields, &member.name).filter(|at| !found.contains(&Some(*at))))
                .flatten()
                .map(|at| (at, &self.sources[&fields[at].id]))
                .map(|(at, it)| (at, it.held, Form::of_column(&fields[at].kind, it.encoded)));
            if let Some((at, _, column)) = named.filter(|it| held <= form.held_by(it.2)) {
                let source = self.sources.entry(fields[at].id).or_default();
                source.held = source.held.max(held);
                let plan = empty_object(&fields[at].kind).map_or(Plan::Keep, Plan::Empty);
                placement.push(at, plan, form, source.held.min(form.held_by(column)));
                continue;
            }
            let mut at = found[index].unwrap_or_else(|| self.add(fields, member, record));
            let mut is_first = found[index].is_none();
            if let Some((blank, ..)) = named.filter(|(_, held, column)| *held <= column.held_by(form)) {
                self.replace_blank(fields, blank);
                at = blank;
            } else if let Some((other, ..)) = named {
                let first_id = self.sources[&fields[other].id].field(fields[other].id);
                self.sources.entry(fields[at].id).or_default().first_id = Some(first_id);
            }
            let source = self.sources.entry(fields[at].id).or_default();
            is_first = held == Held::Values && (is_first || source.held < held);
            source.held = source.held.max(held);
            let (held, is_newer) = (source.held, !self.is_embedded && source.schema < self.schema);
            if self.tracks_fields && held == Held::Values && (is_first || is_newer) {
                claims.push((at, member, (!is_first).then_some(source.schema)));
            }
            if self.track(fields, at, found[index].is_none(), member, record) {
                let is_taken =
                    |it: &Field| self.source(it).is_none() && it.name.eq_ignore_ascii_case(&member.name);
                let prefix = if self.is_key && fields.iter().any(is_taken) { "key_" } else { "" };
                wanted.insert(at, format!("{prefix}{}", member.name));
            }
            if let Some(replacement) = self.widen(&mut fields[at], member) {
                wanted.insert(fields.len(), member.name.clone());
                fields.push(replacement);
            }
            placement.push(at, self.merge(&mut fields[at].kind, &member.shape, &values), form, held);
        }
        // A retired column gives way to a field of its name.
        let is_in_the_way = |it: &Field| {
            LAST_KAFKA_ID < it.id
                && it.name != EXTRA
                && !self.sources.contains_key(&it.id)
                && wanted.values().any(|name: &String| name.eq_ignore_ascii_case(&it.name))
        };
        let retired = fields.iter().enumerate().filter(|(_, it)| is_in_the_way(it));
        let retired: Vec<_> = retired.map(|(at, it)| (at, it.name.clone())).collect();
        names::assign(fields, &wanted.into_iter().chain(retired).collect::<Vec<_>>(), reserved);
        for (at, member, last_schema) in claims {
            self.claim_name(fields, (at, last_schema), member, record, reserved);
        }
        self.merge_missing(fields, record, &mut placement);
        placement
    }

    /// Gives a field's name to the column at `at` if it is the newest with values. It has just got its first, or a new schema
    /// uses it again after `last_schema`. Records that merely alternate between types move no name.
    fn claim_name(
        &self,
        fields: &mut [Field],
        (at, last_schema): (usize, Option<i64>),
        member: &Member,
        record: Record<'_>,
        reserved: &[&str],
    ) {
        let Some(named) = self.named_column(fields, &member.name).filter(|it| *it != at) else { return };
        let holder = &self.sources[&fields[named].id];
        let newest = holder.newest(self.is_embedded);
        if holder.held < Held::Values
            || holder.record == record.name && last_schema < Some(newest) && newest <= self.schema
        {
            let name = fields[named].name.clone();
            names::assign(fields, &[(at, name.clone()), (named, name)], reserved);
        }
    }

    /// Notes which fields of a record its schema has, and finds the defaults of the others.
    fn merge_missing(&mut self, fields: &[Field], record: Record<'_>, placement: &mut Placement) {
        let mut is_placed = vec![false; fields.len()];
        placement.slots.iter().for_each(|(at, _)| is_placed[*at] = true);
        for (at, field) in fields.iter().enumerate() {
            let source = self.sources.get(&field.id).filter(|it| it.is_key == self.is_key);
            let Some(source) = source.filter(|it| it.record == record.name) else { continue };
            if is_placed[at] {
                self.roll.present.push(source.field(field.id));
            } else if record.members.position(&source.name).is_none() {
                // A member of this name would have changed its type. A later schema has dropped the field.
                self.roll.absent.push(source.field(field.id));
                let default =
                    source.default.clone().filter(|_| self.schema <= source.newest(self.is_embedded));
                placement.defaults.extend(default.map(|it| (at, it)));
            }
        }
    }

    /// Updates the source of a member's column, and returns whether the column needs a name.
    fn track(
        &mut self,
        fields: &[Field],
        at: usize,
        is_new: bool,
        member: &Member,
        Record { members, name: record, .. }: Record<'_>,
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
        if source.schema <= self.schema || !source.numbers.contains_key(&members.message) {
            source.numbers.extend(member.number.map(|number| (members.message.clone(), number)));
        }
        // One message does not rename a column that it shares with others.
        let is_renamed = source.newest(self.is_embedded) < self.schema
            && source.name != member.name
            && source.numbers.len() <= 1;
        if self.tracks_fields && !is_new && member.number.is_some() && source.name != member.name {
            let other = if is_renamed { &source.name } else { &member.name };
            source.former.entry(other.clone()).or_insert(source.schema.max(self.schema));
        }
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
}

/// The scalar within all lists and maps.
fn innermost(shape: &Shape) -> Option<Scalar> {
    match shape {
        Shape::Scalar(scalar) => Some(*scalar),
        Shape::Struct(_) | Shape::Union(_) => None,
        Shape::List(inner) | Shape::Map(_, inner) => innermost(inner),
    }
}
