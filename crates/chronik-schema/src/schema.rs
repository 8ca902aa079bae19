//! A parsed schema of any format.

use crate::avro::AvroSchema;
use crate::comparison::{Comparison, Difference, Policy};
use crate::copy::Scalars;
use crate::error::{PayloadError, SchemaError};
use crate::frame::{Frame, prefix};
use crate::json::Json;
use crate::json_schema::JsonSchema;
use crate::limits::{Budget, BudgetExceeded};
use crate::protobuf::ProtobufSchema;
use crate::protobuf::naming::Message;

/// The language of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Json, Self::Protobuf, Self::Avro];

    /// The value of `schemaType`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }

    /// The format with this name, in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

/// A schema that another refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Import<'a> {
    /// The name of the reference: a type in Avro, a file in Protobuf, a URL in JSON Schema.
    pub name: &'a str,
    /// The schema's text.
    pub text: &'a str,
}

/// Which mistakes the parser accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// For a schema that is being registered.
    New,
    /// For a schema that a registry has accepted. It may have invalid names and defaults.
    Stored,
}

/// A parsed schema, with everything that it refers to.
#[derive(Debug)]
pub struct Schema(pub(crate) Parsed);

#[derive(Debug)]
pub(crate) enum Parsed {
    Avro(Box<AvroSchema>),
    Json(Box<JsonSchema>),
    Protobuf(Box<ProtobufSchema>),
}

impl Schema {
    /// Parses a schema. `imports` are its direct and indirect references, each after those that it refers to. A
    /// Protobuf text may also be a file descriptor in base64.
    pub fn parse(
        format: Format,
        text: &str,
        imports: &[Import<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        Ok(Self(match format {
            Format::Avro => Parsed::Avro(AvroSchema::parse(text, imports, strictness)?.into()),
            Format::Json => Parsed::Json(JsonSchema::parse(text, imports, strictness)?.into()),
            Format::Protobuf => Parsed::Protobuf(ProtobufSchema::parse(text, imports, strictness)?.into()),
        }))
    }

    /// The schema's format.
    pub fn format(&self) -> Format {
        match self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// The text that the registry stores. It does not depend on whitespace or comments.
    pub fn canonical(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.canonical(),
            Parsed::Json(schema) => schema.canonical(),
            Parsed::Protobuf(schema) => schema.canonical(),
        }
    }

    /// The text that the registry stores with `normalize`. Names are qualified, and whatever has no order is sorted.
    pub fn normalized(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.normalized(),
            Parsed::Json(schema) => schema.normalized(),
            Parsed::Protobuf(schema) => schema.normalized(),
        }
    }

    /// The canonical text. That of an Avro schema also defines the types of its references, so it can nest too deeply.
    pub fn resolved(&self) -> Result<String, SchemaError> {
        if let Parsed::Avro(schema) = &self.0 { schema.resolved() } else { Ok(self.canonical()) }
    }

    /// The normalized form of [`Self::resolved`], for comparisons. If that fails, this text is no schema.
    pub fn resolved_normalized(&self) -> String {
        if let Parsed::Avro(schema) = &self.0 { schema.resolved_normalized() } else { self.normalized() }
    }

    /// The canonical text. That of a Protobuf schema has no `extend` blocks and no extension ranges.
    pub fn without_extensions(&self) -> Result<String, SchemaError> {
        if let Parsed::Protobuf(schema) = &self.0 {
            schema.without_extensions()
        } else {
            Ok(self.canonical())
        }
    }

    /// A Protobuf schema as a file descriptor in base64.
    pub fn serialized(&self) -> Option<String> {
        if let Parsed::Protobuf(schema) = &self.0 { Some(schema.serialized()) } else { None }
    }

    /// Whether a text is a Protobuf file descriptor in base64, rather than source text.
    pub fn is_serialized(text: &str) -> bool {
        ProtobufSchema::is_serialized(text)
    }

    /// Whether the message indexes in records mean the same with both. Only Protobuf has them.
    pub fn has_same_indexes(&self, other: &Self) -> bool {
        if let (Parsed::Protobuf(own), Parsed::Protobuf(other)) = (&self.0, &other.0) {
            own.has_same_indexes(other)
        } else {
            true
        }
    }

