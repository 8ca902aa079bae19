//! Adapts HTTP requests and responses to [`Console`].

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use chronik_console::{Console, ConsoleResponse, Origin, Request};
use hyper::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderName, HeaderValue,
    LOCATION, ORIGIN, REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, Uri, Version};
use tokio::sync::mpsc;

use super::body::{Events, IsStream};
use super::key::{Key, is_https};
use super::site::Site;
use super::transport::Caller;
use super::write_keys;

/// Why the console's routes are not served.
pub(super) const NO_CONSOLE: &str = "The console is disabled. Without authentication, it is off by default if other hosts can reach this port; \
 CHRONIK_CONSOLE=read turns it on.";
/// The events queued for a slow browser. Further events are dropped.
const EVENTS_MAX: usize = 2;
/// The content security policy: pages load only this port's resources, and cannot be framed.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'";

/// Extracts the headers that identify a request's origin.
pub(super) fn origin(request: &Parts, caller: Caller) -> Origin<'_> {
    let header = |name: HeaderName| request.headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    Origin {
        host: header(HOST).or_else(|| request.uri.authority().map(hyper::http::uri::Authority::as_str)),
        origin: header(ORIGIN),
        fetch_site: header(HeaderName::from_static("sec-fetch-site")),
        forwarded_host: header(HeaderName::from_static("x-forwarded-host")),
        // nginx sends HTTP/1.0 by default, which no browser does. The console's own script sets the header.
        is_preflighted: header(CONTENT_TYPE) == Some("application/json")
            && (request.version == Version::HTTP_10 || request.headers.contains_key("x-requested-with")),
        is_encrypted: caller.is_encrypted,
    }
}

/// If the URL has the console key, sets it as a cookie and redirects to the URL without it.
pub(super) fn enter(site: &Site, uri: &Uri, headers: &HeaderMap, caller: Caller) -> Option<Response> {
    let key = Key::in_query(uri.query()?)?;
    if !write_keys::accepts(site, &key) {
        return None;
    }
    Some(redirect("./", &[key.cookie(caller, is_https(headers))]))
}

/// Redirects the browser, and sets cookies.
pub(super) fn redirect(location: &str, cookies: &[String]) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    put_headers(&mut response, "text/plain");
    let headers = cookies.iter().map(|cookie| (SET_COOKIE, cookie.as_str())).chain([(LOCATION, location)]);
    response
        .headers_mut()
        .extend(headers.filter_map(|(name, text)| Some((name, HeaderValue::from_str(text).ok()?))));
    response
}

/// Applies a change on a blocking thread, and logs it.
pub(super) async fn change(
    console: Arc<Console>,
    requester: String,
    path: String,
    body: Bytes,
    on_reply: impl FnOnce(&ConsoleResponse) + Send + 'static,
) -> Response {
    let changing = move || {
        let reply = console.change(&path, &body);
        on_reply(&reply);
        let outcome = String::from_utf8_lossy(&reply.body);
        // INFO lines become events, which an unauthorized user must not be able to push out of the event list.
        if matches!(reply.status, 200 | ConsoleResponse::PARTLY_APPLIED) {
            tracing::info!("{requester} requested {path} in the console: {outcome}");
        } else {
            tracing::debug!("The console rejected {path} for {requester}: {outcome}");
        }
        reply
    };
    match tokio::task::spawn_blocking(changing).await {
        Ok(reply) => respond(reply),
        Err(error) => {
            tracing::error!("The console could not make a change: {error}");
            respond(ConsoleResponse::error(500, "Internal error in the console; see the node's log."))
        }
    }
}

/// Handles a read request on a blocking thread. `on_reply` is called even if the client has left.
pub(super) async fn handle(
    console: &Arc<Console>,
    uri: &Uri,
    on_reply: impl FnOnce(&ConsoleResponse) + Send + 'static,
) -> Response {
    let (console, path) = (Arc::clone(console), uri.path().to_owned());
    let query = uri.query().unwrap_or_default().to_owned();
    let answering = move || {
        let reply = console.handle(Request { path: &path, query: &query });
        on_reply(&reply);
        reply
    };
    match tokio::task::spawn_blocking(answering).await {
        Ok(reply) => respond(reply),
        Err(error) => {
            tracing::error!("The console could not handle a request: {error}");
            let mut failed = Response::new(Body::empty());
            *failed.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            failed
        }
    }
}

/// Opens an event stream, which ends when `is_allowed` returns false.
pub(super) fn watch(
    console: Arc<Console>,
    want: String,
    is_allowed: impl Fn() -> bool + Send + 'static,
) -> Response {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    // The first event may take a moment.
    tokio::task::spawn_blocking(move || {
        let sink = move |event| {
            is_allowed() && !matches!(sender.try_send(event), Err(mpsc::error::TrySendError::Closed(_)))
        };
        console.watch(&want, Box::new(sink));
    });
    let mut response = Response::new(Body::new(Events(events)));
    response.extensions_mut().insert(IsStream);
    put_headers(&mut response, "text/event-stream");
    // Keeps proxies such as nginx from buffering the stream.
    response
        .headers_mut()
        .insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    response
}

pub(super) fn respond(reply: ConsoleResponse) -> Response {
    let mut response = Response::new(Body::from(reply.body));
    *response.status_mut() = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    put_headers(&mut response, reply.content_type);
    if let Some(name) = reply.file_name
        && let Ok(value) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))
    {
        response.headers_mut().insert(CONTENT_DISPOSITION, value);
    }
    response
}

fn put_headers(response: &mut Response, content_type: &'static str) {
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}
