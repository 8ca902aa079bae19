//! Lists contexts and subjects, and reads their versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Call, list};
use crate::error::Error;
use crate::names::{self, ALL_CONTEXTS, Name};
use crate::record::to_json;
use crate::state::{Filter, Subject, Version};
use crate::{Action, DEFAULT_CONTEXT, RESPONSE_BYTES_MAX, Response};

/// Whether a name is in the context of a prefix, or that stands for all contexts, and starts with the rest of it.
fn has_prefix(name: &str, prefix: &str) -> bool {
    match prefix.strip_prefix(ALL_CONTEXTS) {
        Some(prefix) => names::split(name).1.starts_with(prefix),
        None => name.starts_with(prefix) && names::context_of(name) == names::context_of(prefix),
    }
}

impl<'a> Call<'a> {
    pub(super) fn contexts(&self) -> Response {
        let declared = self.state.declared_contexts().iter().map(AsRef::as_ref);
        let contexts: BTreeSet<&str> =
            declared.chain(self.state.used_contexts()).chain([DEFAULT_CONTEXT]).collect();
        let prefix = self.query.get("contextPrefix").unwrap_or_default();
        let visible = contexts.into_iter().filter(|context| {
            context.starts_with(prefix) && self.is_scope_visible(&names::qualify(context, ""))
        });
        list(self.query.page(visible))
    }

    /// The visible subjects that `subjectPrefix` selects.
    fn with_prefix(&self, default: &str) -> impl Iterator<Item = (&'a Name, &'a Subject)> {
        let prefix = self.operation.subject_prefix(default);
        let start = if prefix.starts_with(ALL_CONTEXTS) { "" } else { &*prefix };
        self.state
            .subjects_from(start)
            .filter(move |(name, _)| has_prefix(name, &prefix) && self.is_visible(name))
    }

