//! The subjects and schemas of the registry's clients, their requests, and the contents of the responses.

use std::fmt;

use chronik_protocol::messages::SchemaRegistryRequest;
use serde_json::{Value, json};

/// The version of `SchemaRegistry` and `SchemaRegistryFetch`.
pub(in crate::cluster) const VERSION: i16 = 0;

/// A context, as the prefix of its subjects.
pub(in crate::cluster) type SchemaContext = &'static str;
/// The contexts. The last one has few registrations, so that its highest id is often a deleted one.
pub(in crate::cluster) const CONTEXTS: [SchemaContext; 3] = ["", ":.busy:", ":.quiet:"];

/// What clients do to a subject. It is part of the name, because a delayed deletion can take effect at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Fate {
    /// Nothing is deleted.
    Kept,
    /// Versions are deleted softly, so their schemas stay readable by id and GUID.
    SoftDeleted,
    /// Versions are deleted permanently.
    Removed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) struct Subject {
    pub(in crate::cluster) context: SchemaContext,
    pub(in crate::cluster) fate: Fate,
    pub(in crate::cluster) number: u64,
}

impl Subject {
    fn parse(name: &str) -> Option<Self> {
        let context = CONTEXTS.into_iter().rfind(|context| name.starts_with(context))?;
        let number = name.rsplit_once('-')?.1.parse().ok()?;
        let candidates =
            [Fate::Kept, Fate::SoftDeleted, Fate::Removed].map(|fate| Self { context, fate, number });
        candidates.into_iter().find(|subject| subject.to_string() == name)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:?}-{}", self.context, self.fate, self.number)
    }
}

/// An Avro schema of the type `fixed`, with this number as its `doc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Schema(pub(in crate::cluster) u64);

impl Schema {
    /// Two schemas are compatible if they have the same size.
    pub(in crate::cluster) fn size(self) -> u8 {
        if self.0.is_multiple_of(4) { 2 } else { 1 }
    }

    fn body(self) -> Value {
        let schema = json!({ "type": "fixed", "name": "S", "doc": self.0.to_string(), "size": self.size() });
        json!({ "schema": schema.to_string() })
    }

    /// The text that the registry stores.
    pub(in crate::cluster) fn text(self) -> String {
        format!(r#"{{"type":"fixed","name":"S","doc":"{}","size":{}}}"#, self.0, self.size())
    }

    /// The schema in a response.
    pub(in crate::cluster) fn parse(response: &Value) -> Option<Self> {
        let schema: Value = serde_json::from_str(response["schema"].as_str()?).ok()?;
        Some(Self(schema["doc"].as_str()?.parse().ok()?))
    }
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Version {
    pub(in crate::cluster) subject: Subject,
    pub(in crate::cluster) number: i64,
    pub(in crate::cluster) id: i64,
    pub(in crate::cluster) guid: String,
    pub(in crate::cluster) schema: Schema,
}

impl Version {
    /// The version in a response.
    pub(in crate::cluster) fn parse(subject: Subject, response: &Value) -> Option<Self> {
        Some(Self {
            subject,
            number: response["version"].as_i64()?,
            id: response["id"].as_i64()?,
            guid: response["guid"].as_str()?.to_owned(),
            schema: Schema::parse(response)?,
        })
    }

    /// The versions in the response to [`Call::List`].
    pub(super) fn parse_list(body: &[u8]) -> Option<Vec<Self>> {
        let items: Vec<Value> = serde_json::from_slice(body).ok()?;
        items.iter().map(|item| Self::parse(Subject::parse(item["subject"].as_str()?)?, item)).collect()
    }

    /// Whether a record of the registry's topic with this key stores the version.
    pub(in crate::cluster) fn has_key(&self, key: &Value) -> bool {
        key["keytype"] == "SCHEMA"
            && key["version"] == self.number
            && key["subject"] == self.subject.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of {} (id {}, schema {})", self.number, self.subject, self.id, self.schema.0)
    }
}

/// The ways to read a known version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Read {
    Id,
    Guid,
    /// By id and subject, as deserializers do. A subject of the default context may also match in another one.
    IdInSubject,
    Number,
    Lookup,
}

/// A request of the REST API.
#[derive(Clone, Debug)]
pub(in crate::cluster) enum Call {
    Register(Subject, Schema),
    /// Reads a version that a response has shown.
    Read(Read, Version),
    /// Reads an id that may not be assigned yet.
    Probe(SchemaContext, i64),
    /// Reads the latest version of a subject that may not exist.
    Latest(Subject),
    /// Deletes a version, or with `None` the subject.
    Delete {
        subject: Subject,
        number: Option<i64>,
        is_permanent: bool,
    },
    /// Lists all versions, including those that are deleted softly.
    List,
    /// Turns the compatibility checks off. Only a planted bug does that.
    AllowAnything,
}

impl Call {
    pub(in crate::cluster) fn request(&self) -> SchemaRegistryRequest {
        let by_id = |context, id| format!("/schemas/ids/{id}?subject={context}");
        let (method, target, body) = match self {
            Self::Register(subject, schema) => {
                ("POST", format!("/subjects/{subject}/versions"), Some(schema.body()))
            }
            Self::Read(read, Version { subject, number, id, guid, schema }) => match read {
                Read::Id => ("GET", by_id(subject.context, *id), None),
                Read::IdInSubject => ("GET", format!("/schemas/ids/{id}?subject={subject}"), None),
                Read::Guid => ("GET", format!("/schemas/guids/{guid}"), None),
                Read::Number => ("GET", format!("/subjects/{subject}/versions/{number}"), None),
                Read::Lookup => ("POST", format!("/subjects/{subject}"), Some(schema.body())),
            },
            Self::Probe(context, id) => ("GET", by_id(context, *id), None),
            Self::Latest(subject) => ("GET", format!("/subjects/{subject}/versions/latest"), None),
            Self::Delete { subject, number, is_permanent } => {
                let version = number.map_or_default(|number| format!("/versions/{number}"));
                ("DELETE", format!("/subjects/{subject}{version}?permanent={is_permanent}"), None)
            }
            Self::List => ("GET", "/schemas?subjectPrefix=:*:&deleted=true".to_owned(), None),
            Self::AllowAnything => ("PUT", "/config".to_owned(), Some(json!({ "compatibility": "NONE" }))),
        };
        let body = body.map_or_default(|body| body.to_string().into());
        SchemaRegistryRequest { method: method.to_owned(), target, body, ..Default::default() }
    }
}

/// Whether a response to a read by id has a schema of this context. A registry may fall back on another one.
pub(in crate::cluster) fn is_in_context(context: SchemaContext, response: &Value) -> bool {
    response["subject"].as_str().and_then(Subject::parse).is_none_or(|subject| subject.context == context)
}