    /// Checks whether a consumer with this schema can read data that was written with `writer`.
    pub fn can_read(
        &self,
        writer: &Self,
        policy: Policy,
        budget: &mut Budget,
    ) -> Result<Comparison, BudgetExceeded> {
        match (&self.0, &writer.0) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.can_read(writer, budget),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.can_read(writer, policy, budget),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.can_read(writer, budget),
            _ => {
                let (reader, writer) = (self.format().name(), writer.format().name());
                let mut comparison = Comparison::default();
                comparison.reject(Difference {
                    kind: "SCHEMA_TYPE_CHANGED",
                    path: "/".to_owned(),
                    reason: format!("the reader's schema is {reader}, but the writer's schema is {writer}"),
                    remedy: "keep the schema type, or use another subject".to_owned(),
                });
                Ok(comparison)
            }
        }
    }

    /// The name that `RecordNameStrategy` gives a record: the full name of its Avro type or Protobuf message, or the
    /// title of its JSON Schema.
    pub fn record_name(&self, frame: &Frame<'_>) -> Option<String> {
        match &self.0 {
            Parsed::Avro(schema) => schema.record_name(),
            Parsed::Json(schema) => schema.record_name(),
            Parsed::Protobuf(schema) => schema.record_name(&frame.message().ok()?.0),
        }
    }

    /// Checks that a payload decodes completely, and matches the schema.
    pub fn validate(&self, frame: &Frame<'_>, budget: &mut Budget) -> Result<(), PayloadError> {
        match &self.0 {
            Parsed::Avro(schema) => schema.validate(frame.payload(), budget),
            Parsed::Json(schema) => schema.validate(frame.payload(), budget),
            Parsed::Protobuf(schema) => {
                let (indexes, payload) = frame.message()?;
                schema.validate(&indexes, payload, budget)
            }
        }
    }

    /// Decodes a payload to compact JSON, which [`Self::encode`] accepts.
    pub fn decode(&self, frame: &Frame<'_>, budget: &mut Budget) -> Result<String, PayloadError> {
        match &self.0 {
            Parsed::Avro(schema) => schema.decode(frame.payload(), budget),
            Parsed::Json(_) => JsonSchema::decode(frame.payload()),
            Parsed::Protobuf(schema) => {
                let (indexes, payload) = frame.message()?;
                schema.decode(&indexes, payload, budget)
            }
        }
    }

    /// The Protobuf message of a payload that decodes to `text`, unless the schema has only one.
    pub fn message(&self, frame: &Frame<'_>, text: &str) -> Option<Message> {
        let Parsed::Protobuf(schema) = &self.0 else { return None };
        let (indexes, payload) = frame.message().ok()?;
        schema.message(&indexes, payload, text)
    }

    /// Whether [`Self::encode`] accepts the name of this Protobuf message.
    pub fn has_message(&self, name: &str) -> bool {
        matches!(&self.0, Parsed::Protobuf(schema) if schema.has_message(name))
    }

    /// An excerpt of a string, binary value or number that a payload has, but its copy in another schema has not.
    /// Payloads of different formats are not compared.
    pub fn lost_value(&self, frame: &Frame<'_>, copy_schema: &Self, copy: &Frame<'_>) -> Option<String> {
        if self.format() != copy_schema.format() {
            return None;
        }
        self.scalars(frame, true)?.lost_in(&copy_schema.scalars(copy, false)?)
    }

    fn scalars(&self, frame: &Frame<'_>, is_original: bool) -> Option<Scalars> {
        let mut scalars = Scalars::new(is_original);
        match &self.0 {
            Parsed::Avro(schema) => schema.collect(frame.payload(), &mut scalars).ok()?,
            // Its copy is the same text.
            Parsed::Json(_) => {}
            Parsed::Protobuf(schema) => {
                let (indexes, payload) = frame.message().ok()?;
                schema.collect(&indexes, payload, &mut scalars).ok()?;
            }
        }
        Some(scalars)
    }

    /// Encodes JSON text as a key or value with the schema id `id`. `message` names a Protobuf message. It defaults to
    /// the one that the member `@type` names, or else to the first.
    pub fn encode(&self, id: i32, message: Option<&str>, json: &str) -> Result<Vec<u8>, PayloadError> {
        let value = Json::parse(json).map_err(|cause| PayloadError(format!("it is not JSON: {cause}")))?;
        let (indexes, payload) = match &self.0 {
            Parsed::Avro(schema) => (Vec::new(), schema.encode(&value)?),
            Parsed::Json(schema) => (Vec::new(), schema.encode(&value)?),
            Parsed::Protobuf(schema) => schema.encode(message, &value)?,
        };
        Ok([prefix(id, &indexes), payload].concat())
    }
}
