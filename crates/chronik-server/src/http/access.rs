//! Authenticates every request to the HTTP port before its handler runs.
//!
//! A route is protected unless [`PUBLIC`] lists it. In a cluster with logins, the console's API needs a user. All other
//! routes need the metrics token, if there is one, except that the catalog authenticates its own clients.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use chronik_broker::{Login, LoginOutcome};
use chronik_console::{Console, ConsoleResponse, Origin};
use hyper::header::AUTHORIZATION;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde_json::json;

use super::key::Key;
use super::login::{Logins, Session, audit, audit_route};
use super::response::{method_not_allowed, respond_json};
use super::site::Site;
use super::transport::Caller;
use super::{anonymous, catalog, console, single_sign_on};
use crate::config::OIDC_CALLBACK;

/// What an anonymous caller gets from a public route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Public {
    /// The status, without details.
    Status,
    /// Everything, if the console has a login, because the login page needs the route.
    LoginPage,
    /// Like [`Self::LoginPage`], but only for POST.
    LoginForm,
}

/// Stands for the paths without a route: the console's static files.
const FILES: &str = "*";

/// The routes that serve anonymous callers.
const PUBLIC: [(&str, Public); 10] = [
    ("/health/in-sync", Public::Status),
    ("/health/live", Public::Status),
    ("/health/ready", Public::Status),
    ("/", Public::LoginPage),
    (FILES, Public::LoginPage),
    ("/api/v1/session", Public::LoginPage),
    (single_sign_on::LOGIN, Public::LoginPage),
    (OIDC_CALLBACK, Public::LoginPage),
    ("/api/v1/login", Public::LoginForm),
    ("/api/v1/logout", Public::LoginForm),
];

/// The middleware. It adds the caller's [`Session`], if there is one, to a request for a protected route.
pub(super) async fn admit(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    if site.catalog.is_some() && route == Some(catalog::ROUTE) {
        return next.run(request).await;
    }
    let (mut request, body) = request.into_parts();
    let is_api = request.uri.path().starts_with(Console::API);
    let public = public(&request, is_api);
    let is_for_login = matches!(public, Some(Public::LoginPage | Public::LoginForm));
    let logins = site.logins.as_ref().filter(|_| is_api || is_for_login);
    let is_trusted = caller.is_node
        || site.telemetry.as_ref().is_none_or(|telemetry| anonymous::is_trusted(telemetry, &request.headers));
    if logins.is_none() && !is_trusted {
        audit_wrong_token(&site, &request, caller);
        if public != Some(Public::Status) {
            return anonymous::rejection();
        }
        request.method = Method::GET;
        return anonymous::status_only(&next.run(Request::from_parts(request, body)).await);
    }
    // Static files and health checks need no cross-origin protection. The provider's page leads to the callback, which
    // compares its state with a cookie instead.
    let is_callback = is_for_login && request.uri.path() == OIDC_CALLBACK;
    let is_guarded = is_api && !is_callback || site.guards_all_routes && public.is_none();
    if is_guarded && let Some(rejection) = site.guard.rejection(origin(&request, caller)) {
        if request.method == Method::POST {
            audit_route(&site, &request, caller, 403);
        }
        return respond_json(StatusCode::FORBIDDEN, &json!({ "error": rejection }));
    }
    if let Some(logins) = logins.filter(|_| public.is_none()) {
        if !matches!(request.method, Method::GET | Method::HEAD | Method::POST) {
            return method_not_allowed();
        }
        match authenticate(&site, logins, &request, caller).await {
            Ok(Some(session)) => drop(request.extensions.insert(session)),
            Ok(None) => {}
            Err(rejection) => return console::respond(rejection),
        }
    }
    next.run(Request::from_parts(request, body)).await
}

/// A portal may link to the start of a login (OIDC Core, section 4). Its page learns nothing, because the browser leaves it.
fn origin(request: &Parts, caller: Caller) -> Origin<'_> {
    let origin = console::origin(request, caller);
    let is_link = request.uri.path() == single_sign_on::LOGIN
        && request.headers.get("sec-fetch-dest").is_some_and(|destination| destination == "document");
    if is_link { Origin { origin: None, fetch_site: None, ..origin } } else { origin }
}

/// A request without credentials is no attempt to log in.
fn audit_wrong_token(site: &Site, request: &Parts, caller: Caller) {
    if let Some(telemetry) = site.telemetry.as_ref().filter(|_| request.headers.contains_key(AUTHORIZATION)) {
        let outcome = LoginOutcome::Failed { user: None, cause: "the metrics token is wrong" };
        audit(telemetry, "metrics", Login::BEARER, caller.address, outcome);
    }
}

fn public(request: &Parts, is_api: bool) -> Option<Public> {
    let route =
        request.extensions.get::<MatchedPath>().map(MatchedPath::as_str).or((!is_api).then_some(FILES))?;
    let (_, public) = PUBLIC.into_iter().find(|(listed, _)| *listed == route)?;
    (public != Public::LoginForm || request.method == Method::POST).then_some(public)
}

async fn authenticate(
    site: &Site,
    logins: &Logins,
    request: &Parts,
    caller: Caller,
) -> Result<Option<Session>, ConsoleResponse> {
    match logins.session(&Key::in_cookies(&request.headers, caller), caller).await? {
        Some(session) => Ok(Some(session)),
        None => authenticate_program(site, logins, request, caller).await,
    }
}

/// Authenticates a caller without a cookie: by user and password, which yields a session, or by the token or node keys,
/// which do not.
async fn authenticate_program(
    site: &Site,
    logins: &Logins,
    request: &Parts,
    caller: Caller,
) -> Result<Option<Session>, ConsoleResponse> {
    let rejection = || ConsoleResponse::error(401, "Log in with a user and a password of this cluster.");
    let with_token = site.telemetry.as_ref().filter(|telemetry| telemetry.token().is_some());
    if caller.is_node
        || with_token.is_some_and(|telemetry| anonymous::is_trusted(telemetry, &request.headers))
    {
        let console_request = chronik_console::Request {
            path: request.uri.path(),
            query: request.uri.query().unwrap_or_default(),
        };
        return if site.has_client_config || Console::is_report(console_request) {
            Ok(None)
        } else {
            audit_route(site, request, caller, 401);
            Err(rejection())
        };
    }
    let login =
        request.headers.get(AUTHORIZATION).and_then(anonymous::parse_basic_login).ok_or_else(|| {
            audit_wrong_token(site, request, caller);
            rejection()
        })?;
    logins.log_in(caller, login, false).await.map(Some)
}

#[cfg(test)]
mod tests;
