//! Writes a valid payload as JSON: Protobuf's mapping, but with the schema's field names and unquoted integers.
//!
//! A field without presence is written even if the payload omits its default value, so that filters can match it.
//! What that mapping would lose is written in base64, as the member `@bytes`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::descriptor::Type;
use super::types::{FieldType, MessageType, Types};
use super::validate::Mismatch;
use super::well_known::{self, NULL_VALUE, WellKnown};
use super::wire::{self, Raw};
use crate::json::quote;
use crate::limits::{Budget, OUTPUT_BYTES_MAX};

/// The member with a message's unknown fields, with all fields of a well-known type whose JSON form would change its
/// value, or with a string that is not UTF-8.
pub(super) const RAW_MEMBER: &str = "@bytes";

type Fields<'a> = [(&'a FieldType, Vec<Raw<'a>>)];

/// Validation has bounded the depth of `parts`.
pub(super) fn decode(
    types: &Types,
    message: &MessageType,
    parts: &[Raw<'_>],
    budget: &mut Budget,
) -> Result<String, Mismatch> {
    let mut decoder = Decoder { types, budget, out: String::new() };
    decoder.message(message, parts)?;
    Ok(decoder.out)
}

struct Decoder<'a> {
    types: &'a Types,
    budget: &'a mut Budget,
    out: String,
}

