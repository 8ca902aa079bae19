//! Reads the keywords of one subschema, and translates those of the earlier drafts.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Number;

use super::graph::{BOUNDS, Condition, Contains, Declared, Id, Node, text_steps};
use super::parse::{Draft, Parser, Place, Reference};
use super::pattern::{PatternId, Unusable};
use super::typed::default_text;
use super::values::{self, Types};
use crate::error::SchemaError;
use crate::json::Json;
use crate::shape::Scalar;
use crate::text;
use crate::typed::{Encoding, Leaf, connect};

/// The levels of a subschema's text that its digest covers.
const DIGEST_DEPTH: usize = 4;
/// The size of a struct's name that a shape repeats.
const RECORD_BYTES_MAX: usize = 1_024;

/// The formats of draft 7. Validators ignore all others.
const FORMATS: [&str; 17] = [
    "date",
    "date-time",
    "email",
    "hostname",
    "idn-email",
    "idn-hostname",
    "ipv4",
    "ipv6",
    "iri",
    "iri-reference",
    "json-pointer",
    "regex",
    "relative-json-pointer",
    "time",
    "uri",
    "uri-reference",
    "uri-template",
];

impl<'a> Parser<'a> {
    pub(super) fn read(&mut self, id: Id, place: Place<'a>) -> Result<Node, SchemaError> {
        let draft = self.draft(place);
        let mut keywords = Keywords { parser: self, place, draft, node: Node::default() };
        keywords.read_annotations()?;
        // Before 2019-09, a reference replaces the keywords beside it.
        if !keywords.read_references(id)? || Draft::V2019 <= draft {
            keywords.read_values()?;
            keywords.read_bounds()?;
            keywords.read_object()?;
            keywords.read_array()?;
            keywords.read_combinators()?;
        }
        let mut hasher = DefaultHasher::new();
        hash(place.json, DIGEST_DEPTH, &mut hasher);
        let steps = keywords.steps();
        let has_default = place.json.get("default").is_some();
        let default = default_text(place.json).map(Box::from);
        Ok(Node { digest: hasher.finish(), steps, has_default, default, ..keywords.node })
    }
}

fn connect_logical(json: &Json) -> Option<Leaf> {
    connect::logical(json.get("title")?.as_str()?, json.get("connect.parameters"))
}

/// The basic typing ignores the precision.
fn connect_decimal(json: &Json) -> Option<Leaf> {
    let Leaf(_, Encoding::Unscaled(scale @ 0..=38)) = connect_logical(json)? else { return None };
    Some(connect::decimal(None, scale))
}

fn declared(json: &Json) -> Option<Declared> {
    let text = |name| json.get(name).and_then(Json::as_str);
    let is_base64 = text("contentEncoding") == Some("base64");
    match text("connect.type").or(is_base64.then_some("bytes")) {
        Some("map") => Some(Declared::Map),
        kind => connect_logical(json).or_else(|| connect::primitive(kind?)).map(Declared::Leaf),
    }
}

/// Confluent's converter numbers the fields of a struct, and gives its name as the title.
fn connect_record(json: &Json) -> Option<&str> {
    json.get("properties")?.as_object()?.first()?.1.get("connect.index")?;
    json.get("title")?.as_str().filter(|name| name.len() <= RECORD_BYTES_MAX)
}

struct Keywords<'p, 'a> {
    parser: &'p mut Parser<'a>,
    place: Place<'a>,
    draft: Draft,
    node: Node,
}

