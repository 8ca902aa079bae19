//! The data of the schema pages. It is fetched on demand.
//!
//! The cluster's own registry applies the console user's ACLs. An external one sees only the node's credentials, so
//! its subjects are filtered here, by the topics that the user may describe.

mod list;
pub(crate) mod register;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::{
    Definition, External, LEVEL, Registry, RegistryError, Version, acl_topic, context_of, qualify,
};
use chronik_admin::{Operations, cluster_operations};
use chronik_client::Deadline;
use chronik_schema::SchemaId;
use serde_json::{Value, json};

use crate::collector::Collector;
use crate::query::Query;
use crate::response::ConsoleResponse;
use crate::route::SchemaPage;
use crate::schedule::Interest;

/// The timeout for all requests of one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The referring schemas that are looked up, with one request each, and the versions that are listed for a schema.
const USAGES_MAX: usize = 50;

/// A page's data, or the response that replaces it.
type Page = Result<Value, ConsoleResponse>;

/// A registry as one console user may see it.
struct Catalog {
    registry: Registry,
    /// The URLs of an external registry, without credentials.
    url: Option<String>,
    /// The topics that the user may describe.
    topics: BTreeSet<Arc<str>>,
    /// Whether only the subjects of those topics are visible.
    is_restricted: bool,
    deadline: Deadline,
}

/// Handles `schemas` and the paths below it.
pub(crate) fn handle(collector: &Arc<Collector>, page: SchemaPage, query: &Query) -> ConsoleResponse {
    match Catalog::open(collector) {
        Ok(catalog) => catalog.respond(page, query),
        Err(reason) => ConsoleResponse::error(503, &reason),
    }
}

/// Returns a function that builds the response to a failed request.
fn failed(operation: impl Into<String>) -> impl FnOnce(RegistryError) -> ConsoleResponse {
    move |error| match error {
        RegistryError::Missing => ConsoleResponse::json(&json!({ "has_registry": false })),
        RegistryError::Unavailable(_) | RegistryError::Rejected { .. } | RegistryError::Invalid(_) => {
            let status = if error.is_not_found() { 404 } else { 409 };
            ConsoleResponse::failure(&error.during(operation), status)
        }
    }
}

fn denied(object: &str) -> ConsoleResponse {
    let remedy =
        "DESCRIBE on the topic that it is named after, or DESCRIBE and DESCRIBE_CONFIGS on the cluster";
    ConsoleResponse::error(403, &format!("Viewing {object} requires {remedy}."))
}

/// Adds the members of one object to another.
fn merged(mut object: Value, more: Value) -> Value {
    if let (Some(object), Value::Object(more)) = (object.as_object_mut(), more) {
        object.extend(more);
    }
    object
}

/// Describes a schema of a context. JSON stays text, which the page formats without parsing its numbers.
fn describe(definition: &Definition, context: &str) -> Value {
    let references = definition.references.iter().map(
        |it| json!({ "name": it.name, "subject": qualify(context, &it.subject), "version": it.version }),
    );
    json!({
        "format": definition.format.name(),
        "schema": definition.schema,
        "references": references.collect::<Vec<_>>(),
        "metadata": definition.metadata.as_ref().map(Value::to_string),
        "rule_set": definition.rule_set.as_ref().map(Value::to_string),
    })
}

impl Catalog {
    fn open(collector: &Arc<Collector>) -> Result<Self, String> {
        let view = collector.view(Interest::Nodes)?;
        let (client, deadline) = (collector.client()?, Deadline::after(PAGE_TIMEOUT));
        let url = collector.external_registry().map(External::urls);
        // The user of a standalone console has supplied the registry's credentials.
        let is_restricted = url.is_some()
            && collector.node().is_some()
            && !cluster_operations(&client, deadline).is_some_and(Operations::may_describe_events);
        let topics = view.snapshot.layout.topics.keys().cloned().collect();
        Ok(Self { registry: collector.registry(&client), url, topics, is_restricted, deadline })
    }

    fn respond(&self, page: SchemaPage, query: &Query) -> ConsoleResponse {
        let page = match page {
            SchemaPage::List => self.list(query),
            SchemaPage::Subject => self.subject(query),
            SchemaPage::Version => self.version(query),
            SchemaPage::Id => self.by_id(query),
        };
        match page {
            Ok(data) => ConsoleResponse::json(&merged(data, json!({ "has_registry": true }))),
            Err(response) => response,
        }
    }

    fn is_visible(&self, subject: &str) -> bool {
        !self.is_restricted || self.topics.contains(acl_topic(subject).as_str())
    }

