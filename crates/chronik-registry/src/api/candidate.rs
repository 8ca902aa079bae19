//! The schema in a request, and how it is found among the stored ones.

use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use chronik_schema::limits::REFERENCES_MAX;
use chronik_schema::{Format, Schema, SchemaError, Strictness};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Call;
use crate::annotations::{Annotations, Metadata, Presence, RuleSet};
use crate::content::{Content, Reference};
use crate::error::{Error, excerpt};
use crate::lenient::{nullable, optional_integer};
use crate::names::{self, Name};
use crate::references::{self, Closure};
use crate::state::{Filter, Version};
use crate::{Action, Response, TEXT_BYTES_MAX};

pub(super) const TOO_LARGE_REMEDY: &str = "Move some of its types into other subjects, and reference them.";
/// The newest versions of a subject that are compared with a request. Older ones are found only by their stored text.
const COMPARED_VERSIONS_MAX: usize = 1_000;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Body {
    #[serde(deserialize_with = "nullable")]
    schema: String,
    #[serde(deserialize_with = "nullable")]
    schema_type: String,
    #[serde(deserialize_with = "nullable")]
    references: Vec<Reference>,
    metadata: Option<Metadata>,
    rule_set: Option<RuleSet>,
    #[serde(deserialize_with = "optional_integer")]
    pub(super) id: Option<i32>,
    #[serde(deserialize_with = "optional_integer")]
    pub(super) version: Option<i32>,
    pub(super) guid: Option<String>,
    #[serde(deserialize_with = "nullable")]
    schema_tags_to_add: Vec<IgnoredAny>,
    #[serde(deserialize_with = "nullable")]
    schema_tags_to_remove: Vec<IgnoredAny>,
}

pub(super) struct Parsed {
    pub(super) schema: Schema,
    /// The text to store.
    pub(super) text: String,
    /// Why it is not valid as a new schema, though a registry may have stored it.
    flaw: Option<SchemaError>,
}

/// A schema that is looked up, checked or registered under a subject. It is parsed only if needed.
pub(super) struct Candidate<'a> {
    call: &'a Call<'a>,
    pub(super) subject: Name,
    pub(super) body: Body,
    pub(super) format: Format,
    pub(super) normalizes: bool,
    parsed: OnceCell<Result<Parsed, Error>>,
}

/// Which texts of two schemas are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Canonical,
    Normalized,
    Resolved,
    ResolvedNormalized,
}

impl Form {
    fn print(self, schema: &Schema) -> String {
        match self {
            Self::Canonical => schema.canonical(),
            Self::Normalized => schema.normalized(),
            // A text that nests too deeply equals no request.
            Self::Resolved => schema.resolved().unwrap_or_default(),
            Self::ResolvedNormalized => schema.resolved_normalized(),
        }
    }
}

fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

fn sorted(references: &[Reference]) -> Vec<Reference> {
    let mut references = references.to_vec();
    references.sort();
    references.dedup();
    references
}

impl<'a> Candidate<'a> {
    pub(super) fn new(call: &'a Call<'a>, subject: Name) -> Result<Self, Error> {
        let mut body: Body = call.body(Error::INVALID_SCHEMA)?;
        if !body.schema_tags_to_add.is_empty() || !body.schema_tags_to_remove.is_empty() {
            return Err(Error::invalid_schema(
                "schemaTagsToAdd and schemaTagsToRemove are not supported; edit the tags in the schema or its metadata",
            ));
        }
        if body.schema.trim().is_empty() {
            // A request may change only the metadata or the rules of the latest version.
            let latest = call.state.version(&subject, -1, Filter::Live);
            let latest = latest.filter(|_| body.metadata.is_some() || body.rule_set.is_some());
            let empty = || {
                Error::new(Error::INVALID_SCHEMA, "Empty schema. Put its text into the member \"schema\".")
            };
            let content = &latest.ok_or_else(empty)?.content;
            body.schema = content.text.to_string();
            content.format.name().clone_into(&mut body.schema_type);
            body.references.clone_from(&content.references);
        }
        let format = if body.schema_type.is_empty() {
            Some(Format::Avro)
        } else {
            Format::from_name(&body.schema_type)
        };
        let format = format.ok_or_else(|| {
            let name = excerpt(&body.schema_type);
            Error::new(
                Error::INVALID_SCHEMA,
                format!("Invalid schema type {name}. Use AVRO, JSON or PROTOBUF."),
            )
        })?;
        let normalizes = call.query.flag("normalize") || call.state.config(&subject).normalizes();
        let mut candidate = Self { call, subject, body, format, normalizes, parsed: OnceCell::new() };
        candidate.pin_references()?;
        Ok(candidate)
    }

