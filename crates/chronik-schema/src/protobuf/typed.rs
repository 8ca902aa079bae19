//! The shape of a message, and valid payloads as values of that shape.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::civil::Date;

use super::ProtobufSchema;
use super::decode::{self, RAW_MEMBER};
use super::descriptor::Type;
use super::types::{FieldType, MessageType, Types};
use super::validate::{Mismatch, Strings};
use super::well_known::WellKnown;
use super::wire::{self, Raw};
use crate::avro::logical::EPOCH;
use crate::json::quote;
use crate::shape::{Expander, Scalar, Shape};
use crate::typed::convert::{self, show_bytes, show_decimal};
use crate::typed::faults::Step;
use crate::typed::{Encoding, Fields, Leaf, Part, Typed, Typing, connect};
use crate::value::Builder;
use crate::{Budget, PayloadError, SchemaError, Value};

const DATE: [&str; 3] = ["year", "month", "day"];
const TIME_OF_DAY: [&str; 4] = ["hours", "minutes", "seconds", "nanos"];

impl ProtobufSchema {
    /// Validates a payload apart from its strings, and returns the position of its message.
    pub(crate) fn root(&self, indexes: &[usize], payload: &[u8]) -> Result<usize, PayloadError> {
        let matching =
            |strings| self.matching(indexes, payload, strings, &mut Budget::for_payload(payload.len()));
        // If the indexes are ambiguous, valid strings decide.
        let message = matching(Strings::Utf8).or_else(|_| matching(Strings::Any))?;
        Ok(self.types.messages.element_offset(message).unwrap_or_default())
    }

    pub(crate) fn typed(&self, root: usize, typing: Typing) -> Result<Typed, SchemaError> {
        typed(&self.types, root, [None; 2], 0, &mut Expander::new(typing))
    }

    pub(crate) fn value<'p>(
        &self,
        root: usize,
        part: Part<'_>,
        payload: &'p [u8],
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'p>, PayloadError> {
        let (message, mut decoder) =
            (&self.types.messages[root], Decoder { types: &self.types, budget, out });
        decoder
            .message(message, part, &[Raw::Bytes(payload)])
            .map_err(|mismatch| mismatch.into_error(message))
    }
}

fn target(field: &FieldType) -> Option<usize> {
    field.target.filter(|_| field.kind != Type::Enum)
}

/// The scalar that a message stands for. A schema can define these messages itself, so their fields are checked.
fn declared(message: &MessageType, [precision, scale]: [Option<i32>; 2]) -> Option<Leaf> {
    let has = |name, kind| {
        message.field_named(name).is_some_and(|field| field.kind == kind && !field.is_repeated())
    };
    let has_only = |names: &[&'static str]| {
        message.fields.len() == names.len() && names.iter().all(|name| has(name, Type::Int32))
    };
    let is_scaled = has("value", Type::Bytes) && has("scale", Type::Int32);
    match (&*message.name, message.fields.len()) {
        ("google.type.Date", _) if has_only(&DATE) => Some(Leaf(Scalar::Date, Encoding::Units)),
        ("google.type.TimeOfDay", _) if has_only(&TIME_OF_DAY) => Some(Leaf(Scalar::Time, Encoding::Units)),
        ("google.type.Decimal", 1) if has("value", Type::String) => {
            Some(Leaf(Scalar::Number, Encoding::Text))
        }
        ("confluent.type.Decimal", 3) if is_scaled => Some(Leaf(
            scale.map_or(Scalar::Number, |scale| connect::decimal(precision, scale).0),
            Encoding::Scaled,
        )),
        // Confluent's converter keeps only the last part of a struct's name, and no name of a primitive type.
        (name, 2) if is_scaled => {
            connect::logical(&format!("io.debezium.data.{}", name.rsplit('.').next()?), None)
        }
        _ => None,
    }
}

