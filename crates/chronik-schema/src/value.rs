//! A decoded payload, whatever its format.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::json::quote;
use crate::limits::VALUE_BYTES_MAX;
use crate::typed::Decoded;
use crate::typed::convert::Fit;
use crate::typed::faults::{Faults, Step};

/// A value in its physical form. Its type gives it a meaning, such as a date or a string.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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

    pub(crate) fn text(text: String) -> Self {
        Self::Bytes(text.into_bytes().into())
    }

    fn parts(&self) -> impl Iterator<Item = &Self> {
        let values = if let Self::Struct(values) | Self::List(values) = self { &values[..] } else { &[] };
        let entries = if let Self::Map(entries) = self { &entries[..] } else { &[] };
        values.iter().chain(entries.iter().flat_map(|(key, value)| [key, value]))
    }

    /// The memory that a copy allocates.
    pub(crate) fn heap_bytes(&self) -> usize {
        let own = if let Self::Bytes(bytes) = self { bytes.len() } else { 0 };
        own + self.parts().map(|part| size_of::<Self>() + part.heap_bytes()).sum::<usize>()
    }

    /// Whether it contains neither a NaN nor an infinity.
    pub(crate) fn is_finite(&self) -> bool {
        !matches!(self, Self::Float(number) if !number.is_finite())
            && !matches!(self, Self::Double(number) if !number.is_finite())
            && self.parts().all(Self::is_finite)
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

/// The ends of a builder's undeclared data and faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark(usize, usize);

/// Bounds the memory of one value, and collects its faults and the data that its schema does not declare.
#[derive(Default)]
pub(crate) struct Builder {
    size_bytes: usize,
    /// The members of a JSON object, each followed by a comma.
    extra: String,
    faults: Faults,
}

impl Builder {
    pub(crate) fn add_bytes(&mut self, size_bytes: usize) -> Result<(), String> {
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
        Ok(Value::text(text))
    }

    /// The value of a union with `count` members, of which the one at `at` has `value`.
    pub(crate) fn union<'p>(
        &mut self,
        count: usize,
        at: usize,
        value: Value<'p>,
    ) -> Result<Value<'p>, String> {
        if let Value::Null = value {
            return Ok(value);
        }
        let mut values = self.nulls(count)?;
        values[at] = value;
        Ok(Value::Struct(values))
    }

    /// Makes a map of a list of structs with a key and a value.
    pub(crate) fn map_of<'p>(&mut self, list: Value<'p>) -> Value<'p> {
        let Value::List(items) = list else { return Value::Null };
        let mut entries = Vec::new();
        for (index, item) in items.into_iter().enumerate() {
            let pair = if let Value::Struct(pair) = item { <[_; 2]>::try_from(pair).ok() } else { None };
            match pair {
                None | Some([Value::Null, _]) => {
                    self.fault(|| format!("item {index}"), "an entry with a key");
                }
                Some(pair) => entries.push(pair.into()),
            }
        }
        Value::map(entries)
    }

    /// The result of a conversion, or null with a fault. `show` describes the original value.
    #[inline]
    pub(crate) fn fit<'p>(
        &mut self,
        fit: Fit<'p>,
        show: impl FnOnce() -> String,
    ) -> Result<Value<'p>, String> {
        if let Ok(Value::Bytes(Cow::Owned(bytes))) = &fit {
            self.add_bytes(bytes.len())?;
        }
        Ok(fit.unwrap_or_else(|expected| self.fault(show, expected)))
    }

    /// Records that a value is not what was expected, and returns null.
    pub(crate) fn fault(&mut self, show: impl FnOnce() -> String, expected: &str) -> Value<'static> {
        self.faults.add(show, expected);
        Value::Null
    }

    pub(crate) fn add_extra(&mut self, name: &str, json: &str) -> Result<(), String> {
        self.extra.extend([quote(name).as_str(), ":", json, ","]);
        self.add_bytes(0)
    }

    #[inline]
    pub(crate) const fn mark(&self) -> Mark {
        Mark(self.extra.len(), self.faults.end())
    }

    /// Attributes the faults and the undeclared data after `start` to the field, key or index that had them.
    #[inline]
    pub(crate) fn nest(&mut self, start: Mark, step: Step<'_>) -> Result<(), String> {
        if start == self.mark() { Ok(()) } else { self.nest_all(start, step) }
    }

    #[cold]
    fn nest_all(&mut self, start: Mark, step: Step<'_>) -> Result<(), String> {
        self.faults.nest(start.1, step);
        self.take_extra(start.0).map_or(Ok(()), |object| match step {
            Step::Name(name) => self.add_extra(name, &object),
            Step::Index(index) | Step::Entry(index, _) => self.add_extra(&index.to_string(), &object),
        })
    }

    pub(crate) fn finish(mut self, value: Value<'_>) -> Decoded<'_> {
        Decoded { value, extra: self.take_extra(0), fault: self.faults.into_text() }
    }

    /// Removes the undeclared data after `start`, and returns it as an object.
    #[inline]
    fn take_extra(&mut self, start: usize) -> Option<String> {
        (start < self.extra.len())
            .then(|| format!("{{{}}}", self.extra.split_off(start).trim_end_matches(',')))
    }
}
