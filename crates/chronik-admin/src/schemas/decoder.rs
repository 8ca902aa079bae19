//! Decodes the keys and values of records to JSON, with the schemas of a registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Client, Deadline};
use chronik_schema::{Budget, Format, Frame, KEY_HEADER, Message, NotFramed, Schema, SchemaId, VALUE_HEADER};

use super::error::RegistryError;
use super::names::qualify;
use super::registry::Registry;
use crate::configs::{Resource, describe_configs};
use crate::records::{Record, RecordHeader};

/// The topic config that names the context of the topic's schemas.
const CONTEXT_CONFIG: &str = "schema.validation.context";
/// The number of cached schemas and failures, and of cached topics.
const ENTRIES_MAX: usize = 1_000;
/// The size of the cached schemas' texts.
const TEXT_BYTES_MAX: usize = 32 << 20;
/// How long a failure is cached.
const FAILURE_LIFETIME: Duration = Duration::from_secs(10);
/// The unknown ids that are looked up within that time, for keys and for values. Binary data can name a new id in
/// every record.
const MISSES_MAX: usize = 100;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// `key` or `value`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The header that may hold the schema id.
    pub const fn header(self) -> &'static str {
        match self {
            Self::Key => KEY_HEADER,
            Self::Value => VALUE_HEADER,
        }
    }

    /// Finds the schema id of this part, in its bytes or in the record's headers.
    pub fn frame<'a>(self, bytes: &'a [u8], headers: &'a [RecordHeader]) -> Result<Frame<'a>, NotFramed> {
        let header = headers.iter().rfind(|(name, _)| **name == *self.header().as_bytes());
        Frame::parse(header.and_then(|(_, value)| value.as_deref()), bytes)
    }

    /// This part of a record.
    pub const fn of(self, record: &Record) -> Option<&Bytes> {
        match self {
            Self::Key => record.key.as_ref(),
            Self::Value => record.value.as_ref(),
        }
    }
}

/// The result of decoding a key or value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Decoded {
    /// It is null, or was not to be decoded.
    #[default]
    Absent,
    /// It names no schema.
    Plain(NotFramed),
    /// It matches its schema.
    Json {
        /// The schema that it names.
        id: SchemaId,
        /// The schema's format.
        format: Format,
        /// Compact JSON. It names a Protobuf message whose fields alone are ambiguous.
        text: String,
        /// The Protobuf message, if the schema has several.
        message: Option<Message>,
    },
    /// It seems to name a schema, but only its raw bytes can be shown.
    Failed {
        /// The schema that it seems to name.
        id: SchemaId,
        /// The cause. It names the schema.
        reason: String,
        /// Whether the registry is unavailable or denies the schema, so that the bytes may well be valid.
        is_blocked: bool,
    },
}

impl Decoded {
    /// The JSON text, if decoding has succeeded.
    pub fn text(&self) -> Option<&str> {
        if let Self::Json { text, .. } = self { Some(text) } else { None }
    }

    /// The name of the Protobuf message, if the schema has several.
    pub fn message_name(&self) -> Option<&str> {
        if let Self::Json { message: Some(message), .. } = self { Some(&message.name) } else { None }
    }
}

/// A record, with the results of decoding its key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedRecord {
    /// The record as it is stored.
    pub record: Record,
    /// The decoded key.
    pub key: Decoded,
    /// The decoded value.
    pub value: Decoded,
}

impl DecodedRecord {
    /// The record with JSON text instead of the parts that were decoded, for filters and for display.
    pub fn readable(&self) -> Record {
        let replace = |decoded: &Decoded, raw: &Option<Bytes>| {
            decoded.text().map(|text| Bytes::copy_from_slice(text.as_bytes())).or_else(|| raw.clone())
        };
        let Self { record, key, value } = self;
        Record { key: replace(key, &record.key), value: replace(value, &record.value), ..record.clone() }
    }
}

