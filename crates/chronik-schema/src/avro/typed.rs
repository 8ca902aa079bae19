//! The shape of a schema, and payloads as values of that shape.

use super::AvroSchema;
use super::decode::{Decoder, Event, Failure, Visitor};
use super::encode;
use super::logical::{Logical, big_decimal};
use super::model::{Field, Kind, Type, TypeId, Types};
use super::output::JsonOutput;
use crate::json::Json;
use crate::shape::{Expander, Scalar, Shape};
use crate::typed::convert::{self, show_bytes, show_decimal};
use crate::typed::faults::Step;
use crate::typed::{Encoding, Fields, Leaf, Part, Typed, Typing, connect};
use crate::value::Builder;
use crate::{Budget, Guid, PayloadError, SchemaError, Value};

/// The parts of a `duration`. Each is an unsigned integer of four bytes.
const DURATION: [&str; 3] = ["months", "days", "milliseconds"];

impl AvroSchema {
    pub(crate) fn typed(&self, typing: Typing) -> Result<Typed, SchemaError> {
        typed(&self.types, self.root, 0, &mut Expander::new(typing))
    }

    pub(crate) fn value<'p>(
        &self,
        part: Part<'_>,
        payload: &'p [u8],
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'p>, PayloadError> {
        if matches!(self.types[self.root].kind, Kind::Bytes) {
            // Confluent's serializers omit the length.
            return binary(part, payload, out).map_err(PayloadError);
        }
        value(&self.types, self.root, part, payload, budget, out)
    }
}

pub(super) fn value<'p>(
    types: &Types,
    id: TypeId,
    part: Part<'_>,
    payload: &'p [u8],
    budget: &mut Budget,
    out: &mut Builder,
) -> Result<Value<'p>, PayloadError> {
    let mut decoder = Decoder { types, input: payload, budget, visitor: &mut JsonOutput::new(types) };
    let value = decoder.typed(id, part, out)?;
    decoder.finish(payload).map(|()| value)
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

pub(super) fn without_null(types: &Types, branches: &[TypeId]) -> impl Iterator<Item = TypeId> {
    branches.iter().copied().filter(|branch| !matches!(types[*branch].kind, Kind::Null))
}

fn typed(types: &Types, id: TypeId, depth: usize, expander: &mut Expander) -> Result<Typed, SchemaError> {
    let part = |id, expander: &mut Expander| typed(types, id, expander.descend(depth)?, expander);
    let (of, typing) = (&types[id], expander.typing);
    let is_declared = typing == Typing::Declared;
    if is_declared {
        expander.spend(of.properties.len())?;
    }
    let scalar = |plain| Typed::from(leaf(of, plain, typing));
    Ok(match &of.kind {
        Kind::Boolean => scalar(Scalar::Boolean),
        Kind::Int => scalar(Scalar::Int),
        Kind::Long => scalar(Scalar::Long),
        Kind::Float => scalar(Scalar::Float),
        Kind::Double => scalar(Scalar::Double),
        Kind::Fixed(12) if is_declared && text(of, "logicalType") == Some("duration") => {
            let mut fields = Fields::default();
            for name in DURATION {
                expander.descend(depth)?;
                fields.add(expander, name, Scalar::Long.into(), None)?;
            }
            fields.into_struct(String::new(), String::new())
        }
        Kind::Bytes | Kind::Fixed(_) => scalar(Scalar::Binary),
        Kind::String => scalar(Scalar::String),
        Kind::Null | Kind::Enum(_) => Scalar::String.into(),
        Kind::Array(item) => {
            let list = Typed::list(part(*item, expander)?);
            if is_declared && is_map_entry(&types[*item]) { list.into_map() } else { list }
        }
        Kind::Map(item) => Typed::map(Leaf(Scalar::String, Encoding::Plain), part(*item, expander)?),
        Kind::Union(branches) => match without_null(types, branches).collect::<Vec<_>>()[..] {
            [] => Scalar::String.into(),
            [only] => typed(types, only, depth, expander)?,
            ref several => {
                let short =
                    |id: &TypeId| types[*id].name().map_or(types[*id].kind.keyword(), |name| &name.simple);
                let mut fields = Fields::default();
                for branch in several {
                    expander.spend(several.len())?;
                    let is_unique = several.iter().filter(|other| short(other) == short(branch)).count() == 1;
                    let (label, member) = (types[*branch].label(), part(*branch, expander)?);
                    fields.add(expander, if is_unique { short(branch) } else { &label }, member, None)?;
                }
                fields.into_union()
            }
        },
        Kind::Record(record) => {
            if is_declared && let Some(leaf) = scaled_decimal(types, of, &record.fields) {
                return Ok(leaf.into());
            }
            if record.fields.is_empty()
                || (0 < depth && expander.is_recursive(id, &|id| parts(&types[id]))?)
            {
                return Ok(Scalar::Json.into());
            }
            let mut fields = Fields::default();
            for field in &record.fields {
                let member = part(field.type_id, expander)?;
                let default = member.default_value(typing, |part, out| {
                    let bytes = encode::default(types, field.type_id, field.default.as_ref()?)?;
                    let budget = &mut Budget::for_payload(bytes.len());
                    value(types, field.type_id, part, &bytes, budget, out).ok().map(Value::into_owned)
                });
                let default = default.filter(|it| !is_placeholder(types, field.type_id, it));
                let aliases =
                    field.aliases.iter().map(|alias| expander.name(alias)).collect::<Result<_, _>>()?;
                fields.add(expander, &field.name, member, default)?.aliases = aliases;
            }
            fields.into_struct(of.label(), String::new())
        }
    })
}

