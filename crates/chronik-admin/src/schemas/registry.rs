//! The calls of the REST API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_schema::SchemaId;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};

use super::error::RegistryError;
use super::model::{
    Compatibility, Definition, LEVEL, Registered, RegistryConfig, RegistryStatus, SchemaVersion, Version,
};
use super::names::{context_of, escape, qualify};
use super::transport::{Cluster, Transport};

/// The number of schemas requested at once.
const PAGE_SIZE: usize = 500;
/// The number of schemas that are read of one list.
const LISTED_MAX: usize = 1_000_000;
/// The error code of a response that would be too large.
const TOO_LARGE: u32 = 42_209;
/// The first pause before a request is repeated, and the repetitions. Each pause is twice as long as the last.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRIES_MAX: u32 = 6;

type Result<T> = std::result::Result<T, RegistryError>;

/// A schema registry. Clones share the transport.
///
/// A subject in a context is `:.context:subject`. For configs and modes, `:.context:` is the context itself, and
/// `None` is the whole registry.
#[derive(Clone, Debug)]
pub struct Registry(Arc<dyn Transport>);

impl Registry {
    /// The registry behind a transport, such as [`super::External`].
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self(transport)
    }

    /// The cluster's own registry. If there is none, its calls fail with [`RegistryError::Missing`].
    pub fn of_cluster(client: &Client) -> Self {
        Self(Arc::new(Cluster::new(client.clone())))
    }

    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        target: &str,
        body: Option<Map<String, Value>>,
        deadline: Deadline,
    ) -> Result<T> {
        let body = body.map_or_default(|members| Value::Object(members).to_string());
        let mut pauses = (0..RETRIES_MAX).map(|retry| RETRY_PAUSE * (1 << retry));
        let body = loop {
            let (status, response) = self.0.send(method, target, body.as_bytes(), deadline)?;
            if (200..300).contains(&status) {
                break response;
            }
            let (code, error) = rejection(status, &response);
            // The registry limits the rate of requests, or its leader has failed during a change.
            let is_repeatable = status == 429 || (matches!(code, 50_002 | 50_003) && method != "DELETE");
            if !is_repeatable || !pauses.next().is_some_and(|pause| deadline.pause(pause)) {
                return Err(error);
            }
        };
        serde_json::from_slice(if body.is_empty() { b"null" } else { &body }).map_err(|error| {
            RegistryError::Invalid(format!("the response is not that of a schema registry: {error}"))
        })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, target: &str, deadline: Deadline) -> Result<T> {
        self.call("GET", target, None, deadline)
    }

    /// The contexts, such as `.` and `.staging`.
    pub fn contexts(&self, deadline: Deadline) -> Result<Vec<String>> {
        match self.get("/contexts", deadline) {
            Err(error) if error.status() == Some(404) => Ok(vec![".".to_owned()]),
            result => result,
        }
    }

    /// The subjects of all contexts, sorted. With `deleted`, also those that are soft-deleted.
    pub fn subjects(&self, deleted: bool, deadline: Deadline) -> Result<Vec<String>> {
        let mut subjects: Vec<String> = self.get(&format!("/subjects?deleted={deleted}"), deadline)?;
        subjects.sort();
        Ok(subjects)
    }

    /// The latest version of each subject that starts with `prefix`, sorted by subject. An empty prefix selects all
    /// contexts.
    pub fn latest_versions(&self, prefix: &str, deadline: Deadline) -> Result<Vec<SchemaVersion>> {
        let has_contexts = prefix.is_empty() && self.contexts(deadline)?.iter().any(|it| it != ".");
        self.list(if has_contexts { ":*:" } else { prefix }, "latestOnly=true", deadline)
    }

    /// The versions that a prefix of subjects and a query select, sorted by subject and version.
    pub(super) fn list(&self, prefix: &str, query: &str, deadline: Deadline) -> Result<Vec<SchemaVersion>> {
        let (prefix, mut found) = (escape(prefix), BTreeMap::new());
        let (mut offset, mut limit) = (0, PAGE_SIZE);
        while offset < LISTED_MAX {
            let target = format!("/schemas?{query}&subjectPrefix={prefix}&offset={offset}&limit={limit}");
            let page: Vec<SchemaVersion> = match self.get(&target, deadline) {
                Err(RegistryError::Rejected { code: TOO_LARGE, .. }) if limit > 1 => {
                    limit = limit.div_ceil(10);
                    continue;
                }
                page => page?,
            };
            let (before, is_last) = (found.len(), page.len() != limit);
            found.extend(
                page.into_iter().map(|version| ((version.subject.clone(), version.version), version)),
            );
            // Some registries ignore the offset.
            if is_last || found.len() == before {
                return Ok(found.into_values().collect());
            }
            offset += limit;
        }
        Err(RegistryError::Invalid(format!("there are more than {LISTED_MAX} subjects")))
    }

    /// The versions of a subject, in order. With `deleted`, also those that are soft-deleted.
    pub fn versions(&self, subject: &str, deleted: bool, deadline: Deadline) -> Result<Vec<i32>> {
        self.get(&format!("/subjects/{}/versions?deleted={deleted}", escape(subject)), deadline)
    }

    /// A version. One that is requested by its number may be soft-deleted.
    pub fn version(&self, subject: &str, version: Version, deadline: Deadline) -> Result<SchemaVersion> {
        let deleted = version != Version::Latest;
        self.get(&format!("/subjects/{}/versions/{version}?deleted={deleted}", escape(subject)), deadline)
    }

    /// The ids of the schemas that refer to a version.
    pub fn referenced_by(&self, subject: &str, version: Version, deadline: Deadline) -> Result<Vec<i32>> {
        self.get(&format!("/subjects/{}/versions/{version}/referencedby", escape(subject)), deadline)
    }

    /// The subjects and versions that have the schema with this id, in the context of `subject`.
    pub fn usages(&self, id: i32, subject: &str, deadline: Deadline) -> Result<Vec<(String, i32)>> {
        #[derive(Deserialize)]
        struct Usage {
            subject: String,
            version: i32,
        }
        let usages: Vec<Usage> =
            self.get(&format!("/schemas/ids/{id}/versions{}", hint(subject)), deadline)?;
        Ok(usages.into_iter().map(|usage| (usage.subject, usage.version)).collect())
    }

    /// A schema and its context. `subject` selects the context, and may be empty. The schema need not belong to it.
    pub fn schema(&self, id: SchemaId, subject: &str, deadline: Deadline) -> Result<(Definition, String)> {
        #[derive(Deserialize)]
        struct Found {
            subject: Option<String>,
            #[serde(flatten)]
            definition: Definition,
        }
        #[derive(Deserialize)]
        struct Location {
            context: String,
        }
        let context = context_of(subject);
        if let SchemaId::Guid(guid) = id {
            let definition: Definition = self.get(&format!("/schemas/guids/{guid}"), deadline)?;
            let mut locations: Vec<Location> = Vec::new();
            if !definition.references.is_empty() {
                locations = self.get(&format!("/schemas/guids/{guid}/ids"), deadline)?;
            }
            let location = locations.iter().find(|it| it.context == context).or(locations.first());
            return Ok((definition, location.map_or(context, |it| &it.context).to_owned()));
        }
        let get = |subject: &str| self.get::<Found>(&format!("/schemas/ids/{id}{}", hint(subject)), deadline);
        let whole_context = qualify(context, "");
        let found = match get(subject) {
            // With another subject name strategy, the schema belongs to another subject.
            Err(error) if matches!(error.status(), Some(403 | 404)) && subject != whole_context => {
                get(&whole_context)
            }
            result => result,
        }?;
        let found_in = found.subject.as_deref().map(context_of).filter(|found| *found != ".");
        let context = found_in.unwrap_or(context).to_owned();
        Ok((found.definition, context))
    }

    /// The highest id that was assigned in the context of a version, unless the registry does not report it.
    pub(super) fn max_id(&self, version: &SchemaVersion, deadline: Deadline) -> Result<Option<i32>> {
        #[derive(Deserialize)]
        struct Found {
            #[serde(rename = "maxId")]
            max_id: Option<i32>,
        }
        let target = format!("/schemas/ids/{}{}&fetchMaxId=true", version.id, hint(&version.subject));
        Ok(optional::<Found>(self.get(&target, deadline))?.and_then(|found| found.max_id))
    }

    /// The version of a subject that has this schema, if there is one.
    pub fn lookup(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
        deadline: Deadline,
    ) -> Result<Option<SchemaVersion>> {
        let target = format!("/subjects/{}?{}", escape(subject), normalization(normalize));
        optional(self.call("POST", &target, Some(definition.to_request()), deadline))
    }

    /// Registers a schema, unless the subject has it.
    pub fn register(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
        deadline: Deadline,
    ) -> Result<Registered> {
        let target = format!("/subjects/{}/versions?{}", escape(subject), normalization(normalize));
        self.call("POST", &target, Some(definition.to_request()), deadline)
    }

    /// Registers a version with its id and number. The subject must be in the mode IMPORT.
    pub fn import(&self, version: &SchemaVersion, deadline: Deadline) -> Result<Registered> {
        let mut body = version.definition.to_request();
        body.extend([("id".to_owned(), json!(version.id)), ("version".to_owned(), json!(version.version))]);
        // With the GUID, the registry keeps the text's spelling.
        body.extend(version.guid.as_ref().map(|guid| ("guid".to_owned(), json!(guid))));
        self.call("POST", &format!("/subjects/{}/versions", escape(&version.subject)), Some(body), deadline)
    }

    /// Checks a schema against one version, or else against those that the subject's compatibility level selects.
    pub fn check(
        &self,
        subject: &str,
        version: Option<Version>,
        definition: &Definition,
        normalize: bool,
        deadline: Deadline,
    ) -> Result<Compatibility> {
        let version = version.map_or_default(|version| format!("/{version}"));
        let (subject, normalize) = (escape(subject), normalization(normalize));
        let target = format!("/compatibility/subjects/{subject}/versions{version}?verbose=true&{normalize}");
        self.call("POST", &target, Some(definition.to_request()), deadline)
    }

    /// Deletes a version, or else the subject. A permanent deletion requires a soft one first.
    pub fn delete(
        &self,
        subject: &str,
        version: Option<i32>,
        permanent: bool,
        deadline: Deadline,
    ) -> Result<()> {
        let version = version.map_or_default(|version| format!("/versions/{version}"));
        let target = format!("/subjects/{}{version}?permanent={permanent}", escape(subject));
        self.call::<IgnoredAny>("DELETE", &target, None, deadline).map(drop)
    }

    /// The config that is set on a subject, or the global one. With `inherits`, the config that applies.
    pub fn config(
        &self,
        subject: Option<&str>,
        inherits: bool,
        deadline: Deadline,
    ) -> Result<Option<RegistryConfig>> {
        let target = format!("/config{}?defaultToGlobal={inherits}", segment(subject));
        let config: Option<RegistryConfig> = optional(self.get(&target, deadline))?;
        Ok(config.map(|config| config.into_iter().filter(|(_, value)| !value.is_null()).collect()))
    }

    /// Changes the given members of a config. They have the names that [`Self::config`] returns.
    pub fn set_config(
        &self,
        subject: Option<&str>,
        config: &RegistryConfig,
        deadline: Deadline,
    ) -> Result<()> {
        let mut body = config.clone();
        if let Some(level) = body.remove(LEVEL) {
            body.insert("compatibility".to_owned(), level);
        }
        self.call::<IgnoredAny>("PUT", &format!("/config{}", segment(subject)), Some(body), deadline)
            .map(drop)
    }

    /// Deletes a config, if there is one.
    pub fn delete_config(&self, subject: Option<&str>, deadline: Deadline) -> Result<()> {
        optional::<IgnoredAny>(self.call("DELETE", &format!("/config{}", segment(subject)), None, deadline))
            .map(drop)
    }

    /// The mode that is set on a subject, or the global one. With `inherits`, the mode that applies.
    pub fn mode(&self, subject: Option<&str>, inherits: bool, deadline: Deadline) -> Result<Option<String>> {
        #[derive(Deserialize)]
        struct Mode {
            mode: String,
        }
        let target = format!("/mode{}?defaultToGlobal={inherits}", segment(subject));
        Ok(optional::<Mode>(self.get(&target, deadline))?.map(|found| found.mode))
    }

    /// Sets a mode. `force` allows IMPORT although there are schemas.
    pub fn set_mode(&self, subject: Option<&str>, mode: &str, force: bool, deadline: Deadline) -> Result<()> {
        let target = format!("/mode{}?force={force}", segment(subject));
        let body = Map::from_iter([("mode".to_owned(), json!(mode))]);
        self.call::<IgnoredAny>("PUT", &target, Some(body), deadline).map(drop)
    }

    /// Deletes a subject's mode, if it has one.
    pub fn delete_mode(&self, subject: &str, deadline: Deadline) -> Result<()> {
        optional::<IgnoredAny>(self.call("DELETE", &format!("/mode/{}", escape(subject)), None, deadline))
            .map(drop)
    }

    /// The state of Chronik's registry. Other registries respond with the status 404.
    pub fn status(&self, deadline: Deadline) -> Result<RegistryStatus> {
        self.get("/chronik/status", deadline)
    }

    /// Like [`Self::status`], but fails unless the user may adopt or release the topic, and import schemas.
    pub fn authorized_status(&self, deadline: Deadline) -> Result<RegistryStatus> {
        self.get("/chronik/status?authorize=true", deadline)
    }

    /// Makes Chronik the only writer of the registry's topic.
    pub fn adopt(&self, deadline: Deadline) -> Result<RegistryStatus> {
        self.call("POST", "/chronik/adopt", None, deadline)
    }

    /// Lets another registry write to the topic.
    pub fn release(&self, deadline: Deadline) -> Result<RegistryStatus> {
        self.call("POST", "/chronik/release", None, deadline)
    }
}

