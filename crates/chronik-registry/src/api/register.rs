//! Registers and imports schemas.

use std::sync::Arc;

use chronik_schema::Guid;

use super::candidate::{Candidate, TOO_LARGE_REMEDY};
use super::view::View;
use super::{Call, ok};
use crate::annotations::{Annotations, Presence};
use crate::batch::Batch;
use crate::config::Mode;
use crate::content::Content;
use crate::error::Error;
use crate::names::{self, Name};
use crate::record::{self, Key, SchemaValue, to_json};
use crate::state::{Filter, Version};
use crate::{Action, DEFAULT_CONTEXT, Outcome};

/// A version that is about to be stored.
struct NewVersion {
    number: i32,
    id: i32,
    content: Arc<Content>,
    presence: Presence,
    warnings: Vec<String>,
}

impl<'a> Call<'a> {
    pub(super) fn register(&'a self, name: &Name) -> Result<Outcome, Error> {
        let candidate = Candidate::new(self, self.enter(Action::Register, name)?)?;
        if let Some(version) = self.registered(&candidate) {
            let mut view = self.view(version)?.without_version();
            view.version = Some(version.number);
            if candidate.is_serialized() {
                view.schema = self.printed(version)?.into();
            }
            return Ok(Outcome::Respond(ok(&view)));
        }
        let subject = &candidate.subject;
        // An import keeps what another registry has accepted: names, rules and texts.
        if candidate.requested_id().is_none() || names::is_scope(subject) {
            self.check_name(subject, names::check_subject)?;
            candidate.check_rules()?;
        }
        self.require_writable(subject)?;
        match (candidate.requested_id(), self.state.mode(subject) == Mode::Import) {
            (None, false) => {
                candidate.check_new_references(Filter::Live)?;
                let warning = candidate.check_valid()?;
                let batch = Batch::begin(self.environment)?;
                let mut version = self.evolve(&candidate, &batch)?;
                version.warnings.extend(warning);
                self.store(&candidate, batch, version, "Registered")
            }
            (Some(id), true) => {
                self.require_cluster("import schemas")?;
                candidate.check_new_references(Filter::All)?;
                let batch = Batch::begin(self.environment)?;
                self.store(&candidate, batch, self.import(&candidate, id)?, "Imported")
            }
            (Some(_), false) => Err(Error::not_permitted(format!(
                "Subject {subject} is not in import mode. Leave out the id, or set the mode IMPORT with PUT /mode."
            ))),
            (None, true) => Err(Error::not_permitted(format!(
                "Subject {subject} is not in read-write mode. Give the id to import, or set the mode READWRITE with PUT /mode."
            ))),
        }
    }

