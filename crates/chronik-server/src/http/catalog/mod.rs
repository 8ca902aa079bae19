//! The read-only Iceberg REST catalog. It accepts the schema registry's credentials, and tokens of its own.

mod failure;
mod oauth;
mod route;
mod tables;
mod tokens;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use chronik_net::Socket;
use chronik_net::tls::Stream;
use chronik_security::{Principal, Requester};
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::failure::Failure;
use self::route::Route;
use self::tables::{NAMESPACE, Tables};
use self::tokens::Tokens;
use super::anonymous::by_scheme;
use super::authentication::{Authentication, Client, Rejection};
use super::login::LoginError;
use super::policy::{Anonymous, Policy};
use super::response::{JSON, respond, respond_json};
use super::routes::Routes;
use super::shared_state::SharedState;
use super::site::Site;
use super::transport::Caller;
use super::{HEADER_MS_MAX, console};
use crate::config::{CATALOG_LISTENER, Config, ListenerSettings};
use crate::os::open_files::HTTP_CONNECTIONS_MAX;

/// Matches all paths of the catalog.
pub(super) const ROUTE: &str = "/iceberg/{*path}";
/// Clients refuse other operations without a request.
const ENDPOINTS: [&str; 7] = [
    "GET /v1/config",
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];
/// The maximum number of requests in flight. More would occupy the connections that health checks need.
const REQUESTS_MAX: usize = HTTP_CONNECTIONS_MAX * 3 / 4;
/// The maximum number of tables that are read from the bucket at once.
const LOADS_MAX: usize = 8;
const BODY_BYTES_MAX: usize = 64 << 10;

/// A decoded query or form.
type Parameters<'a> = BTreeMap<Cow<'a, str>, Cow<'a, str>>;

/// The catalog of a broker.
#[derive(Debug)]
pub(super) struct Catalog {
    state: Arc<SharedState>,
    policy: Policy,
    authentication: Arc<Authentication>,
    tokens: Tokens,
    requests: Semaphore,
    loads: Semaphore,
}

pub(super) fn routes(site: &Arc<Site>) -> Routes {
    Routes::new(site, [(ROUTE, any(serve))])
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let Some((catalog, client)) = site.catalog.as_ref().zip(request.extensions.get::<Arc<Client>>()) else {
        return Failure::new(404, "Only brokers serve the catalog; use the HTTP port of a broker.").respond();
    };
    let rejection = if site.guards_all_routes {
        site.guard.rejection(console::origin(&request, client.caller))
    } else {
        client.origin_rejection(&site.guard, &request)
    };
    if let Some(reason) = rejection {
        return Failure::new(403, reason).respond();
    }
    let mut response = catalog.handle(client, &request, body).await.unwrap_or_else(|it| it.respond());
    client.challenge(&mut response);
    response
}

