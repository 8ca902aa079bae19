//! Routes a request, and parses its parameters.

use std::borrow::Cow;

use bytes::Bytes;
use chronik_schema::SchemaId;
use percent_encoding::percent_decode_str;

use crate::error::{Error, excerpt};
use crate::names::{self, ALL_CONTEXTS, Name};
use crate::state::Filter;
use crate::{DEFAULT_CONTEXT, REQUEST_BYTES_MAX, Request, Response};

/// A request whose route and parameters are valid.
#[derive(Clone, Debug)]
pub struct Operation {
    pub(crate) route: Route,
    pub(crate) query: Query,
    pub(crate) body: Bytes,
}

/// A method and a path. A name is a qualified subject, or a scope for configs and modes. The version -1 is the latest.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    Root,
    ClusterId,
    ServerVersion,
    Types,
    Associations,
    Contexts,
    DeleteContext(Name),
    Subjects,
    Lookup(Name),
    DeleteSubject(Name),
    Versions(Name),
    Register(Name),
    Version(Name, i32),
    VersionText(Name, i32),
    ReferencedBy(Name, i32),
    DeleteVersion(Name, i32),
    Metadata(Name),
    Schemas,
    Schema(SchemaId),
    SchemaText(SchemaId),
    SchemaSubjects(SchemaId),
    SchemaVersions(SchemaId),
    GuidIds(SchemaId),
    Compatibility(Name, Option<i32>),
    Config(Name),
    SetConfig(Name),
    DeleteConfig(Name),
    Mode(Name),
    SetMode(Name),
    DeleteMode(Name),
}

/// The parameters of a request. Those that Confluent's API does not have are ignored.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    /// The context in the path, if it has one.
    pub(crate) context: Option<String>,
    pairs: Vec<(String, String)>,
    offset: usize,
    limit: usize,
}

impl Query {
    fn parse(context: Option<String>, text: &str) -> Result<Self, Error> {
        let pairs = form_urlencoded::parse(text.as_bytes()).into_owned().collect();
        let mut query = Self { context, pairs, offset: 0, limit: usize::MAX };
        query.offset = query.count("offset")?.unwrap_or(0);
        query.limit = query.count("limit")?.filter(|limit| *limit != 0).unwrap_or(usize::MAX);
        Ok(query)
    }

