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
    /// Whether a string that is not UTF-8 fails. Otherwise, it counts as empty.
    const CHECKS_TEXT: bool = true;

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
    decoder.finish(payload)
}

/// Boxed, so that results fit into registers.
pub(super) struct Failure(Box<(Path, Result<String, BudgetExceeded>)>);

impl Failure {
    #[cold]
    fn new(cause: impl Into<String>) -> Self {
        Self(Box::new((Path::default(), Ok(cause.into()))))
    }

    #[cold]
    pub(super) fn within(mut self, prepend: impl FnOnce(&mut Path)) -> Self {
        prepend(&mut self.0.0);
        self
    }
}

impl From<String> for Failure {
    fn from(cause: String) -> Self {
        Self::new(cause)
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

pub(super) struct Decoder<'a, 'p, V> {
    pub(super) types: &'a Types,
    pub(super) input: &'p [u8],
    pub(super) budget: &'a mut Budget,
    pub(super) visitor: &'a mut V,
}

impl<'a, 'p, V: Visitor> Decoder<'a, 'p, V> {
    /// Checks that the whole payload has been read.
    pub(super) fn finish(&self, payload: &[u8]) -> Result<(), PayloadError> {
        match self.input.len() {
            0 => Ok(()),
            left => Err(PayloadError(format!(
                "the value ends after {} of {} bytes",
                payload.len() - left,
                payload.len()
            ))),
        }
    }

    pub(super) fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Failure> {
        self.budget.spend(1)?;
        let expected = &self.types[id];
        let event = match &expected.kind {
            Kind::Null => Event::Null,
            Kind::Boolean => Event::Boolean(self.boolean()?),
            Kind::Int => Event::Integer(self.int()?.into(), expected),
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

    /// Reads an array or map, and returns the closing event.
    fn items(&mut self, id: TypeId, is_map: bool, depth: usize) -> Result<Event<'a>, Failure> {
        self.visitor.visit(if is_map { Event::StartObject } else { Event::StartArray });
        self.blocks(|decoder, index| {
            if is_map {
                let key = decoder.string()?;
                decoder.member(key, id, depth)
            } else {
                decoder.value(id, depth).map_err(|failure| failure.within(|path| path.prepend_index(index)))
            }
        })?;
        Ok(if is_map { Event::EndObject } else { Event::EndArray })
    }

    /// Reads the blocks of an array or map. `item` reads the item with an index.
    pub(super) fn blocks(
        &mut self,
        mut item: impl FnMut(&mut Self, u64) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut index = 0_u64;
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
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
                item(self, index)?;
                index += 1;
            }
        }
    }

    pub(super) fn select<T>(&mut self, options: &'a [T], noun: &str) -> Result<(usize, &'a T), Failure> {
        let index = self.long()?;
        let option = usize::try_from(index).ok().and_then(|index| Some((index, options.get(index)?)));
        option
            .ok_or_else(|| Failure::new(format!("the index {index} is none of the {} {noun}", options.len())))
    }

    pub(super) fn boolean(&mut self) -> Result<bool, Failure> {
        match self.array()? {
            [byte @ (0 | 1)] => Ok(byte == 1),
            [byte] => Err(Failure::new(format!("the byte {byte} is not a boolean"))),
        }
    }

    pub(super) fn int(&mut self) -> Result<i32, Failure> {
        let number = self.long()?;
        number.try_into().map_err(|_| Failure::new(format!("{number} is out of range for an int")))
    }

    #[inline]
    pub(super) fn long(&mut self) -> Result<i64, Failure> {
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

    pub(super) fn take(&mut self, size: usize) -> Result<&'p [u8], Failure> {
        self.input.split_off(..size).ok_or_else(truncated)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Failure> {
        self.take(N)?.try_into().map_err(|_| truncated())
    }

    pub(super) fn bytes(&mut self) -> Result<&'p [u8], Failure> {
        let length = self.length()?;
        self.take(length)
    }

    fn string(&mut self) -> Result<&'p str, Failure> {
        let text = str::from_utf8(self.bytes()?).ok().or((!V::CHECKS_TEXT).then_some(""));
        text.ok_or_else(|| Failure::new("the string is not valid UTF-8"))
    }
}
