//! Authenticates to another catalog, reads its configuration, and sends requests to it.

use std::time::Duration;

use chronik_client::{Deadline, OAuthRequest, RestServer};
use chronik_config::Settings;
use chronik_security::Secret;
use form_urlencoded::Serializer;
use serde_json::Value;

use crate::text::{encoded, one_line, redacted};

const CA_SETTING: &str = "iceberg.catalog.ca";
const TOKEN_RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// The maximum time for which a token and the configuration are used.
const SESSION_SECONDS_MAX: u64 = 3_600;

/// A catalog's response.
pub(super) struct Reply {
    pub(super) status: u16,
    /// Null unless it is JSON.
    pub(super) body: Value,
}

impl Reply {
    fn new((status, body): (u16, Vec<u8>)) -> Self {
        Self { status, body: serde_json::from_slice(&body).unwrap_or_default() }
    }

    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The string at a JSON pointer, unless it is empty.
    pub(super) fn text(&self, pointer: &str) -> Option<&str> {
        self.body.pointer(pointer)?.as_str().filter(|it| !it.is_empty())
    }

    fn describe(&self, secrets: &[Secret]) -> String {
        let message =
            ["/error/message", "/error_description", "/error"].into_iter().find_map(|it| self.text(it));
        let message = redacted(message.unwrap_or("unexpected response"), secrets.iter().map(Secret::expose));
        format!("HTTP {} ({message})", self.status)
    }
}

/// A token and the catalog's configuration.
pub(super) struct Session {
    server: RestServer,
    secrets: Vec<Secret>,
    pub(super) expiry: Deadline,
    /// The path of all namespaces.
    pub(super) namespaces: String,
    /// The path of `iceberg.catalog.namespace`.
    pub(super) namespace: String,
}

impl Session {
    pub(super) fn open(url: &str, settings: &Settings, deadline: Deadline) -> Result<Self, String> {
        let (mut secrets, mut authorization, mut seconds) = (Vec::new(), None, SESSION_SECONDS_MAX);
        if let Some(credential) = settings.iceberg_catalog_credential.as_ref().map(Secret::expose) {
            let (id, secret) = credential.split_once(':').unwrap_or(("", credential));
            secrets.push(secret.into());
            let failed = |cause: String| {
                format!(
                    "cannot get a token: {cause}; check iceberg.catalog.credential, iceberg.catalog.scope and \
                     iceberg.catalog.token.url"
                )
            };
            let reply = request_token(url, settings, (id, secret), deadline).map_err(failed)?;
            let token = reply.text("/access_token").ok_or_else(|| failed(reply.describe(&secrets)))?;
            secrets.insert(0, token.into());
            authorization = Some(format!("Bearer {token}").as_str().into());
            seconds = seconds.min(reply.body["expires_in"].as_u64().unwrap_or(u64::MAX) / 2);
        }
        let mut session = Self {
            server: server(url, settings, authorization.clone())?,
            secrets,
            expiry: Deadline::after(Duration::from_secs(seconds)),
            namespaces: String::new(),
            namespace: String::new(),
        };
        session.configure(settings, authorization.as_ref(), deadline)?;
        Ok(session)
    }

