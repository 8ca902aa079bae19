//! Reads JSON text as a value of a shape. It checks the types, but no other keyword.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{not_json, utf8};
use crate::json::Json;
use crate::limits::DEFAULT_BYTES_MAX;
use crate::shape::{Members, Scalar, Shape};
use crate::text::shorten;
use crate::typed::convert::{self, Fit};
use crate::typed::faults::Step;
use crate::typed::{Encoding, Leaf, Part, Typed, Typing};
use crate::value::Builder;
use crate::{PayloadError, Value};

/// The size of a default as JSON text, in which an escape takes six bytes.
const DEFAULT_TEXT_BYTES_MAX: usize = 8 * DEFAULT_BYTES_MAX;

pub(crate) fn text(payload: &[u8]) -> Result<&str, PayloadError> {
    utf8(payload).map(|text| text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// `out` must be empty.
pub(crate) fn value<'p>(part: Part<'_>, text: &'p str, out: &mut Builder) -> Result<Value<'p>, PayloadError> {
    let value = Seed { part, out, is_careful: false }.parse(text).or_else(|_| {
        *out = Builder::default();
        Seed { part, out, is_careful: true }.parse(text)
    });
    let value = value
        .map_err(|cause| if cause.is_data() { PayloadError(cause.to_string()) } else { not_json(cause) })?;
    if matches!(value, Value::Null) && !has_kind(part, text.trim_ascii()) {
        return Err(PayloadError(std::mem::take(out).finish(value).fault.unwrap_or_default()));
    }
    Ok(value)
}

/// The text of a schema's `default`, unless it is too large.
pub(crate) fn default_text(schema: &Json) -> Option<String> {
    Some(schema.get("default")?.to_string()).filter(|text| text.len() <= DEFAULT_TEXT_BYTES_MAX)
}

pub(crate) fn default_value(typed: &Typed, typing: Typing, text: &str) -> Option<Value<'static>> {
    typed.default_value(typing, |part, out| value(part, text, out).ok().map(Value::into_owned))
}

/// Whether a value is null, or of the JSON type that represents `part`.
fn has_kind(part: Part<'_>, text: &str) -> bool {
    let part = part.entries().unwrap_or(part);
    match (part.shape, text.as_bytes().first()) {
        (_, Some(b'n')) | (Shape::List(_), Some(b'[')) | (Shape::Struct(_) | Shape::Map(..), Some(b'{')) => {
            true
        }
        (Shape::Union(members), _) => members.position(kind(text)).is_some() || is_integer(members, text),
        (Shape::Scalar(scalar), _) => match (part.encoding(), kind(text)) {
            (Encoding::Count { .. } | Encoding::Unscaled(_), "number")
            | (Encoding::Text | Encoding::Unscaled(_), "string")
            | (Encoding::Scaled, "object") => true,
            (_, "number") => matches!(scalar, Scalar::Int | Scalar::Long | Scalar::Float | Scalar::Double),
            (_, "string") => matches!(scalar, Scalar::String | Scalar::Binary),
            _ => false,
        },
        _ => false,
    }
}

/// The type of a value that is not null.
fn kind(text: &str) -> &'static str {
    match text.as_bytes().first() {
        Some(b't' | b'f') => "boolean",
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        _ => "number",
    }
}

fn is_integer(members: &Members, text: &str) -> bool {
    kind(text) == "number" && members.position("integer").is_some()
}

/// The member of a union that has the type of a value, or else one to which it converts.
fn branch(members: &Members, text: &str) -> Option<usize> {
    let exact = |text| members.position(if is_integer(members, text) { "integer" } else { kind(text) });
    exact(text).or_else(|| match kind(text) {
        "string" => exact(literal(text)?),
        "number" | "boolean" => members.position("string"),
        _ => None,
    })
}