    /// A number. A negative one asks for the default.
    fn count(&self, name: &str) -> Result<Option<usize>, Error> {
        let Some(text) = self.get(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        let invalid =
            |_| Error::new(422, format!("The parameter {name} is '{}'. Give an integer.", excerpt(text)));
        Ok(text.parse::<i64>().map_err(invalid)?.try_into().ok())
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// Whether a parameter has a value, in any case. Python's client sends `True`.
    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.get(name).is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.is(name, "true")
    }

    /// The versions that `deleted` selects.
    pub(crate) fn filter(&self) -> Filter {
        if self.flag("deleted") { Filter::All } else { Filter::Live }
    }

    /// The subjects or versions that `deleted` and `deletedOnly` select. Python's client sends `deleted_only`.
    pub(crate) fn list_filter(&self) -> Filter {
        if self.flag("deletedOnly") || self.flag("deleted_only") { Filter::Deleted } else { self.filter() }
    }

    /// The items that `offset` and `limit` select.
    pub(crate) fn page<I: IntoIterator>(&self, items: I) -> impl Iterator<Item = I::Item> + use<I> {
        items.into_iter().skip(self.offset).take(self.limit)
    }

    /// A name, in the context of the path unless it gives its own.
    pub(crate) fn qualify(&self, name: &str) -> Name {
        names::qualify(self.context.as_deref().unwrap_or(DEFAULT_CONTEXT), name)
    }
}

fn not_found() -> Error {
    Error::new(404, "HTTP 404 Not Found")
}

fn parse_version(text: &str) -> Result<i32, Error> {
    match text.trim().parse() {
        Ok(version @ (-1 | 1..)) => Ok(version),
        _ if text.trim().eq_ignore_ascii_case("latest") => Ok(-1),
        _ => Err(Error::new(
            42202,
            format!(
                "The specified version '{}' is not a valid version id. Use a number from 1 to {}, or \"latest\".",
                excerpt(text),
                i32::MAX
            ),
        )),
    }
}

fn parse_id(kind: &str, text: &str) -> Result<SchemaId, Error> {
    if kind == "ids" {
        return text.parse().map(SchemaId::Id).map_err(|_| not_found());
    }
    text.parse()
        .map(SchemaId::Guid)
        .map_err(|()| Error::new(40403, format!("Schema {} not found", excerpt(text))))
}

/// A context in a path: `.name`, `name` or `:.name:`.
fn parse_context(text: &str) -> Result<String, Error> {
    let name = text.strip_prefix(':').unwrap_or(text);
    let name = name.strip_suffix(':').unwrap_or(name);
    if name.contains(':') {
        return Err(Error::invalid_subject(text, "Remove the colon from the name of the context."));
    }
    Ok(format!(".{}", name.strip_prefix('.').unwrap_or(name)))
}

/// The route of a method and a path, if they have one.
fn route(method: &str, path: &[&str], query: &Query) -> Result<Option<Route>, Error> {
    let name = |subject: &str| query.qualify(subject);
    let scope = |rest: &[&str]| name(rest.first().unwrap_or(&""));
    Ok(Some(match (method, path) {
        ("GET" | "POST", []) => Route::Root,
        ("GET", ["v1", "metadata", "id"]) => Route::ClusterId,
        ("GET", ["v1", "metadata", "version"]) => Route::ServerVersion,
        ("GET", ["associations", "resources" | "subjects", _, ..]) => Route::Associations,
        ("GET", ["contexts"]) => Route::Contexts,
        ("DELETE", ["contexts", context]) => Route::DeleteContext(parse_context(context)?.into()),

        ("GET", ["subjects"]) => Route::Subjects,
        ("POST", ["subjects", subject]) => Route::Lookup(name(subject)),
        ("DELETE", ["subjects", subject]) => Route::DeleteSubject(name(subject)),
        ("GET", ["subjects", subject, "metadata"]) => Route::Metadata(name(subject)),
        ("GET", ["subjects", subject, "versions"]) => Route::Versions(name(subject)),
        ("POST", ["subjects", subject, "versions"]) => Route::Register(name(subject)),
        ("GET", ["subjects", subject, "versions", version]) => {
            Route::Version(name(subject), parse_version(version)?)
        }
        ("DELETE", ["subjects", subject, "versions", version]) => {
            Route::DeleteVersion(name(subject), parse_version(version)?)
        }
        ("GET", ["subjects", subject, "versions", version, "schema"]) => {
            Route::VersionText(name(subject), parse_version(version)?)
        }
        ("GET", ["subjects", subject, "versions", version, "referencedby"]) => {
            Route::ReferencedBy(name(subject), parse_version(version)?)
        }

        ("GET", ["schemas"]) => Route::Schemas,
        ("GET", ["schemas", "types"]) => Route::Types,
        ("GET", ["schemas", kind @ ("ids" | "guids"), id]) => Route::Schema(parse_id(kind, id)?),
        ("GET", ["schemas", kind @ "ids", id, "schema"]) => Route::SchemaText(parse_id(kind, id)?),
        ("GET", ["schemas", kind @ "ids", id, "subjects"]) => Route::SchemaSubjects(parse_id(kind, id)?),
        ("GET", ["schemas", kind @ "ids", id, "versions"]) => Route::SchemaVersions(parse_id(kind, id)?),
        ("GET", ["schemas", kind @ "guids", id, "ids"]) => Route::GuidIds(parse_id(kind, id)?),

        ("POST", ["compatibility", "subjects", subject, "versions"]) => {
            Route::Compatibility(name(subject), None)
        }
        ("POST", ["compatibility", "subjects", subject, "versions", version]) => {
            Route::Compatibility(name(subject), Some(parse_version(version)?))
        }

        ("GET", ["config", rest @ ..]) if rest.len() <= 1 => Route::Config(scope(rest)),
        ("PUT", ["config", rest @ ..]) if rest.len() <= 1 => Route::SetConfig(scope(rest)),
        ("DELETE", ["config", rest @ ..]) if rest.len() <= 1 => Route::DeleteConfig(scope(rest)),
        ("GET", ["mode", rest @ ..]) if rest.len() <= 1 => Route::Mode(scope(rest)),
        ("PUT", ["mode", rest @ ..]) if rest.len() <= 1 => Route::SetMode(scope(rest)),
        ("DELETE", ["mode", rest @ ..]) if rest.len() <= 1 => Route::DeleteMode(scope(rest)),
        _ => return Ok(None),
    }))
}

impl Operation {
    /// Routes a request. It is cheap: the body is parsed by [`Self::execute`]. The error is a 404, 405, 413 or 422.
    pub fn parse(request: &Request) -> Result<Self, Response> {
        Self::try_parse(request).map_err(|error| error.response().unwrap_or_else(|| Response::error(500, "")))
    }

