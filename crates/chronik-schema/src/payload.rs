//! Decodes payloads to typed values.

use crate::json_schema::typed as json;
use crate::schema::Parsed;
use crate::value::Builder;
use crate::{Budget, Decoded, Format, Frame, PayloadError, Schema, SchemaError, Typed, Typing};

/// A payload with its schema.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'s, 'p> {
    schema: &'s Schema,
    root: usize,
    bytes: &'p [u8],
}

impl<'s, 'p> Payload<'s, 'p> {
    /// The payload of a record that names this schema.
    pub fn framed(schema: &'s Schema, frame: &Frame<'p>) -> Result<Self, PayloadError> {
        let Parsed::Protobuf(protobuf) = &schema.0 else {
            return Ok(Self { schema, root: 0, bytes: frame.payload() });
        };
        let (indexes, bytes) = frame.message()?;
        Ok(Self { schema, root: protobuf.root(&indexes, bytes)?, bytes })
    }

    /// JSON text without a schema id, if this is a JSON Schema.
    pub fn plain(schema: &'s Schema, bytes: &'p [u8]) -> Option<Self> {
        (schema.format() == Format::Json).then_some(Self { schema, root: 0, bytes })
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
        let value = match &self.schema.0 {
            Parsed::Avro(schema) => schema.value(typed.part(), self.bytes, budget, &mut out),
            Parsed::Json(_) => json::value(typed.part(), json::text(self.bytes)?, &mut out),
            Parsed::Protobuf(schema) => schema.value(self.root, typed.part(), self.bytes, budget, &mut out),
        };
        value.map(|value| out.finish(value))
    }
}
