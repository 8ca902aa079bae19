//! A decoded payload, whatever its format.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;

use crate::json::quote;
use crate::limits::{TIMESTAMPS_US, VALUE_BYTES_MAX};
use crate::shape::Scalar;

/// A value in its physical form. Its type gives it a meaning, such as a date or a string.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value<'a> {
    /// No value.
    #[default]
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer, or a date in days since the epoch.
    Int(i32),
    /// An integer, or a time or timestamp in microseconds.
    Long(i64),
    /// A number with single precision.
    Float(f32),
    /// A number with double precision.
    Double(f64),
    /// The unscaled value of a decimal.
    Decimal(i128),
    /// Binary data, or a string in valid UTF-8.
    Bytes(Cow<'a, [u8]>),
    /// The values of the fields, in their order.
    Struct(Vec<Value<'a>>),
    /// The elements.
    List(Vec<Value<'a>>),
    /// The keys and their values.
    Map(Vec<(Value<'a>, Value<'a>)>),
}

impl Value<'_> {
    /// The same value, without references to the payload.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Self::Null => Value::Null,
            Self::Boolean(value) => Value::Boolean(value),
            Self::Int(number) => Value::Int(number),
            Self::Long(number) => Value::Long(number),
            Self::Float(number) => Value::Float(number),
            Self::Double(number) => Value::Double(number),
            Self::Decimal(number) => Value::Decimal(number),
            Self::Bytes(bytes) => Value::Bytes(bytes.into_owned().into()),
            Self::Struct(values) => Value::Struct(values.into_iter().map(Self::into_owned).collect()),
            Self::List(values) => Value::List(values.into_iter().map(Self::into_owned).collect()),
            Self::Map(entries) => Value::Map(
                entries.into_iter().map(|(key, value)| (key.into_owned(), value.into_owned())).collect(),
            ),
        }
    }

    /// A map in which a repeated key has only its last entry.
    pub(crate) fn map(mut entries: Vec<(Self, Self)>) -> Self {
        let mut seen = BTreeSet::new();
        let mut is_last: Vec<_> = entries.iter().rev().map(|(key, _)| seen.insert(key.as_key())).collect();
        entries.retain(|_| is_last.pop() == Some(true));
        Self::Map(entries)
    }

    fn as_key(&self) -> (i128, &[u8]) {
        match *self {
            Self::Boolean(value) => (value.into(), &[]),
            Self::Int(number) => (number.into(), &[]),
            Self::Long(number) => (number.into(), &[]),
            Self::Float(number) => (number.to_bits().into(), &[]),
            Self::Double(number) => (number.to_bits().into(), &[]),
            Self::Decimal(number) => (number, &[]),
            Self::Bytes(ref bytes) => (0, bytes),
            Self::Null | Self::Struct(_) | Self::List(_) | Self::Map(_) => (0, &[]),
        }
    }
}

/// A time since the epoch as a value of this type. It is rounded down to microseconds.
pub(crate) fn time(scalar: Scalar, nanos: i128) -> Result<Value<'static>, String> {
    const DAY_US: i64 = 86_400_000_000;
    let (range, name) =
        if scalar == Scalar::Time { (0..DAY_US, "a day") } else { (TIMESTAMPS_US, "the years 1 to 9999") };
    let micros = i64::try_from(nanos.div_euclid(1_000)).ok().filter(|micros| range.contains(micros));
    let value = if scalar == Scalar::Date {
        micros.and_then(|micros| (micros / DAY_US).try_into().ok()).map(Value::Int)
    } else {
        micros.map(Value::Long)
    };
    value.ok_or_else(|| format!("the time is not within {name}"))
}

/// Bounds the memory of one value, and collects the data that its schema does not declare.
#[derive(Default)]
pub(crate) struct Builder {
    size_bytes: usize,
    /// The members of a JSON object, each followed by a comma.
    extra: String,
}

impl Builder {
    fn add_bytes(&mut self, size_bytes: usize) -> Result<(), String> {
        self.size_bytes += size_bytes;
        if VALUE_BYTES_MAX < self.size_bytes + self.extra.len() {
            return Err(format!("the decoded value exceeds the limit of {VALUE_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    pub(crate) fn add_values(&mut self, count: usize) -> Result<(), String> {
        self.add_bytes(count * size_of::<Value<'_>>())
    }

    pub(crate) fn nulls(&mut self, count: usize) -> Result<Vec<Value<'static>>, String> {
        self.add_values(count)?;
        Ok(std::iter::repeat_with(Value::default).take(count).collect())
    }

    pub(crate) fn text(&mut self, text: String) -> Result<Value<'static>, String> {
        self.add_bytes(text.len())?;
        Ok(Value::Bytes(text.into_bytes().into()))
    }

    pub(crate) fn add_extra(&mut self, name: &str, json: &str) -> Result<(), String> {
        self.extra.extend([quote(name).as_str(), ":", json, ","]);
        self.add_bytes(0)
    }

    pub(crate) fn extra_end(&self) -> usize {
        self.extra.len()
    }

    /// Moves the undeclared data after `start` into a member, named after the field, key or index that had it.
    pub(crate) fn nest_extra(&mut self, start: usize, name: &dyn Display) -> Result<(), String> {
        self.take_extra(start).map_or(Ok(()), |object| self.add_extra(&name.to_string(), &object))
    }

    /// Removes the undeclared data after `start`, and returns it as an object.
    #[inline]
    pub(crate) fn take_extra(&mut self, start: usize) -> Option<String> {
        (start < self.extra.len())
            .then(|| format!("{{{}}}", self.extra.split_off(start).trim_end_matches(',')))
    }
}
