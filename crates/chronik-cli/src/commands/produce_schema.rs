//! Encodes the JSON keys and values of `produce` with the schemas of a registry.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_admin::NewRecord;
use chronik_admin::schemas::{Decoder, Part, Version, context_of};
use chronik_schema::json::Json;
use chronik_schema::{Budget, Format, Frame, Policy, Schema, SchemaId};
use chronik_types::text::decode_unicode;
use clap::Args;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::schema::file::read_schema;
use crate::error::CliError;
use crate::output::note;
use crate::session::Session;

/// The schemas of keys and values.
#[derive(Clone, Debug, Args)]
pub(crate) struct SchemaOptions {
    /// Encode JSON values with the latest schema of the subject TOPIC-value, a schema id, or a file to register there.
    #[arg(long, value_name = "latest|ID|FILE")]
    value_schema: Option<String>,
    /// Encode values as this Protobuf message. [default: the one that the input names, or the first]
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
}

struct Encoder {
    part: Part,
    id: i32,
    schema: Schema,
    message: Option<String>,
    topic: String,
    /// Finds the schemas of the records that are copied.
    decoder: RefCell<Decoder>,
    /// For each record or message of the schema, the simple name of the type that has been copied to it.
    origins: RefCell<BTreeMap<String, String>>,
}

/// Encodes the parts that have a schema.
pub(super) struct Encoders {
    encoders: Vec<Encoder>,
    /// The other parts, until a record has shown that their decoded text is ignored.
    unencoded: Vec<Part>,
}

/// The members that `consume --format json` adds.
#[derive(Default, Deserialize)]
struct DecodedMembers {
    #[serde(default, deserialize_with = "present")]
    key_decoded: Option<Box<RawValue>>,
    #[serde(default)]
    key_schema: serde_json::Value,
    key_error: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value_decoded: Option<Box<RawValue>>,
    #[serde(default)]
    value_schema: serde_json::Value,
    value_error: Option<String>,
}

/// A payload can decode to `null`.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

impl Encoder {
    fn encode(&self, message: Option<&str>, text: &str) -> Result<Vec<u8>, String> {
        self.schema.encode(self.id, self.message.as_deref().or(message), text).map_err(|error| error.0)
    }

    /// Encodes the decoded text of a record that `consume` has printed with the stored bytes in `original`.
    fn copy(
        &self,
        text: &str,
        described: &serde_json::Value,
        original: Option<Frame<'_>>,
    ) -> Result<Vec<u8>, String> {
        let value = Json::parse(text).map_err(|cause| format!("it is not JSON: {cause}"))?;
        let has_same_id = original.as_ref().is_some_and(|frame| frame.id == SchemaId::Id(self.id));
        let source = original.and_then(|frame| Some((self.source_schema(&frame, &value)?, frame)));
        let is_unnamed = self.message.is_none() && value.get("@type").is_none();
        let message = described["message"].as_str().map(str::to_owned).filter(|_| is_unnamed).or_else(|| {
            let (schema, frame) = source.as_ref()?;
            schema.record_name(frame).filter(|name| self.schema.has_message(name))
        });
        let bytes = self.encode(message.as_deref(), text)?;
        let copy = Frame::parse(None, &bytes).map_err(|cause| cause.to_string())?;
        if is_unnamed
            && message.is_none()
            && described["type"] == Format::Protobuf.name()
            && self.schema.message(&copy, text).is_some_and(|it| it.is_ambiguous)
        {
            let option = if self.part == Part::Key { "--key-message" } else { "--message" };
            return Err(format!("it fits several messages; choose one with {option}"));
        }
        if is_unnamed && (has_same_id || source.is_some()) {
            self.check_origin(source.as_ref(), &copy)?;
        }
        match source.and_then(|(schema, frame)| schema.lost_value(&frame, &self.schema, &copy)) {
            Some(lost) => Err(format!(
                "its field with {lost} has another type there, which would change the value; edit {0}_decoded, or \
                 omit --{0}-schema to copy the stored bytes",
                self.part.name()
            )),
            None => Ok(bytes),
        }
    }

