//! The registry's router. It has no public route, and passes every admitted request to the broker.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response as HttpResponse;
use axum::{Extension, Router};
use chronik_broker::RegistryCaller;
use chronik_console::OriginGuard;
use chronik_registry::Response;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, EXPECT, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{body, media_types};
use crate::http::authentication::{Authentication, Client};
use crate::http::connections::Slot;
use crate::metrics::RegistryPortStats;

/// How long the broker may take for a request. Its own timeouts are shorter.
const HANDLE_MS_MAX: u64 = 60_000;

/// Receives the broker's response.
pub(super) type Done = Box<dyn FnOnce(Response) + Send>;

/// Passes a request to the broker.
pub(super) type Handle = Box<dyn Fn(chronik_registry::Request, RegistryCaller, Done) + Send + Sync>;

/// The state of the handlers.
pub(super) struct Api {
    pub(super) authentication: Authentication,
    pub(super) guard: OriginGuard,
    pub(super) stats: Arc<RegistryPortStats>,
    pub(super) handle: Handle,
}

/// The connection of a request.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) client: Client,
    pub(super) slot: Arc<Slot>,
}

impl Api {
    /// Builds the router. Its requests need an `Arc` of their [`Peer`] as an extension.
    pub(super) fn into_router(self) -> Router {
        let api = Arc::new(self);
        Router::new().fallback(forward).layer(from_fn_with_state(Arc::clone(&api), admit)).with_state(api)
    }

    /// The checks that precede reading the body.
    async fn check(&self, client: &Client, request: &Parts) -> Result<RegistryCaller, Response> {
        if let Some(reason) = client.origin_rejection(&self.guard, request) {
            return Err(Response::error(40301, &reason));
        }
        let principal = self.authentication.principal(client, request.headers.get(AUTHORIZATION)).await;
        let principal = principal.map_err(|rejection| {
            if !matches!(rejection.code(), 500 | 503) {
                self.stats.authentication_failures.fetch_add(1, Ordering::Relaxed);
            }
            Response::error(rejection.code(), &rejection.to_string())
        })?;
        Ok(RegistryCaller { principal, address: client.caller.address })
    }
}

/// The middleware that authenticates each request, and adds its [`RegistryCaller`].
async fn admit(
    State(api): State<Arc<Api>>,
    Extension(peer): Extension<Arc<Peer>>,
    request: Request,
    next: Next,
) -> HttpResponse {
    let (mut request, body) = request.into_parts();
    let content_type = HeaderValue::from_static(media_types::negotiate(&request.headers));
    peer.slot.wait_for_client();
    let checked = api.check(&peer.client, &request).await;
    let mut response = match checked.and_then(|caller| check_body(&request, &body).map(|()| caller)) {
        Ok(caller) => {
            request.extensions.insert(caller);
            next.run(Request::from_parts(request, body)).await
        }
        Err(rejection) => reject(&peer.client, &request, body, rejection).await,
    };
    peer.slot.wait_for_client();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, content_type);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // At the connection limit, busy clients take turns with those that wait.
    if peer.slot.is_wanted() {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn check_body(request: &Parts, body: &Body) -> Result<(), Response> {
    let has_body = matches!(request.method, Method::POST | Method::PUT) && !body.is_end_stream();
    if has_body && !media_types::is_supported(&request.headers) {
        let names = media_types::JSON_TYPES.join(", ");
        return Err(Response::error(
            415,
            &format!("HTTP 415 Unsupported Media Type. Set Content-Type to one of: {names}"),
        ));
    }
    body::check_length(body)
}

async fn reject(client: &Client, request: &Parts, body: Body, rejection: Response) -> HttpResponse {
    let mut response = to_http(rejection);
    client.challenge(&mut response);
    if request.headers.contains_key(EXPECT) {
        // Reading would invite the client to send the body.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    } else {
        body::discard(body).await;
    }
    response
}

async fn forward(
    State(api): State<Arc<Api>>,
    Extension(peer): Extension<Arc<Peer>>,
    Extension(caller): Extension<RegistryCaller>,
    request: Request,
) -> HttpResponse {
    let (request, body) = request.into_parts();
    let body = match body::read(body, &peer.slot).await {
        Ok(body) => body,
        Err(rejection) => return to_http(rejection),
    };
    // The router removes the body of a response to HEAD.
    let method = if request.method == Method::HEAD { Method::GET } else { request.method };
    let target = request.uri.path_and_query().map_or("", |target| target.as_str()).to_owned();
    let request =
        chronik_registry::Request { method: method.as_str().to_owned(), target, body: body.bytes.clone() };
    let (sender, responded) = oneshot::channel();
    peer.slot.wait_for_broker();
    // The receiver is gone if the client has disconnected.
    (api.handle)(request, caller, Box::new(move |response| drop(sender.send(response))));
    let response = match timeout(Duration::from_millis(HANDLE_MS_MAX), responded).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => Response::error(500, "Internal error in the schema registry; see the node's log."),
        Err(_) => Response::error(50002, "The request timed out, and may still take effect; try again."),
    };
    drop(body);
    to_http(body::hold(response, &peer.slot))
}

/// The response of a node that is not ready yet.
pub(super) fn starting() -> Response {
    Response::error(503, "This node is starting; try again, or use another node.")
}

fn to_http(Response { status, body }: Response) -> HttpResponse {
    let mut response = HttpResponse::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}