    /// Returns the parameter `subject`, if the user may see that subject.
    fn named_subject<'a>(&self, query: &'a Query) -> Result<&'a str, ConsoleResponse> {
        match query.get("subject") {
            None => Err(ConsoleResponse::error(400, "The parameter subject is missing.")),
            Some(subject) if self.is_visible(subject) => Ok(subject),
            Some(subject) => Err(denied(&format!("subject {subject}"))),
        }
    }

    /// Returns a subject's versions, config and mode.
    fn subject(&self, query: &Query) -> Page {
        let (subject, registry, deadline) = (self.named_subject(query)?, &self.registry, self.deadline);
        let versions = registry.versions(subject, false, deadline);
        let versions = versions.map_err(failed(format!("cannot read subject {subject}")))?;
        // Not every registry has configs and modes, or lets this user read them.
        let config = |inherits| registry.config(Some(subject), inherits, deadline).ok().flatten();
        let mode = |inherits| registry.mode(Some(subject), inherits, deadline).ok().flatten();
        let (has_own_level, own_mode) = (config(false).is_some_and(|it| it.contains_key(LEVEL)), mode(false));
        let mut config = config(true).unwrap_or_default();
        let level = config.remove(LEVEL);
        Ok(json!({
            "subject": subject,
            "versions": versions,
            "topic": list::topic_of(subject).filter(|name| self.topics.contains(*name)),
            "compatibility": level,
            "has_own_compatibility": has_own_level,
            "has_own_mode": own_mode.is_some(),
            "mode": own_mode.or_else(|| mode(true)),
            "config": (!config.is_empty()).then(|| Value::Object(config).to_string()),
        }))
    }

    /// Returns a version, and the versions that refer to it.
    fn version(&self, query: &Query) -> Page {
        let subject = self.named_subject(query)?;
        let version = query.number("version").map_err(|reason| ConsoleResponse::error(400, &reason))?;
        let version = version.unwrap_or(Version::Latest);
        let unreadable = || failed(format!("cannot read {}", version.describe(subject)));
        let found = self.registry.version(subject, version, self.deadline).map_err(unreadable())?;
        let ids = self.registry.referenced_by(subject, Version::Number(found.version), self.deadline);
        let ids = or_empty(ids).map_err(unreadable())?;
        let mut referrers = Vec::new();
        for id in ids.iter().take(USAGES_MAX) {
            referrers.extend(self.usages(*id, context_of(subject)).map_err(unreadable())?);
        }
        let has_more = ids.len().max(referrers.len()) > USAGES_MAX;
        referrers.truncate(USAGES_MAX);
        let more = json!({
            "subject": subject,
            "version": found.version,
            "id": found.id,
            "guid": found.guid,
            "is_deleted": found.deleted,
            "referenced_by": referrers,
            "has_more_referrers": has_more,
        });
        Ok(merged(describe(&found.definition, context_of(subject)), more))
    }

    /// Returns the schema with an id or GUID, and its versions. `subject` selects the context.
    fn by_id(&self, query: &Query) -> Page {
        let (text, subject) = (query.get("id").unwrap_or_default(), query.get("subject").unwrap_or_default());
        let id = text.parse().map(SchemaId::Id).or_else(|_| text.parse().map(SchemaId::Guid));
        let id = id.map_err(|()| ConsoleResponse::error(400, &format!("Invalid schema id '{text}'.")))?;
        let unreadable = || failed(format!("cannot read schema {id}"));
        let (definition, context) = self.registry.schema(id, subject, self.deadline).map_err(unreadable())?;
        let number = match id {
            SchemaId::Id(number) => Some(number),
            SchemaId::Guid(_) => self
                .registry
                .lookup(subject, &definition, false, self.deadline)
                .ok()
                .flatten()
                .map(|it| it.id),
        };
        let versions = number.map(|number| self.usages(number, &context)).transpose().map_err(unreadable())?;
        let mut versions = versions.unwrap_or_default();
        if self.is_restricted && versions.is_empty() {
            return Err(denied(&format!("the subject of schema {id}")));
        }
        let has_more = versions.len() > USAGES_MAX;
        versions.truncate(USAGES_MAX);
        Ok(merged(
            describe(&definition, &context),
            json!({ "versions": versions, "has_more_versions": has_more }),
        ))
    }

    /// Returns the visible versions that have a schema.
    fn usages(&self, id: i32, context: &str) -> Result<Vec<Value>, RegistryError> {
        let usages = or_empty(self.registry.usages(id, &qualify(context, ""), self.deadline))?.into_iter();
        let visible = usages.filter(|(subject, _)| self.is_visible(subject));
        Ok(visible.map(|(subject, version)| json!({ "subject": subject, "version": version })).collect())
    }
}

/// Treats a list that is denied, or that the registry does not have, as empty.
fn or_empty<T>(list: Result<Vec<T>, RegistryError>) -> Result<Vec<T>, RegistryError> {
    match list {
        Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(Vec::new()),
        list => list,
    }
}
