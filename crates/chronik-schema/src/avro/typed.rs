//! The shape of a schema, and payloads as values of that shape.

use super::AvroSchema;
use super::decimal::Unscaled;
use super::decode::{Decoder, Failure};
use super::logical::{Logical, Time};
use super::model::{Kind, Type, TypeId, Types};
use super::output::JsonOutput;
use crate::shape::{Expander, Member, Members, Scalar, Shape};
use crate::value::{self, Builder};
use crate::{Budget, Guid, PayloadError, SchemaError, Value};

impl AvroSchema {
    pub(crate) fn shape(&self) -> Result<Shape, SchemaError> {
        shape(&self.types, self.root, 0, &mut Expander::new())
    }

    pub(crate) fn value<'p>(
        &self,
        shape: &Shape,
        payload: &'p [u8],
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'p>, PayloadError> {
        let root = &self.types[self.root];
        if matches!(root.kind, Kind::Bytes) {
            // Confluent's serializers omit the length.
            return binary(root, payload, out).map_err(PayloadError);
        }
        let visitor = &mut JsonOutput::new(&self.types);
        let mut decoder = Decoder { types: &self.types, input: payload, budget, visitor };
        let value = decoder.typed(self.root, shape, out)?;
        decoder.finish(payload).map(|()| value)
    }
}

fn parts(of: &Type) -> Vec<TypeId> {
    if let Kind::Record(record) = &of.kind {
        record.fields.iter().map(|field| field.type_id).collect()
    } else if let Kind::Union(branches) = &of.kind {
        branches.clone()
    } else if let Kind::Array(item) | Kind::Map(item) = of.kind {
        vec![item]
    } else {
        Vec::new()
    }
}

fn without_null(types: &Types, branches: &[TypeId]) -> impl Iterator<Item = TypeId> {
    branches.iter().copied().filter(|branch| !matches!(types[*branch].kind, Kind::Null))
}

fn shape(types: &Types, id: TypeId, depth: usize, expander: &mut Expander) -> Result<Shape, SchemaError> {
    let part = |id, expander: &mut Expander| shape(types, id, expander.descend(depth)?, expander);
    let scalar = |plain| Shape::Scalar(types[id].logical.map_or(plain, logical_scalar));
    Ok(match &types[id].kind {
        Kind::Boolean => scalar(Scalar::Boolean),
        Kind::Int => scalar(Scalar::Int),
        Kind::Long => scalar(Scalar::Long),
        Kind::Float => scalar(Scalar::Float),
        Kind::Double => scalar(Scalar::Double),
        Kind::Bytes | Kind::Fixed(_) => scalar(Scalar::Binary),
        Kind::Null | Kind::String | Kind::Enum(_) => scalar(Scalar::String),
        Kind::Array(item) => Shape::List(part(*item, expander)?.into()),
        Kind::Map(item) => Shape::Map(Scalar::String, part(*item, expander)?.into()),
        Kind::Union(branches) => match without_null(types, branches).collect::<Vec<_>>()[..] {
            [] => scalar(Scalar::String),
            [only] => shape(types, only, depth, expander)?,
            ref several => {
                let short =
                    |id: &TypeId| types[*id].name().map_or(types[*id].kind.keyword(), |name| &name.simple);
                let mut members = Vec::new();
                for branch in several {
                    expander.spend(several.len())?;
                    let is_unique = several.iter().filter(|other| short(other) == short(branch)).count() == 1;
                    let (label, shape) = (types[*branch].label(), part(*branch, expander)?);
                    members.push(expander.member(if is_unique { short(branch) } else { &label }, shape)?);
                }
                Shape::Union(Members::new(members))
            }
        },
        Kind::Record(record) => {
            if record.fields.is_empty()
                || (0 < depth && expander.is_recursive(id, &|id| parts(&types[id]))?)
            {
                return Ok(Shape::JSON);
            }
            let mut members = Vec::new();
            for field in &record.fields {
                let shape = part(field.type_id, expander)?;
                let aliases =
                    field.aliases.iter().map(|alias| expander.name(alias)).collect::<Result<_, _>>()?;
                members.push(Member { aliases, ..expander.member(&field.name, shape)? });
            }
            Shape::Struct(Members::new(members))
        }
    })
}

fn logical_scalar(logical: Logical) -> Scalar {
    match logical {
        Logical::Decimal(decimal) => match (decimal.precision.try_into(), decimal.scale.try_into()) {
            (Ok(precision @ ..=38), Ok(scale)) => Scalar::Decimal(precision, scale),
            _ => Scalar::String,
        },
        Logical::Uuid => Scalar::String,
        Logical::Time(Time::Date) => Scalar::Date,
        Logical::Time(Time::OfDay(_)) => Scalar::Time,
        Logical::Time(Time::Instant(_)) => Scalar::Instant,
        Logical::Time(Time::Local(_)) => Scalar::Timestamp,
    }
}