impl<'a> Keywords<'_, 'a> {
    fn read_annotations(&mut self) -> Result<(), SchemaError> {
        for keyword in ["$schema", "$id", "title", "description"] {
            self.string(keyword)?;
        }
        self.schemas_by_name("definitions")?;
        self.schemas_by_name("$defs")?;
        Ok(())
    }

    /// Returns whether there is a reference.
    fn read_references(&mut self, from: Id) -> Result<bool, SchemaError> {
        let count = self.parser.references.len();
        for keyword in ["$ref", "$recursiveRef", "$dynamicRef"] {
            if let (Some(_), Some(json)) = (self.string(keyword)?, self.get(keyword)) {
                let reference = Reference { from, place: self.at(json), is_dynamic: keyword != "$ref" };
                self.parser.references.push_back(reference);
            }
        }
        Ok(count < self.parser.references.len())
    }

    fn read_values(&mut self) -> Result<(), SchemaError> {
        let expected = "null, boolean, string, integer, number, array or object, or a list of these";
        self.node.types = self.typed("type", expected, types)?.unwrap_or_default();
        let listed = self.typed("enum", "an array", Json::as_array)?;
        let mut allowed = listed.map(|values| values.iter().map(key).collect::<BTreeSet<_>>());
        if let Some(only) = self.get("const").map(key) {
            let is_listed = allowed.is_none_or(|allowed| allowed.contains(&only));
            allowed = Some(is_listed.then_some(only).into_iter().collect());
        }
        if allowed.as_ref().is_some_and(BTreeSet::is_empty) {
            self.node.types = Types::NONE;
        }
        self.node.values = allowed;
        if let (Some(pattern), Some(json)) = (self.string("pattern")?, self.get("pattern")) {
            self.node.pattern = Some(self.pattern(pattern, json)?);
        }
        let format = self.string("format")?;
        self.node.logical = match format {
            Some("date") => Some(Leaf(Scalar::Date, Encoding::Text)),
            Some("date-time") => Some(Leaf(Scalar::Instant, Encoding::Text)),
            _ => connect_decimal(self.place.json),
        };
        self.node.declared = declared(self.place.json);
        self.node.record = connect_record(self.place.json).map(Box::from);
        let format = format.filter(|format| self.draft <= Draft::V7 && FORMATS.contains(format));
        self.node.format = format.map(str::to_owned);
        Ok(())
    }

    fn read_bounds(&mut self) -> Result<(), SchemaError> {
        let is_draft_4 = self.draft == Draft::V4;
        for bound in &BOUNDS {
            let keyword = bound.keyword;
            let limit = if bound.types != Types::NUMBER {
                self.count(keyword)?.map(Number::from)
            } else if keyword.starts_with("exclusive") && is_draft_4 {
                let is_exclusive = self.typed(keyword, "a boolean in draft 4", boolean)? == Some(true);
                let inclusive = self.node.bound(if bound.is_upper { "maximum" } else { "minimum" });
                inclusive.filter(|_| is_exclusive).cloned()
            } else {
                self.typed(keyword, "a number", number)?
            };
            self.node.bounds.extend(limit.map(|limit| (bound, limit)));
        }
        let positive = |json| number(json).filter(|number| 0.0 < values::float(number));
        self.node.multiple_of = self.typed("multipleOf", "a number above 0", positive)?;
        Ok(())
    }

    fn read_object(&mut self) -> Result<(), SchemaError> {
        let owned = |(name, _, id): (&str, _, _)| (name.to_owned(), id);
        self.node.properties = self.schemas_by_name("properties")?.into_iter().map(owned).collect();
        for (pattern, json, id) in self.schemas_by_name("patternProperties")? {
            let pattern = self.pattern(pattern, json)?;
            self.node.pattern_properties.push((pattern, id));
        }
        self.node.additional_properties = self.schema("additionalProperties")?;
        self.node.unevaluated_properties = self.schema("unevaluatedProperties")?;
        self.node.property_names = self.schema("propertyNames")?;
        self.node.required = self.typed("required", "an array of strings", names)?.unwrap_or_default();

        self.node.dependent_schemas =
            self.schemas_by_name("dependentSchemas")?.into_iter().map(owned).collect();
        for keyword in ["dependencies", "dependentRequired"] {
            for (name, json) in self.typed(keyword, "an object", Json::as_object)?.unwrap_or_default() {
                if let Some(names) = names(json) {
                    self.node.dependent_required.entry(name.clone()).or_default().extend(names);
                } else if keyword == "dependencies" && json.as_array().is_none() {
                    let id = self.parser.subschema(self.at(json))?;
                    self.node.dependent_schemas.entry(name.clone()).or_insert(id);
                } else {
                    self.parser.mistake(self.at(json), "a dependency must be an array of strings")?;
                }
            }
        }
        Ok(())
    }

    fn read_array(&mut self) -> Result<(), SchemaError> {
        if let Some(tuple @ Json::Array(items)) = self.get("items") {
            if self.draft == Draft::V2020 {
                self.parser.mistake(self.at(tuple), "items must be a schema in 2020-12; use prefixItems")?;
            }
            self.node.prefix_items = self.subschemas(items)?;
            self.node.items = self.schema("additionalItems")?;
        } else {
            self.node.prefix_items = self.schemas("prefixItems")?;
            self.node.items = self.schema("items")?;
        }
        self.node.unevaluated_items = self.schema("unevaluatedItems")?;
        self.node.has_unique_items = self.typed("uniqueItems", "a boolean", boolean)? == Some(true);
        let (min, max) =
            (self.count("minContains")?.unwrap_or(1), self.count("maxContains")?.unwrap_or(u64::MAX));
        self.node.contains = self.schema("contains")?.map(|schema| Contains { schema, min, max });
        Ok(())
    }

    fn read_combinators(&mut self) -> Result<(), SchemaError> {
        self.node.all_of = self.schemas("allOf")?;
        self.node.any_of = self.schemas("anyOf")?;
        self.node.one_of = self.schemas("oneOf")?;
        for union in [&mut self.node.any_of, &mut self.node.one_of] {
            if union.len() == 1 {
                self.node.all_of.append(union);
            }
        }
        self.node.not = self.schema("not")?;
        let is_empty =
            |json: &Json| *json == Json::Bool(true) || json.as_object().is_some_and(<[_]>::is_empty);
        if self.get("not").is_some_and(is_empty) {
            self.node.types = Types::NONE;
        }
        let (then, otherwise) =
            (self.schema("then")?.unwrap_or_default(), self.schema("else")?.unwrap_or_default());
        self.node.condition = self.schema("if")?.map(|test| Condition { test, then, otherwise });
        Ok(())
    }

    fn steps(&self) -> u64 {
        let node = &self.node;
        let patterns = node.pattern_properties.iter().map(|(pattern, _)| *pattern).chain(node.pattern);
        let names = (node.properties.keys().chain(&node.required).chain(node.dependent_schemas.keys()))
            .chain(node.dependent_required.keys().chain(node.dependent_required.values().flatten()))
            .chain(node.values.iter().flatten().chain(&node.format));
        let texts =
            names.map(String::as_str).chain(patterns.map(|pattern| self.parser.patterns.text(pattern)));
        texts.map(|text| text_steps(text.len())).sum::<u64>() + node.prefix_items.len() as u64
    }

    fn at(&self, json: &'a Json) -> Place<'a> {
        Place { json, resource: self.place.resource }
    }

    /// A keyword's value, if the draft has this keyword.
    fn get(&self, keyword: &str) -> Option<&'a Json> {
        let json = self.place.json.get(keyword)?;
        let first = match keyword {
            "const" | "contains" | "propertyNames" => Draft::V6,
            "if" | "then" | "else" => Draft::V7,
            "dependentRequired"
            | "dependentSchemas"
            | "unevaluatedProperties"
            | "unevaluatedItems"
            | "minContains"
            | "maxContains"
            | "$recursiveRef" => Draft::V2019,
            "prefixItems" | "$dynamicRef" => Draft::V2020,
            _ => Draft::V4,
        };
        (first <= self.draft).then_some(json)
    }

    fn typed<T>(
        &self,
        keyword: &str,
        expected: &str,
        convert: impl Fn(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, SchemaError> {
        let Some(json) = self.get(keyword) else { return Ok(None) };
        let value = convert(json);
        if value.is_none() && self.parser.is_strict(self.place) {
            let found = text::shorten(&json.to_string());
            self.parser.mistake(self.at(json), &format!("{keyword} must be {expected}, but is {found}"))?;
        }
        Ok(value)
    }

    fn string(&self, keyword: &str) -> Result<Option<&'a str>, SchemaError> {
        self.typed(keyword, "a string", Json::as_str)
    }

    fn count(&self, keyword: &str) -> Result<Option<u64>, SchemaError> {
        self.typed(keyword, "an integer of at least 0", |json| {
            let digits = values::key(&number(json)?.into());
            digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().unwrap_or(u64::MAX))
        })
    }

    fn schema(&mut self, keyword: &str) -> Result<Option<Id>, SchemaError> {
        let is_schema = |json: &&Json| matches!(json, Json::Object(_) | Json::Bool(_));
        let json = self.typed(keyword, "an object or a boolean", |json| Some(json).filter(is_schema))?;
        json.map(|json| self.parser.subschema(self.at(json))).transpose()
    }

    fn schemas(&mut self, keyword: &str) -> Result<Vec<Id>, SchemaError> {
        let list = |json: &'a Json| json.as_array().filter(|items| !items.is_empty());
        let items = self.typed(keyword, "an array of at least one schema", list)?;
        self.subschemas(items.unwrap_or_default())
    }

    fn subschemas(&mut self, items: &'a [Json]) -> Result<Vec<Id>, SchemaError> {
        items.iter().map(|json| self.parser.subschema(self.at(json))).collect()
    }

    fn schemas_by_name(&mut self, keyword: &str) -> Result<Vec<(&'a str, &'a Json, Id)>, SchemaError> {
        let members = self.typed(keyword, "an object", Json::as_object)?.unwrap_or_default();
        members
            .iter()
            .map(|(name, json)| Ok((name.as_str(), json, self.parser.subschema(self.at(json))?)))
            .collect()
    }

    fn pattern(&mut self, pattern: &str, json: &'a Json) -> Result<PatternId, SchemaError> {
        let id = self.parser.patterns.add(pattern);
        if self.parser.is_strict(self.place)
            && let Err(why) = self.parser.patterns.check(id)
        {
            let cause = match why {
                Unusable::Invalid => "is not a valid regular expression, or repeats too much",
                Unusable::TooMany => {
                    "exceeds the limit on the size of a schema's patterns; use fewer or simpler ones"
                }
            };
            self.parser.mistake(self.at(json), &format!("the pattern {} {cause}", text::excerpt(pattern)))?;
        }
        Ok(id)
    }
}

