//! Reads JSON text as a value of a shape, in one pass. It checks the types, but no other keyword.

use std::borrow::Cow;
use std::fmt::{self, Display};

use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{not_json, utf8};
use crate::avro::decimal::Unscaled;
use crate::avro::logical::Time;
use crate::avro::text::Path;
use crate::shape::{Members, Scalar, Shape};
use crate::text::shorten;
use crate::value::{self, Builder};
use crate::{PayloadError, Value};

pub(crate) fn value<'p>(
    shape: &Shape,
    payload: &'p [u8],
    out: &mut Builder,
) -> Result<Value<'p>, PayloadError> {
    let (text, path) = (utf8(payload)?, &mut Path::default());
    Seed { shape, out, path }
        .parse(text.strip_prefix('\u{feff}').unwrap_or(text))
        .map_err(|cause| if cause.is_data() { PayloadError(path.message(cause)) } else { not_json(cause) })
}

#[derive(Deserialize)]
struct Name<'p>(#[serde(borrow)] Cow<'p, str>);

/// The shape bounds the depth, because the parser skips raw values without recursion.
struct Seed<'a> {
    shape: &'a Shape,
    out: &'a mut Builder,
    path: &'a mut Path,
}

impl<'p> Seed<'_> {
    fn parse(self, text: &'p str) -> serde_json::Result<Value<'p>> {
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let value = self.deserialize(&mut deserializer)?;
        deserializer.end().map(|()| value)
    }

    /// Reads a member or an item.
    #[inline]
    fn part<T, E: Error>(
        &mut self,
        name: &dyn Display,
        shape: &Shape,
        read: impl FnOnce(Seed<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let start = self.out.extra_end();
        let value = read(Seed { shape, out: self.out, path: self.path });
        if value.is_err() {
            self.path.prepend_name(&name.to_string());
        } else if start < self.out.extra_end() {
            self.out.nest_extra(start, name).map_err(E::custom)?;
        }
        value
    }

    fn union(self, members: &Members, text: &'p str) -> Result<Value<'p>, String> {
        let position = match text.bytes().next() {
            Some(b'n') => return Ok(Value::Null),
            Some(b't' | b'f') => members.position("boolean"),
            Some(b'"') => members.position("string"),
            Some(b'[') => members.position("array"),
            Some(b'{') => members.position("object"),
            _ => members.position("number").or_else(|| members.position("integer")),
        };
        let at = position.ok_or_else(|| format!("{} has none of the declared types", shorten(text)))?;
        let mut values = self.out.nulls(members.all.len())?;
        let seed = Seed { shape: &members.all[at].shape, out: self.out, path: self.path };
        values[at] = seed.parse(text).map_err(|cause| cause.to_string())?;
        Ok(Value::Struct(values))
    }

    fn mismatch<E: Error>(&self, found: &str) -> E {
        E::invalid_type(serde::de::Unexpected::Other(found), self)
    }
}

impl<'p> DeserializeSeed<'p> for Seed<'_> {
    type Value = Value<'p>;

    fn deserialize<D: Deserializer<'p>>(self, input: D) -> Result<Value<'p>, D::Error> {
        match self.shape {
            Shape::Scalar(kind) => scalar(*kind, <&RawValue>::deserialize(input)?.get(), self.out),
            Shape::Union(members) => self.union(members, <&RawValue>::deserialize(input)?.get()),
            Shape::Struct(_) | Shape::List(_) | Shape::Map(..) => return input.deserialize_any(self),
        }
        .map_err(Error::custom)
    }
}

impl<'p> Visitor<'p> for Seed<'_> {
    type Value = Value<'p>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if let Shape::List(_) = self.shape { "an array" } else { "an object" })
    }

