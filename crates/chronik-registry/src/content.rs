//! What an id names: a text with its type, references, metadata and rule set.

use chronik_schema::{Format, Guid};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::annotations::{Annotations, Presence};
use crate::lenient;

/// The memory of a reference, a property or a rule's member, besides its text.
const PART_BYTES: usize = 64;

/// A schema's use of a version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    /// In the context of the schema that has the reference, unless it is qualified.
    pub(crate) subject: String,
    #[serde(deserialize_with = "lenient::integer")]
    pub(crate) version: i32,
}

/// A schema. All versions that hold it share one copy.
#[derive(Debug, PartialEq)]
pub(crate) struct Content {
    /// The GUID without the bytes that mark annotations. It identifies the schema, and 0.4.0 issued it.
    pub(crate) guid: Guid,
    pub(crate) format: Format,
    pub(crate) text: Box<str>,
    pub(crate) references: Vec<Reference>,
    pub(crate) annotations: Annotations,
}

impl Content {
    pub(crate) fn new(
        format: Format,
        text: Box<str>,
        references: Vec<Reference>,
        annotations: Annotations,
    ) -> Self {
        let mut content = Self { guid: Guid([0; 16]), format, text, references, annotations };
        content.guid = content.digest(Presence::default());
        content
    }

    fn digest(&self, marked: Presence) -> Guid {
        let mut digest = Md5::new();
        digest.update(self.text.as_bytes());
        for reference in &self.references {
            digest.update(&reference.name);
            digest.update(&reference.subject);
            digest.update(reference.version.to_be_bytes());
        }
        for part in self.annotations.parts(marked) {
            digest.update(part);
        }
        Guid(digest.finalize().into())
    }

    /// The GUID that Confluent's registry gives it.
    pub(crate) fn marked_guid(&self, presence: Presence) -> Guid {
        let marked = presence.including(&self.annotations);
        if marked == Presence::default() { self.guid } else { self.digest(marked) }
    }

    /// The schema as 0.4.0 stored it, if that differs: it did not indent the empty lines of Protobuf text.
    pub(crate) fn in_release_4(&self) -> Option<Self> {
        if self.format != Format::Protobuf || !self.text.contains(" \n") {
            return None;
        }
        let lines = self.text.split_inclusive('\n');
        let text: String =
            lines.map(|line| if line.trim_start_matches(' ') == "\n" { "\n" } else { line }).collect();
        Some(Self::new(self.format, text.into(), self.references.clone(), self.annotations.clone()))
    }

    /// What tells it from every other schema. A GUID does not cover the format.
    pub(crate) fn fingerprint(&self) -> (Guid, Format) {
        (self.guid, self.format)
    }

    /// The memory that it takes.
    pub(crate) fn size_bytes(&self) -> u64 {
        let references =
            self.references.iter().map(|found| 2 * (found.name.len() + found.subject.len() + 2 * PART_BYTES));
        let annotations = self.annotations.parts(Presence::default()).filter(|part| !part.is_empty());
        let annotations = annotations.map(|part| part.len() + PART_BYTES);
        (size_of::<Self>() + self.text.len() + references.chain(annotations).sum::<usize>()) as u64
    }

    /// Whether both are one schema. Karapace may store it again with other whitespace, or its members in another order.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let json = |content: &Self| serde_json::from_str::<Value>(&content.text).ok();
        self.format == other.format
            && self.references == other.references
            && self.annotations == other.annotations
            && (self.text == other.text || json(self).is_some_and(|value| Some(value) == json(other)))
    }
}
