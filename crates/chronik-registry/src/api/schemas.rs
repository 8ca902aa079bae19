//! Reads schemas by id or GUID.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_schema::SchemaId;
use serde_json::json;

use super::{Call, list, ok};
use crate::error::Error;
use crate::names::{self, ALL_CONTEXTS};
use crate::route::Route;
use crate::state::{Filter, Version};
use crate::{Action, Response};

/// The schema that a request names.
struct Located<'a> {
    id: SchemaId,
    /// A version that holds it: that of the parameter `subject`, if possible.
    version: &'a Arc<Version>,
    /// Whether a newer state could find the id under the parameter `subject` in another context.
    is_ambiguous: bool,
}

impl<'a> Call<'a> {
    /// Finds an id in the context of the parameter `subject`. If that gives none, a context in which this subject has
    /// the id takes precedence over the default context.
    fn locate(&self, id: SchemaId) -> Option<Located<'a>> {
        let (state, found) = (self.state, |version| Located { id, version, is_ambiguous: false });
        let number = match id {
            SchemaId::Id(number) => number,
            SchemaId::Guid(guid) => {
                let in_context = state.find(names::context_of(&self.query.qualify("")), id);
                return in_context.or_else(|| state.guid_holders(guid).next()).map(found);
            }
        };
        let parameter = self.query.get("subject").unwrap_or_default();
        let in_any_context = parameter.strip_prefix(ALL_CONTEXTS);
        let name = self.query.qualify(in_any_context.unwrap_or(parameter));
        let subject = state.alias(&name).unwrap_or(name);
        if let Some(version) = state.holders_in(&subject, number).next() {
            return Some(found(version));
        }
        let has_context =
            self.query.context.is_some() || names::is_qualified(parameter) || names::is_qualified(&subject);
        if has_context || parameter.is_empty() {
            return state.find(names::context_of(&subject), id).map(found);
        }
        let (mut contexts, ambiguous) =
            (state.contexts_with(number), |version| Located { is_ambiguous: true, ..found(version) });
        if let Some(version) =
            contexts.find_map(|context| state.holders_in(&names::qualify(context, &subject), number).next())
        {
            return Some(ambiguous(version));
        }
        let context = if in_any_context.is_some() {
            state.contexts_with(number).next()?
        } else {
            names::context_of(&subject)
        };
        state.find(context, id).map(ambiguous)
    }

    fn holders(&self, located: &Located<'a>) -> Box<dyn Iterator<Item = &'a Arc<Version>> + 'a> {
        match located.id {
            SchemaId::Id(id) => {
                Box::new(self.state.holders(&located.version.context, id).take(self.scanned_max))
            }
            SchemaId::Guid(guid) => {
                let format = located.version.content.format;
                let holders = self.state.guid_holders(guid).take(self.scanned_max);
                Box::new(holders.filter(move |found| found.content.format == format))
            }
        }
    }

    /// A visible version that holds the schema.
    fn visible_holder(&self, located: &Located<'a>) -> Option<&'a Arc<Version>> {
        if self.is_visible(&located.version.subject) {
            return Some(located.version);
        }
        self.holders(located).find(|version| self.is_visible(&version.subject))
    }

    fn is_readable(&self, located: &Located<'a>) -> bool {
        self.visible_holder(located).is_some() || self.is_referenced_visibly(self.holders(located))
    }

    fn readable(&self, id: SchemaId) -> Result<Located<'a>, Error> {
        let located = self.locate(id).ok_or_else(|| Error::new(40403, format!("Schema {id} not found")))?;
        // The last check logs the denial.
        if self.is_readable(&located)
            || self.environment.permissions.authorize(Action::Read, &located.version.subject)
        {
            return Ok(located);
        }
        let remedy =
            "Grant DESCRIBE on a subject that holds it, with `chronik acl create --subject SUBJECT`.";
        Err(Error::new(40301, format!("Not authorized to read schema {id}. {remedy}")))
    }

    pub(super) fn schema(&self, id: SchemaId) -> Result<Response, Error> {
        self.schema_response(&self.readable(id)?)
    }

    /// The response to a read, if no newer state could give another schema. A node that cannot catch up assumes that
    /// a registry without contexts still has none.
    pub(super) fn schema_if_known(
        &self,
        id: SchemaId,
        may_parse: bool,
        can_catch_up: bool,
    ) -> Option<Response> {
        let is_certain = |located: &Located<'a>| {
            !located.is_ambiguous || (!can_catch_up && self.state.used_contexts().next().is_none())
        };
        let located =
            self.locate(id).filter(|located| is_certain(located) && !self.query.flag("fetchMaxId"))?;
        let is_cheap = !self.needs_printing(&located.version.content);
        ((is_cheap || may_parse) && self.is_readable(&located))
            .then(|| self.schema_response(&located).ok())?
    }

    fn schema_response(&self, located: &Located<'a>) -> Result<Response, Error> {
        let visible = self.visible_holder(located);
        let version = visible.unwrap_or(located.version);
        if matches!(self.operation.route, Route::SchemaText(_)) {
            return self.text_response(version);
        }
        // Python's client caches the response as that version, so it needs the id too.
        let mut view = self.view(version)?;
        // Clients also cache it under the GUID in the response.
        if let SchemaId::Guid(guid) = located.id {
            view.guid = guid.to_string();
        }
        view.max_id = self.query.flag("fetchMaxId").then(|| self.state.counters.max_id(&version.context));
        Ok(ok(&if visible.is_some() { view } else { view.without_version() }))
    }

    fn usages(&self, id: SchemaId, filter: Filter) -> Result<impl Iterator<Item = &'a Arc<Version>>, Error> {
        let holders = self.holders(&self.readable(id)?);
        Ok(holders.filter(move |found| {
            (filter == Filter::All || self.state.is_live(found)) && self.is_visible(&found.subject)
        }))
    }

    pub(super) fn schema_subjects(&self, id: SchemaId) -> Result<Response, Error> {
        let subjects: BTreeSet<_> =
            self.usages(id, self.query.filter())?.map(|version| &*version.subject).collect();
        Ok(list(self.query.page(subjects)))
    }

    pub(super) fn schema_versions(&self, id: SchemaId) -> Result<Response, Error> {
        let versions = self.query.page(self.usages(id, self.query.filter())?);
        Ok(list(versions.map(|version| json!({ "subject": *version.subject, "version": version.number }))))
    }

    pub(super) fn guid_ids(&self, id: SchemaId) -> Result<Response, Error> {
        let ids: BTreeSet<_> =
            self.usages(id, Filter::All)?.map(|version| (&*version.context, version.id)).collect();
        Ok(list(self.query.page(ids).map(|(context, id)| json!({ "context": context, "id": id }))))
    }
}