    pub(super) fn context(&self) -> &str {
        names::context_of(&self.subject)
    }

    /// Checks that the caller can read each reference, and replaces the version -1 with the latest.
    fn pin_references(&mut self) -> Result<(), Error> {
        let (call, context) = (self.call, names::context_of(&self.subject));
        if REFERENCES_MAX < self.body.references.len() {
            return Err(Error::invalid_schema(references::too_many()));
        }
        for reference in &mut self.body.references {
            let subject = names::qualify(context, &reference.subject);
            let filter = if reference.version == -1 { Filter::Live } else { Filter::All };
            let target = call.state.version(&subject, reference.version, filter);
            if !call.is_visible(&subject) && !call.is_referenced_visibly(target) {
                call.require(Action::Read, &subject)?;
            }
            reference.version =
                target.ok_or_else(|| Error::invalid_schema(references::missing(reference)))?.number;
        }
        Ok(())
    }

    /// Checks that the caller may create the references, and that `filter` selects their versions.
    pub(super) fn check_new_references(&self, filter: Filter) -> Result<(), Error> {
        for reference in &self.body.references {
            let subject = names::qualify(self.context(), &reference.subject);
            self.call.require(Action::Read, &subject)?;
            if self.call.state.version(&subject, reference.version, filter).is_none() {
                return Err(Error::invalid_schema(references::missing(reference)));
            }
        }
        Ok(())
    }

    pub(super) fn check_rules(&self) -> Result<(), Error> {
        self.body.rule_set.as_ref().map_or(Ok(()), RuleSet::check)
    }

    /// Whether the request has a Protobuf descriptor, rather than source text.
    pub(super) fn is_serialized(&self) -> bool {
        self.format == Format::Protobuf && Schema::is_serialized(&self.body.schema) && self.parsed().is_ok()
    }

    pub(super) fn parsed(&self) -> Result<&Parsed, Error> {
        self.parsed.get_or_init(|| self.parse()).as_ref().map_err(Clone::clone)
    }

    fn parse(&self) -> Result<Parsed, Error> {
        let text = &self.body.schema;
        let closure = Closure::resolve(self.call.state, self.context(), self.format, &self.body.references);
        let closure = closure.map_err(Error::invalid_schema)?;
        let (schema, flaw) = match closure.parse(self.format, text, Strictness::New) {
            Ok(schema) => (schema, None),
            Err(flaw) => match closure.parse(self.format, text, Strictness::Stored) {
                Ok(schema) => (schema, Some(flaw)),
                Err(_) => return Err(Error::invalid_schema(flaw)),
            },
        };
        // Normalization drops the entry types of maps, which records count in the indexes of the messages after them.
        let keeps_indexes = |text: &String| {
            self.format != Format::Protobuf
                || closure
                    .parse(self.format, text, Strictness::Stored)
                    .is_ok_and(|it| it.has_same_indexes(&schema))
        };
        let normalized = self.normalizes.then(|| schema.normalized()).filter(keeps_indexes);
        let text = normalized.unwrap_or_else(|| schema.canonical());
        Ok(Parsed { schema, text, flaw })
    }

    /// Checks that it is valid as a new schema, and returns the warning if it is accepted although it is not. The
    /// applications of an adopted schema with an invalid name or default could otherwise not evolve or reuse it.
    pub(super) fn check_valid(&self) -> Result<Option<String>, Error> {
        let holder = || self.holder(&self.new_annotations());
        let parsed = match self.parsed() {
            Ok(parsed) => parsed,
            Err(error) => {
                let id = holder().ok_or(error)?.id;
                return Ok(Some(format!(
                    "The schema cannot be parsed, and is accepted only because it has the id {id}"
                )));
            }
        };
        if TEXT_BYTES_MAX < parsed.text.len() && holder().is_none() {
            return Err(Error::too_large("Schema", parsed.text.len(), TEXT_BYTES_MAX, TOO_LARGE_REMEDY));
        }
        let Some(flaw) = &parsed.flaw else { return Ok(None) };
        let state = self.call.state;
        let is_invalid = |version: &&Arc<Version>| {
            let Content { format, text, references, .. } = &*version.content;
            let closure = Closure::resolve(state, &version.context, *format, references);
            closure.is_ok_and(|closure| closure.parse(*format, text, Strictness::New).is_err())
        };
        let cause = if !state.config(&self.subject).validates_new_schemas() {
            "the config validateNewSchemas is false".to_owned()
        } else if let Some(holder) = holder() {
            format!("it already has the id {}", holder.id)
        } else if let Some(latest) = state.version(&self.subject, -1, Filter::Live).filter(is_invalid) {
            format!("version {} is invalid too", latest.number)
        } else {
            let remedy = "To accept it anyway, set the subject's config validateNewSchemas to false.";
            return Err(Error::invalid_schema(format!("{flaw}. {remedy}")));
        };
        Ok(Some(format!("The schema is accepted only because {cause}: {flaw}")))
    }