fn property<'a>(of: &'a Type, name: &str) -> Option<&'a Json> {
    of.properties.iter().find(|(found, _)| found == name).map(|(_, value)| value)
}

fn text<'a>(of: &'a Type, name: &str) -> Option<&'a str> {
    property(of, name)?.as_str()
}

/// The type of an optional field has its name in a branch.
fn is_placeholder(types: &Types, id: TypeId, default: &Value<'_>) -> bool {
    std::iter::once(id)
        .chain(parts(&types[id]))
        .filter_map(|id| text(&types[id], "connect.name"))
        .any(|name| connect::is_placeholder(name, default))
}

/// Confluent's converter writes a map with other keys than strings as an array of these records.
fn is_map_entry(of: &Type) -> bool {
    of.label() == "io.confluent.connect.avro.MapEntry"
        || text(of, "connect.internal.type") == Some("MapEntry")
}

fn scaled_decimal(types: &Types, of: &Type, fields: &[Field]) -> Option<Leaf> {
    let [scale, value] = fields else { return None };
    let has_fields = (&*scale.name, &*value.name) == ("scale", "value")
        && matches!((&types[scale.type_id].kind, &types[value.type_id].kind), (Kind::Int, Kind::Bytes));
    let leaf = connect::logical(text(of, "connect.name").unwrap_or(&of.label()), None)?;
    (has_fields && leaf.1 == Encoding::Scaled).then_some(leaf)
}

fn leaf(of: &Type, plain: Scalar, typing: Typing) -> Leaf {
    let own = match of.logical {
        Some(Logical::Decimal(decimal)) => {
            let narrow = |digits: usize| digits.try_into().unwrap_or(i32::MAX);
            connect::decimal(Some(narrow(decimal.precision)), narrow(decimal.scale))
        }
        Some(Logical::Uuid) => Leaf(Scalar::String, Encoding::Uuid),
        Some(Logical::Time(unit)) => Leaf::time(unit),
        None => Leaf(plain, Encoding::Plain),
    };
    match (typing, own.0) {
        (Typing::Basic, Scalar::Number) => Leaf(Scalar::String, own.1),
        // For a decimal without a precision, Confluent's converter declares 64 digits, which only Connect's name corrects.
        (Typing::Basic, _) | (_, Scalar::Decimal(..)) => own,
        _ if matches!(of.kind, Kind::Bytes) && text(of, "logicalType") == Some("big-decimal") => {
            Leaf(Scalar::Number, Encoding::Scaled)
        }
        _ => text(of, "connect.name")
            .and_then(|name| connect::logical(name, property(of, "connect.parameters")))
            .filter(|leaf| leaf.annotates(plain))
            .unwrap_or(own),
    }
}

/// Finds the end of a value, whatever its strings contain.
struct Skip;

impl Visitor for Skip {
    const CHECKS_TEXT: bool = false;