/// Why there is no schema.
#[derive(Clone, Debug)]
struct Miss {
    reason: String,
    is_blocked: bool,
}

impl Miss {
    fn of(id: SchemaId, error: &RegistryError) -> Self {
        let reason = if error.is_not_found() {
            format!("the registry has no schema {id}")
        } else {
            format!("cannot read schema {id}: {error}")
        };
        Self { reason, is_blocked: is_outage(error) || error.status() == Some(403) }
    }
}

/// The cached result of reading a schema.
#[derive(Debug)]
enum Entry {
    Found(Arc<Schema>),
    /// It is parsed, but the registry must confirm that the user may still read it.
    Unconfirmed(Arc<Schema>),
    /// The failure is assumed to last until the deadline.
    Missed(Miss, Deadline),
}

/// Decodes records. It contacts the registry only for a record that names a schema that it has not cached.
///
/// The cache holds what the registry's user may read, so different users must not share a decoder.
#[derive(Debug)]
pub struct Decoder {
    registry: Registry,
    /// The cluster whose topic configs name contexts.
    client: Option<Client>,
    timeout: Duration,
    contexts: BTreeMap<Arc<str>, String>,
    /// By topic, because the topic's subject selects the context of an id.
    entries: BTreeMap<(Arc<str>, Part, SchemaId), Entry>,
    text_bytes: usize,
    /// Why the registry serves no request, and until when it is not asked again.
    outage: Option<(RegistryError, Deadline)>,
    /// The number of unknown ids, and when the count restarts.
    misses: BTreeMap<Part, (usize, Deadline)>,
}

impl Decoder {
    /// Creates a decoder that waits up to `timeout` for a schema. `client` supplies the contexts of topics.
    pub const fn new(registry: Registry, client: Option<Client>, timeout: Duration) -> Self {
        Self {
            registry,
            client,
            timeout,
            contexts: BTreeMap::new(),
            entries: BTreeMap::new(),
            text_bytes: 0,
            outage: None,
            misses: BTreeMap::new(),
        }
    }

    /// The registry that has the schemas.
    pub(crate) const fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Why the registry could not be used, if the latest attempt has failed. It may be [`RegistryError::Missing`].
    pub fn outage(&self) -> Option<&RegistryError> {
        self.outage.as_ref().map(|(error, _)| error)
    }

    /// Makes the registry authorize each cached schema again before its next use.
    pub fn reauthorize(&mut self) {
        for entry in self.entries.values_mut() {
            if let Entry::Found(schema) = entry {
                *entry = Entry::Unconfirmed(Arc::clone(schema));
            }
        }
    }

    /// Decodes a record's key and value.
    pub fn decode_record(&mut self, record: Record) -> DecodedRecord {
        DecodedRecord {
            key: self.decode(&record, Part::Key),
            value: self.decode(&record, Part::Value),
            record,
        }
    }

    /// Decodes a record's key or value.
    pub fn decode(&mut self, record: &Record, part: Part) -> Decoded {
        let Some(bytes) = part.of(record) else { return Decoded::Absent };
        let frame = match part.frame(bytes, &record.headers) {
            Ok(frame) => frame,
            Err(cause) => return Decoded::Plain(cause),
        };
        let id = frame.id;
        let decoded = self.schema(&record.topic, part, id).and_then(|schema| {
            let text = schema.decode(&frame, &mut Budget::for_payload(bytes.len()));
            let mismatch = |error| format!("it does not match schema {id}: {error}");
            let text = text.map_err(|error| Miss { reason: mismatch(error), is_blocked: false })?;
            let message = schema.message(&frame, &text);
            let text = match &message {
                Some(message) => message.label(text),
                None => text,
            };
            Ok(Decoded::Json { id, format: schema.format(), text, message })
        });
        decoded.unwrap_or_else(|Miss { reason, is_blocked }| Decoded::Failed { id, reason, is_blocked })
    }

