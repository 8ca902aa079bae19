//! Builds the types from a schema's text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::AvroSchema;
use super::defaults::{DefaultChecker, floating_default};
use super::logical::Logical;
use super::model::{
    Enum, Field, Kind, Name, Named, PRIMITIVES, Properties, Record, Type, TypeId, Types, primitive,
};
use super::text::{describe, sorted, sorted_members, with_java_numbers, without_comments};
use crate::json::Json;
use crate::text::excerpt;
use crate::{Import, SchemaError, Strictness, limits};

/// The size of a name, namespace, alias or symbol, in bytes. It bounds the cost of a step of a comparison.
const NAME_BYTES_MAX: usize = 1_024;
const TYPE_ATTRIBUTES: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "items", "values", "symbols", "size"];
const FIELD_ATTRIBUTES: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

/// Returns the schema, and whether it uses a type before its definition.
pub(super) fn parse(
    text: &str,
    imports: &[Import<'_>],
    strictness: Strictness,
) -> Result<(AvroSchema, bool), SchemaError> {
    limits::check_text(text)?;
    limits::check_imports(imports)?;
    let mut scope = Scope { types: PRIMITIVES.map(Type::plain).into(), ids: BTreeMap::new() };
    for import in imports {
        scope.add(import.text, Strictness::Stored, true).map_err(|cause| {
            SchemaError(format!("the reference {} is invalid: {cause}", excerpt(import.name)))
        })?;
    }
    let (root, has_forward_references) = scope.add(text, strictness, false).map_err(SchemaError)?;
    Ok((AvroSchema { types: scope.types, root }, has_forward_references))
}

/// The types of all texts so far.
struct Scope {
    types: Types,
    ids: BTreeMap<Name, TypeId>,
}

impl Scope {
    fn add(&mut self, text: &str, strictness: Strictness, is_import: bool) -> Result<(TypeId, bool), String> {
        let document = Json::parse(&without_comments(text))
            .map_err(|cause| format!("the schema is not valid JSON: {cause}"))?;
        let mut parser = Parser {
            scope: self,
            is_strict: strictness == Strictness::New,
            is_import,
            undefined: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            defaults: Vec::new(),
            has_forward_references: false,
        };
        let root = parser.document(&document).map_err(|error| error.message(&document))?;
        Ok((root, parser.has_forward_references))
    }

    fn push(&mut self, added: Type) -> TypeId {
        self.types.push(added);
        self.types.len() - 1
    }

    /// Whether a type's second definition repeats the first, apart from documentation and aliases.
    fn is_same(&self, first: &Type, second: &Type) -> bool {
        let same_id = |first: TypeId, second: TypeId| {
            let pair = (&self.types[first], &self.types[second]);
            first == second
                || pair.0.named.is_none() && pair.1.named.is_none() && self.is_same(pair.0, pair.1)
        };
        let same_properties = |first: &Properties, second: &Properties| {
            first.len() == second.len() && sorted_members(first) == sorted_members(second)
        };
        let same_field = |(first, second): (&Field, &Field)| {
            (&first.name, first.order) == (&second.name, second.order)
                && first.default.as_ref().map(sorted) == second.default.as_ref().map(sorted)
                && same_properties(&first.properties, &second.properties)
                && same_id(first.type_id, second.type_id)
        };
        let same_kind = match (&first.kind, &second.kind) {
            (Kind::Array(first), Kind::Array(second)) | (Kind::Map(first), Kind::Map(second)) => {
                same_id(*first, *second)
            }
            (Kind::Union(first), Kind::Union(second)) => {
                first.len() == second.len() && first.iter().zip(second).all(|pair| same_id(*pair.0, *pair.1))
            }
            (Kind::Record(first), Kind::Record(second)) => {
                first.fields.len() == second.fields.len()
                    && first.fields.iter().zip(&second.fields).all(same_field)
            }
            (Kind::Enum(first), Kind::Enum(second)) => first.symbols == second.symbols,
            (Kind::Fixed(first), Kind::Fixed(second)) => first == second,
            (first, second) => first.keyword() == second.keyword(),
        };
        same_kind && same_properties(&first.properties, &second.properties)
    }
}

/// A mistake in a part of the document.
struct Mistake<'a>(&'a Json, String);

impl Mistake<'_> {
    fn message(&self, document: &Json) -> String {
        let (mut steps, mut field) = (Vec::new(), None);
        locate(document, self.0, &mut steps, &mut field);
        steps.reverse();
        let field = field.map_or_default(|name| format!(" (field {})", excerpt(name)));
        format!("at /{}{field}: {}", steps.join("/"), self.1)
    }
}