    fn visit(&mut self, _: Event<'_>) {}

    fn is_full(&self) -> bool {
        false
    }
}

impl<'p> Decoder<'_, 'p, JsonOutput<'_>> {
    /// The shape bounds the depth.
    fn typed(&mut self, id: TypeId, part: Part<'_>, out: &mut Builder) -> Result<Value<'p>, Failure> {
        self.budget.spend(1)?;
        Ok(match (&self.types[id].kind, part.shape, part.encoding()) {
            (Kind::Null, ..) => Value::Null,
            (Kind::Boolean, ..) => Value::Boolean(self.boolean()?),
            (Kind::Int | Kind::Long, _, Encoding::Count { unit, has_infinity }) => {
                let count = self.long()?;
                out.fit(convert::counted_time(unit, has_infinity, Some(count)), || count.to_string())?
            }
            (Kind::Int, ..) => Value::Int(self.int()?),
            (Kind::Long, ..) => Value::Long(self.long()?),
            (Kind::Float, ..) => Value::Float(f32::from_le_bytes(self.array()?)),
            (Kind::Double, ..) => Value::Double(f64::from_le_bytes(self.array()?)),
            (Kind::Bytes, ..) => binary(part, self.bytes()?, out)?,
            (Kind::Fixed(size), ..) => binary(part, self.take(*size)?, out)?,
            (Kind::String, Shape::Scalar(scalar), Encoding::Text) => {
                let bytes = self.bytes()?;
                let time = convert::written_time(*scalar, str::from_utf8(bytes).unwrap_or_default());
                out.fit(time, || show_bytes(bytes))?
            }
            (Kind::String, ..) => {
                let bytes = self.bytes()?;
                out.fit(convert::string(bytes), || show_bytes(bytes))?
            }
            (Kind::Enum(of), ..) => out.text(self.select(&of.symbols, "symbols of the enum")?.1.clone())?,
            (Kind::Union(branches), shape, _) => {
                let branch = *self.select(branches, "types of the union")?.1;
                let position = without_null(self.types, branches).position(|other| other == branch);
                let (Shape::Union(members), Some(at)) = (shape, position) else {
                    return self.typed(branch, part, out);
                };
                let value = self.typed(branch, part.member(at, &members.all[at].shape), out)?;
                out.union(members.all.len(), at, value)?
            }
            (Kind::Array(item), Shape::List(shape), _) => {
                let (part, mut values) = (part.item(shape), Vec::new());
                self.blocks(|decoder, index| {
                    out.add_values(1)?;
                    let start = out.mark();
                    let value = decoder.typed(*item, part, out);
                    out.nest(start, Step::Index(values.len()))?;
                    values.push(value.map_err(|failure| failure.within(|path| path.prepend_index(index)))?);
                    Ok(())
                })?;
                Value::List(values)
            }
            (Kind::Map(item), Shape::Map(_, shape), _) => {
                let (part, mut entries) = (part.item(shape), Vec::new());
                self.blocks(|decoder, _| {
                    out.add_values(2)?;
                    let key = decoder.bytes()?;
                    if let Ok(name) = str::from_utf8(key) {
                        entries.push((Value::Bytes(key.into()), decoder.named(name, *item, part, out)?));
                        return Ok(());
                    }
                    out.fault(|| format!("the key {}", show_bytes(key)), "UTF-8 text");
                    decoder.skip(*item)
                })?;
                Value::map(entries)
            }
            (Kind::Record(record), Shape::Struct(members), _) => {
                let mut values = out.nulls(members.all.len())?;
                for (at, (field, member)) in record.fields.iter().zip(&members.all).enumerate() {
                    values[at] =
                        self.named(&field.name, field.type_id, part.member(at, &member.shape), out)?;
                }
                Value::Struct(values)
            }
            (Kind::Record(_), _, Encoding::Scaled) => {
                let (scale, bytes) = (self.int()?, self.bytes()?);
                out.fit(convert::decimal(Scalar::Number, bytes, scale), || show_decimal(bytes, scale))?
            }
            (Kind::Array(_) | Kind::Map(_) | Kind::Record(_), ..) => match part.entries() {
                Some(list) => self.typed(id, list, out).map(|list| out.map_of(list))?,
                None => self.json(id, out)?,
            },
        })
    }

    fn named(
        &mut self,
        name: &str,
        id: TypeId,
        part: Part<'_>,
        out: &mut Builder,
    ) -> Result<Value<'p>, Failure> {
        let start = out.mark();
        let value =
            self.typed(id, part, out).map_err(|failure| failure.within(|path| path.prepend_name(name)))?;
        out.nest(start, Step::Name(name))?;
        Ok(value)
    }

    fn json(&mut self, id: TypeId, out: &mut Builder) -> Result<Value<'p>, Failure> {
        let start = self.input;
        match self.value(id, 0) {
            Ok(()) => Ok(out.text(self.visitor.take_text())?),
            Err(failure) if self.visitor.is_full() => Err(failure),
            // If the value can be skipped, one of its strings has failed.
            Err(failure) => {
                self.visitor.take_text();
                self.input = start;
                self.skip(id).map_err(|_| failure)?;
                let bytes = &start[..start.len() - self.input.len()];
                Ok(out.fault(|| show_bytes(bytes), "a record whose strings are UTF-8 text"))
            }
        }
    }

    fn skip(&mut self, id: TypeId) -> Result<(), Failure> {
        let mut decoder =
            Decoder { types: self.types, input: self.input, budget: self.budget, visitor: &mut Skip };
        decoder.value(id, 0)?;
        self.input = decoder.input;
        Ok(())
    }
}

fn binary<'p>(part: Part<'_>, bytes: &'p [u8], out: &mut Builder) -> Result<Value<'p>, String> {
    let decimal = |scalar, bytes, scale, out: &mut Builder| {
        out.fit(convert::decimal(scalar, bytes, scale), || show_decimal(bytes, scale))
    };
    match (part.shape, part.encoding()) {
        (Shape::Scalar(scalar), Encoding::Unscaled(scale)) => decimal(*scalar, bytes, scale, out),
        (Shape::Scalar(scalar), Encoding::Scaled) => match big_decimal(bytes) {
            Some((unscaled, scale)) => decimal(*scalar, unscaled, scale, out),
            None => Ok(out.fault(|| show_bytes(bytes), "a 'big-decimal'")),
        },
        (_, Encoding::Uuid) => out.text(Guid(bytes.try_into().unwrap_or_default()).to_string()),
        (Shape::Struct(_), _) => {
            out.add_values(DURATION.len())?;
            let parts = bytes.as_chunks().0.iter().map(|part| Value::Long(u32::from_le_bytes(*part).into()));
            Ok(Value::Struct(parts.collect()))
        }
        _ => Ok(Value::Bytes(bytes.into())),
    }
}