    /// Refuses to copy two types to one, after which nobody could tell them apart. Without `source`, the record already
    /// has this schema.
    fn check_origin(
        &self,
        source: Option<&(Arc<Schema>, Frame<'_>)>,
        copy: &Frame<'_>,
    ) -> Result<(), String> {
        let Some(name) = self.schema.record_name(copy).filter(|_| self.schema.format() != Format::Json)
        else {
            return Ok(());
        };
        let simple = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
        let other = source.and_then(|(schema, frame)| {
            let other = simple(&schema.record_name(frame)?);
            // An Avro alias makes both names one type.
            let is_readable = || {
                let comparison = self.schema.can_read(schema, Policy::Strict, &mut Budget::for_comparison());
                comparison.is_ok_and(|it| it.is_compatible())
            };
            (schema.format() == self.schema.format() && other != simple(&name) && !is_readable())
                .then_some(other)
        });
        let (origin, mut origins) = (other.unwrap_or_else(|| simple(&name)), self.origins.borrow_mut());
        let first = origins.entry(name.clone()).or_insert_with(|| origin.clone());
        if *first == origin {
            return Ok(());
        }
        Err(format!(
            "its type is {origin} and that of an earlier line is {first}, but both would become {name}; use a schema \
             that has both types, or omit --{}-schema to copy the stored bytes",
            self.part.name()
        ))
    }

    /// The schema that decodes the stored bytes to this value. There is none if the value was edited, or if the record
    /// is from a registry with other ids.
    fn source_schema(&self, frame: &Frame<'_>, value: &Json) -> Option<Arc<Schema>> {
        if frame.id == SchemaId::Id(self.id) {
            return None;
        }
        let schema = self.decoder.borrow_mut().find_schema(&self.topic, self.part, frame.id)?;
        let text = schema.decode(frame, &mut Budget::for_payload(frame.size_bytes())).ok()?;
        (Json::parse(&text).ok()? == *value).then_some(schema)
    }
}

impl Encoders {
    pub(super) fn new(session: &mut Session, topic: &str, options: &SchemaOptions) -> Result<Self, CliError> {
        let (mut encoders, mut unencoded) = (Vec::new(), Vec::new());
        for (part, choice, message) in [
            (Part::Key, &options.key_schema, &options.key_message),
            (Part::Value, &options.value_schema, &options.message),
        ] {
            let Some(choice) = choice else {
                unencoded.push(part);
                continue;
            };
            let mut decoder = session.decoder()?;
            let subject = decoder.subject(topic, part);
            let (id, schema) = resolve(session, &subject, choice)?;
            if let Some(message) = message.as_ref().filter(|_| schema.format() != Format::Protobuf) {
                let format = schema.format().name();
                return Err(CliError::Usage(format!(
                    "the message {message} requires Protobuf, but schema {id} is {format}"
                )));
            }
            let (message, decoder) = (message.clone(), RefCell::new(decoder));
            let (topic, origins) = (topic.to_owned(), RefCell::default());
            encoders.push(Encoder { part, id, schema, message, topic, decoder, origins });
        }
        Ok(Self { encoders, unencoded })
    }

    /// Encodes the record of a line. Null stays null. `document` is the line, if it is a JSON record.
    pub(super) fn encode(
        &mut self,
        mut record: NewRecord,
        document: Option<&[u8]>,
        line: usize,
    ) -> Result<NewRecord, CliError> {
        self.unencoded.retain(|part| {
            let (name, member) = (part.name(), if *part == Part::Key { r#""key_decoded":"# } else { r#""value_decoded":"# });
            let is_ignored = document.is_some_and(|it| memchr::memmem::find(it, member.as_bytes()).is_some());
            if is_ignored {
                note(&format!(
                    "writing the stored bytes; to write {name}_decoded, for example after editing it, add --{name}-schema"
                ));
            }
            !is_ignored
        });
        let document = document.filter(|_| !self.encoders.is_empty());
        let decoded: DecodedMembers =
            document.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default();
        for encoder in &self.encoders {
            let Encoder { part, id, .. } = encoder;
            let (bytes, text, described, error) = match part {
                Part::Key => (&mut record.key, &decoded.key_decoded, &decoded.key_schema, &decoded.key_error),
                Part::Value => {
                    (&mut record.value, &decoded.value_decoded, &decoded.value_schema, &decoded.value_error)
                }
            };
            let Some(bytes) = bytes else { continue };
            let encoded = match (text, error, part.frame(bytes, &record.headers).ok()) {
                (Some(text), _, original) => encoder.copy(text.get(), described, original),
                // With the id in a header, binary data can look like JSON.
                (None, Some(error), Some(_)) => {
                    Err(format!("'consume' could not decode it: {}", error.escape_debug()))
                }
                (None, ..) => decode_unicode(bytes)
                    .map_err(|_| "it is not JSON in UTF-8".to_owned())
                    .and_then(|text| encoder.encode(None, &text)),
            };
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
        session.announce_registry_change()?;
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