    /// The printed texts that a registry may have stored: the current one, and that of 0.4.0.
    pub(super) fn printed_contents(&self, annotations: &Annotations) -> Vec<Content> {
        let printed = self.content(annotations).ok();
        let earlier = printed.as_ref().and_then(Content::in_release_4);
        printed.into_iter().chain(earlier).collect()
    }

    /// A version in the context that has the text to store, or else that of the request.
    pub(super) fn holder(&self, annotations: &Annotations) -> Option<&'a Arc<Version>> {
        let as_sent = (!self.normalizes || self.parsed().is_err()).then(|| self.content_as_sent(annotations));
        self.printed_contents(annotations).into_iter().chain(as_sent).find_map(|content| {
            let found = self.call.state.find_guid(self.context(), content.guid, content.format);
            found.filter(|found| *found.content == content)
        })
    }

    /// Which annotations the request has, even empty ones.
    pub(super) fn own_presence(&self) -> Presence {
        Presence { metadata: self.body.metadata.is_some(), rule_set: self.body.rule_set.is_some() }
    }

    /// The annotations in the request.
    pub(super) fn own_annotations(&self) -> Annotations {
        Annotations {
            metadata: self.body.metadata.clone().unwrap_or_default(),
            rule_set: self.body.rule_set.clone().unwrap_or_default(),
        }
    }

    /// The annotations of a new version: those of the request or else of the latest version, merged with the config's.
    pub(super) fn new_annotations(&self) -> Annotations {
        let mut own = self.own_annotations();
        if let Some(latest) = self.call.state.version(&self.subject, -1, Filter::Live) {
            if self.body.metadata.is_none() {
                own.metadata = latest.content.annotations.metadata.clone();
            }
            if self.body.rule_set.is_none() {
                own.rule_set = latest.content.annotations.rule_set.clone();
            }
        }
        self.call.state.config(&self.subject).annotate(&own)
    }

    /// The schema with the text of the request.
    pub(super) fn content_as_sent(&self, annotations: &Annotations) -> Content {
        Content::new(
            self.format,
            self.body.schema.as_str().into(),
            self.body.references.clone(),
            annotations.clone(),
        )
    }

    /// The schema as it is stored if it is new.
    pub(super) fn content(&self, annotations: &Annotations) -> Result<Content, Error> {
        let references =
            if self.normalizes { sorted(&self.body.references) } else { self.body.references.clone() };
        Ok(Content::new(self.format, self.parsed()?.text.as_str().into(), references, annotations.clone()))
    }

    /// The newest version of the subject that holds this schema and is wanted. A live one takes precedence.
    pub(super) fn find_in_subject(
        &self,
        filter: Filter,
        annotations: &Annotations,
        is_lenient: bool,
        is_wanted: impl Fn(&Version) -> bool,
    ) -> Option<&'a Arc<Version>> {
        let state = self.call.state;
        let subject = state.subject(&self.subject)?;
        let mut versions = subject.newest_first(filter);
        let mut compared: Vec<_> = versions.by_ref().take(COMPARED_VERSIONS_MAX).collect();
        if versions.next().is_some() {
            for content in
                self.printed_contents(annotations).into_iter().chain([self.content_as_sent(annotations)])
            {
                let holders = state.guid_holders_in(&self.subject, content.fingerprint());
                compared.extend(holders.filter(|found| subject.get(found.number, filter).is_some()));
            }
            if filter == Filter::All {
                compared.sort_by_cached_key(|version| !state.is_live(version));
            }
        }
        compared.retain(|version| is_wanted(version));
        let found = self.find(compared.iter().copied(), annotations, is_lenient);
        found.or_else(|| self.find_resolved(&compared, annotations))
    }

    /// The version that the request asks for.
    pub(super) fn requested_number(&self) -> Option<i32> {
        self.body.version.filter(|number| 0 < *number)
    }

    /// The id that the request asks for.
    pub(super) fn requested_id(&self) -> Option<i32> {
        self.body.id.filter(|id| 0 <= *id)
    }

    /// The first of `versions` that is this Avro schema once it defines the types of its references. The serializers of
    /// generated classes send that form. A request with an id imports its own text.
    fn find_resolved(
        &self,
        versions: &[&'a Arc<Version>],
        annotations: &Annotations,
    ) -> Option<&'a Arc<Version>> {
        if self.format != Format::Avro || !self.body.references.is_empty() || self.requested_id().is_some() {
            return None;
        }
        let referring = versions.iter().copied().filter(|version| {
            let stored = &version.content;
            stored.format == Format::Avro
                && !stored.references.is_empty()
                && annotations.finds(&stored.annotations)
        });
        referring.clone().next()?;
        let schema = &self.parsed().ok()?.schema;
        let with_form = |form: Form, text: String| {
            let wanted = hash(&text);
            referring.clone().find(|version| self.prints_as(version, form, &text, wanted))
        };
        let found = with_form(Form::Resolved, schema.canonical());
        found.or_else(|| self.normalizes.then(|| with_form(Form::ResolvedNormalized, schema.normalized()))?)
    }

    /// The first of `versions` that holds this schema. If none does and `is_lenient`, both sides are normalized, but
    /// each message must have the same indexes in both.
    pub(super) fn find(
        &self,
        versions: impl IntoIterator<Item = &'a Arc<Version>>,
        annotations: &Annotations,
        is_lenient: bool,
    ) -> Option<&'a Arc<Version>> {
        let (references, sorted_references) = (&self.body.references, sorted(&self.body.references));
        let similar = versions.into_iter().filter(|version| {
            let stored = &version.content;
            stored.format == self.format
                && annotations.finds(&stored.annotations)
                && (stored.references == *references
                    || ((self.normalizes || is_lenient) && sorted(&stored.references) == sorted_references))
        });
        let similar: Vec<_> = similar.collect();
        let with_text = |text: &str| similar.iter().copied().find(|version| *version.content.text == *text);
        let as_sent = with_text(&self.body.schema);
        if similar.is_empty() || (as_sent.is_some() && !self.normalizes) {
            return as_sent;
        }
        let Ok(parsed) = self.parsed() else { return as_sent };
        let has_same_indexes = |version: &Version| {
            let stored = self.call.environment.cache.of(self.call.state, version);
            stored.is_ok_and(|stored| stored.has_same_indexes(&parsed.schema))
        };
        let with_form = |form: Form, text: &str| {
            let wanted = hash(text);
            similar
                .iter()
                .copied()
                .find(|version| self.prints_as(version, form, text, wanted) && has_same_indexes(version))
        };
        // Another registry, or 0.4.0, may have stored a text that is not canonical.
        let found = with_text(&parsed.text).or_else(|| with_form(Form::Canonical, &parsed.text));
        found.or_else(|| is_lenient.then(|| with_form(Form::Normalized, &parsed.schema.normalized()))?)
    }

    fn prints_as(&self, version: &Version, form: Form, text: &str, text_hash: u64) -> bool {
        let known = &version.text_hashes[form as usize];
        if known.get().is_some_and(|known| *known != text_hash) {
            return false;
        }
        let Ok(schema) = self.call.environment.cache.of(self.call.state, version) else { return false };
        let printed = form.print(&schema);
        known.get_or_init(|| hash(&printed));
        printed == text
    }
}

impl Call<'_> {
    pub(super) fn lookup(&self, name: &Name) -> Result<Response, Error> {
        let (name, filter) = (self.enter(Action::Read, name)?, self.query.filter());
        self.existing_subject(&name, filter)?;
        let candidate = Candidate::new(self, name)?;
        // A descriptor has qualified names, and the text that it was compiled from need not.
        let is_lenient = candidate.normalizes || candidate.format == Format::Protobuf;
        let own = candidate.own_annotations();
        let configured = self.state.config(&candidate.subject).annotate(&own);
        // An earlier version has inherited everything but the version property.
        let inherited = candidate.new_annotations().without_version(&own);
        let mut tried = vec![own, configured, inherited];
        tried.dedup();
        for annotations in &tried {
            if let Some(version) = candidate.find_in_subject(filter, annotations, is_lenient, |_| true) {
                return self.version_response(version);
            }
        }
        candidate.parsed()?;
        Err(Error::schema_not_found())
    }
}