    fn visit_unit<E>(self) -> Result<Value<'p>, E> {
        Ok(Value::Null)
    }

    /// The default would repeat the whole string.
    fn visit_str<E: Error>(self, _: &str) -> Result<Value<'p>, E> {
        Err(self.mismatch("string"))
    }

    fn visit_seq<A: SeqAccess<'p>>(mut self, mut input: A) -> Result<Value<'p>, A::Error> {
        let Shape::List(shape) = self.shape else { return Err(self.mismatch("array")) };
        let mut values = Vec::new();
        while let Some(value) = self.part(&values.len(), shape, |seed| input.next_element_seed(seed))? {
            self.out.add_values(1).map_err(Error::custom)?;
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'p>>(mut self, mut input: A) -> Result<Value<'p>, A::Error> {
        if let Shape::Map(_, shape) = self.shape {
            let mut entries = Vec::new();
            while let Some(Name(name)) = input.next_key()? {
                self.out.add_values(2).map_err(Error::custom)?;
                let value = self.part(&name, shape, |seed| input.next_value_seed(seed))?;
                entries.push((string(name, self.out).map_err(Error::custom)?, value));
            }
            return Ok(Value::map(entries));
        }
        let Shape::Struct(members) = self.shape else { return Err(self.mismatch("object")) };
        let (mut values, mut next) = (self.out.nulls(members.all.len()).map_err(Error::custom)?, 0);
        while let Some(Name(name)) = input.next_key()? {
            // Most producers keep the order of the schema.
            let is_next = members.all.get(next).is_some_and(|member| member.name == name);
            if let Some(at) = is_next.then_some(next).or_else(|| members.position(&name)) {
                values[at] = self.part(&name, &members.all[at].shape, |seed| input.next_value_seed(seed))?;
                next = at + 1;
            } else {
                self.out.add_extra(&name, input.next_value::<&RawValue>()?.get()).map_err(Error::custom)?;
            }
        }
        Ok(Value::Struct(values))
    }
}

/// Converts the text of one JSON value.
fn scalar<'p>(kind: Scalar, text: &'p str, out: &mut Builder) -> Result<Value<'p>, String> {
    let mismatch = |expected| format!("{} is not {expected}", shorten(text));
    let time = |form: Time, expected| {
        value::time(
            kind,
            unquote(text).and_then(|text| form.parse_nanos(&text)).ok_or_else(|| mismatch(expected))?,
        )
    };
    match kind {
        _ if text == "null" => Ok(Value::Null),
        Scalar::Boolean => text.parse().map(Value::Boolean).map_err(|_| mismatch("a boolean")),
        Scalar::Long => integer(text).map(Value::Long).ok_or_else(|| mismatch("a signed 64-bit integer")),
        Scalar::Double => {
            let number = text.parse::<f64>().ok().filter(|number| number.is_finite());
            number.map(Value::Double).ok_or_else(|| mismatch("a number in the range of a double"))
        }
        Scalar::String => string(unquote(text).ok_or_else(|| mismatch("a Unicode string"))?, out),
        Scalar::Date if text.contains([':', 'T', 't', ' ']) => Err(mismatch("a date")),
        Scalar::Date => time(Time::Date, "a date"),
        Scalar::Instant => time(Time::Instant(9), "a date and time with an offset"),
        Scalar::Json => Ok(Value::Bytes(text.as_bytes().into())),
        Scalar::Int
        | Scalar::Float
        | Scalar::Decimal(..)
        | Scalar::Time
        | Scalar::Timestamp
        | Scalar::Binary => Err(mismatch("of a type that JSON Schema has")),
    }
}

/// `1.0` and `1e3` are integers too.
fn integer(text: &str) -> Option<i64> {
    text.parse().ok().or_else(|| {
        let number = Some(text).filter(|text| text.starts_with(|first| matches!(first, '-' | '0'..='9')))?;
        Unscaled::parse(number, 0).ok()?.to_text(0).parse().ok()
    })
}

fn unquote(text: &str) -> Option<Cow<'_, str>> {
    let inner = text.strip_prefix('"')?.strip_suffix('"')?;
    if inner.as_bytes().contains(&b'\\') {
        serde_json::from_str(text).ok().map(Cow::Owned)
    } else {
        Some(inner.into())
    }
}

fn string<'p>(text: Cow<'p, str>, out: &mut Builder) -> Result<Value<'p>, String> {
    match text {
        Cow::Borrowed(text) => Ok(Value::Bytes(text.as_bytes().into())),
        Cow::Owned(text) => out.text(text),
    }
}