impl<'p> Decoder<'_, 'p, JsonOutput<'_>> {
    /// The shape bounds the depth.
    fn typed(&mut self, id: TypeId, shape: &Shape, out: &mut Builder) -> Result<Value<'p>, Failure> {
        self.budget.spend(1)?;
        let of = &self.types[id];
        if let Some(logical @ Logical::Time(time)) = of.logical {
            return Ok(value::time(logical_scalar(logical), i128::from(self.long()?) * time.unit_nanos())?);
        }
        Ok(match (&of.kind, shape) {
            (Kind::Null, _) => Value::Null,
            (Kind::Boolean, _) => Value::Boolean(self.boolean()?),
            (Kind::Int, _) => Value::Int(self.int()?),
            (Kind::Long, _) => Value::Long(self.long()?),
            (Kind::Float, _) => Value::Float(f32::from_le_bytes(self.array()?)),
            (Kind::Double, _) => Value::Double(f64::from_le_bytes(self.array()?)),
            (Kind::Bytes, _) => binary(of, self.bytes()?, out)?,
            (Kind::Fixed(size), _) => binary(of, self.take(*size)?, out)?,
            (Kind::String, _) => Value::Bytes(self.string()?.as_bytes().into()),
            (Kind::Enum(of), _) => out.text(self.select(&of.symbols, "symbols of the enum")?.1.clone())?,
            (Kind::Union(branches), _) => {
                let branch = *self.select(branches, "types of the union")?.1;
                let position = without_null(self.types, branches).position(|other| other == branch);
                let (Shape::Union(members), Some(at)) = (shape, position) else {
                    return self.typed(branch, shape, out);
                };
                let mut values = out.nulls(members.all.len())?;
                values[at] = self.typed(branch, &members.all[at].shape, out)?;
                Value::Struct(values)
            }
            (Kind::Array(item), Shape::List(shape)) => {
                let mut values = Vec::new();
                self.blocks(|decoder, index| {
                    out.add_values(1)?;
                    let value = decoder.typed(*item, shape, out);
                    values.push(value.map_err(|failure| failure.within(|path| path.prepend_index(index)))?);
                    Ok(())
                })?;
                Value::List(values)
            }
            (Kind::Map(item), Shape::Map(_, shape)) => {
                let mut entries = Vec::new();
                self.blocks(|decoder, _| {
                    out.add_values(2)?;
                    let key = decoder.string()?;
                    entries
                        .push((Value::Bytes(key.as_bytes().into()), decoder.named(key, *item, shape, out)?));
                    Ok(())
                })?;
                Value::map(entries)
            }
            (Kind::Record(record), Shape::Struct(members)) => {
                let mut values = out.nulls(members.all.len())?;
                for ((field, member), value) in record.fields.iter().zip(&members.all).zip(&mut values) {
                    *value = self.named(&field.name, field.type_id, &member.shape, out)?;
                }
                Value::Struct(values)
            }
            (Kind::Array(_) | Kind::Map(_) | Kind::Record(_), _) => {
                self.value(id, 0)?;
                out.text(self.visitor.take_text())?
            }
        })
    }

    fn named(
        &mut self,
        name: &str,
        id: TypeId,
        shape: &Shape,
        out: &mut Builder,
    ) -> Result<Value<'p>, Failure> {
        self.typed(id, shape, out).map_err(|failure| failure.within(|path| path.prepend_name(name)))
    }
}

fn binary<'p>(of: &Type, bytes: &'p [u8], out: &mut Builder) -> Result<Value<'p>, String> {
    if let (Some(Logical::Uuid), Ok(uuid)) = (of.logical, bytes.try_into()) {
        return out.text(Guid(uuid).to_string());
    }
    let Some(logical @ Logical::Decimal(decimal)) = of.logical else { return Ok(Value::Bytes(bytes.into())) };
    let invalid = || format!("the value does not fit {logical}");
    let Scalar::Decimal(precision, _) = logical_scalar(logical) else {
        return out.text(Unscaled::from_bytes(bytes).ok_or_else(invalid)?.to_text(decimal.scale));
    };
    let sign = -i128::from(bytes.first().ok_or_else(invalid)? >> 7);
    let number = bytes.iter().try_fold(sign, |high, byte| Some(high.checked_mul(256)? | i128::from(*byte)));
    number
        .filter(|number| number.unsigned_abs() < 10_u128.pow(precision.into()))
        .map(Value::Decimal)
        .ok_or_else(invalid)
}
