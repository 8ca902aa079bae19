//! Adapts HTTP requests and responses to [`Console`].

use std::sync::Arc;

use bytes::Bytes;
use chronik_console::{Console, ConsoleResponse, Origin, Request};
use hyper::body::Incoming;
use hyper::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderName, HeaderValue,
    LOCATION, ORIGIN, REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode, Version};
use tokio::sync::mpsc;

use super::body::ResponseBody;
use super::key::Key;
use super::site::Site;
use super::transport::Caller;
use super::write_keys;

/// The path of the event stream, as in `live?want=overview`.
const LIVE: &str = "live";
/// The events queued for a slow browser. Further events are dropped.
const EVENTS_MAX: usize = 2;
/// The content security policy: pages load only this port's resources, and cannot be framed.
const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'";

/// Extracts the headers that identify a request's origin.
pub(super) fn origin(request: &hyper::Request<Incoming>, caller: Caller) -> Origin<'_> {
    let header = |name: HeaderName| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    Origin {
        host: header(HOST).or_else(|| request.uri().authority().map(hyper::http::uri::Authority::as_str)),
        origin: header(ORIGIN),
        fetch_site: header(HeaderName::from_static("sec-fetch-site")),
        forwarded_host: header(HeaderName::from_static("x-forwarded-host")),
        // nginx sends HTTP/1.0 by default, which no browser does. The console's own script sets the header.
        is_preflighted: header(CONTENT_TYPE) == Some("application/json")
            && (request.version() == Version::HTTP_10 || request.headers().contains_key("x-requested-with")),
        is_encrypted: caller.is_encrypted,
    }
}

/// If the URL has the console key, sets it as a cookie and redirects to the URL without it.
pub(super) fn enter(
    site: &Site,
    request: &hyper::Request<Incoming>,
    caller: Caller,
) -> Option<Response<ResponseBody>> {
    let key = Key::in_query(request.uri().query()?)?;
    if request.uri().path() != "/" || !write_keys::accepts(site, &key) {
        return None;
    }
    let mut response = Response::new(ResponseBody::Whole(None));
    *response.status_mut() = StatusCode::SEE_OTHER;
    put_headers(&mut response, "text/plain");
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("./"));
    response.headers_mut().insert(SET_COOKIE, HeaderValue::from_str(&key.cookie(caller)).ok()?);
    Some(response)
}

/// Applies a change on a blocking thread, and logs it.
pub(super) async fn change(
    console: Arc<Console>,
    requester: String,
    path: String,
    body: Bytes,
) -> Response<ResponseBody> {
    let changing = move || {
        let reply = console.change(&path, &body);
        let outcome = String::from_utf8_lossy(&reply.body);
        // INFO lines become events, which an unauthorized user must not be able to push out of the event list.
        if reply.status == 200 {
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

/// Handles a read request on a blocking thread.
pub(super) async fn handle(
    console: &Arc<Console>,
    request: &hyper::Request<Incoming>,
) -> Response<ResponseBody> {
    let (console, path) = (Arc::clone(console), request.uri().path().to_owned());
    let query = request.uri().query().unwrap_or_default().to_owned();
    let answering = move || console.handle(Request { path: &path, query: &query });
    match tokio::task::spawn_blocking(answering).await {
        Ok(reply) => respond(reply),
        Err(error) => {
            tracing::error!("The console could not handle a request: {error}");
            let mut failed = Response::new(ResponseBody::Whole(None));
            *failed.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            failed
        }
    }
}

/// The subscription that the request names, if it is for the event stream.
pub(super) fn wanted(request: &hyper::Request<Incoming>) -> Option<String> {
    let is_live = request.uri().path().strip_prefix(Console::API) == Some(LIVE);
    let want = request.uri().query().unwrap_or_default().strip_prefix("want=").unwrap_or("overview");
    is_live.then(|| Console::decode(want))
}

/// Opens an event stream, which ends when `is_allowed` returns false.
pub(super) fn watch(
    console: Arc<Console>,
    want: String,
    is_allowed: impl Fn() -> bool + Send + 'static,
) -> Response<ResponseBody> {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    // The first event may take a moment.
    tokio::task::spawn_blocking(move || {
        let sink = move |event| {
            is_allowed() && !matches!(sender.try_send(event), Err(mpsc::error::TrySendError::Closed(_)))
        };
        console.watch(&want, Box::new(sink));
    });
    let mut response = Response::new(ResponseBody::Events(events));
    put_headers(&mut response, "text/event-stream");
    // Keeps proxies such as nginx from buffering the stream.
    response
        .headers_mut()
        .insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    response
}

pub(super) fn respond(reply: ConsoleResponse) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::from(reply.body));
    *response.status_mut() = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    put_headers(&mut response, reply.content_type);
    if let Some(name) = reply.file_name
        && let Ok(value) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))
    {
        response.headers_mut().insert(CONTENT_DISPOSITION, value);
    }
    response
}

fn put_headers(response: &mut Response<ResponseBody>, content_type: &'static str) {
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
