//! The messages and enums of a schema and its imports, with all names resolved.

use std::collections::BTreeMap;

use super::descriptor::{Label, Type, keyword};
use super::wire::{self, Raw, Reader};
use crate::error::SchemaError;

/// The combined size of a schema's qualified names and options, which repeat parts of its text.
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// Counts the bytes of qualified names and options.
#[derive(Default)]
pub(super) struct Expansion(usize);

impl Expansion {
    pub(super) fn add(&mut self, size_bytes: usize) -> Result<(), SchemaError> {
        self.0 = self.0.saturating_add(size_bytes);
        if EXPANDED_BYTES_MAX < self.0 {
            let cause =
                format!("the qualified names and options exceed the limit of {EXPANDED_BYTES_MAX} bytes");
            return Err(SchemaError(cause));
        }
        Ok(())
    }
}

/// What a name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    Package,
    Message(usize),
    Enum(usize),
    Extension,
}

#[derive(Debug)]
pub(super) struct Symbol {
    /// The full name, without a leading dot.
    pub name: String,
    pub meaning: Meaning,
    /// The index of the defining file. The schema itself is file 0.
    pub file: usize,
    pub parent: usize,
    pub children: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Types {
    /// A tree, with the root first.
    pub symbols: Vec<Symbol>,
    pub messages: Vec<MessageType>,
    pub enums: Vec<EnumType>,
    /// The schema's top-level messages.
    pub top: Nested,
}

/// The messages that one scope defines.
#[derive(Debug, Default)]
pub(super) struct Nested {
    /// Those with the keyword `message`, in their order.
    pub written: Vec<usize>,
    /// The same without map entries.
    pub ordinary: Vec<usize>,
    /// The number of groups and implied map entries.
    pub implied: usize,
}

#[derive(Debug, Default)]
pub(super) struct MessageType {
    pub name: String,
    /// The length of the package in the name, with its dot.
    pub package_bytes: usize,
    pub is_imported: bool,
    pub is_map_entry: bool,
    pub is_group: bool,
    /// The fields and extensions, sorted by number.
    pub fields: Vec<FieldType>,
    /// The index of each field by its name and by its JSON name.
    pub by_name: BTreeMap<String, usize>,
    pub required: Vec<u32>,
    /// The numbers of the fields that have a value even if a payload omits them.
    pub implicit: Vec<u32>,
    pub oneofs: Vec<String>,
    pub nested: Nested,
}

#[derive(Debug)]
pub(super) struct FieldType {
    /// An extension has its full name in brackets.
    pub name: String,
    pub json_name: String,
    pub number: u32,
    pub label: Label,
    pub kind: Type,
    /// The full name of the message or enum, or the name as written if it is undefined.
    pub type_name: String,
    /// The index of the message or enum. Only a stored schema can use an undefined one.
    pub target: Option<usize>,
    pub oneof: Option<usize>,
    /// Whether a default value differs from an absent one.
    pub has_presence: bool,
    pub is_packed: bool,
    pub is_proto3: bool,
    /// The precision and the scale among the parameters of Confluent's option `field_meta`.
    pub digits: [Option<i32>; 2],
}

#[derive(Debug, Default)]
pub(super) struct EnumType {
    pub names: BTreeMap<i32, String>,
    pub numbers: BTreeMap<String, i32>,
}

impl Types {
    /// Finds a name in a scope or an enclosing one.
    pub(super) fn lookup(
        &self,
        scope: usize,
        name: &str,
        accept: impl Fn(&Symbol) -> bool,
    ) -> Option<&Symbol> {
        let (mut scope, name) = name.strip_prefix('.').map_or((scope, name), |name| (0, name));
        loop {
            let found =
                name.split('.').try_fold(scope, |at, part| self.symbols[at].children.get(part).copied());
            let found = found.map(|index| &self.symbols[index]).filter(|symbol| accept(symbol));
            if found.is_some() || scope == 0 {
                return found;
            }
            scope = self.symbols[scope].parent;
        }
    }

    pub(super) fn full_name(&self, scope: usize, name: &str) -> String {
        if scope == 0 { name.to_owned() } else { format!("{}.{name}", self.symbols[scope].name) }
    }

    /// The message with this full name.
    pub(super) fn named(&self, name: &str) -> Option<&MessageType> {
        let Meaning::Message(index) = self.lookup(0, name, |_| true)?.meaning else { return None };
        Some(&self.messages[index])
    }

    pub(super) fn message_of(&self, field: &FieldType) -> Option<&MessageType> {
        self.messages.get(field.target.filter(|_| field.kind != Type::Enum)?)
    }

