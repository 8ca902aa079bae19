//! Prints a schema as Java's `Schema.toString()` does. A GUID depends on every byte of this text.

use super::AvroSchema;
use super::model::{Field, Kind, Name, Properties, TypeId, Types, primitive};
use super::text::{is_integer, java_double, push, push_quoted, sorted, sorted_members};
use crate::json::Json;
use crate::limits::DEPTH_MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    Canonical,
    /// The same layout, with sorted properties and aliases, and without empty documentation.
    Normalized,
    /// The canonical layout, with the definitions of imported types.
    Resolved,
    /// The normalized layout, with the definitions of imported types.
    ResolvedNormalized,
}

pub(super) fn print(schema: &AvroSchema, style: Style) -> String {
    let types = &schema.types;
    let is_resolved = matches!(style, Style::Resolved | Style::ResolvedNormalized);
    let is_normalized = matches!(style, Style::Normalized | Style::ResolvedNormalized);
    let is_known =
        types.iter().map(|found| found.named.as_ref().is_some_and(|named| named.is_imported && !is_resolved));
    let mut printer = Printer { types, is_normalized, is_known: is_known.collect() };
    let mut out = String::new();
    push_json(&mut out, &printer.any_type(schema.root, "", 0));
    out
}

struct Printer<'a> {
    types: &'a Types,
    is_normalized: bool,
    /// The types that are printed by name.
    is_known: Vec<bool>,
}

impl Printer<'_> {
    fn any_type(&mut self, id: TypeId, space: &str, depth: usize) -> Json {
        // Only forward references and imports nest this deeply. The text is then too deep to parse, so the parser refuses it.
        if DEPTH_MAX < depth {
            return Json::Null;
        }
        let printed = &self.types[id];
        let is_error = matches!(&printed.kind, Kind::Record(record) if record.is_error);
        let mut members = Members::default();
        members.add("type", string(if is_error { "error" } else { printed.kind.keyword() }));
        let mut inner_space = space;
        if let Some(named) = &printed.named {
            if std::mem::replace(&mut self.is_known[id], true) {
                return Json::String(relative(&named.name, space));
            }
            inner_space = &named.name.space;
            members.add("name", string(&named.name.simple));
            members.add("namespace", (inner_space != space).then(|| string(inner_space)));
            members.add("doc", self.doc(named.doc.as_deref()));
        }
        match &printed.kind {
            Kind::Union(branches) => {
                return Json::Array(branches.iter().map(|id| self.any_type(*id, space, depth + 1)).collect());
            }
            Kind::Array(item) => members.add("items", self.any_type(*item, space, depth + 1)),
            Kind::Map(item) => members.add("values", self.any_type(*item, space, depth + 1)),
            Kind::Record(record) => {
                let fields = record.fields.iter().map(|field| self.field(field, inner_space, depth + 1));
                members.add("fields", Json::Array(fields.collect()));
            }
            Kind::Enum(enumeration) => {
                members
                    .add("symbols", Json::Array(enumeration.symbols.iter().map(|it| string(it)).collect()));
                members.add("default", enumeration.default.as_deref().map(string));
            }
            Kind::Fixed(size) => members.add("size", Json::Number(size.to_string())),
            Kind::Null
            | Kind::Boolean
            | Kind::Int
            | Kind::Long
            | Kind::Float
            | Kind::Double
            | Kind::Bytes
            | Kind::String => {
                if printed.properties.is_empty() {
                    return string(printed.kind.keyword());
                }
            }
        }
        members.0.extend(self.properties(&printed.properties));
        if let Some(named) = &printed.named {
            let mut aliases: Vec<_> = named.aliases.iter().collect();
            if self.is_normalized {
                aliases.sort_by(|left, right| full_bytes(left).cmp(full_bytes(right)));
            }
            members.add_aliases(aliases.into_iter().map(|alias| relative(alias, inner_space)).collect());
        }
        Json::Object(members.0)
    }

    fn field(&mut self, field: &Field, space: &str, depth: usize) -> Json {
        let mut members = Members::default();
        members.add("name", string(&field.name));
        members.add("type", self.any_type(field.type_id, space, depth));
        members.add("doc", self.doc(field.doc.as_deref()));
        members.add("default", field.default.as_ref().map(|default| self.default(field.type_id, default)));
        members.add("order", field.order.map(string));
        let mut aliases = field.aliases.clone();
        if self.is_normalized {
            aliases.sort();
        }
        members.add_aliases(aliases);
        members.0.extend(self.properties(&field.properties));
        Json::Object(members.0)
    }

    fn default(&self, id: TypeId, default: &Json) -> Json {
        match (self.is_normalized, &self.types[id].kind, default) {
            (false, ..) => default.clone(),
            (true, Kind::Float | Kind::Double, Json::Number(digits)) if is_integer(digits) => {
                digits.parse().map_or_else(|_| default.clone(), java_double)
            }
            (true, ..) => sorted(default),
        }
    }

    fn doc(&self, doc: Option<&str>) -> Option<Json> {
        doc.filter(|doc| !(self.is_normalized && doc.is_empty())).map(string)
    }

    fn properties(&self, properties: &Properties) -> Properties {
        if self.is_normalized { sorted_members(properties) } else { properties.clone() }
    }
}

#[derive(Default)]
struct Members(Vec<(String, Json)>);

impl Members {
    fn add(&mut self, name: &str, value: impl Into<Option<Json>>) {
        self.0.extend(value.into().map(|value| (name.to_owned(), value)));
    }

    fn add_aliases(&mut self, aliases: Vec<String>) {
        if !aliases.is_empty() {
            self.add("aliases", Json::Array(aliases.into_iter().map(Json::String).collect()));
        }
    }
}

fn string(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn full_bytes(name: &Name) -> impl Iterator<Item = u8> {
    name.space.bytes().chain(*b".").chain(name.simple.bytes())
}

/// The shortest spelling of a name within a namespace.
fn relative(name: &Name, space: &str) -> String {
    let is_keyword = primitive(&name.simple).is_some()
        || matches!(name.simple.as_str(), "record" | "enum" | "array" | "map" | "union" | "fixed");
    if *name.space == *space && !is_keyword { name.simple.clone() } else { name.to_string() }
}

/// Unlike [`Json`] itself, Java writes escapes in upper case.
fn push_json(out: &mut String, value: &Json) {
    match value {
        Json::Null | Json::Bool(_) | Json::Number(_) => push(out, value),
        Json::String(text) => push_quoted(out, text.chars(), |_| false),
        Json::Array(items) => {
            out.push('[');
            for (at, item) in items.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                push_json(out, item);
            }
            out.push(']');
        }
        Json::Object(members) => {
            out.push('{');
            for (at, (name, value)) in members.iter().enumerate() {
                out.push_str(if at == 0 { "" } else { "," });
                push_quoted(out, name.chars(), |_| false);
                out.push(':');
                push_json(out, value);
            }
            out.push('}');
        }
    }
}
