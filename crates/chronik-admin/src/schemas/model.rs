//! The documents of the REST API. They are read with Confluent's member names, and serialize in snake case.

use std::fmt;
use std::str::FromStr;

use chronik_schema::Format;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::names::{context_of, qualify};

/// A subject's or the global config, with the REST API's member names, such as `compatibilityLevel`.
pub type RegistryConfig = Map<String, Value>;

/// The member of a config that holds the compatibility level.
pub const LEVEL: &str = "compatibilityLevel";

/// A version in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The newest that is not deleted.
    Latest,
    /// This version.
    Number(i32),
}

impl Version {
    /// Names this version of a subject in messages.
    pub fn describe(self, subject: &str) -> String {
        match self {
            Self::Latest => format!("the latest version of subject {subject}"),
            Self::Number(number) => format!("version {number} of subject {subject}"),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => number.fmt(f),
        }
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(number @ 1..) => Ok(Self::Number(number)),
            _ if matches!(text, "latest" | "-1") => Ok(Self::Latest),
            _ => Err("expected 'latest' or a version number from 1".to_owned()),
        }
    }
}

/// A schema's reference to a version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// A type in Avro, a file in Protobuf, a URL in JSON Schema.
    pub name: String,
    /// The subject. Without a context, it is in that of the referring schema.
    pub subject: String,
    /// The version.
    pub version: i32,
}

/// Everything that identifies a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The format.
    #[serde(rename = "type", alias = "schemaType", default)]
    #[serde(serialize_with = "write_format", deserialize_with = "read_format")]
    pub format: Format,
    /// The text.
    pub schema: String,
    /// The direct references.
    #[serde(default, deserialize_with = "null_as_default")]
    pub references: Vec<Reference>,
    /// The metadata of a data contract.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    /// The rules of a data contract.
    #[serde(default, alias = "ruleSet", skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
}

impl Definition {
    /// The body of a request. It has no empty members, which older registries reject.
    pub(super) fn to_request(&self) -> Map<String, Value> {
        let members = [
            ("schema", Some(json!(self.schema))),
            ("schemaType", Some(json!(self.format.name()))),
            ("references", (!self.references.is_empty()).then(|| json!(self.references))),
            ("metadata", self.metadata.clone()),
            ("ruleSet", self.rule_set.clone()),
        ];
        members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

/// A version of a subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaVersion {
    /// The subject, with its context unless that is the default.
    pub subject: String,
    /// The version.
    pub version: i32,
    /// The schema's id in the subject's context.
    pub id: i32,
    /// The schema's GUID. Older registries have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guid: Option<String>,
    /// Whether the version is soft-deleted. Older registries do not report it.
    #[serde(default, deserialize_with = "null_as_default")]
    pub deleted: bool,
    /// The schema.
    #[serde(flatten)]
    pub definition: Definition,
}

impl SchemaVersion {
    /// The qualified subjects and the versions that this version refers to.
    pub(super) fn references(&self) -> Vec<(String, i32)> {
        let context = context_of(&self.subject);
        let qualified = |subject: &str| {
            let subject = qualify(context, subject);
            subject.strip_prefix(":.:").map(ToOwned::to_owned).unwrap_or(subject)
        };
        self.definition.references.iter().map(|it| (qualified(&it.subject), it.version)).collect()
    }
}

/// The response to a registration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Registered {
    /// The schema's id.
    pub id: i32,
    /// The version. Older registries do not report it.
    pub version: Option<i32>,
    /// The accepted changes that alter the meaning of values.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The result of a compatibility check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compatibility {
    /// Whether the schema can be registered.
    pub is_compatible: bool,
    /// The incompatibilities.
    #[serde(default, deserialize_with = "null_as_default")]
    pub messages: Vec<String>,
    /// The accepted changes that alter the meaning of values.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The state of Chronik's registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryStatus {
    /// The topic that stores it.
    pub topic: String,
    /// Who writes to the topic: `missing`, `managed`, `external` or `mirror`.
    pub owner: String,
    /// Whether it accepts changes.
    pub writable: bool,
    /// What is wrong, each with its remedy.
    pub problems: Vec<String>,
    /// The number of subjects.
    pub subjects: u64,
    /// The number of schemas.
    pub schemas: u64,
    /// The number of records in the topic that were skipped.
    pub skipped_records: u64,
    /// Why it accepts no changes, with the remedy. 0.4.0 reports neither this nor the following members.
    #[serde(skip_serializing)]
    pub write_obstacle: Option<String>,
    /// Why the topic cannot be adopted, with the remedy.
    #[serde(skip_serializing)]
    pub adoption_obstacle: Option<String>,
    /// The value of `max.schemas.bytes`.
    #[serde(skip_serializing)]
    pub stored_bytes_max: Option<u64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn write_format<S: Serializer>(format: &Format, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(format.name())
}

fn read_format<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Format, D::Error> {
    let Some(name) = Option::<String>::deserialize(deserializer)? else { return Ok(Format::Avro) };
    Format::from_name(&name).ok_or_else(|| D::Error::custom(format!("unknown schema type '{name}'")))
}

fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