    /// The schema that an id names in a topic, if it can be read.
    pub fn find_schema(&mut self, topic: &str, part: Part, id: SchemaId) -> Option<Arc<Schema>> {
        self.schema(&topic.into(), part, id).ok()
    }

    /// The subject of a topic's keys or values, in the topic's context.
    pub fn subject(&mut self, topic: &str, part: Part) -> String {
        let subject = format!("{topic}-{}", part.name());
        if let Some(context) = self.contexts.get(topic) {
            return qualify(context, &subject);
        }
        // Without the permission to read the config, the registry finds the context by the subject's name.
        let configured = self.client.as_ref().and_then(|client| {
            let (topics, deadline) = ([Resource::Topic(topic.to_owned())], Deadline::after(self.timeout));
            let configs =
                describe_configs(client, &topics, Some(&[CONTEXT_CONFIG]), deadline).ok()?.pop()?.ok()?;
            configs.into_iter().find(|config| config.name == CONTEXT_CONFIG)?.value
        });
        if self.contexts.len() >= ENTRIES_MAX {
            self.contexts.clear();
        }
        qualify(self.contexts.entry(topic.into()).or_insert(configured.unwrap_or_default()), &subject)
    }

    fn schema(&mut self, topic: &Arc<str>, part: Part, id: SchemaId) -> Result<Arc<Schema>, Miss> {
        let key = (Arc::clone(topic), part, id);
        let known = match (self.entries.get(&key), &self.outage) {
            (Some(Entry::Found(schema)), _) => return Ok(Arc::clone(schema)),
            (Some(Entry::Missed(miss, until)), _) if until.remaining().is_some() => return Err(miss.clone()),
            (_, Some((error, until))) if until.remaining().is_some() => return Err(Miss::of(id, error)),
            (Some(Entry::Unconfirmed(schema)), _) => Some(Arc::clone(schema)),
            _ => None,
        };
        self.misses.retain(|_, (_, until)| until.remaining().is_some());
        if known.is_none() && self.misses.get(&part).is_some_and(|(count, _)| *count >= MISSES_MAX) {
            let reason =
                format!("schema {id} was not looked up, because {MISSES_MAX} other ids were unknown");
            return Err(Miss { reason, is_blocked: false });
        }
        let subject = self.subject(topic, part);
        let deadline = Deadline::after(self.timeout);
        let parsed =
            self.registry.schema(id, &subject, deadline).and_then(|(definition, context)| match known {
                Some(schema) => Ok((schema, 0)),
                None => self
                    .registry
                    .parse(&definition, &context, deadline)
                    .map(|(it, size)| (Arc::new(it), size)),
            });
        self.outage = None;
        let until = Deadline::after(FAILURE_LIFETIME);
        let (result, text_bytes) = match parsed {
            Ok((schema, text_bytes)) => (Ok(schema), text_bytes),
            Err(error) if is_outage(&error) => {
                // Most of the time is then spent on records, and not on waiting.
                let until = Deadline::after(FAILURE_LIFETIME.max(self.timeout.saturating_mul(3)));
                return Err(Miss::of(id, &self.outage.insert((error, until)).0));
            }
            Err(error) => {
                self.misses.entry(part).or_insert((0, until)).0 += 1;
                (Err(Miss::of(id, &error)), 0)
            }
        };
        if self.entries.len() >= ENTRIES_MAX || self.text_bytes + text_bytes > TEXT_BYTES_MAX {
            self.entries.clear();
            self.text_bytes = 0;
        }
        self.text_bytes += text_bytes;
        self.entries.insert(key, result.clone().map_or_else(|miss| Entry::Missed(miss, until), Entry::Found));
        result
    }
}

/// Whether requests for other schemas would fail as well.
fn is_outage(error: &RegistryError) -> bool {
    matches!(error, RegistryError::Missing | RegistryError::Unavailable(_)) || error.status() == Some(401)
}
