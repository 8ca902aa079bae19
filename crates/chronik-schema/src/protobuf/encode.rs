//! Encodes JSON as a payload. It accepts the decoder's output and Protobuf's standard mapping.

use std::collections::BTreeMap;

use super::decode::RAW_MEMBER;
use super::descriptor::Type;
use super::naming::TYPE_MEMBER;
use super::read::from_base64;
use super::types::{FieldType, MessageType, Types};
use super::validate::{Mismatch, inner_depth};
use super::well_known::{self, NULL_VALUE, VALUE, WellKnown};
use super::wire::{self, Raw, Reader};
use crate::json::{Json, quote};

/// The names that an error lists.
const LISTED_NAMES_MAX: usize = 20;
/// The characters of a value that an error shows.
const SHOWN_CHARS_MAX: usize = 40;

pub(super) fn encode(
    types: &Types,
    message: &MessageType,
    json: &Json,
    depth: usize,
) -> Result<Vec<u8>, Mismatch> {
    let encoder = Encoder { types, depth: inner_depth(depth)? };
    match (WellKnown::of(message), json) {
        (Some(WellKnown::Wrapper | WellKnown::Value), _) if raw_only(json).is_some() => {
            encoder.fields(message, raw_only(json).map(|raw| (RAW_MEMBER, raw)))
        }
        (Some(WellKnown::Wrapper), _) => encoder.fields(message, [(&*message.fields[0].name, json)]),
        (Some(WellKnown::Value), _) => encoder.fields(message, [(value_member(json), json)]),
        (Some(kind @ (WellKnown::Timestamp | WellKnown::Duration)), Json::String(text)) => {
            let (parsed, form) = if kind == WellKnown::Timestamp {
                (well_known::parse_timestamp(text), "a time such as \"2030-01-31T12:00:00Z\"")
            } else {
                (well_known::parse_duration(text), "a duration such as \"1.5s\"")
            };
            let (seconds, nanos) = parsed.ok_or_else(|| expected(form, json))?;
            let (seconds, nanos) = (Json::Number(seconds.to_string()), Json::Number(nanos.to_string()));
            encoder.fields(message, [("seconds", &seconds), ("nanos", &nanos)])
        }
        (Some(WellKnown::FieldMask), Json::String(text)) => {
            let paths = text.split_terminator(',').map(|path| Json::String(well_known::parse_mask(path)));
            encoder.fields(message, [("paths", &Json::Array(paths.collect()))])
        }
        (Some(WellKnown::Any), Json::Object(members)) if json.get(TYPE_MEMBER).is_some() => {
            encoder.any(json, members)
        }
        (_, Json::Object(members)) => {
            // The caller has chosen the outermost message.
            let members = members.iter().filter(|(name, _)| 0 < depth || name != TYPE_MEMBER);
            encoder.fields(message, members.map(|(name, json)| (&**name, json)))
        }
        _ => Err(expected("an object", json)),
    }
}

/// The value of an object's only member, if that is [`RAW_MEMBER`].
fn raw_only(json: &Json) -> Option<&Json> {
    json.get(RAW_MEMBER).filter(|_| json.as_object().is_some_and(|members| members.len() == 1))
}

fn base64(json: &Json) -> Result<Vec<u8>, Mismatch> {
    json.as_str().and_then(from_base64).ok_or_else(|| expected("bytes in base64", json))
}

/// The member of `google.protobuf.Value` that holds this JSON value.
fn value_member(json: &Json) -> &'static str {
    match json {
        Json::Null => "null_value",
        Json::Bool(_) => "bool_value",
        Json::Number(_) => "number_value",
        Json::String(_) => "string_value",
        Json::Array(_) => "list_value",
        Json::Object(_) => "struct_value",
    }
}

fn expected(form: &str, json: &Json) -> Mismatch {
    let found: String = json.to_string().chars().take(SHOWN_CHARS_MAX).collect();
    format!("expected {form}, but found {found}").into()
}

pub(super) fn listed<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let rest = if LISTED_NAMES_MAX < names.len() { ", …" } else { "" };
    names.take(LISTED_NAMES_MAX).map(String::as_str).collect::<Vec<_>>().join(", ") + rest
}

pub(super) struct Encoder<'a> {
    pub(super) types: &'a Types,
    pub(super) depth: usize,
}

