//! The keys and values of the registry's topic, in Confluent's format.

use std::borrow::Cow;
use std::fmt::Write;

use bytes::Bytes;
use chronik_schema::json::quote;
use chronik_schema::{Format, Guid};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::DEFAULT_CONTEXT;
use crate::annotations::{Annotations, Metadata, Presence, RuleSet};
use crate::config::Mode;
use crate::content::{Content, Reference};
use crate::error::excerpt;
use crate::lenient::nullable;
use crate::names::{self, Name};

/// The start of the subject in the key of a permanently deleted id.
const DELETED_ID_PREFIX: &str = "deleted-id-";

/// What a record is about. Registries spell the same key with different bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A version of a subject.
    Schema(Name, i32),
    /// Soft-deletes the earlier records of a subject, up to a version.
    DeleteSubject(Name),
    /// Removes the earlier, soft-deleted versions of a subject or scope.
    ClearSubject(Name),
    Config(Name),
    Mode(Name),
    Context(Name),
    /// Holds the counters. Other registries ignore its value.
    Noop,
    /// Holds the GUID that a permanently deleted id of a context had. It is a NOOP record with a subject.
    DeletedId(Name, i32),
}

#[derive(Deserialize)]
struct KeyMembers {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<String>,
    seq: Option<i64>,
}

impl Key {
    /// Parses a key. Redpanda's keys also have the offset at which their writer expected them.
    pub(crate) fn parse(bytes: &[u8]) -> Result<(Self, Option<i64>), String> {
        let members: KeyMembers =
            serde_json::from_slice(bytes).map_err(|error| format!("its key is malformed: {error}"))?;
        let subject = names::qualify(DEFAULT_CONTEXT, members.subject.as_deref().unwrap_or_default());
        let key = match members.keytype.as_str() {
            "SCHEMA" => match members.version {
                Some(version @ 1..) if !subject.is_empty() => Self::Schema(subject, version),
                _ => return Err("its key lacks a subject or a positive version".to_owned()),
            },
            "DELETE_SUBJECT" => Self::DeleteSubject(subject),
            "CLEAR_SUBJECT" => Self::ClearSubject(subject),
            "CONFIG" => Self::Config(subject),
            "MODE" => Self::Mode(subject),
            "CONTEXT" => Self::Context(members.context.ok_or("its key lacks a context")?.into()),
            "NOOP" => {
                let (context, name) = names::split(&subject);
                let id = name.strip_prefix(DELETED_ID_PREFIX).and_then(|digits| digits.parse().ok());
                id.map_or(Self::Noop, |id| Self::DeletedId(context.into(), id))
            }
            other => return Err(format!("its key has the unknown type '{}'", excerpt(other))),
        };
        Ok((key, members.seq))
    }

