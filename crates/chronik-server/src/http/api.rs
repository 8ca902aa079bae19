//! Authenticates requests under `/api/v1/`, and routes them to the caller's console.

use std::sync::Arc;

use bytes::Bytes;
use chronik_console::{Console, ConsoleResponse};
use chronik_security::PlainLogin;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, ORIGIN, SET_COOKIE};
use hyper::{Method, Request};
use serde_json::{Value, json};

use super::anonymous;
use super::console::{self, respond};
use super::key::Key;
use super::login::{Logins, Session};
use super::routes::HttpResponse as Response;
use super::site::Site;
use super::transport::Caller;
use super::write_keys;

/// The maximum body size of a write request, which may contain a record.
const CHANGE_BYTES_MAX: usize = 1024 * 1024;
/// The maximum body size of a login request.
const LOGIN_BYTES_MAX: usize = 8 * 1024;

/// Returns the response, and whether it is a long-lived stream. `shared` is the console for callers without a session.
pub(super) async fn handle(
    site: &Site,
    shared: &Arc<Console>,
    request: Request<Incoming>,
    caller: Caller,
) -> (Response, bool) {
    route(site, shared, request, caller).await.unwrap_or_else(|rejection| (respond(rejection), false))
}

async fn route(
    site: &Site,
    shared: &Arc<Console>,
    request: Request<Incoming>,
    caller: Caller,
) -> Result<(Response, bool), ConsoleResponse> {
    let path = request.uri().path().to_owned();
    let (name, is_post) =
        (path.strip_prefix(Console::API).unwrap_or_default(), request.method() == Method::POST);
    let json = |value: Value| Ok((respond(ConsoleResponse::json(&value)), false));
    let mut session = None;
    let keys = Key::in_cookies(request.headers(), caller);
    if let Some(logins) = &site.logins {
        if is_post && name == "login" {
            return Ok((log_in(logins, request, caller).await?, false));
        }
        session = logins.session(&keys, caller).await?;
        if is_post && name == "logout" {
            body(request, LOGIN_BYTES_MAX).await?;
            logins.log_out(&keys).await?;
            return json(json!({ "done": "You are logged out." }));
        }
        if session.is_none() && name == "session" {
            return json(
                json!({ "needs_login": true, "obstacle": logins.obstacle(caller), "may_change": false }),
            );
        }
        if session.is_none() {
            session = authenticate_program(site, logins, &request, caller).await?;
        }
    }
    let console = site
        .logins
        .as_ref()
        .zip(session.as_ref())
        .map_or_else(|| Arc::clone(shared), |(logins, session)| logins.view(session));
    let principal = session.as_ref().map(|session| &session.visitor.principal);
    let has_key = keys.iter().any(|key| write_keys::accepts(site, key));
    let may_change = console.is_writable() && (has_key || session.is_some());
    if is_post {
        if !console.is_writable() {
            return Err(ConsoleResponse::error(
                405,
                "This console is read-only. Set CHRONIK_CONSOLE=write to allow changes.",
            ));
        }
        if !may_change {
            let how = if site.logins.is_some() {
                "log in"
            } else {
                "open the console with the link that the node prints at startup"
            };
            return Err(ConsoleResponse::error(403, &format!("To change something, {how}.")));
        }
        let requester = format!(
            "{} at {}",
            principal.map_or_else(|| "An anonymous user".to_owned(), ToString::to_string),
            caller.address
        );
        let body = body(request, CHANGE_BYTES_MAX).await?;
        return Ok((console::change(console, requester, path, body).await, false));
    }
    if name == "session" {
        return json(
            json!({ "may_change": may_change, "user": principal.map(chronik_security::Principal::name) }),
        );
    }
    let Some(want) = console::wanted(&request) else {
        return Ok((console::handle(&console, &request).await, false));
    };
    let login = site.logins.clone().zip(session);
    let is_allowed = move || login.as_ref().is_none_or(|(logins, session)| logins.is_valid(session));
    Ok((console::watch(console, want, is_allowed), true))
}

/// Authenticates a caller without a cookie: by user and password, which yields a session, or by the token or node keys,
/// which do not.
async fn authenticate_program(
    site: &Site,
    logins: &Arc<Logins>,
    request: &Request<Incoming>,
    caller: Caller,
) -> Result<Option<Session>, ConsoleResponse> {
    let rejection = || ConsoleResponse::error(401, "Log in with a user and a password of this cluster.");
    let with_token = site.telemetry.as_ref().filter(|telemetry| telemetry.token().is_some());
    if caller.is_node
        || with_token.is_some_and(|telemetry| anonymous::is_trusted(telemetry, request.headers()))
    {
        let console_request = chronik_console::Request {
            path: request.uri().path(),
            query: request.uri().query().unwrap_or_default(),
        };
        return if site.has_client_config || Console::is_report(console_request) {
            Ok(None)
        } else {
            Err(rejection())
        };
    }
    let login =
        request.headers().get(AUTHORIZATION).and_then(anonymous::parse_basic_login).ok_or_else(rejection)?;
    logins.log_in(caller, login, false).await.map(Some)
}

async fn log_in(
    logins: &Arc<Logins>,
    request: Request<Incoming>,
    caller: Caller,
) -> Result<Response, ConsoleResponse> {
    // The parser's error could quote the password.
    let form: Value = serde_json::from_slice(&body(request, LOGIN_BYTES_MAX).await?).unwrap_or_default();
    let field = |name: &str| {
        form.get(name)
            .and_then(Value::as_str)
            .ok_or_else(|| ConsoleResponse::error(400, "A login requires a user and a password."))
    };
    let login = PlainLogin { user: field("user")?.to_owned(), password: field("password")?.into() };
    let session = logins.log_in(caller, login, true).await?;
    let mut response = respond(ConsoleResponse::json(&json!({ "done": "You are logged in." })));
    response
        .headers_mut()
        .extend(HeaderValue::from_str(&session.key.cookie(caller)).ok().map(|cookie| (SET_COOKIE, cookie)));
    Ok(response)
}

/// Reads the body of a request from the console's pages. Requiring JSON prevents CSRF: other sites can only submit
/// forms.
async fn body(request: Request<Incoming>, bytes_max: usize) -> Result<Bytes, ConsoleResponse> {
    let is_json = request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !is_json || request.headers().get(ORIGIN).is_none() {
        return Err(ConsoleResponse::error(
            403,
            "This request must come from the console's pages, as JSON and with an Origin header.",
        ));
    }
    let body = Limited::new(request.into_body(), bytes_max).collect().await;
    Ok(body
        .map_err(|_| ConsoleResponse::error(413, &format!("The request has more than {bytes_max} bytes.")))?
        .to_bytes())
}