/// The shape bounds the depth, because the parser skips raw values without recursion.
struct Seed<'a> {
    part: Part<'a>,
    out: &'a mut Builder,
    /// Whether to check the JSON type of each container before reading it. That takes a pass for each level, so it is
    /// done only after a single pass has failed.
    is_careful: bool,
}

impl<'p> Seed<'_> {
    fn parse(self, text: &'p str) -> serde_json::Result<Value<'p>> {
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let value = self.deserialize(&mut deserializer)?;
        deserializer.end().map(|()| value)
    }

    /// Reads a member or an item.
    #[inline]
    fn nested<T, E: Error>(
        &mut self,
        step: Step<'_>,
        part: Part<'_>,
        read: impl FnOnce(Seed<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let start = self.out.mark();
        let value = read(Seed { part, out: self.out, is_careful: self.is_careful })?;
        self.out.nest(start, step).map_err(E::custom)?;
        Ok(value)
    }

    fn fault(&mut self, text: &str, expected: &str) -> Value<'static> {
        self.out.fault(|| shorten(text), expected)
    }

    fn union(mut self, members: &Members, text: &'p str) -> serde_json::Result<Value<'p>> {
        let Some(at) = branch(members, text) else { return Ok(self.fault(text, "of a declared type")) };
        let part = self.part.member(at, &members.all[at].shape);
        let value = Seed { part, out: self.out, is_careful: self.is_careful }.parse(text)?;
        self.out.union(members.all.len(), at, value).map_err(Error::custom)
    }

    fn pair(mut self, members: &Members, text: &'p str) -> serde_json::Result<Value<'p>> {
        let Ok(items) = serde_json::from_str::<[&RawValue; 2]>(text) else {
            return Ok(self.fault(text, "a pair of a key and a value"));
        };
        let mut values = self.out.nulls(items.len()).map_err(serde_json::Error::custom)?;
        for (at, (member, item)) in members.all.iter().zip(items).enumerate() {
            let part = self.part.member(at, &member.shape);
            values[at] = self.nested(Step::Name(&member.name), part, |seed| seed.parse(item.get()))?;
        }
        Ok(Value::Struct(values))
    }

    /// Reads a value with parts from its text.
    fn composite(mut self, text: &'p str) -> serde_json::Result<Value<'p>> {
        match self.part.shape {
            _ if text == "null" => Ok(Value::Null),
            Shape::Union(members) => self.union(members, text),
            Shape::Struct(members) if self.part.encoding() == Encoding::Pair => self.pair(members, text),
            _ if has_kind(self.part, text) => serde_json::Deserializer::from_str(text).deserialize_any(self),
            Shape::List(_) => Ok(self.fault(text, "an array")),
            Shape::Scalar(_) | Shape::Struct(_) | Shape::Map(..) => Ok(self.fault(text, "an object")),
        }
    }

    fn map<A: MapAccess<'p>>(
        mut self,
        key: Leaf,
        item: Part<'_>,
        mut input: A,
    ) -> Result<Value<'p>, A::Error> {
        let mut entries = Vec::new();
        while let Some(name) = input.next_key::<&RawValue>()?.map(RawValue::get) {
            self.out.add_values(2).map_err(Error::custom)?;
            let key = self.out.fit(scalar(key, name), || format!("the key {}", shorten(name)));
            match (key.map_err(Error::custom)?, unquote(name)) {
                (Value::Null, _) | (_, None) => _ = input.next_value::<&RawValue>()?,
                (key, Some(name)) => {
                    entries.push((
                        key,
                        self.nested(Step::Name(&name), item, |seed| input.next_value_seed(seed))?,
                    ));
                }
            }
        }
        Ok(Value::map(entries))
    }

    fn object<A: MapAccess<'p>>(mut self, members: &Members, mut input: A) -> Result<Value<'p>, A::Error> {
        let (mut values, mut next) = (self.out.nulls(members.all.len()).map_err(Error::custom)?, 0);
        // No value is an empty struct, so that marks a property as absent.
        for at in self.part.defaults() {
            values[*at] = Value::Struct(Vec::new());
        }
        while let Some(quoted) = input.next_key::<&RawValue>()?.map(RawValue::get) {
            let Some(name) = unquote(quoted) else {
                self.out.fault(|| format!("the name {}", shorten(quoted)), "a Unicode string");
                input.next_value::<&RawValue>()?;
                continue;
            };
            // Most producers keep the order of the schema.
            let is_next = members.all.get(next).is_some_and(|member| member.name == name);
            if let Some(at) = is_next.then_some(next).or_else(|| members.position(&name)) {
                let part = self.part.member(at, &members.all[at].shape);
                values[at] = self.nested(Step::Name(&name), part, |seed| input.next_value_seed(seed))?;
                next = at + 1;
            } else {
                self.out.add_extra(&name, input.next_value::<&RawValue>()?.get()).map_err(Error::custom)?;
            }
        }
        for at in self.part.defaults() {
            if let (Value::Struct(_), Some(default)) = (&values[*at], &members.all[*at].default) {
                self.out.add_bytes(default.heap_bytes()).map_err(Error::custom)?;
                values[*at] = default.clone();
            }
        }
        Ok(Value::Struct(values))
    }
}

impl<'p> DeserializeSeed<'p> for Seed<'_> {
    type Value = Value<'p>;

    fn deserialize<D: Deserializer<'p>>(self, input: D) -> Result<Value<'p>, D::Error> {
        let (shape, encoding) = (self.part.shape, self.part.encoding());
        if let Shape::Scalar(kind) = shape {
            let text = <&RawValue>::deserialize(input)?.get();
            return self
                .out
                .fit(scalar(Leaf(*kind, encoding), text), || shorten(text))
                .map_err(Error::custom);
        }
        if let Some(part) = self.part.entries() {
            let list = Seed { part, out: self.out, is_careful: self.is_careful }.deserialize(input)?;
            return Ok(self.out.map_of(list));
        }
        if self.is_careful || encoding == Encoding::Pair || matches!(shape, Shape::Union(_)) {
            return self.composite(<&RawValue>::deserialize(input)?.get()).map_err(Error::custom);
        }
        input.deserialize_any(self)
    }
}

impl<'p> Visitor<'p> for Seed<'_> {
    type Value = Value<'p>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a container")
    }

    fn visit_unit<E>(self) -> Result<Value<'p>, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'p>>(mut self, mut input: A) -> Result<Value<'p>, A::Error> {
        let Shape::List(shape) = self.part.shape else { return Err(Error::custom("unexpected array")) };
        let (item, mut values) = (self.part.item(shape), Vec::new());
        while let Some(value) =
            self.nested(Step::Index(values.len()), item, |seed| input.next_element_seed(seed))?
        {
            self.out.add_values(1).map_err(Error::custom)?;
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'p>>(self, input: A) -> Result<Value<'p>, A::Error> {
        let part = self.part;
        match part.shape {
            Shape::Map(key, shape) => self.map(Leaf(*key, part.key_encoding()), part.item(shape), input),
            Shape::Struct(members) => self.object(members, input),
            Shape::Scalar(_) | Shape::Union(_) | Shape::List(_) => Err(Error::custom("unexpected object")),
        }
    }
}