    /// The bytes that Confluent writes. Compaction treats any other spelling as another key.
    pub(crate) fn encode(&self) -> String {
        let subject = |name: &str| {
            if name.is_empty() { String::new() } else { format!(r#""subject":{},"#, quote_as_java(name)) }
        };
        let (keytype, members, magic) = match self {
            Self::Schema(name, version) => ("SCHEMA", format!(r#"{}"version":{version},"#, subject(name)), 1),
            Self::DeleteSubject(name) => ("DELETE_SUBJECT", subject(name), 0),
            Self::ClearSubject(name) => ("CLEAR_SUBJECT", subject(name), 0),
            Self::Config(name) => ("CONFIG", subject(name), 0),
            Self::Mode(name) => ("MODE", subject(name), 0),
            Self::Context(name) => {
                ("CONTEXT", format!(r#""tenant":"default","context":{},"#, quote_as_java(name)), 0)
            }
            Self::Noop => ("NOOP", String::new(), 0),
            Self::DeletedId(context, id) => {
                ("NOOP", subject(&names::qualify(context, &format!("{DELETED_ID_PREFIX}{id}"))), 0)
            }
        };
        format!(r#"{{"keytype":"{keytype}",{members}"magic":{magic}}}"#)
    }
}

/// A JSON string as Jackson writes it, which escapes surrogate pairs.
fn quote_as_java(text: &str) -> String {
    let quoted = quote(text);
    if quoted.is_ascii() {
        return quoted;
    }
    quoted.chars().fold(String::new(), |mut output, character| {
        match character.encode_utf16(&mut [0; 2]) {
            [high, low] => write!(output, "\\u{high:04X}\\u{low:04X}").unwrap_or_default(),
            _ => output.push(character),
        }
        output
    })
}

/// Compact JSON. The registry's types have only texts as names, so they always serialize.
pub(crate) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// The value of a SCHEMA record. Its subject and version are taken from the key.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SchemaValue<'a> {
    #[serde(skip_deserializing)]
    subject: &'a str,
    #[serde(skip_deserializing)]
    version: i32,
    pub(crate) id: i32,
    schema_type: Option<Cow<'a, str>>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "<[_]>::is_empty")]
    references: Cow<'a, [Reference]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Cow<'a, Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Cow<'a, RuleSet>>,
    schema: Cow<'a, str>,
    #[serde(default, deserialize_with = "nullable")]
    pub(crate) deleted: bool,
    /// When the version was registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ts: Option<i64>,
}

impl<'a> SchemaValue<'a> {
    pub(crate) fn new(
        subject: &'a str,
        version: i32,
        id: i32,
        content: &'a Content,
        presence: Presence,
        ts: Option<i64>,
    ) -> Self {
        let presence = presence.including(&content.annotations);
        Self {
            subject,
            version,
            id,
            schema_type: Some(content.format.name().into()),
            references: Cow::Borrowed(&content.references),
            metadata: presence.metadata.then_some(Cow::Borrowed(&content.annotations.metadata)),
            rule_set: presence.rule_set.then_some(Cow::Borrowed(&content.annotations.rule_set)),
            schema: Cow::Borrowed(&content.text),
            deleted: false,
            ts,
        }
    }

    pub(crate) fn presence(&self) -> Presence {
        Presence { metadata: self.metadata.is_some(), rule_set: self.rule_set.is_some() }
    }

    pub(crate) fn into_content(self) -> Result<Content, String> {
        let name = self.schema_type.as_deref().filter(|name| !name.is_empty());
        let format =
            name.map_or(Some(Format::Avro), Format::from_name).ok_or("its schema type is unknown")?;
        let annotations = Annotations {
            metadata: self.metadata.unwrap_or_default().into_owned(),
            rule_set: self.rule_set.unwrap_or_default().into_owned(),
        };
        Ok(Content::new(format, self.schema.into(), self.references.into_owned(), annotations))
    }
}

pub(crate) fn deleted_id_value((guid, format): (Guid, Format)) -> Bytes {
    to_json(&json!({ "guid": guid.to_string(), "schemaType": format.name() }))
}

pub(crate) fn parse_deleted_id(value: &Value) -> Option<(Guid, Format)> {
    Some((value["guid"].as_str()?.parse().ok()?, Format::from_name(value["schemaType"].as_str()?)?))
}

pub(crate) fn delete_subject_value(subject: &str, version: i32) -> Bytes {
    to_json(&json!({ "subject": subject, "version": version }))
}

pub(crate) fn context_value(context: &str) -> Bytes {
    format!(r#"{{"tenant":"default","context":{}}}"#, quote(context)).into()
}

pub(crate) fn config_value(name: &str, members: &Map<String, Value>) -> Bytes {
    #[derive(Serialize)]
    struct Members<'a> {
        #[serde(skip_serializing_if = "str::is_empty")]
        subject: &'a str,
        #[serde(flatten)]
        members: &'a Map<String, Value>,
    }
    to_json(&Members { subject: name, members })
}

pub(crate) fn mode_value(name: &str, mode: Mode) -> Bytes {
    config_value(name, &Map::from_iter([("mode".to_owned(), mode.name().into())]))
}