    pub(super) fn enum_of(&self, field: &FieldType) -> Option<&EnumType> {
        self.enums.get(field.target.filter(|_| field.kind == Type::Enum)?)
    }

    /// The key and the value of a map field.
    pub(super) fn map_of(&self, field: &FieldType) -> Option<&[FieldType; 2]> {
        let entry = self.message_of(field).filter(|entry| entry.is_map_entry && field.is_repeated())?;
        entry.fields.first_chunk()
    }

    /// The name of an enum's value.
    pub(super) fn value_name(&self, field: &FieldType, raw: Raw<'_>) -> Option<&String> {
        self.enum_of(field)?.names.get(&wire::low_bits(raw).cast_signed())
    }

    /// A field's type as source text has it.
    pub(super) fn describe(&self, field: &FieldType) -> String {
        let name = |field: &FieldType| {
            if field.type_name.is_empty() { keyword(field.kind) } else { field.type_name.clone() }
        };
        match self.map_of(field) {
            Some([key, value]) => format!("map<{}, {}>", name(key), name(value)),
            None if field.kind == Type::Group => format!("group {}", name(field)),
            None => name(field),
        }
    }
}

impl MessageType {
    /// The name without the package.
    pub(super) fn local_name(&self) -> &str {
        self.name.get(self.package_bytes..).unwrap_or(&self.name)
    }

    pub(super) fn field(&self, number: u32) -> Option<&FieldType> {
        self.fields.get(self.fields.binary_search_by_key(&number, |field| field.number).ok()?)
    }

    pub(super) fn field_named(&self, name: &str) -> Option<&FieldType> {
        self.fields.get(*self.by_name.get(name)?)
    }

    /// The known fields of a message that is given in parts, by number. Packed values are unpacked, and only the
    /// last member of a oneof is kept.
    pub(super) fn gather<'a>(
        &self,
        parts: &[Raw<'a>],
    ) -> Result<Vec<(&FieldType, Vec<Raw<'a>>)>, &'static str> {
        let (mut fields, mut members) = (BTreeMap::new(), BTreeMap::new());
        for part in parts {
            let mut reader = Reader(part.bytes());
            while let Some((number, raw)) = reader.field()? {
                let Some(field) = self.field(number) else { continue };
                let previous = field.oneof.and_then(|oneof| members.insert(oneof, number));
                if let Some(previous) = previous.filter(|previous| *previous != number) {
                    fields.remove(&previous);
                }
                let (_, values) = fields.entry(number).or_insert((field, Vec::new()));
                field.unpack(raw, |value| values.push(value))?;
            }
        }
        Ok(fields.into_values().filter(|(_, values)| !values.is_empty()).collect())
    }

    /// The encoding of the fields that [`Self::gather`] skips.
    pub(super) fn unknown_fields(&self, parts: &[Raw<'_>]) -> Result<Vec<u8>, &'static str> {
        let mut unknown = Vec::new();
        for part in parts {
            let mut reader = Reader(part.bytes());
            while let Some((number, raw)) = reader.field()? {
                if self.field(number).is_none() {
                    wire::put(number, raw, &mut unknown);
                }
            }
        }
        Ok(unknown)
    }
}

impl FieldType {
    pub(super) fn is_repeated(&self) -> bool {
        self.label == Label::Repeated
    }

    pub(super) fn is_extension(&self) -> bool {
        self.name.starts_with('[')
    }

    /// Whether the field's absence means its default value. An absent list or map is empty.
    pub(super) fn is_implicit(&self) -> bool {
        let is_plain = !self.has_presence && !matches!(self.kind, Type::Message | Type::Group);
        !self.is_extension() && (is_plain || self.is_repeated())
    }

    /// Checks the wire type of one occurrence of the field, and passes on its values.
    pub(super) fn unpack<'a>(&self, raw: Raw<'a>, mut each: impl FnMut(Raw<'a>)) -> Result<(), &'static str> {
        let expected = Raw::zero(self.kind).wire_type();
        let is_undefined = self.kind == Type::Message && self.target.is_none();
        if raw.wire_type() == expected || is_undefined {
            each(raw);
        } else if let Raw::Bytes(packed) = raw
            && self.is_repeated()
            && wire::is_numeric(self.kind)
        {
            let mut reader = Reader(packed);
            while !reader.0.is_empty() {
                each(reader.value(self.number, expected)?);
            }
        } else {
            return Err("the wire type does not match the field's type");
        }
        Ok(())
    }

    /// Encodes the body of a message or a group.
    pub(super) fn wrap<'a>(&self, body: &'a [u8]) -> Raw<'a> {
        if self.kind == Type::Group { Raw::Group(body) } else { Raw::Bytes(body) }
    }
}
