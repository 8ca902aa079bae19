//! Encodes the JSON keys and values of `produce` with the schemas of a registry.

use bytes::Bytes;
use chronik_admin::NewRecord;
use chronik_admin::schemas::{Part, Version, context_of};
use chronik_schema::{Format, Schema, SchemaId};
use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::schema::file::read_schema;
use crate::error::CliError;
use crate::output::note;
use crate::session::Session;
use crate::text_file::decode_unicode;

/// The schemas of keys and values.
#[derive(Clone, Debug, Args)]
pub(crate) struct SchemaOptions {
    /// Encode JSON values with the latest schema of the subject TOPIC-value, a schema id, or a file to register there.
    #[arg(long, value_name = "latest|ID|FILE")]
    value_schema: Option<String>,
    /// Encode values as this Protobuf message. [default: the first]
    #[arg(long, alias = "value-message", value_name = "NAME", requires = "value_schema")]
    message: Option<String>,
    /// Encode JSON keys in the same way, with the subject TOPIC-key.
    #[arg(long, value_name = "latest|ID|FILE")]
    key_schema: Option<String>,
    /// Encode keys as this Protobuf message.
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
}

impl SchemaOptions {
    pub(super) const fn encodes_keys(&self) -> bool {
        self.key_schema.is_some()
    }

    pub(super) const fn encodes_values(&self) -> bool {
        self.value_schema.is_some()
    }
}

struct Encoder {
    part: Part,
    id: i32,
    schema: Schema,
    message: Option<String>,
}

/// Encodes the parts that have a schema.
pub(super) struct Encoders(Vec<Encoder>);

/// The members that `consume --format json` adds.
#[derive(Default, Deserialize)]
struct DecodedMembers {
    key_decoded: Option<Box<RawValue>>,
    value_decoded: Option<Box<RawValue>>,
}

impl Encoders {
    pub(super) fn new(session: &mut Session, topic: &str, options: &SchemaOptions) -> Result<Self, CliError> {
        let mut encoders = Vec::new();
        for (part, choice, message) in [
            (Part::Key, &options.key_schema, &options.key_message),
            (Part::Value, &options.value_schema, &options.message),
        ] {
            let Some(choice) = choice else { continue };
            let subject = session.decoder()?.subject(topic, part);
            let (id, schema) = resolve(session, &subject, choice)?;
            if let Some(message) = message.as_ref().filter(|_| schema.format() != Format::Protobuf) {
                let format = schema.format().name();
                return Err(CliError::Usage(format!(
                    "the message {message} requires Protobuf, but schema {id} is {format}"
                )));
            }
            encoders.push(Encoder { part, id, schema, message: message.clone() });
        }
        Ok(Self(encoders))
    }

    /// Encodes the record of a line. Null stays null. `document` is the line, if it is a JSON record.
    pub(super) fn encode(
        &self,
        mut record: NewRecord,
        document: Option<&[u8]>,
        line: usize,
    ) -> Result<NewRecord, CliError> {
        let document = document.filter(|_| !self.0.is_empty());
        let decoded: DecodedMembers =
            document.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default();
        for Encoder { part, id, schema, message } in &self.0 {
            let (bytes, decoded) = match part {
                Part::Key => (&mut record.key, &decoded.key_decoded),
                Part::Value => (&mut record.value, &decoded.value_decoded),
            };
            let Some(bytes) = bytes else { continue };
            let text = match decoded {
                Some(decoded) => Ok(decoded.get().to_owned()),
                None => decode_unicode(bytes).map_err(|_| "it is not JSON in UTF-8".to_owned()),
            };
            let encoded =
                text.and_then(|text| schema.encode(*id, message.as_deref(), &text).map_err(|it| it.0));
            *bytes = encoded.map(Bytes::from).map_err(|cause| {
                CliError::Usage(format!(
                    "the {} in line {line} does not match schema {id}: {cause}",
                    part.name()
                ))
            })?;
            // Consumers would prefer the id in this header.
            record.headers.retain(|(name, _)| **name != *part.header().as_bytes());
        }
        Ok(record)
    }
}

fn resolve(session: &mut Session, subject: &str, choice: &str) -> Result<(i32, Schema), CliError> {
    let id = if choice == "latest" {
        let operation = format!("cannot read the latest schema of subject {subject}");
        session.call_registry(&operation, |it, deadline| it.version(subject, Version::Latest, deadline))?.id
    } else if let Ok(id) = choice.parse() {
        id
    } else {
        let definition = read_schema(choice, None)?;
        let operation =
            format!("cannot register {choice} as {} in subject {subject}", definition.format.name());
        let registered = session
            .call_registry(&operation, |it, deadline| it.register(subject, &definition, false, deadline))?;
        note(&format!("{choice} has the id {} in subject {subject}", registered.id));
        registered.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
        registered.id
    };
    session.call_registry(&format!("cannot read schema {id}"), |registry, deadline| {
        let (definition, context) = registry.schema(SchemaId::Id(id), subject, deadline)?;
        if context != context_of(subject) {
            note(&format!("schema {id} is from the context {context}"));
        }
        Ok((id, registry.parse(&definition, &context, deadline)?.0))
    })
}
