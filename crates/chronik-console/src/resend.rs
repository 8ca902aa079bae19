//! Builds an edited copy of a stored record. What the user has not edited never passes through the browser, so it keeps
//! its exact bytes, whatever its size.

use bytes::Bytes;
use chronik_admin::schemas::{Part, Registry};
use chronik_admin::{AdminError, NewRecord, Record};
use chronik_client::Deadline;
use chronik_schema::{Format, Frame, Schema, SchemaId};
use serde::Deserialize;

/// The length of the magic byte with an id, and with a GUID.
const ID_BYTES: usize = 5;
const GUID_BYTES: usize = 17;

/// A part of a record that is copied from the original.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kept {
    Key,
    Value,
    Headers,
}

pub(crate) fn keep(record: &mut NewRecord, original: &Record, kept: &[Kept]) {
    for part in kept {
        match part {
            Kept::Key => record.key.clone_from(&original.key),
            Kept::Value => record.value.clone_from(&original.value),
            Kept::Headers => record.headers.clone_from(&original.headers),
        }
    }
}

/// Replaces the JSON text of a key or value with its encoding in the original's schema. `subject` selects the context.
pub(crate) fn encode(
    record: &mut NewRecord,
    original: &Record,
    part: Part,
    (registry, subject): (&Registry, &str),
    deadline: Deadline,
) -> Result<(), AdminError> {
    let operation = format!("cannot encode the {} with the schema of the original", part.name());
    let invalid = |cause: &dyn std::fmt::Display| AdminError::Invalid(format!("{operation}: {cause}"));
    let header = schema_header(&original.headers, part);
    if header != schema_header(&record.headers, part) {
        return Err(invalid(&format!("the header {} names that schema, and must not change", part.header())));
    }
    let Some(bytes) = (if part == Part::Key { &mut record.key } else { &mut record.value }) else {
        return Ok(());
    };
    let stored = part.of(original).ok_or_else(|| invalid(&"it is null"))?;
    let frame = Frame::parse(header, stored).map_err(|cause| invalid(&cause))?;
    let (definition, context) =
        registry.schema(frame.id, subject, deadline).map_err(|it| it.during(&operation))?;
    let (schema, _) = registry.parse(&definition, &context, deadline).map_err(|it| it.during(&operation))?;
    let json = std::str::from_utf8(bytes).map_err(|_| invalid(&"it is not UTF-8 text"))?;
    *bytes = encode_like(&schema, header, stored, json).map_err(|cause| invalid(&cause))?;
    Ok(())
}

fn schema_header(headers: &[(Bytes, Option<Bytes>)], part: Part) -> Option<&[u8]> {
    headers.iter().rfind(|(name, _)| **name == *part.header().as_bytes())?.1.as_deref()
}

/// Encodes JSON as the same Protobuf message as `stored`, and with its id or GUID in the same place.
fn encode_like(schema: &Schema, header: Option<&[u8]>, stored: &[u8], json: &str) -> Result<Bytes, String> {
    let frame = Frame::parse(header, stored).map_err(|cause| cause.to_string())?;
    let is_protobuf = schema.format() == Format::Protobuf;
    let message = schema.record_name(&frame).filter(|_| is_protobuf);
    let encoded = schema.encode(0, message.as_deref(), json).map_err(|cause| cause.to_string())?;
    let mut rest = encoded.get(ID_BYTES..).unwrap_or_default();
    if header.is_none() {
        let id_bytes = if matches!(frame.id, SchemaId::Guid(_)) { GUID_BYTES } else { ID_BYTES };
        return Ok([stored.get(..id_bytes).unwrap_or_default(), rest].concat().into());
    }
    if is_protobuf {
        let name = Frame::parse(None, &encoded).ok().and_then(|frame| schema.record_name(&frame));
        if name != message {
            return Err(format!("its header names the message {}", message.unwrap_or_default()));
        }
        // The header has the message indexes: their count, and each of them, as zigzag varints.
        for _ in 0..=rest.first().map_or(0, |count| count >> 1) {
            rest = rest
                .iter()
                .position(|byte| *byte < 0x80)
                .and_then(|last| rest.get(last + 1..))
                .unwrap_or_default();
        }
    }
    Ok(Bytes::copy_from_slice(rest))
}

#[cfg(test)]
mod tests {
    use chronik_schema::Strictness;

    use super::*;

    #[test]
    fn edited_value_keeps_its_message_and_the_place_of_its_id() {
        let text = "syntax = \"proto3\"; package p; message Paid { int32 id = 1; } message Cancelled { int32 id = 1; }";
        let schema = Schema::parse(Format::Protobuf, text, &[], Strictness::New).unwrap();
        let guid = [&[1][..], &[9; 16]].concat();
        for id in [&b"\0\0\0\0\x07"[..], &guid] {
            for indexes in [&b"\0"[..], b"\x02\x02"] {
                let prefix = [id, indexes].concat();
                let edited = encode_like(&schema, None, &[&prefix[..], b"\x08\x01"].concat(), r#"{"id":2}"#);
                assert_eq!(edited.unwrap(), [&prefix[..], b"\x08\x02"].concat());
                let edited = encode_like(&schema, Some(&prefix), b"\x08\x01", r#"{"id":2}"#);
                assert_eq!(edited.unwrap(), &b"\x08\x02"[..]);
            }
        }
        assert!(encode_like(&schema, None, b"\0\0\0\0\x07\0", r#"{"other":2}"#).is_err());
    }
}