/// Debezium's `VariableScaleDecimal`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Scaled<'p> {
    scale: i32,
    #[serde(borrow)]
    value: &'p RawValue,
}

/// Converts the text of one JSON value.
pub(crate) fn scalar(Leaf(kind, encoding): Leaf, text: &str) -> Fit<'_> {
    match (kind, encoding) {
        _ if text == "null" => Ok(Value::Null),
        (_, Encoding::Count { unit, has_infinity }) => {
            convert::counted_time(unit, has_infinity, integer(text))
        }
        (Scalar::Date | Scalar::Time | Scalar::Timestamp | Scalar::Instant, _) => {
            convert::written_time(kind, &unquote(text).unwrap_or_default())
        }
        // By default, Kafka Connect writes the unscaled value in Base64, even if it declares a number.
        (_, Encoding::Unscaled(scale)) => match base64(text) {
            Some(bytes) => convert::decimal(kind, &bytes, scale),
            None => convert::written_decimal(kind, literal(text).unwrap_or_default(), Some(scale)),
        },
        (Scalar::Decimal(..) | Scalar::Number, _) => {
            let parts = serde_json::from_str::<Scaled<'_>>(text).ok();
            match parts.and_then(|parts| Some((base64(parts.value.get())?, parts.scale))) {
                Some((bytes, scale)) => convert::decimal(kind, &bytes, scale),
                None => convert::written_decimal(kind, literal(text).unwrap_or_default(), None),
            }
        }
        (Scalar::Boolean, _) => {
            literal(text).and_then(|text| text.parse().ok()).map(Value::Boolean).ok_or("a boolean")
        }
        (Scalar::Int, _) => integer(text)
            .and_then(|number| number.try_into().ok())
            .map(Value::Int)
            .ok_or("a signed 32-bit integer"),
        (Scalar::Long, _) => integer(text).map(Value::Long).ok_or("a signed 64-bit integer"),
        (Scalar::Float, _) => {
            floating(text, encoding).map(Value::Float).ok_or("a number in the range of a float")
        }
        (Scalar::Double, _) => {
            floating(text, encoding).map(Value::Double).ok_or("a number in the range of a double")
        }
        (Scalar::String, _) => match unquote(text).or_else(|| literal(text).map(Cow::from)) {
            Some(Cow::Borrowed(text)) => Ok(Value::Bytes(text.as_bytes().into())),
            Some(Cow::Owned(text)) => Ok(Value::text(text)),
            None => Err("a Unicode string"),
        },
        (Scalar::Binary, _) => {
            base64(text).map(|bytes| Value::Bytes(bytes.into())).ok_or("a string in Base64")
        }
        (Scalar::Json, _) => Ok(Value::Bytes(text.as_bytes().into())),
    }
}