    /// The live version that already is what the request asks for.
    pub(super) fn registered(&self, candidate: &Candidate<'a>) -> Option<&'a Arc<Version>> {
        let latest = self.state.version(&candidate.subject, -1, Filter::Live).map(|found| found.number);
        let number = if candidate.body.version == Some(-1) { latest } else { candidate.requested_number() };
        let id = candidate.requested_id();
        let find = |annotations: &Annotations| {
            candidate.find_in_subject(Filter::Live, annotations, candidate.is_serialized(), |version| {
                id.is_none_or(|id| id == version.id) && number.is_none_or(|number| number == version.number)
            })
        };
        let own = candidate.own_annotations();
        if id.is_some() {
            return find(&own);
        }
        let (configured, inherited) =
            (self.state.config(&candidate.subject).annotate(&own), candidate.new_annotations());
        match find(&configured) {
            None if inherited != configured => find(&inherited),
            found => found,
        }
    }

    fn next_number(&self, subject: &str) -> Result<i32, Error> {
        let highest = self.state.version(subject, -1, Filter::All).map_or(0, |version| version.number);
        highest.checked_add(1).ok_or_else(|| {
            Error::not_permitted(format!(
                "Subject {subject} has the highest possible version. Use another subject."
            ))
        })
    }

    /// The next version of a subject, if it is compatible.
    fn evolve(&self, candidate: &Candidate<'a>, batch: &Batch<'_>) -> Result<NewVersion, Error> {
        let subject = &candidate.subject;
        let number = self.next_number(subject)?;
        if candidate.requested_number().is_some_and(|requested| requested != number) {
            let message =
                format!("Version is not one more than previous version. Leave it out, or use {number}.");
            return Err(Error::new(Error::INVALID_SCHEMA, message));
        }
        let mut annotations = candidate.new_annotations();
        if annotations.metadata.has_version() || candidate.body.version.is_some_and(|number| number != 0) {
            annotations.metadata.set_version(number);
        }
        let mut verdict = self.compare(candidate, &annotations, self.live_versions(subject))?;
        if let Some(first) = verdict.messages.first().filter(|_| self.query.flag("force")) {
            // Such a caller could also set the level NONE.
            self.require(Action::Configure, subject)?;
            verdict.warnings.push(format!("The schema is accepted only because force is true: {first}"));
        } else if !verdict.messages.is_empty() {
            let start = "Schema being registered is incompatible with an earlier schema for subject";
            return Err(Error::new(
                409,
                format!("{start} \"{subject}\", details: [{}]", verdict.messages.join(" ")),
            ));
        }

        let deleted =
            candidate.find_in_subject(Filter::Deleted, &annotations, candidate.is_serialized(), |found| {
                found.content.annotations == annotations
            });
        let (id, content, presence) = if let Some(holder) = deleted.or_else(|| candidate.holder(&annotations))
        {
            (holder.id, holder.content.clone(), holder.presence)
        } else {
            let context = candidate.context();
            let exhausted = || {
                Error::not_permitted(format!("The context '{context}' has no ids left. Use another context."))
            };
            (
                batch.counters().next_id(context).ok_or_else(exhausted)?,
                candidate.content(&annotations)?.into(),
                candidate.own_presence(),
            )
        };
        Ok(NewVersion { number, id, content, presence, warnings: verdict.warnings })
    }

    /// The schema to store under an imported id. If the id has or had one, it must be the same.
    fn imported_content(
        &self,
        candidate: &Candidate<'a>,
        annotations: &Annotations,
        id: i32,
    ) -> Result<(Arc<Content>, Presence), Error> {
        let taken = |cause: &str| {
            Error::not_permitted(format!(
                "Overwrite new schema with id {id} is not permitted. {cause}; import into an unused context instead."
            ))
        };
        if let Some(holder) = self.state.holders(candidate.context(), id).next() {
            let holder = candidate.find([holder], annotations, candidate.is_serialized());
            let holder = holder.ok_or_else(|| taken("The id names another schema"))?;
            return Ok((holder.content.clone(), holder.presence));
        }
        let (as_sent, mut contents) =
            (candidate.content_as_sent(annotations), candidate.printed_contents(annotations));
        // Records may name the schema by the GUID of its old text. That also tells of empty annotations, which
        // responses leave out.
        let guid = candidate.body.guid.as_ref().and_then(|guid| guid.parse::<Guid>().ok());
        let marked =
            guid.and_then(|guid| Presence::ALL.into_iter().find(|it| as_sent.marked_guid(*it) == guid));
        let keeps_text = marked.is_some() || guid == Some(as_sent.guid);
        contents.insert(if keeps_text { 0 } else { contents.len() }, as_sent);
        let deleted = self.state.deleted_id(candidate.context(), id);
        let content =
            contents.into_iter().find(|content| deleted.is_none_or(|it| it == content.fingerprint()));
        let cause =
            "The id named another schema, which was deleted permanently, and records may still use it";
        Ok((content.ok_or_else(|| taken(cause))?.into(), marked.unwrap_or_else(|| candidate.own_presence())))
    }

    /// The version that an import asks for, unless that would change what an id or a live version means.
    fn import(&self, candidate: &Candidate<'a>, id: i32) -> Result<NewVersion, Error> {
        let (subject, annotations) = (&candidate.subject, candidate.own_annotations());
        let (content, presence) = self.imported_content(candidate, &annotations, id)?;
        let requested = candidate.requested_number();
        let is_rival = |found: &Version| requested.is_none_or(|number| number == found.number);
        if let Some(rival) = candidate.find_in_subject(Filter::Live, &annotations, false, is_rival) {
            let remedy = "Import it as another version, or delete that version first.";
            let message =
                format!("Schema already registered with id {} instead of input id {id}. {remedy}", rival.id);
            return Err(Error::new(42207, message));
        }
        let number = requested.map_or_else(|| self.next_number(subject), Ok)?;
        if let Some(taken) = self.state.version(subject, number, Filter::All)
            && (self.state.is_live(taken) || (taken.id != id && self.state.referrers(taken).next().is_some()))
        {
            return Err(Error::not_permitted(format!(
                "Version {number} of subject '{subject}' holds the schema with id {}. Import another version, or delete \
                 this one permanently first.",
                taken.id
            )));
        }
        let warnings = match candidate.parsed() {
            Err(Error::Refused { message, .. }) => {
                vec![format!(
                    "It is stored as text, and Chronik cannot decode or validate its records. {message}"
                )]
            }
            Ok(_) | Err(Error::NeedsWriter) => Vec::new(),
        };
        Ok(NewVersion { number, id, content, presence, warnings })
    }

    fn store(
        &self,
        candidate: &Candidate<'a>,
        mut batch: Batch<'_>,
        new: NewVersion,
        verb: &str,
    ) -> Result<Outcome, Error> {
        let (subject, content, number, id) = (&candidate.subject, &new.content, new.number, new.id);
        let marked_guid = content.marked_guid(new.presence);
        for guid in [marked_guid, content.guid] {
            if self.state.content(guid, content.format).is_some_and(|stored| stored != content) {
                return Err(Error::invalid_schema(format!(
                    "another schema has the GUID {guid}; change a name or a doc"
                )));
            }
        }
        let context_name = candidate.context();
        if context_name != DEFAULT_CONTEXT && !self.state.declared_contexts().contains(context_name) {
            batch.put(Key::Context(context_name.into()), record::context_value(context_name));
        }
        let value =
            SchemaValue::new(subject, number, id, content, new.presence, Some(self.environment.now_ms));
        batch.put(Key::Schema(subject.clone(), number), to_json(&value));
        if let Some(overwritten) = self.state.version(subject, number, Filter::All).filter(|old| old.id != id)
        {
            batch.retire_ids(&[overwritten]);
        }
        // As in Confluent's registry, the new version replaces a soft-deleted one with its id.
        for old in self.state.holders_in(subject, id) {
            if old.number < number && !self.state.is_live(old) && self.state.referrers(old).next().is_none() {
                batch.remove(old.key());
            }
        }
        batch.check_size("Schema", TOO_LARGE_REMEDY)?;

        let mut view = View::new(content, self.issued_guid(content, marked_guid));
        (view.id, view.version, view.warnings) = (Some(id), Some(number), new.warnings);
        // Clients cache the schema in the response, so one that sent a descriptor must get a descriptor.
        if candidate.is_serialized() || self.needs_printing(content) {
            view.schema = self.print(&candidate.parsed()?.schema).map_err(Error::invalid_schema)?.into();
        }
        let summary = format!("{verb} version {number} of {} with id {id}", names::describe(subject));
        Ok(batch.finish(ok(&view), summary))
    }
}
