//! The JSON of Kafka Connect's `JsonConverter`, in which each record carries its schema.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Decoded, Encoding, Fields, Leaf, Typed, Typing, connect};
use crate::json::Json;
use crate::json_schema::typed::{default_text, default_value, value};
use crate::shape::{Expander, Scalar};
use crate::text::excerpt;
use crate::value::Builder;
use crate::{PayloadError, SchemaError, limits};

/// A key or value of the form `{"schema": ..., "payload": ...}`.
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'p> {
    schema: &'p str,
    payload: &'p str,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts<'p> {
    #[serde(borrow)]
    schema: &'p RawValue,
    #[serde(borrow)]
    payload: &'p RawValue,
}

#[derive(Deserialize)]
struct Head<'p> {
    #[serde(borrow, rename = "type")]
    kind: Cow<'p, str>,
}

#[derive(Deserialize)]
struct Named<'p> {
    #[serde(borrow)]
    name: Option<&'p RawValue>,
}

impl<'p> Envelope<'p> {
    /// `None` unless this is an object with exactly these two members, whose schema has one of Connect's types.
    pub fn parse(bytes: &'p [u8]) -> Option<Self> {
        let after = |bytes: &'p [u8], token: &str| bytes.trim_ascii_start().strip_prefix(token.as_bytes());
        let members = after(bytes, "{")?;
        after(members, "\"payload\"").or_else(|| after(after(after(members, "\"schema\"")?, ":")?, "{"))?;
        let parts: Parts<'p> = serde_json::from_str(str::from_utf8(bytes).ok()?).ok()?;
        let (schema, payload) = (parts.schema.get(), parts.payload.get());
        // The converter writes the type first, which saves a second pass over the schema.
        let kind = match schema.strip_prefix("{\"type\":\"").and_then(|rest| rest.split_once('"')) {
            Some((kind, _)) => kind.into(),
            None => serde_json::from_str::<Head<'p>>(schema).ok().filter(|_| schema.starts_with('{'))?.kind,
        };
        let is_known = matches!(&*kind, "struct" | "array" | "map") || connect::primitive(&kind).is_some();
        is_known.then_some(Self { schema, payload })
    }

    /// The text of the schema. Envelopes with the same text have the same type.
    pub fn schema(&self) -> &'p str {
        self.schema
    }

    /// The schema's name and the payload's text. They stay the same if a field gets a wider type.
    pub fn identity(&self) -> [&'p str; 2] {
        let name = serde_json::from_str::<Named<'p>>(self.schema).ok().and_then(|it| it.name);
        [name.map_or("", RawValue::get), self.payload]
    }

    /// Whether a value is an envelope with a null payload, which is how Connect writes a null that has a schema.
    pub fn is_null(bytes: &'p [u8]) -> bool {
        // Most values need no parsing.
        let (last, first) =
            (bytes.trim_ascii_end().strip_suffix(b"}"), bytes.trim_ascii_start().strip_prefix(b"{"));
        (last.is_some_and(|it| it.trim_ascii_end().ends_with(b"null"))
            || first.is_some_and(|it| it.trim_ascii_start().starts_with(b"\"payload\"")))
            && Self::parse(bytes).is_some_and(|it| it.payload == "null")
    }

    /// Builds the type of the payload, with [`Typing::Declared`].
    pub fn typed(&self) -> Result<Typed, SchemaError> {
        limits::check_text(self.schema)?;
        let schema =
            Json::parse(self.schema).map_err(|cause| SchemaError(format!("it is not JSON: {cause}")))?;
        typed(&schema, 0, &mut Expander::new(Typing::Declared))
    }

    /// Decodes the payload. `typed` must be that of this schema.
    pub fn decode(&self, typed: &Typed) -> Result<Decoded<'p>, PayloadError> {
        let mut out = Builder::default();
        value(typed.part(), self.payload, &mut out).map(|value| out.finish(value))
    }
}

fn attribute<'a, T>(
    schema: &'a Json,
    name: &str,
    read: impl FnOnce(&'a Json) -> Option<T>,
) -> Result<T, SchemaError> {
    let missing = || SchemaError(format!("the attribute '{name}' is missing or invalid"));
    schema.get(name).and_then(read).ok_or_else(missing)
}

fn name(schema: &Json) -> &str {
    schema.get("name").and_then(Json::as_str).unwrap_or_default()
}

fn logical(schema: &Json) -> Option<Leaf> {
    connect::logical(name(schema), schema.get("parameters"))
}

fn leaf(schema: &Json) -> Option<Leaf> {
    let primitive = connect::primitive(schema.get("type")?.as_str()?)?;
    Some(logical(schema).filter(|leaf| leaf.annotates(primitive.0)).unwrap_or(primitive))
}

fn typed(schema: &Json, depth: usize, expander: &mut Expander) -> Result<Typed, SchemaError> {
    let part = |name, depth, expander: &mut Expander| {
        typed(attribute(schema, name, Some)?, expander.descend(depth)?, expander)
    };
    match attribute(schema, "type", Json::as_str)? {
        "struct" => match logical(schema) {
            Some(leaf @ Leaf(_, Encoding::Scaled)) => Ok(leaf.into()),
            _ => structure(schema, depth, expander),
        },
        "array" => Ok(Typed::list(part("items", depth, expander)?)),
        "map" => {
            let keys = attribute(schema, "keys", Some)?;
            if let Some(key) =
                leaf(keys).filter(|_| keys.get("type").and_then(Json::as_str) == Some("string"))
            {
                return Ok(Typed::map(key, part("values", depth, expander)?));
            }
            let (depth, mut pair) = (expander.descend(depth)?, Fields::default());
            for (name, attribute) in [("key", "keys"), ("value", "values")] {
                let typed = part(attribute, depth, expander)?;
                pair.add(expander, name, typed, None)?;
            }
            Ok(Typed::list(pair.into_struct(String::new(), String::new()).encoded(Encoding::Pair)).into_map())
        }
        kind => leaf(schema)
            .map(Typed::from)
            .ok_or_else(|| SchemaError(format!("{} is not a type of Kafka Connect", excerpt(kind)))),
    }
}

fn structure(schema: &Json, depth: usize, expander: &mut Expander) -> Result<Typed, SchemaError> {
    let (mut fields, mut names) = (Fields::default(), BTreeSet::new());
    for field in attribute(schema, "fields", Json::as_array)? {
        let name = attribute(field, "field", Json::as_str)?;
        if !names.insert(name) {
            return Err(SchemaError(format!("a struct has the field {} twice", excerpt(name))));
        }
        let typed = typed(field, expander.descend(depth)?, expander)
            .map_err(|cause| SchemaError(format!("field {}: {cause}", excerpt(name))))?;
        let default = default_text(field)
            .and_then(|text| default_value(&typed, Typing::Declared, &text))
            .filter(|it| !connect::is_placeholder(self::name(field), it));
        fields.add(expander, name, typed, default)?;
    }
    if names.is_empty() {
        return Ok(Scalar::Json.into());
    }
    Ok(fields.into_struct(expander.name(name(schema))?, String::new()))
}
