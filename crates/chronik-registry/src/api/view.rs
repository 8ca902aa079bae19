//! A schema in a response.

use std::borrow::Cow;

use bytes::Bytes;
use chronik_schema::{Format, Guid, Schema, SchemaError};
use serde::Serialize;

use super::{Call, ok};
use crate::Response;
use crate::annotations::{Metadata, RuleSet};
use crate::content::{Content, Reference};
use crate::error::Error;
use crate::names;
use crate::state::Version;

/// The members of all responses with a schema. Each route leaves out some.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct View<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<i32>,
    pub(super) guid: String,
    schema_type: &'static str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    references: Cow<'a, [Reference]>,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    metadata: &'a Metadata,
    #[serde(skip_serializing_if = "RuleSet::is_empty")]
    rule_set: &'a RuleSet,
    pub(super) schema: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) aliases: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
}

impl<'a> View<'a> {
    pub(super) fn new(content: &'a Content, guid: Guid) -> Self {
        Self {
            subject: None,
            version: None,
            id: None,
            guid: guid.to_string(),
            schema_type: content.format.name(),
            references: Cow::Borrowed(&content.references),
            metadata: &content.annotations.metadata,
            rule_set: &content.annotations.rule_set,
            schema: Cow::Borrowed(&content.text),
            max_id: None,
            ts: None,
            deleted: None,
            aliases: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Leaves out what belongs to the version, rather than to its schema.
    pub(super) fn without_version(self) -> Self {
        Self { subject: None, version: None, ts: None, deleted: None, ..self }
    }
}

/// A Protobuf schema as a descriptor in base64, or an Avro schema with the types of its references.
fn other_format(schema: &Schema) -> Result<String, SchemaError> {
    schema.serialized().map_or_else(|| schema.resolved(), Ok)
}

/// Whether a schema's text may have inline tags.
fn may_have_tags(content: &Content) -> bool {
    match content.format {
        Format::Avro | Format::Json => content.text.contains("\"confluent:tags\""),
        Format::Protobuf => content.text.contains("_meta)") && content.text.contains("tags"),
    }
}

impl<'a> Call<'a> {
    /// The GUID for clients: Confluent's, if every node resolves it.
    pub(super) fn issued_guid(&self, content: &Content, marked: Guid) -> Guid {
        if self.environment.has_release_4_node { content.guid } else { marked }
    }

    /// Whether `format` asks for another text than the stored one.
    pub(super) fn needs_printing(&self, content: &Content) -> bool {
        match content.format {
            Format::Protobuf => {
                self.query.is("format", "serialized")
                    || (self.query.is("format", "ignore_extensions") && content.text.contains("exten"))
            }
            Format::Avro => self.query.is("format", "resolved") && !content.references.is_empty(),
            Format::Json => false,
        }
    }

    /// A schema in the format that the request asks for, or else in its other format.
    pub(super) fn print(&self, schema: &Schema) -> Result<String, SchemaError> {
        if self.query.is("format", "ignore_extensions") {
            schema.without_extensions()
        } else {
            other_format(schema)
        }
    }

    /// Like [`Self::print`], for a stored schema.
    pub(super) fn printed(&self, version: &Version) -> Result<String, Error> {
        let schema = self.environment.cache.of(self.state, version);
        schema.and_then(|schema| self.print(&schema)).map_err(|cause| {
            Error::invalid_schema(format!(
                "the schema with id {} cannot have this format: {cause}",
                version.id
            ))
        })
    }

    fn text(&self, version: &'a Version) -> Result<Cow<'a, str>, Error> {
        if self.needs_printing(&version.content) {
            self.printed(version).map(Cow::Owned)
        } else {
            Ok(Cow::Borrowed(&version.content.text))
        }
    }

    /// A version with all its members, as the parameters ask.
    pub(super) fn view(&self, version: &'a Version) -> Result<View<'a>, Error> {
        if self.query.all("findTags").any(|tag| !tag.is_empty()) && may_have_tags(&version.content) {
            let message = "The parameter findTags is not supported. Leave it out, and read the tags in the schema's text.";
            return Err(Error::new(422, message));
        }
        let mut view = View {
            subject: Some(&version.subject),
            version: Some(version.number),
            id: Some(version.id),
            schema: self.text(version)?,
            ts: version.timestamp_ms,
            deleted: Some(!self.state.is_live(version)),
            ..View::new(&version.content, self.issued_guid(&version.content, version.guid))
        };
        if self.query.is("referenceFormat", "qualified") || self.query.is("reference_format", "qualified") {
            for reference in view.references.to_mut() {
                reference.subject = names::qualify(&version.context, &reference.subject).to_string();
            }
        }
        Ok(view)
    }

    pub(super) fn version_response(&self, version: &'a Version) -> Result<Response, Error> {
        Ok(ok(&self.view(version)?))
    }

    pub(super) fn text_response(&self, version: &'a Version) -> Result<Response, Error> {
        Ok(Response { status: 200, body: Bytes::from(self.text(version)?.into_owned()) })
    }
}