fn segment(subject: Option<&str>) -> String {
    subject.map_or_default(|subject| format!("/{}", escape(subject)))
}

fn hint(subject: &str) -> String {
    if subject.is_empty() { String::new() } else { format!("?subject={}", escape(subject)) }
}

/// Without the parameter, the subject's config decides.
const fn normalization(normalize: bool) -> &'static str {
    if normalize { "normalize=true" } else { "" }
}

pub(super) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Reads an error response, and returns its code too. A proxy's body is not quoted, since it may repeat the request's headers.
fn rejection(status: u16, body: &[u8]) -> (u32, RegistryError) {
    #[derive(Deserialize)]
    struct Body {
        error_code: u32,
        message: String,
    }
    let Body { error_code: code, message } = serde_json::from_slice(body).unwrap_or_else(|_| {
        let message = match status {
            300..=399 => "the server redirects the request; use the registry's own URL",
            401 => "Unauthorized",
            _ => "the response is not that of a schema registry",
        };
        Body { error_code: status.into(), message: message.to_owned() }
    });
    let message = message.trim().trim_end_matches('.').to_owned();
    let error = match status {
        429 | 500.. => RegistryError::Unavailable(format!("{message} (error {code})")),
        401 => {
            let remedy = "set the credentials in basic.auth.user.info or bearer.auth.token";
            RegistryError::Rejected { code, message: format!("{message}; {remedy}") }
        }
        _ => RegistryError::Rejected { code, message },
    };
    (code, error)
}