impl Catalog {
    /// `kafka` are the sockets of the Kafka listeners.
    pub(super) fn new(
        config: &Config,
        listeners: &[ListenerSettings],
        kafka: &[Socket],
        state: &Arc<SharedState>,
    ) -> Result<Self, &'static str> {
        let authentication =
            Arc::new(Authentication::new(CATALOG_LISTENER, config, listeners, &state.telemetry)?);
        Ok(Self {
            state: Arc::clone(state),
            policy: Policy::of_catalog(listeners, kafka),
            tokens: Tokens::new(config, state, &authentication),
            authentication,
            requests: Semaphore::new(REQUESTS_MAX),
            loads: Semaphore::new(LOADS_MAX),
        })
    }

    /// The state of a connection. Its requests need an `Arc` of it as an extension.
    pub(super) fn client(&self, stream: &Stream, caller: Caller) -> Client {
        let mut accepted = self.policy.accepted(stream, caller);
        // This port may be open for monitoring alone.
        if self.policy.reachable(stream, caller).next().is_none() {
            accepted.anonymous = Anonymous::Never;
        }
        Client::new(caller, accepted)
    }

    async fn handle(&self, client: &Client, request: &Parts, body: Body) -> Result<Response, Failure> {
        let busy =
            |_| Failure::new(503, "This node has too many catalog requests; try again, or use another node.");
        // Also before a refusal, which a reset would discard if the connection closed with unread bytes.
        let body =
            timeout(Duration::from_millis(HEADER_MS_MAX), axum::body::to_bytes(body, BODY_BYTES_MAX)).await;
        let _permit = self.requests.try_acquire().map_err(busy)?;
        let node = self.state.serving_node().ok_or(Rejection::Login(LoginError::NotServing))?;
        self.state.catch_up().await;

        let segments = request.uri.path().split('/').filter(|it| !it.is_empty()).skip(1);
        let segments: Vec<_> = segments.map(|it| percent_decode_str(it).decode_utf8_lossy()).collect();
        let path: Vec<&str> = segments.iter().map(|it| &**it).collect();
        if request.method == Method::POST && path == ["v1", "oauth", "tokens"] {
            let form = body.ok().and_then(Result::ok).unwrap_or_default();
            let header = request.headers.get(AUTHORIZATION);
            return self.grant(client, header, &form_urlencoded::parse(&form).collect()).await;
        }
        let requester = Requester::new(self.principal(client, request).await?, client.caller.address);
        let (route, raw_path) = (Route::of(&path), request.uri.path());
        let api = format!("{} {}", request.method, route.map_or(raw_path, |route| route.template()));
        let (cluster, tables) = (&node.broker.cluster, Tables { node, requester });
        let actor = (tables.requester.principal(), client.caller.address);
        if !matches!(request.method, Method::GET | Method::HEAD) {
            cluster.report_route(actor, &api, 405, vec![("path", raw_path, Value::Null)]);
            return Err(Failure::new(
                405,
                "This catalog is read-only. To create a table, set iceberg.mode on a topic; to add rows, produce to the \
                 topic; to remove it, run `chronik table drop`.",
            ));
        }
        let unknown = "The catalog has no such route. Its URI ends with /iceberg, and /iceberg/v1/config lists its routes.";
        let (response, loaded) =
            self.read(&tables, request, route.ok_or_else(|| Failure::new(404, unknown))?).await?;
        // Clients spell a table's path in several ways.
        let resource = loaded.as_deref().map_or(("path", raw_path), |topic| ("topic", topic));
        cluster.report_read(actor, &api, &[resource]);
        Ok(response)
    }

    async fn principal(&self, client: &Client, request: &Parts) -> Result<Principal, Rejection> {
        // Without a credential, PyIceberg sends this header.
        let header = request.headers.get(AUTHORIZATION).filter(|it| *it != "Bearer None");
        let token = header.and_then(|it| by_scheme(it, "bearer"));
        if let Some(token) = token.filter(|it| client.accepted.passwords && it.starts_with(tokens::PREFIX)) {
            return Ok(self.tokens.check(client, token)?.principal);
        }
        match self.authentication.principal(client, header).await {
            Err(Rejection::Missing(_)) if client.accepted.passwords => {
                Err(Rejection::Missing("configure the client with the OAuth credential USER:PASSWORD"))
            }
            Err(Rejection::Missing(_)) if client.accepted.token_listeners.is_empty() => {
                Err(Rejection::Missing(
                    "no Kafka listener on this address accepts anonymous clients, a password or a token alone; add one, or \
                     open tables by path",
                ))
            }
            outcome => outcome,
        }
    }

    /// Returns the response, and the topic whose table it has.
    async fn read(
        &self,
        tables: &Tables<'_>,
        request: &Parts,
        route: Route<'_>,
    ) -> Result<(Response, Option<String>), Failure> {
        let query: Parameters<'_> =
            form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes()).collect();
        let is_head = request.method == Method::HEAD;
        let exists = || (respond(StatusCode::NO_CONTENT, JSON, String::new()), None);
        let body = match route {
            // There is one warehouse, under any name.
            Route::Config => json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS }),
            Route::Namespaces => match query.get("parent").map_or("", |it| &**it) {
                "" => json!({ "namespaces": [[NAMESPACE]] }),
                NAMESPACE => json!({ "namespaces": [] }),
                other => return Err(tables::no_namespace(other)),
            },
            Route::Namespace(NAMESPACE) if is_head => return Ok(exists()),
            Route::Namespace(NAMESPACE) => json!({ "namespace": [NAMESPACE], "properties": {} }),
            Route::Tables(NAMESPACE) => tables.list(&query)?,
            Route::Namespace(other) | Route::Tables(other) => {
                return Err(tables::no_namespace(other));
            }
            Route::Table(namespace, name) => {
                let (id, topic) = tables.find(namespace, name)?;
                if is_head {
                    return Ok(exists());
                }
                let table = tables.load(id, name, &self.loads).await?;
                return Ok((respond(StatusCode::OK, JSON, table), Some(topic)));
            }
        };
        Ok((respond_json(StatusCode::OK, &body), None))
    }
}
