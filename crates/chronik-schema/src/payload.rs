//! Decodes payloads to typed values.

use crate::json::Json;
use crate::json_schema::typed as json;
use crate::schema::Parsed;
use crate::value::Builder;
use crate::{Budget, Decoded, Format, Frame, PayloadError, Schema, SchemaError, Typed, Typing};

/// A payload with its schema.
#[derive(Clone, Debug)]
pub struct Payload<'s, 'p> {
    schema: &'s Schema,
    root: usize,
    bytes: &'p [u8],
    /// Plain JSON with an Avro or Protobuf schema.
    plain: Option<Json>,
}

impl<'s, 'p> Payload<'s, 'p> {
    /// The payload of a record that names this schema.
    pub fn framed(schema: &'s Schema, frame: &Frame<'p>) -> Result<Self, PayloadError> {
        let Parsed::Protobuf(protobuf) = &schema.0 else {
            return Ok(Self { schema, root: 0, bytes: frame.payload(), plain: None });
        };
        let (indexes, bytes) = frame.message()?;
        Ok(Self { schema, root: protobuf.root(&indexes, bytes)?, bytes, plain: None })
    }

    /// JSON text without a schema id.
    pub fn plain(schema: &'s Schema, bytes: &'p [u8]) -> Result<Self, PayloadError> {
        if schema.format() == Format::Json {
            return Ok(Self { schema, root: 0, bytes, plain: None });
        }
        let text = str::from_utf8(bytes).map_err(|cause| cause.to_string());
        let mut json =
            text.and_then(Json::parse).map_err(|it| PayloadError(format!("it is not JSON: {it}")))?;
        let root = if let Parsed::Protobuf(it) = &schema.0 { it.plain_root(&mut json)? } else { 0 };
        Ok(Self { schema, root, bytes, plain: Some(json) })
    }

    /// Distinguishes the messages of a Protobuf schema. Payloads with the same schema and root have the same shape.
    pub fn root(&self) -> usize {
        self.root
    }

    /// Builds the type of the value.
    pub fn typed(&self, typing: Typing) -> Result<Typed, SchemaError> {
        match &self.schema.0 {
            Parsed::Avro(schema) => schema.typed(typing),
            Parsed::Json(schema) => schema.typed(typing),
            Parsed::Protobuf(schema) => schema.typed(self.root, typing),
        }
    }

    /// Decodes the value. `typed` must be that of this payload. A part that does not fit its type becomes null, so this
    /// fails only if the payload is malformed, is of another kind than its root, or exceeds a limit.
    pub fn decode(&self, typed: &Typed) -> Result<Decoded<'p>, PayloadError> {
        let (budget, mut out) = (&mut Budget::for_payload(self.bytes.len()), Builder::default());
        let part = typed.part();
        let value = match (&self.schema.0, &self.plain) {
            (Parsed::Avro(schema), None) => schema.value(part, self.bytes, budget, &mut out),
            (Parsed::Avro(schema), Some(json)) => schema.plain_value(part, json, &mut out),
            (Parsed::Json(_), _) => json::value(part, json::text(self.bytes)?, &mut out),
            (Parsed::Protobuf(schema), None) => schema.value(self.root, part, self.bytes, budget, &mut out),
            (Parsed::Protobuf(schema), Some(json)) => {
                schema.plain_value(self.root, part, json, budget, &mut out)
            }
        };
        value.map(|value| out.finish(value))
    }
}