/// The text of a number or a boolean, also if it is all that a string contains.
#[inline]
fn literal(text: &str) -> Option<&str> {
    let is_literal = |text: &str| matches!(text.as_bytes().first(), Some(b'-' | b'0'..=b'9' | b't' | b'f'));
    if is_literal(text) {
        return Some(text);
    }
    let inner = text.strip_prefix('"')?.strip_suffix('"').filter(|inner| is_literal(inner))?;
    serde_json::from_str::<&RawValue>(inner).ok().map(RawValue::get).filter(|raw| raw.len() == inner.len())
}

/// `1.0` and `1e3` are integers too.
fn integer(text: &str) -> Option<i64> {
    text.parse().ok().or_else(|| {
        let number = literal(text).filter(|text| kind(text) == "number")?;
        convert::scaled(number, 0)?.try_into().ok()
    })
}

fn floating<T: FromStr + Into<f64> + Copy>(text: &str, encoding: Encoding) -> Option<T> {
    if encoding == Encoding::NonFinite && matches!(text, "\"NaN\"" | "\"Infinity\"" | "\"-Infinity\"") {
        return text.trim_matches('"').parse().ok();
    }
    literal(text)?.parse().ok().filter(|number: &T| (*number).into().is_finite())
}

fn base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(&*unquote(text)?).ok()
}

#[inline]
fn unquote(text: &str) -> Option<Cow<'_, str>> {
    // This crate is optimized for size, so `strip_prefix` would call `memcmp` for each name and string.
    let [b'"', inner @ .., b'"'] = text.as_bytes() else { return None };
    if memchr::memchr(b'\\', inner).is_some() {
        serde_json::from_str(text).ok().map(Cow::Owned)
    } else {
        text.get(1..=inner.len()).map(Cow::Borrowed)
    }
}