/// `digits` are those of the field that has this message.
fn typed(
    types: &Types,
    id: usize,
    digits: [Option<i32>; 2],
    depth: usize,
    expander: &mut Expander,
) -> Result<Typed, SchemaError> {
    let (message, typing) = (&types.messages[id], expander.typing);
    let parts = |id: usize| types.messages[id].fields.iter().filter_map(target).collect();
    if message.fields.is_empty() || (0 < depth && expander.is_recursive(id, &parts)?) {
        return Ok(Scalar::Json.into());
    }
    match (WellKnown::of(message), &message.fields[..]) {
        (Some(WellKnown::Timestamp), [_, _]) => return Ok(Scalar::Instant.into()),
        (Some(WellKnown::Wrapper), [only]) if target(only).is_none() && !only.is_repeated() => {
            return Ok(scalar(only).into());
        }
        _ => {}
    }
    if let Some(leaf) = declared(message, digits).filter(|_| typing == Typing::Declared) {
        return Ok(leaf.into());
    }
    let single = |field, depth, expander: &mut Expander| match target(field) {
        Some(id) => typed(types, id, field.digits, depth, expander),
        None => Ok(scalar(field).into()),
    };
    let mut fields = Fields::default();
    for field in &message.fields {
        let depth = expander.descend(depth)?;
        let member = match types.map_of(field).filter(|[key, _]| target(key).is_none()) {
            Some([key, value]) => Typed::map(
                Leaf(scalar(key), Encoding::Plain),
                single(value, expander.descend(depth)?, expander)?,
            ),
            None if field.is_repeated() => Typed::list(single(field, expander.descend(depth)?, expander)?),
            None => single(field, depth, expander)?,
        };
        let default = member.default_value(typing, |part, out| {
            let mut decoder = Decoder { types, budget: &mut Budget::for_payload(0), out };
            field.is_implicit().then(|| decoder.field(field, part, &[]).ok())?
        });
        fields.add(expander, field.name.trim_matches(['[', ']']), member, default)?.number =
            Some(field.number);
    }
    Ok(fields.into_struct(message.name.clone(), expander.name(&message.name)?))
}

fn scalar(field: &FieldType) -> Scalar {
    match field.kind {
        Type::Bool => Scalar::Boolean,
        Type::Int32 | Type::Sint32 | Type::Sfixed32 => Scalar::Int,
        Type::Int64 | Type::Sint64 | Type::Sfixed64 | Type::Uint32 | Type::Fixed32 => Scalar::Long,
        Type::Uint64 | Type::Fixed64 => Scalar::Decimal(20, 0),
        Type::Float => Scalar::Float,
        Type::Double => Scalar::Double,
        Type::String | Type::Enum => Scalar::String,
        Type::Bytes | Type::Message | Type::Group => Scalar::Binary,
    }
}

pub(super) fn parts_of<'a, 'p>(fields: &'a [(&FieldType, Vec<Raw<'p>>)], field: &FieldType) -> &'a [Raw<'p>] {
    fields.binary_search_by_key(&field.number, |(field, _)| field.number).map_or(&[], |at| &fields[at].1)
}

/// The nanoseconds since the epoch of a `Date`, or since midnight of a `TimeOfDay`.
fn civil_nanos(units: &[i32]) -> Option<i128> {
    let narrow = |unit: i32| i8::try_from(unit).ok();
    match *units {
        [year, month, day] => {
            let date = Date::new(year.try_into().ok()?, narrow(month)?, narrow(day)?).ok()?;
            Some(EPOCH.duration_until(date.into()).as_nanos())
        }
        // Google allows a closing time of 24:00:00, and leap seconds.
        [hour @ 0..=24, minute @ 0..60, second @ 0..=60, nanos @ 0..1_000_000_000] => {
            Some(i128::from((hour * 60 + minute) * 60 + second) * 1_000_000_000 + i128::from(nanos))
        }
        _ => None,
    }
}

pub(super) struct Decoder<'a> {
    pub(super) types: &'a Types,
    pub(super) budget: &'a mut Budget,
    pub(super) out: &'a mut Builder,
}