    fn try_parse(request: &Request) -> Result<Self, Error> {
        if REQUEST_BYTES_MAX < request.body.len() {
            let message = format!(
                "The request exceeds the limit of {REQUEST_BYTES_MAX} bytes. Split the schema with references."
            );
            return Err(Error::new(413, message));
        }
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let decode = |segment| {
            let invalid = |_| Error::invalid_subject(segment, "Encode it in UTF-8.");
            percent_decode_str(segment).decode_utf8().map_err(invalid)
        };
        let segments: Vec<Cow<'_, str>> = match path.trim_matches('/') {
            "" => Vec::new(),
            path => path.split('/').map(decode).collect::<Result<_, _>>()?,
        };
        let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
        if segments.contains(&"") {
            return Err(not_found());
        }
        let (context, path) = match segments.as_slice() {
            ["contexts", context, rest @ ..] if !rest.is_empty() => (Some(parse_context(context)?), rest),
            path => (None, path),
        };
        let query = Query::parse(context, query)?;
        let method = if request.method == "HEAD" { "GET" } else { &request.method };
        let Some(route) = route(method, path, &query)? else {
            let methods = ["GET", "POST", "PUT", "DELETE"];
            let is_known = methods.iter().any(|method| !matches!(route(method, path, &query), Ok(None)));
            return Err(if is_known { Error::new(405, "HTTP 405 Method Not Allowed") } else { not_found() });
        };
        Ok(Self { route, query, body: request.body.clone() })
    }