impl Encoder<'_> {
    pub(super) fn fields<'j>(
        &self,
        message: &MessageType,
        members: impl IntoIterator<Item = (&'j str, &'j Json)>,
    ) -> Result<Vec<u8>, Mismatch> {
        let (mut fields, mut oneofs, mut encoded) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (name, json) in members {
            if name == RAW_MEMBER {
                encoded = base64(json).map_err(|mismatch| mismatch.within(name))?;
                continue;
            }
            let field = message.field_named(name).ok_or_else(|| {
                let known = listed(message.fields.iter().map(|field| &field.name));
                format!("the field {} is unknown; the fields are: {known}", quote(name))
            })?;
            let holds_null = matches!(&*field.type_name, VALUE | NULL_VALUE) && !field.is_repeated();
            if *json == Json::Null && !holds_null {
                continue;
            }
            if fields.insert(field.number, (field, json)).is_some() {
                return Err(Mismatch::from("it is given under two names").within(&field.name));
            }
            if let Some(other) = field.oneof.and_then(|oneof| oneofs.insert(oneof, &field.name)) {
                return Err(
                    format!("`{other}` and `{}` are in the same oneof; set only one", field.name).into()
                );
            }
        }
        let mut reader = Reader(&encoded);
        while let Some((number, _)) =
            reader.field().map_err(|cause| Mismatch::from(cause).within(RAW_MEMBER))?
        {
            if let Some((field, _)) = fields.get(&number) {
                let cause = format!("`{RAW_MEMBER}` has a field with the same number; remove one of them");
                return Err(Mismatch::from(cause).within(&field.name));
            }
        }
        let mut out = Vec::new();
        for (field, json) in fields.into_values() {
            self.field(field, json, &mut out).map_err(|mismatch| mismatch.within(&field.name))?;
        }
        out.extend(encoded);
        Ok(out)
    }

    fn field(&self, field: &FieldType, json: &Json, out: &mut Vec<u8>) -> Result<(), Mismatch> {
        if let Some([key, value]) = self.types.map_of(field).filter(|_| json.as_array().is_none()) {
            for (name, json) in json.as_object().ok_or_else(|| expected("an object", json))? {
                let name = match name.parse() {
                    Ok(name) if key.kind == Type::Bool => Json::Bool(name),
                    _ => Json::String(name.clone()),
                };
                let mut entry = Vec::new();
                self.value(key, &name, |raw| wire::put(key.number, raw, &mut entry))?;
                self.value(value, json, |raw| wire::put(value.number, raw, &mut entry))?;
                wire::put(field.number, Raw::Bytes(&entry), out);
            }
        } else if field.is_repeated() {
            let mut packed = Vec::new();
            for item in json.as_array().ok_or_else(|| expected("an array", json))? {
                self.value(field, item, |raw| {
                    if field.is_packed {
                        wire::put_value(raw, &mut packed);
                    } else {
                        wire::put(field.number, raw, out);
                    }
                })?;
            }
            if !packed.is_empty() {
                wire::put(field.number, Raw::Bytes(&packed), out);
            }
        } else {
            // Equal keys must have the bytes that serializers write, which leave out defaults.
            self.value(field, json, |raw| {
                if field.has_presence || field.kind == Type::Message || raw != Raw::zero(field.kind) {
                    wire::put(field.number, raw, out);
                }
            })?;
        }
        Ok(())
    }

    pub(super) fn value(
        &self,
        field: &FieldType,
        json: &Json,
        put: impl FnOnce(Raw<'_>),
    ) -> Result<(), Mismatch> {
        if let Some(message) = self.types.message_of(field) {
            put(field.wrap(&encode(self.types, message, json, self.depth)?));
        } else if wire::is_numeric(field.kind) {
            put(self.number(field, json).ok_or_else(|| self.expected_number(field, json))?);
        } else if let (Type::Message, Json::Number(text)) = (field.kind, json) {
            // The undefined type of a stored schema may be an enum.
            put(Raw::Varint(text.parse().map_err(|_| expected("an unsigned integer", json))?));
        } else if field.kind == Type::String && raw_only(json).is_none() {
            put(Raw::Bytes(json.as_str().ok_or_else(|| expected("a string", json))?.as_bytes()));
        } else {
            put(field.wrap(&base64(raw_only(json).unwrap_or(json))?));
        }
        Ok(())
    }

    fn number(&self, field: &FieldType, json: &Json) -> Option<Raw<'static>> {
        let text = match json {
            Json::Null if field.type_name == NULL_VALUE => return Some(Raw::Varint(0)),
            Json::Bool(value) if field.kind == Type::Bool => return Some(Raw::Varint((*value).into())),
            Json::Number(text) | Json::String(text) => text,
            Json::Null | Json::Bool(_) | Json::Array(_) | Json::Object(_) => return None,
        };
        if matches!(field.kind, Type::Float | Type::Double) {
            let raw = wire::from_float(field.kind, text)?;
            let is_finite = !matches!(&*wire::to_text(field.kind, raw), "nan" | "inf" | "-inf");
            return (is_finite || matches!(&**text, "NaN" | "Infinity" | "-Infinity")).then_some(raw);
        }
        let named = self.types.enum_of(field).and_then(|values| values.numbers.get(text));
        wire::from_integer(field.kind, named.map(|value| (*value).into()).or_else(|| integer(text))?)
    }

    fn expected_number(&self, field: &FieldType, json: &Json) -> Mismatch {
        match self.types.enum_of(field) {
            Some(values) => expected(&format!("one of {}", listed(values.names.values())), json),
            None => expected(&format!("a value of the type {}", self.types.describe(field)), json),
        }
    }

    fn any(&self, json: &Json, members: &[(String, Json)]) -> Result<Vec<u8>, Mismatch> {
        let url = json.get(TYPE_MEMBER).and_then(Json::as_str).unwrap_or_default();
        let message = self.types.named(url.rsplit('/').next().unwrap_or_default()).ok_or_else(|| {
            format!("the schema does not define {}; give `type_url`, and `value` in base64", quote(url))
        })?;
        let body = if let Some(value) = WellKnown::of(message).and(json.get("value")) {
            encode(self.types, message, value, self.depth)?
        } else {
            let members = members.iter().filter(|(name, _)| name != TYPE_MEMBER);
            self.fields(message, members.map(|(name, json)| (&**name, json)))?
        };
        let mut out = Vec::new();
        wire::put(1, Raw::Bytes(url.as_bytes()), &mut out);
        if !body.is_empty() {
            wire::put(2, Raw::Bytes(&body), &mut out);
        }
        Ok(out)
    }
}

/// The exact value of a number without a fraction, such as `12`, `12.0` or `1.2e1`.
fn integer(text: &str) -> Option<i128> {
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, places) = number.split_once('.').unwrap_or((number, ""));
    let places = places.trim_end_matches('0');
    let digits: i128 = format!("{whole}{places}").parse().ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(places.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 { (digits % scale == 0).then_some(digits / scale) } else { digits.checked_mul(scale) }
}