fn types(json: &Json) -> Option<Types> {
    let names = json.as_array().unwrap_or(std::slice::from_ref(json));
    let types =
        names.iter().try_fold(Types::NONE, |types, name| Some(types | Types::from_name(name.as_str()?)?));
    types.filter(|types| *types != Types::NONE)
}

fn names(json: &Json) -> Option<BTreeSet<String>> {
    json.as_array()?.iter().map(|name| name.as_str().map(str::to_owned)).collect()
}

fn boolean(json: &Json) -> Option<bool> {
    if let Json::Bool(value) = json { Some(*value) } else { None }
}

fn number(json: &Json) -> Option<Number> {
    if let Json::Number(digits) = json { digits.parse().ok() } else { None }
}

fn key(json: &Json) -> String {
    values::key(&serde_json::from_str(&json.to_string()).unwrap_or_default())
}

fn hash(json: &Json, depth: usize, hasher: &mut DefaultHasher) {
    match json {
        Json::Number(text) | Json::String(text) => text.hash(hasher),
        Json::Bool(value) => value.hash(hasher),
        Json::Array(items) if 0 < depth => items.iter().for_each(|item| hash(item, depth - 1, hasher)),
        Json::Object(members) if 0 < depth => {
            for (name, member) in members {
                name.hash(hasher);
                hash(member, depth - 1, hasher);
            }
        }
        Json::Null | Json::Array(_) | Json::Object(_) => {}
    }
}