    fn configure(
        &mut self,
        settings: &Settings,
        authorization: Option<&Secret>,
        deadline: Deadline,
    ) -> Result<(), String> {
        let query =
            settings.iceberg_catalog_warehouse.as_ref().map(|it| format!("?warehouse={}", encoded(it)));
        let reply = self.send(&format!("/v1/config{}", query.unwrap_or_default()), None, deadline)?;
        if !reply.is_success() || !reply.body.is_object() {
            let remedy = "check iceberg.catalog.url, which ends before /v1, and iceberg.catalog.warehouse";
            return Err(self.failure("v1/config", &reply, remedy));
        }
        if let Some(url) = reply.text("/overrides/uri") {
            let failed = |cause: &str| {
                format!("v1/config names {} as the catalog's URL, but {cause}", self.quote(url))
            };
            let moved = server(url, settings, authorization.cloned()).map_err(|cause| failed(&cause))?;
            if authorization.is_some() && !self.server.has_origin_of(url) {
                return Err(failed(
                    "the token is sent only to the scheme, host and port of iceberg.catalog.url; use those of that URL in the \
                     setting, or correct the catalog's base URL",
                ));
            }
            self.server = moved;
        }
        let property = |name: &str| {
            ["overrides", "defaults"].into_iter().find_map(|it| reply.text(&format!("/{it}/{name}")))
        };
        // Both properties are already encoded.
        let prefix = property("prefix").map_or_default(|it| format!("/{}", it.trim_matches('/')));
        let separator = property("namespace-separator").unwrap_or("%1F");
        let namespace =
            encoded(&settings.iceberg_catalog_namespace).replace('+', "%20").replace('.', separator);
        self.namespaces = format!("/v1{prefix}/namespaces");
        self.namespace = format!("{}/{namespace}", self.namespaces);
        Ok(())
    }

    /// Sends a POST if there is a body, and otherwise a GET.
    pub(super) fn send(
        &self,
        target: &str,
        body: Option<&Value>,
        deadline: Deadline,
    ) -> Result<Reply, String> {
        let (method, body) = body.map_or(("GET", String::new()), |body| ("POST", body.to_string()));
        self.call(method, target, &body, deadline)
    }

    pub(super) fn delete(&self, target: &str, deadline: Deadline) -> Result<Reply, String> {
        self.call("DELETE", target, "", deadline)
    }

    fn call(&self, method: &str, target: &str, body: &str, deadline: Deadline) -> Result<Reply, String> {
        let sent = self.server.send(method, target, ("application/json", body.as_bytes()), deadline);
        sent.map(Reply::new).map_err(|error| {
            let cause = error.to_string().replace("schema.registry.ssl.truststore.location", CA_SETTING);
            format!("{}; check the catalog and iceberg.catalog.url", one_line(&cause))
        })
    }

    /// Makes the catalog's text fit for an error.
    pub(super) fn quote(&self, text: &str) -> String {
        redacted(text, self.secrets.iter().map(Secret::expose))
    }

    /// Describes a failed request. `remedy` applies unless the credential was refused.
    pub(super) fn failure(&self, operation: &str, reply: &Reply, remedy: &str) -> String {
        let is_denied = matches!(reply.status, 401 | 403 | 419);
        let remedy = if is_denied { "check iceberg.catalog.credential and its privileges" } else { remedy };
        format!("{operation} returned {}; {remedy}", reply.describe(&self.secrets))
    }
}

fn server(url: &str, settings: &Settings, authorization: Option<Secret>) -> Result<RestServer, String> {
    let tls = |names: &[&str]| roots(settings).filter(|_| names.contains(&"ssl.truststore.location"));
    RestServer::new(url, &tls, authorization).map_err(|error| error.to_string())
}

fn request_token(
    url: &str,
    settings: &Settings,
    (id, secret): (&str, &str),
    deadline: Deadline,
) -> Result<Reply, String> {
    let form = Serializer::new(String::new())
        .append_pair("grant_type", "client_credentials")
        .extend_pairs((!id.is_empty()).then_some(("client_id", id)))
        .append_pair("client_secret", secret)
        .append_pair("scope", &settings.iceberg_catalog_scope)
        .finish();
    let default_url = format!("{url}/v1/oauth/tokens");
    let request = OAuthRequest {
        url: settings.iceberg_catalog_token_url.as_ref().unwrap_or(&default_url),
        authorization: None,
        form: Some(&form),
        response_bytes_max: TOKEN_RESPONSE_BYTES_MAX,
        ca_setting: CA_SETTING,
    };
    request.send(roots(settings), deadline).map(Reply::new)
}

fn roots(settings: &Settings) -> Option<&str> {
    settings.iceberg_catalog_ca.as_ref()?.to_str()
}
