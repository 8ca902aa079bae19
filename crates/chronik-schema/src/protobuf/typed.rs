//! The shape of a message, and valid payloads as values of that shape.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::ProtobufSchema;
use super::decode::{self, RAW_MEMBER};
use super::descriptor::Type;
use super::types::{FieldType, MessageType, Types};
use super::validate::Mismatch;
use super::well_known::WellKnown;
use super::wire::{self, Raw};
use crate::json::quote;
use crate::shape::{Expander, Member, Members, Scalar, Shape};
use crate::value::{self, Builder};
use crate::{Budget, PayloadError, SchemaError, Value};

impl ProtobufSchema {
    /// Validates a payload, and returns the position of its message.
    pub(crate) fn root(&self, indexes: &[usize], payload: &[u8]) -> Result<usize, PayloadError> {
        let message = self.validated(indexes, payload, &mut Budget::for_payload(payload.len()))?;
        Ok(self.types.messages.element_offset(message).unwrap_or_default())
    }

    pub(crate) fn shape(&self, root: usize) -> Result<Shape, SchemaError> {
        message_shape(&self.types, root, 0, &mut Expander::new())
    }

    pub(crate) fn value<'p>(
        &self,
        root: usize,
        shape: &Shape,
        payload: &'p [u8],
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'p>, PayloadError> {
        let (message, mut decoder) =
            (&self.types.messages[root], Decoder { types: &self.types, budget, out });
        decoder
            .message(message, shape, &[Raw::Bytes(payload)])
            .map_err(|mismatch| mismatch.into_error(message))
    }
}

fn target(field: &FieldType) -> Option<usize> {
    field.target.filter(|_| field.kind != Type::Enum)
}

fn message_shape(
    types: &Types,
    id: usize,
    depth: usize,
    expander: &mut Expander,
) -> Result<Shape, SchemaError> {
    let message = &types.messages[id];
    let parts = |id: usize| types.messages[id].fields.iter().filter_map(target).collect();
    if message.fields.is_empty() || (0 < depth && expander.is_recursive(id, &parts)?) {
        return Ok(Shape::JSON);
    }
    match (WellKnown::of(message), &message.fields[..]) {
        (Some(WellKnown::Timestamp), [_, _]) => return Ok(Shape::Scalar(Scalar::Instant)),
        (Some(WellKnown::Wrapper), [only]) if target(only).is_none() && !only.is_repeated() => {
            return Ok(Shape::Scalar(scalar(only)));
        }
        _ => {}
    }
    let single = |field, depth, expander: &mut Expander| {
        target(field).map_or(Ok(Shape::Scalar(scalar(field))), |id| message_shape(types, id, depth, expander))
    };
    let mut members = Vec::new();
    for field in &message.fields {
        let depth = expander.descend(depth)?;
        let shape = match types.map_of(field).filter(|[key, _]| target(key).is_none()) {
            Some([key, value]) => {
                Shape::Map(scalar(key), single(value, expander.descend(depth)?, expander)?.into())
            }
            None if field.is_repeated() => {
                Shape::List(single(field, expander.descend(depth)?, expander)?.into())
            }
            None => single(field, depth, expander)?,
        };
        let member = expander.member(field.name.trim_matches(['[', ']']), shape)?;
        members.push(Member { number: Some(field.number), ..member });
    }
    let mut members = Members::new(members);
    members.message = expander.name(&message.name)?;
    Ok(Shape::Struct(members))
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

fn parts_of<'a, 'p>(fields: &'a [(&FieldType, Vec<Raw<'p>>)], field: &FieldType) -> &'a [Raw<'p>] {
    fields.binary_search_by_key(&field.number, |(field, _)| field.number).map_or(&[], |at| &fields[at].1)
}

struct Decoder<'a> {
    types: &'a Types,
    budget: &'a mut Budget,
    out: &'a mut Builder,
}

impl<'p> Decoder<'_> {
    fn message(
        &mut self,
        message: &MessageType,
        shape: &Shape,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        if let Shape::Scalar(Scalar::Json) = shape {
            return Ok(self.out.text(decode::decode(self.types, message, parts, self.budget)?)?);
        }
        let (fields, unknown) = (message.gather(parts)?, message.unknown_fields(parts)?);
        if !unknown.is_empty() {
            self.out.add_extra(RAW_MEMBER, &quote(&STANDARD.encode(unknown)))?;
        }
        if let Shape::Scalar(Scalar::Instant) = shape {
            let (seconds, nanos) = decode::seconds_and_nanos(&fields);
            return Ok(value::time(
                Scalar::Instant,
                i128::from(seconds) * 1_000_000_000 + i128::from(nanos),
            )?);
        }
        let Shape::Struct(members) = shape else {
            let wrapped = &message.fields[0];
            return self.single(wrapped, shape, parts_of(&fields, wrapped));
        };
        let mut values = self.out.nulls(members.all.len())?;
        for ((field, member), value) in message.fields.iter().zip(&members.all).zip(&mut values) {
            let (parts, start) = (parts_of(&fields, field), self.out.extra_end());
            if !parts.is_empty() || field.is_implicit() {
                *value = self
                    .field(field, &member.shape, parts)
                    .map_err(|mismatch| mismatch.within(&field.name))?;
                self.out.nest_extra(start, &member.name)?;
            }
        }
        Ok(Value::Struct(values))
    }

    fn field(&mut self, field: &FieldType, shape: &Shape, parts: &[Raw<'p>]) -> Result<Value<'p>, Mismatch> {
        if let (Shape::Map(_, shape), Some(entry), Some([key, value])) =
            (shape, self.types.message_of(field), self.types.map_of(field))
        {
            self.out.add_values(2 * parts.len())?;
            let entries = parts.chunks(1).enumerate().map(|(index, part)| {
                let fields = entry.gather(part)?;
                Ok((
                    self.scalar(key, parts_of(&fields, key))?,
                    self.item(index, value, shape, parts_of(&fields, value))?,
                ))
            });
            return entries.collect::<Result<_, _>>().map(Value::map);
        }
        let Shape::List(shape) = shape else { return self.single(field, shape, parts) };
        self.out.add_values(parts.len())?;
        let items = parts.chunks(1).enumerate().map(|(index, part)| self.item(index, field, shape, part));
        items.collect::<Result<_, _>>().map(Value::List)
    }

    fn item(
        &mut self,
        index: usize,
        field: &FieldType,
        shape: &Shape,
        parts: &[Raw<'p>],
    ) -> Result<Value<'p>, Mismatch> {
        let start = self.out.extra_end();
        let value = self.single(field, shape, parts)?;
        self.out.nest_extra(start, &index)?;
        Ok(value)
    }

    fn single(&mut self, field: &FieldType, shape: &Shape, parts: &[Raw<'p>]) -> Result<Value<'p>, Mismatch> {
        match self.types.message_of(field) {
            Some(message) => self.message(message, shape, parts),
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
            Type::String if str::from_utf8(raw.bytes()).is_err() => {
                return Err("the string is not UTF-8".into());
            }
            Type::String | Type::Bytes => Value::Bytes(raw.bytes().into()),
            Type::Message | Type::Group => return Err("the schema does not define its type".into()),
        })
    }
}
