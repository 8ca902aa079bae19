//! Decodes payloads to typed values.

use crate::schema::Parsed;
use crate::value::Builder;
use crate::{Budget, Format, Frame, PayloadError, Schema, SchemaError, Shape, Value, json_schema};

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
    pub fn shape(&self) -> Result<Shape, SchemaError> {
        match &self.schema.0 {
            Parsed::Avro(schema) => schema.shape(),
            Parsed::Json(schema) => schema.shape(),
            Parsed::Protobuf(schema) => schema.shape(self.root),
        }
    }

    /// The value, and a JSON object with any undeclared properties or unknown fields, nested as in the payload.
    /// `shape` must be that of this payload.
    pub fn decode(&self, shape: &Shape) -> Result<(Value<'p>, Option<String>), PayloadError> {
        let (budget, out) = (&mut Budget::for_payload(self.bytes.len()), &mut Builder::default());
        let value = match &self.schema.0 {
            Parsed::Avro(schema) => schema.value(shape, self.bytes, budget, out),
            Parsed::Json(_) => json_schema::typed::value(shape, self.bytes, out),
            Parsed::Protobuf(schema) => schema.value(self.root, shape, self.bytes, budget, out),
        };
        Ok((value?, out.take_extra(0)))
    }
}