    /// For `aliases`, the visible aliases that `subjectPrefix` selects, by the visible subject that they stand for.
    fn selected_aliases(&self) -> BTreeMap<Name, Vec<&'a str>> {
        let (prefix, mut aliases) = (self.operation.subject_prefix(""), BTreeMap::<_, Vec<_>>::new());
        if self.query.flag("aliases") {
            for (alias, subject) in self.state.aliases() {
                if has_prefix(alias, &prefix) && self.is_visible(alias) && self.is_visible(&subject) {
                    aliases.entry(subject).or_default().push(&**alias);
                }
            }
        }
        aliases
    }

    /// Whether the parameters select only subjects with an association, of which there are none.
    fn requires_association(&self) -> bool {
        ["resourceType", "associationType", "lifecycle"]
            .into_iter()
            .any(|name| self.query.get(name).is_some())
            && !self.query.all("lifecycle").any(|policy| policy.eq_ignore_ascii_case("NONE"))
    }

    pub(super) fn subjects(&self) -> Response {
        let filter = self.query.list_filter();
        let subjects = self.with_prefix(ALL_CONTEXTS).filter(|(_, subject)| subject.matches(filter));
        list(self.query.page(subjects).map(|(name, _)| &**name))
    }

    pub(super) fn schemas(&self) -> Result<Response, Error> {
        let (filter, is_latest_only) = (self.query.filter(), self.query.flag("latestOnly"));
        if self.requires_association() {
            return Ok(list(std::iter::empty::<()>()));
        }
        let aliases = self.selected_aliases();
        let targets = aliases.keys().filter_map(|name| Some((name, self.state.subject(name)?)));
        let mut subjects: BTreeMap<&Name, &'a Subject> = targets.collect();
        for (name, subject) in self.with_prefix("") {
            subjects.insert(name, subject);
        }
        let versions = subjects.into_values().flat_map(|subject| {
            if is_latest_only { Vec::from_iter(subject.latest(filter)) } else { subject.in_order(filter) }
        });
        let rule_type = self.query.get("ruleType").filter(|name| !name.is_empty());
        let versions = versions
            .filter(|found| rule_type.is_none_or(|name| found.content.annotations.rule_set.has_type(name)));
        let mut body = vec![b'['];
        for version in self.query.page(versions) {
            if body.len() > 1 {
                body.push(b',');
            }
            let mut view = self.view(version)?;
            view.aliases = aliases.get(&version.subject).cloned().unwrap_or_default();
            body.extend_from_slice(&to_json(&view));
            if RESPONSE_BYTES_MAX < body.len() {
                let remedy = "Request it in parts, with the parameters offset and limit.";
                return Err(Error::new(
                    42209,
                    format!("The list exceeds the limit of {RESPONSE_BYTES_MAX} bytes. {remedy}"),
                ));
            }
        }
        body.push(b']');
        Ok(Response { status: 200, body: body.into() })
    }

    /// A subject that has a live version, or any version unless `filter` is [`Filter::Live`].
    pub(super) fn existing_subject(&self, name: &str, filter: Filter) -> Result<&'a Subject, Error> {
        let subject =
            self.state.subject(name).filter(|subject| filter != Filter::Live || subject.matches(filter));
        subject.ok_or_else(|| Error::subject_not_found(name))
    }

    pub(super) fn existing_version(
        &self,
        name: &str,
        number: i32,
        filter: Filter,
    ) -> Result<&'a Arc<Version>, Error> {
        self.existing_subject(name, filter)?;
        self.state.version(name, number, filter).ok_or_else(|| Error::version_not_found(number))
    }

    pub(super) fn versions(&self, name: &Name) -> Result<Response, Error> {
        // A dry run asks whether the caller may make its changes.
        for (value, action) in
            [("register", Action::Register), ("delete", Action::Delete), ("configure", Action::Configure)]
        {
            if self.query.is("authorize", value) {
                self.require(action, name)?;
            }
        }
        let filter = self.query.list_filter();
        let subject = self.existing_subject(&self.enter(Action::Read, name)?, filter)?;
        let is_signed = self.query.flag("deletedAsNegative");
        let number = |version: &Arc<Version>| {
            if is_signed && !self.state.is_live(version) {
                version.number.saturating_neg()
            } else {
                version.number
            }
        };
        Ok(list(self.query.page(subject.in_order(if is_signed { Filter::All } else { filter })).map(number)))
    }

    /// A version that the caller may read, through its subject or through one that references it.
    pub(super) fn readable_version(&self, name: &Name, number: i32) -> Result<&'a Arc<Version>, Error> {
        match self.as_reference(name, number) {
            Some(version) => Ok(version),
            None => self.existing_version(&self.enter(Action::Read, name)?, number, self.query.filter()),
        }
    }

    /// The version that a client means if it follows a reference. Clients request the subject as the reference spells
    /// it, so an unqualified one that the default context lacks may be in another context.
    fn as_reference(&self, name: &Name, number: i32) -> Option<&'a Arc<Version>> {
        if number == -1 || self.state.alias(name).is_some() {
            return None;
        }
        let referenced = |subject: &str| {
            let version = self.state.version(subject, number, self.query.filter());
            version.filter(|version| self.is_referenced_visibly([*version]))
        };
        if self.state.subject(name).is_some() {
            return if self.is_visible(name) { None } else { referenced(name) };
        }
        let has_context = self.query.context.is_some() || names::is_qualified(name);
        let mut contexts = self.state.used_contexts().take_while(|_| !has_context);
        contexts.find_map(|context| referenced(&names::qualify(context, name)))
    }

    pub(super) fn referenced_by(&self, name: &Name, number: i32) -> Result<Response, Error> {
        let subject = self.enter(Action::Read, name)?;
        let version =
            self.existing_version(&subject, number, if number == -1 { Filter::Live } else { Filter::All })?;
        let referrers = self.state.referrers(version).filter(|referrer| {
            (self.query.flag("deleted") || self.state.is_live(referrer)) && self.is_visible(&referrer.subject)
        });
        Ok(list(self.query.page(referrers.map(|referrer| referrer.id).collect::<BTreeSet<_>>())))
    }

    pub(super) fn latest_with_metadata(&self, name: &Name) -> Result<Response, Error> {
        let filter = self.query.filter();
        let subject = self.existing_subject(&self.enter(Action::Read, name)?, filter)?;
        let wanted: BTreeSet<_> = self.query.all("key").zip(self.query.all("value")).collect();
        let found = subject.in_order(filter).into_iter().rfind(|version| {
            wanted
                .iter()
                .all(|(key, value)| version.content.annotations.metadata.property(key) == Some(*value))
        });
        self.version_response(found.ok_or_else(Error::schema_not_found)?)
    }
}
