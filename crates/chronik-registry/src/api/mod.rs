//! Executes the operations of the REST API.

mod access;
mod candidate;
mod compatibility;
mod delete;
mod register;
mod schemas;
mod settings;
mod subjects;
mod view;

use chronik_schema::Format;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::error::Error;
use crate::names;
use crate::record::to_json;
use crate::route::{Query, Route};
use crate::state::State;
use crate::{Environment, Operation, Outcome, Response};

/// The versions that a response on the caller's thread searches for one that the caller may read.
const SCANNED_AT_ONCE_MAX: usize = 256;

/// An operation with its inputs.
struct Call<'a> {
    operation: &'a Operation,
    query: &'a Query,
    environment: &'a Environment<'a>,
    state: &'a State,
    /// The versions that a search for a readable one visits.
    scanned_max: usize,
}

fn ok(body: &impl Serialize) -> Response {
    Response { status: 200, body: to_json(body) }
}

fn list<T: Serialize>(items: impl Iterator<Item = T>) -> Response {
    ok(&items.collect::<Vec<_>>())
}

impl Operation {
    /// Responds from a state that may be outdated, if that is correct and cheap: to a constant route, or with a schema
    /// that is found by its id or GUID. It parses no schema.
    pub fn respond_at_once(&self, environment: &Environment<'_>) -> Option<Response> {
        Call { scanned_max: SCANNED_AT_ONCE_MAX, ..Call::new(self, environment) }.respond_locally(false, true)
    }

    /// Like [`Self::respond_at_once`], but it may parse a schema to print it as `format` asks. Unless
    /// `can_catch_up`, it also serves an id that the parameter `subject` does not have, if there are no contexts.
    pub fn respond_locally(&self, environment: &Environment<'_>, can_catch_up: bool) -> Option<Response> {
        Call::new(self, environment).respond_locally(true, can_catch_up)
    }

    /// Runs the operation on a current state. It may parse and compare schemas, within their limits.
    pub fn execute(&self, environment: &Environment<'_>) -> Outcome {
        let outcome = Call::new(self, environment).execute();
        debug_assert!(
            !matches!(outcome, Ok(Outcome::Write { .. })) || self.changed_resource().is_some(),
            "AUDIT-1: {} writes, but has no audit event",
            self.route()
        );
        outcome.unwrap_or_else(|error| error.response().map_or(Outcome::NeedsWriter, Outcome::Respond))
    }
}

impl<'a> Call<'a> {
    fn new(operation: &'a Operation, environment: &'a Environment<'a>) -> Self {
        Self {
            operation,
            query: &operation.query,
            environment,
            state: environment.state,
            scanned_max: usize::MAX,
        }
    }

    fn respond_locally(&self, may_parse: bool, can_catch_up: bool) -> Option<Response> {
        let route = &self.operation.route;
        if let Route::Schema(id) | Route::SchemaText(id) = route {
            return self.schema_if_known(*id, may_parse, can_catch_up);
        }
        let is_constant = matches!(
            route,
            Route::Root | Route::ClusterId | Route::ServerVersion | Route::Types | Route::Associations
        );
        if let Ok(Outcome::Respond(response)) = is_constant.then(|| self.execute())? {
            Some(response)
        } else {
            None
        }
    }

    fn execute(&self) -> Result<Outcome, Error> {
        Ok(Outcome::Respond(match &self.operation.route {
            Route::Root => ok(&json!({})),
            Route::ClusterId => {
                let id = self.environment.cluster_id;
                let clusters = json!({ "kafka-cluster": id, "schema-registry-cluster": "schema-registry" });
                ok(&json!({ "id": id, "scope": { "path": [], "clusters": clusters } }))
            }
            Route::ServerVersion => {
                ok(&json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "chronik" }))
            }
            Route::Types => ok(&Format::ALL.map(Format::name)),
            Route::Associations => ok(&json!([])),
            Route::Contexts => self.contexts(),
            Route::Subjects => self.subjects(),
            Route::Lookup(name) => self.lookup(name)?,
            Route::Versions(name) => self.versions(name)?,
            Route::Version(name, number) => self.version_response(self.readable_version(name, *number)?)?,
            Route::VersionText(name, number) => self.text_response(self.readable_version(name, *number)?)?,
            Route::ReferencedBy(name, number) => self.referenced_by(name, *number)?,
            Route::Metadata(name) => self.latest_with_metadata(name)?,
            Route::Schemas => self.schemas()?,
            Route::Schema(id) | Route::SchemaText(id) => self.schema(*id)?,
            Route::SchemaSubjects(id) => self.schema_subjects(*id)?,
            Route::SchemaVersions(id) => self.schema_versions(*id)?,
            Route::GuidIds(id) => self.guid_ids(*id)?,
            Route::Compatibility(name, number) => self.test_compatibility(name, *number)?,
            Route::Config(name) => self.config(name)?,
            Route::Mode(name) => self.mode(name)?,
            Route::Register(name) => return self.register(name),
            Route::DeleteContext(context) => return self.delete_context(context),
            Route::DeleteSubject(name) => return self.delete_subject(name),
            Route::DeleteVersion(name, number) => return self.delete_version(name, *number),
            Route::SetConfig(name) => return self.set_config(name),
            Route::DeleteConfig(name) => return self.delete_config(name),
            Route::SetMode(name) => return self.set_mode(name),
            Route::DeleteMode(name) => return self.delete_mode(name),
        }))
    }

    /// Parses the body, which is a JSON object. `code` is the error if a member has the wrong type.
    fn body<T: DeserializeOwned>(&self, code: u32) -> Result<T, Error> {
        let body = &self.operation.body;
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
        if matches!(body, b"" | b"null") {
            return Err(Error::new(422, "The request has no body. Send a JSON object."));
        }
        if !body.starts_with(b"{") {
            return Err(Error::new(400, "The request's body is not a JSON object. Send one."));
        }
        serde_json::from_slice(body).map_err(|error| {
            let cause = crate::error::excerpt(&error.to_string());
            if error.is_data() {
                Error::new(code, format!("A member of the request is invalid: {cause}"))
            } else {
                Error::new(400, format!("The request's body is not valid JSON: {cause}"))
            }
        })
    }

    /// Checks a name, unless it is in use. Another registry may have accepted it.
    fn check_name(&self, name: &str, check: fn(&str) -> Result<(), Error>) -> Result<(), Error> {
        let state = self.state;
        let is_used = state.subject(name).is_some()
            || (!names::is_scope(name)
                && (state.own_config(name).is_some() || state.own_mode(name).is_some()));
        if is_used { Ok(()) } else { check(name) }
    }

    /// Refuses to change a subject or scope that is in a read-only mode.
    fn require_writable(&self, name: &str) -> Result<(), Error> {
        if self.state.mode(name).is_read_only() { Err(Error::read_only_mode(name)) } else { Ok(()) }
    }
}