    /// The name of the route, for metrics, such as `register`.
    pub fn name(&self) -> &'static str {
        match self.route {
            Route::Root | Route::ClusterId | Route::ServerVersion | Route::Types => "info",
            Route::Associations => "list_associations",
            Route::Contexts => "list_contexts",
            Route::DeleteContext(_) => "delete_context",
            Route::Subjects => "list_subjects",
            Route::Lookup(_) => "lookup",
            Route::DeleteSubject(_) => "delete_subject",
            Route::Versions(_) => "list_versions",
            Route::Register(_) => "register",
            Route::Version(..) | Route::VersionText(..) | Route::Metadata(_) => "get_version",
            Route::ReferencedBy(..) => "referenced_by",
            Route::DeleteVersion(..) => "delete_version",
            Route::Schemas => "list_schemas",
            Route::Schema(_) | Route::SchemaText(_) => "get_schema",
            Route::SchemaSubjects(_) | Route::SchemaVersions(_) | Route::GuidIds(_) => "list_usages",
            Route::Compatibility(..) => "check_compatibility",
            Route::Config(_) => "get_config",
            Route::SetConfig(_) => "set_config",
            Route::DeleteConfig(_) => "delete_config",
            Route::Mode(_) => "get_mode",
            Route::SetMode(_) => "set_mode",
            Route::DeleteMode(_) => "delete_mode",
        }
    }

    /// The method and the route, for the audit log.
    pub fn route(&self) -> &'static str {
        let scoped = |name: &str, route: &'static str| {
            if name.is_empty() { route.trim_end_matches("/{subject}") } else { route }
        };
        match &self.route {
            Route::Root => "GET /",
            Route::ClusterId => "GET /v1/metadata/id",
            Route::ServerVersion => "GET /v1/metadata/version",
            Route::Types => "GET /schemas/types",
            Route::Associations => "GET /associations",
            Route::Contexts => "GET /contexts",
            Route::DeleteContext(_) => "DELETE /contexts/{context}",
            Route::Subjects => "GET /subjects",
            Route::Lookup(_) => "POST /subjects/{subject}",
            Route::DeleteSubject(_) => "DELETE /subjects/{subject}",
            Route::Versions(_) => "GET /subjects/{subject}/versions",
            Route::Register(_) => "POST /subjects/{subject}/versions",
            Route::Version(..) => "GET /subjects/{subject}/versions/{version}",
            Route::VersionText(..) => "GET /subjects/{subject}/versions/{version}/schema",
            Route::ReferencedBy(..) => "GET /subjects/{subject}/versions/{version}/referencedby",
            Route::DeleteVersion(..) => "DELETE /subjects/{subject}/versions/{version}",
            Route::Metadata(_) => "GET /subjects/{subject}/metadata",
            Route::Schemas => "GET /schemas",
            Route::Schema(SchemaId::Guid(_)) => "GET /schemas/guids/{guid}",
            Route::Schema(_) => "GET /schemas/ids/{id}",
            Route::SchemaText(_) => "GET /schemas/ids/{id}/schema",
            Route::SchemaSubjects(_) => "GET /schemas/ids/{id}/subjects",
            Route::SchemaVersions(_) => "GET /schemas/ids/{id}/versions",
            Route::GuidIds(_) => "GET /schemas/guids/{guid}/ids",
            Route::Compatibility(_, None) => "POST /compatibility/subjects/{subject}/versions",
            Route::Compatibility(..) => "POST /compatibility/subjects/{subject}/versions/{version}",
            Route::Config(name) => scoped(name, "GET /config/{subject}"),
            Route::SetConfig(name) => scoped(name, "PUT /config/{subject}"),
            Route::DeleteConfig(name) => scoped(name, "DELETE /config/{subject}"),
            Route::Mode(name) => scoped(name, "GET /mode/{subject}"),
            Route::SetMode(name) => scoped(name, "PUT /mode/{subject}"),
            Route::DeleteMode(name) => scoped(name, "DELETE /mode/{subject}"),
        }
    }

    /// The type and the name of the resource that the operation changes, if it is a change.
    pub fn changed_resource(&self) -> Option<(&'static str, &str)> {
        if let Route::DeleteContext(name) = &self.route {
            return Some(("context", name));
        }
        let (Route::Register(name)
        | Route::DeleteSubject(name)
        | Route::DeleteVersion(name, _)
        | Route::SetConfig(name)
        | Route::DeleteConfig(name)
        | Route::SetMode(name)
        | Route::DeleteMode(name)) = &self.route
        else {
            return None;
        };
        Some(if name.is_empty() { ("context", DEFAULT_CONTEXT) } else { ("subject", name) })
    }

    /// Whether a deletion is permanent.
    pub fn is_permanent(&self) -> bool {
        self.query.flag("permanent")
    }

    /// The parameter `subjectPrefix`, or else `default`. It selects every context if it starts with `:*:`.
    pub(crate) fn subject_prefix(&self, default: &str) -> Name {
        let prefix = self.query.get("subjectPrefix").unwrap_or(default);
        match prefix.strip_prefix(ALL_CONTEXTS) {
            Some(_) if self.query.context.is_none() => prefix.into(),
            rest => self.query.qualify(rest.unwrap_or(prefix)),
        }
    }
}