/// Collects the steps to `target` in reverse, and the name of the innermost field on the way.
fn locate<'a>(node: &'a Json, target: &Json, steps: &mut Vec<String>, field: &mut Option<&'a str>) -> bool {
    if std::ptr::eq(node, target) {
        return true;
    }
    for (index, item) in node.as_array().unwrap_or_default().iter().enumerate() {
        if locate(item, target, steps, field) {
            steps.push(index.to_string());
            return true;
        }
    }
    for (name, member) in node.as_object().unwrap_or_default() {
        if locate(member, target, steps, field) {
            if name == "fields" && field.is_none() {
                let index = steps.last().and_then(|index| index.parse::<usize>().ok());
                *field = index.and_then(|index| member.as_array()?.get(index)?.get("name")?.as_str());
            }
            steps.push(name.clone());
            return true;
        }
    }
    false
}

type Parsed<'a, T> = Result<T, Mistake<'a>>;

struct Parser<'a> {
    scope: &'a mut Scope,
    is_strict: bool,
    is_import: bool,
    /// The first use of each type that has no definition yet.
    undefined: BTreeMap<TypeId, &'a Json>,
    /// The records whose fields are being parsed.
    unfinished: BTreeSet<TypeId>,
    /// The defaults to check once all types are known.
    defaults: Vec<(TypeId, &'a Json)>,
    has_forward_references: bool,
}