impl<'p> Decoder<'_> {
    pub(super) fn message(
        &mut self,
        message: &MessageType,
        part: Part<'_>,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        if let Shape::Scalar(Scalar::Json) = part.shape {
            return Ok(self.out.text(decode::decode(self.types, message, parts, self.budget)?)?);
        }
        let (fields, unknown) = (message.gather(parts)?, message.unknown_fields(parts)?);
        if !unknown.is_empty() {
            self.out.add_extra(RAW_MEMBER, &quote(&STANDARD.encode(unknown)))?;
        }
        let Shape::Struct(members) = part.shape else { return self.leaf(message, part, &fields) };
        let mut values = self.out.nulls(members.all.len())?;
        for (at, (field, member)) in message.fields.iter().zip(&members.all).enumerate() {
            let (parts, start) = (parts_of(&fields, field), self.out.mark());
            if !parts.is_empty() || field.is_implicit() {
                values[at] = self
                    .field(field, part.member(at, &member.shape), parts)
                    .map_err(|mismatch| mismatch.within(&field.name))?;
                self.out.nest(start, Step::Name(&member.name))?;
            }
        }
        Ok(Value::Struct(values))
    }

    /// Reads a message that stands for a scalar.
    fn leaf(
        &mut self,
        message: &MessageType,
        part: Part<'_>,
        fields: &[(&FieldType, Vec<Raw<'p>>)],
    ) -> Result<Value<'p>, Mismatch> {
        let last = |name: &str| {
            let raw = message.field_named(name).and_then(|field| parts_of(fields, field).last());
            raw.copied().unwrap_or(Raw::Varint(0))
        };
        let int = |name: &str| wire::low_bits(last(name)).cast_signed();
        Ok(match (part.shape, part.encoding()) {
            (Shape::Scalar(Scalar::Instant), _) => {
                let (seconds, nanos) = decode::seconds_and_nanos(fields);
                let time = convert::time(
                    Scalar::Instant,
                    Some(i128::from(seconds) * 1_000_000_000 + i128::from(nanos)),
                );
                self.out.fit(time, || format!("{seconds} s and {nanos} ns"))?
            }
            (Shape::Scalar(scalar), Encoding::Units) => {
                let units: &[i32] =
                    if *scalar == Scalar::Date { &DATE.map(int) } else { &TIME_OF_DAY.map(int) };
                self.out.fit(convert::time(*scalar, civil_nanos(units)), || format!("{units:?}"))?
            }
            (Shape::Scalar(scalar), Encoding::Scaled) => {
                let (bytes, scale) = (last("value").bytes(), int("scale"));
                self.out.fit(convert::decimal(*scalar, bytes, scale), || show_decimal(bytes, scale))?
            }
            (Shape::Scalar(scalar), Encoding::Text) => {
                // Google defines the empty string as zero.
                let bytes = Some(last("value").bytes()).filter(|bytes| !bytes.is_empty()).unwrap_or(b"0");
                let number =
                    convert::written_decimal(*scalar, str::from_utf8(bytes).unwrap_or_default(), None);
                self.out.fit(number, || show_bytes(bytes))?
            }
            _ => self.scalar(&message.fields[0], parts_of(fields, &message.fields[0]))?,
        })
    }

    pub(super) fn field(
        &mut self,
        field: &FieldType,
        part: Part<'_>,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        if let (Shape::Map(_, shape), Some(entry), Some([key, value])) =
            (part.shape, self.types.message_of(field), self.types.map_of(field))
        {
            self.out.add_values(2 * parts.len())?;
            let mut entries = Vec::with_capacity(parts.len());
            for (index, raw) in parts.chunks(1).enumerate() {
                let fields = entry.gather(raw)?;
                let key = self.scalar(key, parts_of(&fields, key))?;
                if !matches!(key, Value::Null) {
                    let value = self.item(
                        Step::Entry(index, &key),
                        value,
                        part.item(shape),
                        parts_of(&fields, value),
                    )?;
                    entries.push((key, value));
                }
            }
            return Ok(Value::map(entries));
        }
        let Shape::List(shape) = part.shape else { return self.single(field, part, parts) };
        self.out.add_values(parts.len())?;
        let items = parts.chunks(1).enumerate();
        let items = items.map(|(index, raw)| self.item(Step::Index(index), field, part.item(shape), raw));
        items.collect::<Result<_, _>>().map(Value::List)
    }

    fn item(
        &mut self,
        step: Step<'_>,
        field: &FieldType,
        part: Part<'_>,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        let start = self.out.mark();
        let value = self.single(field, part, parts)?;
        self.out.nest(start, step)?;
        Ok(value)
    }

    pub(super) fn single(
        &mut self,
        field: &FieldType,
        part: Part<'_>,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        match self.types.message_of(field) {
            Some(message) => self.message(message, part, parts),
            None => self.scalar(field, parts),
        }
    }

    /// The last of `parts`, or the default.
    fn scalar(&mut self, field: &FieldType, parts: &[Raw<'p>]) -> Result<Value<'p>, Mismatch> {
        let raw = parts.last().copied().unwrap_or(Raw::zero(field.kind));
        let (short, long) = (wire::low_bits(raw), raw.bits());
        Ok(match field.kind {
            Type::Bool => Value::Boolean(long != 0),
            Type::Int32 | Type::Sfixed32 => Value::Int(short.cast_signed()),
            Type::Sint32 => Value::Int((short >> 1).cast_signed() ^ -(short & 1).cast_signed()),
            Type::Int64 | Type::Sfixed64 => Value::Long(long.cast_signed()),
            Type::Sint64 => Value::Long((long >> 1).cast_signed() ^ -(long & 1).cast_signed()),
            Type::Uint32 | Type::Fixed32 => Value::Long(short.into()),
            Type::Uint64 | Type::Fixed64 => Value::Decimal(long.into()),
            Type::Float => Value::Float(f32::from_bits(short)),
            Type::Double => Value::Double(f64::from_bits(long)),
            Type::Enum => {
                let name = self.types.value_name(field, raw).cloned();
                self.out.text(name.unwrap_or_else(|| wire::to_text(field.kind, raw)))?
            }
            Type::String => self.out.fit(convert::string(raw.bytes()), || show_bytes(raw.bytes()))?,
            Type::Bytes => Value::Bytes(raw.bytes().into()),
            Type::Message | Type::Group => {
                self.out.fault(|| show_bytes(raw.bytes()), "of a type that the schema defines")
            }
        })
    }
}