impl Decoder<'_> {
    fn write(&mut self, text: &str) -> Result<(), Mismatch> {
        if OUTPUT_BYTES_MAX < self.out.len() + text.len() {
            return Err(format!("its JSON text exceeds the limit of {OUTPUT_BYTES_MAX} bytes").into());
        }
        self.out.push_str(text);
        Ok(())
    }

    fn separate(&mut self, at: usize) -> Result<(), Mismatch> {
        self.write(if at == 0 { "" } else { "," })
    }

    /// Several parts are merged, as Protobuf specifies.
    fn message(&mut self, message: &MessageType, parts: &[Raw<'_>]) -> Result<(), Mismatch> {
        let mut fields = message.gather(parts)?;
        let unknown = message.unknown_fields(parts)?;
        match WellKnown::of(message) {
            Some(kind @ (WellKnown::Wrapper | WellKnown::Value)) if fields.len() <= 1 => {
                if unknown.is_empty() && self.bare(kind, message, &fields)? {
                    return Ok(());
                }
                let bytes: Vec<u8> = parts.iter().flat_map(|part| part.bytes()).copied().collect();
                return self.write(&format!("{{{}}}", raw_member(&bytes)));
            }
            Some(kind) => {
                // A value outside the range of its JSON form is shown as an object.
                if let Some(text) = as_string(kind, &fields).filter(|_| unknown.is_empty()) {
                    return self.write(&quote(&text));
                }
            }
            None => add_defaults(message, &mut fields),
        }
        self.write("{")?;
        for (at, (field, raws)) in fields.iter().enumerate() {
            self.separate(at)?;
            self.write(&(quote(&field.name) + ":"))?;
            self.field(field, raws).map_err(|mismatch| mismatch.within(&field.name))?;
        }
        if !unknown.is_empty() {
            self.separate(fields.len())?;
            self.write(&raw_member(&unknown))?;
        }
        self.write("}")
    }

    /// Writes a message as its only field, unless the encoder would read that as another value. Returns whether it did.
    fn bare(
        &mut self,
        kind: WellKnown,
        message: &MessageType,
        fields: &Fields<'_>,
    ) -> Result<bool, Mismatch> {
        let (field, raws): (&FieldType, &[Raw<'_>]) = match fields.first() {
            Some((field, raws)) => (*field, raws.as_slice()),
            None if kind == WellKnown::Wrapper => (&message.fields[0], [].as_slice()),
            None => return Ok(false),
        };
        let start = self.out.len();
        self.field(field, raws)?;
        let text = &self.out[start..];
        let is_other_member = kind == WellKnown::Value
            && ((field.kind == Type::Double && text.starts_with('"'))
                || (field.kind == Type::Enum && text != "null"));
        let is_raw = text.strip_prefix("{\"").is_some_and(|rest| rest.starts_with(RAW_MEMBER));
        if is_other_member || is_raw {
            self.out.truncate(start);
            return Ok(false);
        }
        Ok(true)
    }

    fn field(&mut self, field: &FieldType, raws: &[Raw<'_>]) -> Result<(), Mismatch> {
        // A map with a key that is not UTF-8 is written as a list of entries.
        if let Some((entry, types)) = self.types.message_of(field).zip(self.types.map_of(field))
            && has_text_keys(entry, &types[0], raws)
        {
            return self.map(entry, types, raws);
        }
        if !field.is_repeated() {
            return self.value(field, raws);
        }
        self.write("[")?;
        for (at, raw) in raws.chunks(1).enumerate() {
            self.separate(at)?;
            self.value(field, raw)?;
        }
        self.write("]")
    }

    fn map(
        &mut self,
        entry: &MessageType,
        [key, value]: &[FieldType; 2],
        raws: &[Raw<'_>],
    ) -> Result<(), Mismatch> {
        // A repeated key has its first position and its last value.
        let (mut entries, mut positions) = (Vec::new(), BTreeMap::new());
        for raw in raws {
            let fields = entry.gather(&[*raw])?;
            let name = last(&fields, key.number).unwrap_or(Raw::zero(key.kind));
            let name =
                if key.kind == Type::String { string(name) } else { quote(&wire::to_text(key.kind, name)) };
            let parts =
                fields.into_iter().find(|(field, _)| field.number == value.number).map(|(_, raws)| raws);
            let position = *positions.entry(name.clone()).or_insert(entries.len());
            match entries.get_mut(position) {
                Some(earlier) => *earlier = (name, parts),
                None => entries.push((name, parts)),
            }
        }
        self.write("{")?;
        for (at, (name, parts)) in entries.into_iter().enumerate() {
            self.separate(at)?;
            self.write(&(name + ":"))?;
            self.value(value, &parts.unwrap_or_default())?;
        }
        self.write("}")
    }

    /// Writes one value: the last of `parts`, or all of them merged, or the default.
    fn value(&mut self, field: &FieldType, parts: &[Raw<'_>]) -> Result<(), Mismatch> {
        // A default takes no space in the payload, which the budget is proportional to. The output limit bounds these.
        self.budget.spend(u64::from(!parts.is_empty()))?;
        if let Some(message) = self.types.message_of(field) {
            return self.message(message, parts);
        }
        let raw = parts.last().copied().unwrap_or(Raw::zero(field.kind));
        let text = match raw {
            Raw::Varint(0) if field.type_name == NULL_VALUE => "null".to_owned(),
            Raw::Bytes(_) if field.kind == Type::String => string(raw),
            Raw::Bytes(bytes) | Raw::Group(bytes) => quote(&STANDARD.encode(bytes)),
            Raw::Varint(_) | Raw::Fixed64(_) | Raw::Fixed32(_) => match self.types.value_name(field, raw) {
                Some(name) => quote(name),
                None => wire::to_text(field.kind, raw),
            },
        };
        self.write(match &*text {
            "nan" => "\"NaN\"",
            "inf" => "\"Infinity\"",
            "-inf" => "\"-Infinity\"",
            text => text,
        })
    }
}

/// Adds the omitted fields that have a value nevertheless.
fn add_defaults<'a>(message: &'a MessageType, fields: &mut Vec<(&'a FieldType, Vec<Raw<'_>>)>) {
    let implicit = message.implicit.iter().filter_map(|number| message.field(*number));
    fields.extend(implicit.map(|field| (field, Vec::new())));
    // The sort is stable, so a field that is present stays before its default.
    fields.sort_by_key(|(field, _)| field.number);
    fields.dedup_by_key(|(field, _)| field.number);
}

fn raw_member(bytes: &[u8]) -> String {
    format!("\"{RAW_MEMBER}\":\"{}\"", STANDARD.encode(bytes))
}

/// Only proto2 and the rows of tables allow a string that is not UTF-8.
fn string(raw: Raw<'_>) -> String {
    str::from_utf8(raw.bytes()).map_or_else(|_| format!("{{{}}}", raw_member(raw.bytes())), quote)
}

fn has_text_keys(entry: &MessageType, key: &FieldType, raws: &[Raw<'_>]) -> bool {
    key.kind != Type::String
        || raws.chunks(1).all(|parts| {
            let name = last(&entry.gather(parts).unwrap_or_default(), key.number);
            name.is_none_or(|name| str::from_utf8(name.bytes()).is_ok())
        })
}

fn last<'a>(fields: &[(&FieldType, Vec<Raw<'a>>)], number: u32) -> Option<Raw<'a>> {
    fields.iter().find(|(field, _)| field.number == number)?.1.last().copied()
}

/// The fields of a timestamp or a duration.
pub(super) fn seconds_and_nanos(fields: &Fields<'_>) -> (i64, i32) {
    (
        last(fields, 1).map_or(0, Raw::bits).cast_signed(),
        last(fields, 2).map_or(0, wire::low_bits).cast_signed(),
    )
}

fn as_string(kind: WellKnown, fields: &Fields<'_>) -> Option<String> {
    let (seconds, nanos) = seconds_and_nanos(fields);
    match kind {
        WellKnown::Timestamp => well_known::timestamp_text(seconds, nanos),
        WellKnown::Duration => well_known::duration_text(seconds, nanos),
        WellKnown::FieldMask => {
            let paths = fields.iter().flat_map(|(_, raws)| raws);
            let paths = paths.map(|raw| well_known::mask_text(str::from_utf8(raw.bytes()).ok()?));
            Some(paths.collect::<Option<Vec<_>>>()?.join(","))
        }
        WellKnown::Wrapper | WellKnown::Value | WellKnown::Any => None,
    }
}
