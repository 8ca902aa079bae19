//! Reads Avro's binary encoding, and passes the values to a visitor. It allocates only for an error.

use super::AvroSchema;
use super::model::{Kind, Record, Type, TypeId, Types};
use super::text::Path;
use crate::limits::{DEPTH_MAX, OUTPUT_BYTES_MAX};
use crate::{Budget, BudgetExceeded, PayloadError};

/// A part of a payload.
#[derive(Clone, Copy)]
pub(super) enum Event<'a> {
    Null,
    Boolean(bool),
    Integer(i64, &'a Type),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8], &'a Type),
    /// A string or an enum's symbol.
    Text(&'a str),
    StartArray,
    EndArray,
    /// The start of a record or map.
    StartObject,
    Key(&'a str),
    EndObject,
    StartUnion,
    /// The end of a union's value, with the union and the position of the branch.
    EndUnion(TypeId, usize),
}

pub(super) trait Visitor {
    fn visit(&mut self, event: Event<'_>);

    /// Whether the output has exceeded its limit.
    fn is_full(&self) -> bool;
}

/// Validation ignores the values.
impl Visitor for () {
    #[inline]
    fn visit(&mut self, _: Event<'_>) {}

    #[inline]
    fn is_full(&self) -> bool {
        false
    }
}

pub(super) fn decode(
    schema: &AvroSchema,
    payload: &[u8],
    budget: &mut Budget,
    visitor: &mut impl Visitor,
) -> Result<(), PayloadError> {
    let root = &schema.types[schema.root];
    if matches!(root.kind, Kind::Bytes) {
        // Confluent's serializers omit the length.
        visitor.visit(Event::Bytes(payload, root));
        return if visitor.is_full() { Err(too_large().into()) } else { Ok(()) };
    }
    let mut decoder = Decoder { types: &schema.types, input: payload, budget, visitor };
    decoder.value(schema.root, 0)?;
    match decoder.input.len() {
        0 => Ok(()),
        left => Err(PayloadError(format!(
            "the value ends after {} of {} bytes",
            payload.len() - left,
            payload.len()
        ))),
    }
}

/// Boxed, so that results fit into registers.
struct Failure(Box<(Path, Result<String, BudgetExceeded>)>);

impl Failure {
    #[cold]
    fn new(cause: impl Into<String>) -> Self {
        Self(Box::new((Path::default(), Ok(cause.into()))))
    }

    #[cold]
    fn within(mut self, prepend: impl FnOnce(&mut Path)) -> Self {
        prepend(&mut self.0.0);
        self
    }
}

impl From<BudgetExceeded> for Failure {
    #[cold]
    fn from(error: BudgetExceeded) -> Self {
        Self(Box::new((Path::default(), Err(error))))
    }
}

impl From<Failure> for PayloadError {
    fn from(failure: Failure) -> Self {
        let (path, cause) = *failure.0;
        cause.map_or_else(Self::from, |cause| Self(path.message(cause)))
    }
}

fn too_large() -> Failure {
    Failure::new(format!("the JSON text exceeds the limit of {OUTPUT_BYTES_MAX} bytes"))
}

fn truncated() -> Failure {
    Failure::new("the payload ends before the value does")
}

struct Decoder<'a, V> {
    types: &'a Types,
    input: &'a [u8],
    budget: &'a mut Budget,
    visitor: &'a mut V,
}

impl<'a, V: Visitor> Decoder<'a, V> {
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Failure> {
        self.budget.spend(1)?;
        let expected = &self.types[id];
        let event = match &expected.kind {
            Kind::Null => Event::Null,
            Kind::Boolean => match self.array()? {
                [byte @ (0 | 1)] => Event::Boolean(byte == 1),
                [byte] => return Err(Failure::new(format!("the byte {byte} is not a boolean"))),
            },
            Kind::Int => {
                let number = self.long()?;
                if i32::try_from(number).is_err() {
                    return Err(Failure::new(format!("{number} is out of range for an int")));
                }
                Event::Integer(number, expected)
            }
            Kind::Long => Event::Integer(self.long()?, expected),
            Kind::Float => Event::Float(f32::from_le_bytes(self.array()?)),
            Kind::Double => Event::Double(f64::from_le_bytes(self.array()?)),
            Kind::Bytes => Event::Bytes(self.bytes()?, expected),
            Kind::Fixed(size) => Event::Bytes(self.take(*size)?, expected),
            Kind::String => Event::Text(self.string()?),
            Kind::Enum(enumeration) => {
                Event::Text(self.select(&enumeration.symbols, "symbols of the enum")?.1)
            }
            Kind::Union(branches) => {
                let (position, branch) = self.select(branches, "types of the union")?;
                self.visitor.visit(Event::StartUnion);
                self.value(*branch, depth)?;
                Event::EndUnion(id, position)
            }
            Kind::Array(_) | Kind::Map(_) | Kind::Record(_) if DEPTH_MAX <= depth => {
                return Err(Failure::new(format!("the nesting exceeds the limit of {DEPTH_MAX} levels")));
            }
            Kind::Array(item) => self.items(*item, false, depth + 1)?,
            Kind::Map(item) => self.items(*item, true, depth + 1)?,
            Kind::Record(record) => self.record(record, depth + 1)?,
        };
        self.visitor.visit(event);
        if self.visitor.is_full() { Err(too_large()) } else { Ok(()) }
    }

    /// Returns the closing event.
    fn record(&mut self, record: &Record, depth: usize) -> Result<Event<'a>, Failure> {
        self.visitor.visit(Event::StartObject);
        for field in &record.fields {
            self.member(&field.name, field.type_id, depth)?;
        }
        Ok(Event::EndObject)
    }

    #[inline]
    fn member(&mut self, name: &str, id: TypeId, depth: usize) -> Result<(), Failure> {
        self.visitor.visit(Event::Key(name));
        self.value(id, depth).map_err(|failure| failure.within(|path| path.prepend_name(name)))
    }

    /// Reads the blocks of an array or map, and returns the closing event.
    fn items(&mut self, id: TypeId, is_map: bool, depth: usize) -> Result<Event<'a>, Failure> {
        self.visitor.visit(if is_map { Event::StartObject } else { Event::StartArray });
        let mut index = 0_u64;
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(if is_map { Event::EndObject } else { Event::EndArray });
            }
            if count < 0 {
                // The block's size follows, for readers that skip it.
                self.length()?;
            }
            let start = self.input.len();
            for at in 0..count.unsigned_abs() {
                if at == 1 && self.input.len() == start {
                    // The items take no bytes, so only the budget can end this block.
                    self.budget.clone().spend(count.unsigned_abs() - 1)?;
                }
                if is_map {
                    let key = self.string()?;
                    self.member(key, id, depth)?;
                } else {
                    self.value(id, depth)
                        .map_err(|failure| failure.within(|path| path.prepend_index(index)))?;
                }
                index += 1;
            }
        }
    }

    fn select<T>(&mut self, options: &'a [T], noun: &str) -> Result<(usize, &'a T), Failure> {
        let index = self.long()?;
        let option = usize::try_from(index).ok().and_then(|index| Some((index, options.get(index)?)));
        option
            .ok_or_else(|| Failure::new(format!("the index {index} is none of the {} {noun}", options.len())))
    }

    #[inline]
    fn long(&mut self) -> Result<i64, Failure> {
        let mut zigzag = 0_u64;
        for (at, &byte) in self.input.iter().enumerate() {
            if at == 9 && 1 < byte {
                return Err(Failure::new("an integer has more than 64 bits"));
            }
            zigzag |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                self.input = &self.input[at + 1..];
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(truncated())
    }

    fn length(&mut self) -> Result<usize, Failure> {
        let length = self.long()?;
        usize::try_from(length).map_err(|_| Failure::new(format!("the length {length} is invalid")))
    }

    fn take(&mut self, size: usize) -> Result<&'a [u8], Failure> {
        self.input.split_off(..size).ok_or_else(truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        self.take(N)?.try_into().map_err(|_| truncated())
    }

    fn bytes(&mut self) -> Result<&'a [u8], Failure> {
        let length = self.length()?;
        self.take(length)
    }

    fn string(&mut self) -> Result<&'a str, Failure> {
        str::from_utf8(self.bytes()?).map_err(|_| Failure::new("the string is not valid UTF-8"))
    }
}