impl<'a> Parser<'a> {
    fn document(&mut self, document: &'a Json) -> Parsed<'a, TypeId> {
        let root = self.any_type(document, &"".into())?;
        if let Some((id, node)) = self.undefined.first_key_value() {
            return Err(undefined(node, &self.scope.types[*id]));
        }
        let mut checker = DefaultChecker::new(&self.scope.types);
        for (id, default) in &self.defaults {
            checker.check(*id, default).map_err(|cause| Mistake(default, cause))?;
        }
        Ok(root)
    }

    fn any_type(&mut self, node: &'a Json, space: &Arc<str>) -> Parsed<'a, TypeId> {
        let keyword = match node {
            Json::String(name) => return self.reference(node, name, space),
            Json::Array(branches) => return self.union(branches, space),
            Json::Object(_) => string(node, "type")?,
            Json::Null | Json::Bool(_) | Json::Number(_) => {
                let cause = format!("a type must be a string, an object or an array, not {}", describe(node));
                return Err(Mistake(node, cause));
            }
        };
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => return self.definition(node, keyword, space),
            "array" => Kind::Array(self.any_type(required(node, "items")?, space)?),
            "map" => Kind::Map(self.any_type(required(node, "values")?, space)?),
            _ => match PRIMITIVES.into_iter().find(|kind| kind.keyword() == keyword) {
                Some(kind) => kind,
                None => return self.reference(node, keyword, space),
            },
        };
        Ok(self.scope.push(with_properties(node, kind)))
    }

    fn reference(&mut self, node: &'a Json, text: &str, space: &Arc<str>) -> Parsed<'a, TypeId> {
        if let Some(id) = primitive(text) {
            return Ok(id);
        }
        if text.rfind('.') == Some(0) {
            return Err(Mistake(node, format!("the type {} is not defined; remove the dot", excerpt(text))));
        }
        let name = Name::new(text, space);
        let defined = |name: &Name| self.scope.ids.get(name).filter(|id| !self.undefined.contains_key(id));
        if let Some(id) = defined(&name).or_else(|| defined(&Name::new(text, &"".into()))) {
            return Ok(*id);
        }
        self.has_forward_references = true;
        Ok(self.declare(node, &name))
    }

    /// The id of a named type. A new one gets a placeholder.
    fn declare(&mut self, node: &'a Json, name: &Name) -> TypeId {
        if let Some(id) = self.scope.ids.get(name) {
            return *id;
        }
        let named = Named { name: name.clone(), doc: None, aliases: Vec::new(), is_imported: false };
        let id = self.scope.push(Type { named: Some(named.into()), ..Type::plain(Kind::Null) });
        self.scope.ids.insert(name.clone(), id);
        self.undefined.insert(id, node);
        id
    }

    fn union(&mut self, nodes: &'a [Json], space: &Arc<str>) -> Parsed<'a, TypeId> {
        let (mut branches, mut seen) = (Vec::new(), BTreeSet::new());
        for node in nodes {
            if node.as_array().is_some() {
                return Err(Mistake(node, "a union cannot contain a union; merge them".to_owned()));
            }
            let id = self.any_type(node, space)?;
            let branch = &self.scope.types[id];
            if !seen.insert(if branch.named.is_some() { (id, "") } else { (0, branch.kind.keyword()) }) {
                return Err(Mistake(
                    node,
                    format!("the union has the type {} twice", excerpt(&branch.label())),
                ));
            }
            branches.push(id);
        }
        Ok(self.scope.push(Type::plain(Kind::Union(branches))))
    }

    fn definition(&mut self, node: &'a Json, keyword: &str, space: &Arc<str>) -> Parsed<'a, TypeId> {
        let named = self.named(node, space)?;
        let id = self.declare(node, &named.name);
        let is_first = self.undefined.remove(&id).is_some();
        let conflict = |name: &Name| {
            let name = excerpt(&name.to_string());
            Mistake(
                node,
                format!("the type {name} has two different definitions; refer to it by name, or rename one"),
            )
        };
        if !self.unfinished.insert(id) {
            return Err(conflict(&named.name));
        }
        let kind = match keyword {
            "enum" => self.enumeration(node)?,
            "fixed" => fixed(node)?,
            _ => self.record(node, keyword == "error", &named.name.space)?,
        };
        self.unfinished.remove(&id);
        let defined = with_properties(node, kind);
        if is_first {
            self.scope.types[id] = Type { named: Some(named.into()), ..defined };
        } else if !self.scope.is_same(&self.scope.types[id], &defined) {
            return Err(conflict(&named.name));
        }
        Ok(id)
    }

    fn named(&self, node: &'a Json, space: &Arc<str>) -> Parsed<'a, Named> {
        let space = node.get("namespace").and_then(Json::as_str).map_or_else(|| Arc::clone(space), Arc::from);
        let name = Name::new(string(node, "name")?, &space);
        self.check_name(node, "name", &name.simple)?;
        check_length(node, "namespace", &name.space)?;
        if name.space.is_empty() && primitive(&name.simple).is_some() {
            return Err(Mistake(
                node,
                format!("the name '{name}' belongs to a primitive type; choose another"),
            ));
        }
        if self.is_strict && !name.space.is_empty() && !name.space.split('.').all(is_valid_name) {
            return Err(invalid_name(node, "namespace", &name.space));
        }
        let mut aliases = Vec::new();
        for text in aliases_of(node)? {
            // The printed text cannot distinguish `.a` from `a`.
            let alias = Name::new(if text.rfind('.') == Some(0) { &text[1..] } else { text }, &name.space);
            self.check_name(node, "alias", &alias.simple)?;
            aliases.push(alias);
        }
        Ok(Named { name, doc: doc(node), aliases: distinct(aliases), is_imported: self.is_import })
    }

    fn record(&mut self, node: &'a Json, is_error: bool, space: &Arc<str>) -> Parsed<'a, Kind> {
        let mut record = Record { is_error, fields: Vec::new(), positions: BTreeMap::new() };
        for node in array(node, "fields")? {
            let field = self.field(node, space)?;
            if record.positions.insert(field.name.clone(), record.fields.len()).is_some() {
                return Err(Mistake(node, "the record has two fields with this name".to_owned()));
            }
            record.fields.push(field);
        }
        Ok(Kind::Record(record.into()))
    }

    fn field(&mut self, node: &'a Json, space: &Arc<str>) -> Parsed<'a, Field> {
        let name = string(node, "name")?;
        self.check_name(node, "name", name)?;
        let type_id = self.any_type(required(node, "type")?, space)?;
        let default = node.get("default").map(|default| {
            floating_default(&self.scope.types[type_id].kind, default).unwrap_or_else(|| {
                self.defaults.extend(self.is_strict.then_some((type_id, default)));
                with_java_numbers(default)
            })
        });
        Ok(Field {
            name: name.to_owned(),
            type_id,
            doc: doc(node),
            default,
            order: order(node)?,
            aliases: distinct(aliases_of(node)?.into_iter().map(str::to_owned).collect()),
            properties: properties(node, |name| FIELD_ATTRIBUTES.contains(&name)),
        })
    }

    fn enumeration(&self, node: &'a Json) -> Parsed<'a, Kind> {
        let (mut symbols, mut positions) = (Vec::new(), BTreeMap::new());
        for node in array(node, "symbols")? {
            let symbol = node.as_str().ok_or_else(|| wrong_type(node, "a symbol", "a string"))?;
            self.check_name(node, "symbol", symbol)?;
            if positions.insert(symbol.to_owned(), symbols.len()).is_some() {
                return Err(Mistake(node, format!("the enum has the symbol {} twice", excerpt(symbol))));
            }
            symbols.push(symbol.to_owned());
        }
        let default = node.get("default").and_then(Json::as_str);
        if let Some(default) = default.filter(|default| self.is_strict && !positions.contains_key(*default)) {
            return Err(Mistake(
                node,
                format!("the default {} is not a symbol of the enum", excerpt(default)),
            ));
        }
        Ok(Kind::Enum(Enum { symbols, positions, default: default.map(str::to_owned) }.into()))
    }

    fn check_name(&self, node: &'a Json, role: &str, name: &str) -> Parsed<'a, ()> {
        check_length(node, role, name)?;
        if self.is_strict && !is_valid_name(name) { Err(invalid_name(node, role, name)) } else { Ok(()) }
    }
}

/// Like Java, this accepts letters outside ASCII.
fn is_valid_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|found| found.is_alphanumeric() || found == '_')
}

fn undefined<'a>(node: &'a Json, missing: &Type) -> Mistake<'a> {
    let remedy = match missing.name().map_or("", |name| &name.simple) {
        keyword @ ("record" | "enum" | "array" | "map" | "fixed") => {
            format!(
                "put its attributes into an object of their own: \"type\": {{\"type\": \"{keyword}\", ...}}"
            )
        }
        "object" | "integer" | "number" => "use an Avro type, or set schemaType to JSON".to_owned(),
        _ => "define it, or add a reference to its schema".to_owned(),
    };
    Mistake(node, format!("the type {} is not defined; {remedy}", excerpt(&missing.label())))
}

fn invalid_name<'a>(node: &'a Json, role: &str, name: &str) -> Mistake<'a> {
    let remedy = "use letters, digits and underscores, and do not start with a digit";
    Mistake(node, format!("the {role} {} is invalid; {remedy}", excerpt(name)))
}

fn check_length<'a>(node: &'a Json, role: &str, name: &str) -> Parsed<'a, ()> {
    if NAME_BYTES_MAX < name.len() {
        return Err(Mistake(node, format!("the {role} exceeds the limit of {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn fixed(node: &Json) -> Parsed<'_, Kind> {
    let size = required(node, "size")?;
    let number = if let Json::Number(digits) = size { digits.parse::<i32>().ok() } else { None };
    let number = number.and_then(|number| usize::try_from(number).ok());
    number.map(Kind::Fixed).ok_or_else(|| wrong_type(size, "'size'", "an integer from 0 to 2147483647"))
}

fn order(field: &Json) -> Parsed<'_, Option<&'static str>> {
    let Some(node) = field.get("order") else { return Ok(None) };
    match node.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("ascending") => Ok(None),
        Some("descending") => Ok(Some("descending")),
        Some("ignore") => Ok(Some("ignore")),
        _ => Err(wrong_type(node, "'order'", "ascending, descending or ignore")),
    }
}

fn aliases_of(node: &Json) -> Parsed<'_, Vec<&str>> {
    let nodes = if node.get("aliases").is_some() { array(node, "aliases")? } else { &[] };
    let aliases = nodes.iter().map(|node| {
        let alias = node.as_str().ok_or_else(|| wrong_type(node, "an alias", "a string"))?;
        check_length(node, "alias", alias).map(|()| alias)
    });
    aliases.collect()
}

fn distinct<T: Clone + Ord>(mut items: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.clone()));
    items
}

fn doc(node: &Json) -> Option<String> {
    node.get("doc")?.as_str().map(str::to_owned)
}

fn with_properties(node: &Json, kind: Kind) -> Type {
    let is_enum = matches!(kind, Kind::Enum(_));
    let properties = properties(node, |name| TYPE_ATTRIBUTES.contains(&name) || is_enum && name == "default");
    Type { logical: Logical::of(node, &kind), kind, named: None, properties }
}

fn properties(node: &Json, is_attribute: impl Fn(&str) -> bool) -> Properties {
    let members = node.as_object().unwrap_or_default().iter().filter(|(name, _)| !is_attribute(name));
    members.map(|(name, value)| (name.clone(), with_java_numbers(value))).collect()
}

fn required<'a>(node: &'a Json, name: &str) -> Parsed<'a, &'a Json> {
    node.get(name).ok_or_else(|| Mistake(node, format!("the attribute '{name}' is missing")))
}

fn string<'a>(node: &'a Json, name: &str) -> Parsed<'a, &'a str> {
    let value = required(node, name)?;
    value.as_str().ok_or_else(|| wrong_type(value, &format!("'{name}'"), "a string"))
}

fn array<'a>(node: &'a Json, name: &str) -> Parsed<'a, &'a [Json]> {
    let value = required(node, name)?;
    value.as_array().ok_or_else(|| wrong_type(value, &format!("'{name}'"), "an array"))
}

fn wrong_type<'a>(node: &'a Json, subject: &str, expected: &str) -> Mistake<'a> {
    Mistake(node, format!("{subject} must be {expected}, not {}", describe(node)))
}
