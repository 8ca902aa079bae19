//! The routes under `/api/v1/`, which lead to the caller's console.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use chronik_admin::RemoteReport;
use chronik_console::{Console, ConsoleResponse};
use chronik_security::PlainLogin;
use hyper::header::{CONTENT_TYPE, HeaderValue, ORIGIN, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri};
use serde_json::{Value, json};

use super::console::{self, NO_CONSOLE, respond};
use super::key::{Key, is_https};
use super::login::{Session, audit_reply, audit_route, audit_stream};
use super::response::respond_json;
use super::routes::{Routes, get};
use super::site::Site;
use super::transport::Caller;
use super::write_keys;

/// The maximum body size of a write request, which may contain a record.
const CHANGE_BYTES_MAX: usize = 1024 * 1024;
/// The maximum body size of a login request.
const LOGIN_BYTES_MAX: usize = 8 * 1024;

/// The paths that the console routes itself. A wildcard does not match the empty string.
const OTHER_PATHS: [&str; 2] = [Console::API, "/api/v1/{*path}"];

/// The state of the handlers.
#[derive(Clone)]
struct Api {
    site: Arc<Site>,
    /// The console for callers without a session.
    shared: Arc<Console>,
}

/// A response, or the rejection of a request.
type Handled = Result<Response, Rejection>;

struct Rejection(ConsoleResponse);

impl From<ConsoleResponse> for Rejection {
    fn from(response: ConsoleResponse) -> Self {
        Self(response)
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        respond(self.0)
    }
}

pub(super) fn routes(site: &Arc<Site>) -> Routes {
    let Some(shared) = site.console.clone() else {
        let disabled = || async { respond_json(StatusCode::FORBIDDEN, &json!({ "error": NO_CONSOLE })) };
        let others = OTHER_PATHS.map(|path| (path, get(disabled).post(disabled)));
        let report = (RemoteReport::PATH, get(remote_figures).post(remote_figures));
        return Routes::new(site, others.into_iter().chain([report]));
    };
    let named = [
        ("/api/v1/live", get(watch).post(change)),
        ("/api/v1/login", get(read).post(log_in)),
        ("/api/v1/logout", get(read).post(log_out)),
        ("/api/v1/session", get(describe_session).post(describe_session)),
    ];
    let others = OTHER_PATHS.map(|path| (path, get(read).post(change)));
    Routes::new(&Api { site: Arc::clone(site), shared }, named.into_iter().chain(others))
}

impl Api {
    /// The console of a request's user.
    fn console(&self, request: &Parts) -> Arc<Console> {
        let login = self.site.logins.as_ref().zip(request.extensions.get::<Session>());
        login.map_or_else(|| Arc::clone(&self.shared), |(logins, session)| logins.view(session))
    }

    /// Whether the caller has a session, or a key that authorizes changes.
    fn is_identified(&self, request: &Parts, caller: Caller) -> bool {
        request.extensions.get::<Session>().is_some()
            || Key::in_cookies(&request.headers, caller)
                .iter()
                .any(|key| write_keys::accepts(&self.site, key))
    }

    async fn change(&self, caller: Caller, request: Parts, body: Body) -> Handled {
        let console = self.console(&request);
        let refuse = |response: ConsoleResponse| {
            audit_route(&self.site, &request, caller, response.status);
            Rejection(response)
        };
        if !console.is_writable() {
            let reason = "This console is read-only. Set CHRONIK_CONSOLE=write to allow changes.";
            return Err(refuse(ConsoleResponse::error(405, reason)));
        }
        if !self.is_identified(&request, caller) {
            let how = if self.site.logins.is_some() {
                "log in"
            } else {
                "open the console with the link that the node prints at startup"
            };
            return Err(refuse(ConsoleResponse::error(403, &format!("To change something, {how}."))));
        }
        let user = request.extensions.get::<Session>().map(|session| session.visitor.principal.to_string());
        let requester = format!("{} at {}", user.as_deref().unwrap_or("An anonymous user"), caller.address);
        let body = read_body(&request, body, CHANGE_BYTES_MAX).await.map_err(refuse)?;
        let (site, path) = (Arc::clone(&self.site), request.uri.path().to_owned());
        let audit = move |reply: &ConsoleResponse| audit_reply(&site, &request, caller, reply);
        Ok(console::change(console, requester, path, body, audit).await)
    }
}

async fn read(State(api): State<Api>, Extension(caller): Extension<Caller>, request: Parts) -> Response {
    let (console, uri) = (api.console(&request), request.uri.clone());
    console::handle(&console, &uri, move |reply| audit_reply(&api.site, &request, caller, reply)).await
}

async fn change(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    request: Parts,
    body: Body,
) -> Handled {
    api.change(caller, request, body).await
}

/// Opens an event stream, as in `live?want=overview`.
async fn watch(State(api): State<Api>, Extension(caller): Extension<Caller>, request: Parts) -> Response {
    let want = request.uri.query().unwrap_or_default().strip_prefix("want=").unwrap_or("overview");
    let login = api.site.logins.clone().zip(request.extensions.get::<Session>().cloned());
    let is_allowed = move || login.as_ref().is_none_or(|(logins, session)| logins.is_valid(session));
    let want = Console::decode(want);
    audit_stream(&api.site, &request, caller, &want);
    console::watch(api.console(&request), want, is_allowed)
}

async fn describe_session(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Handled {
    let (mut request, body) = request.into_parts();
    if let Some(logins) = &api.site.logins {
        let Some(session) = logins.session(&Key::in_cookies(&request.headers, caller), caller).await? else {
            return Ok(ok(&logins.describe(caller)));
        };
        request.extensions.insert(session);
    }
    if request.method == Method::POST {
        return api.change(caller, request, body).await;
    }
    let is_writable = api.console(&request).is_writable();
    let may_change = is_writable && api.is_identified(&request, caller);
    let user = request.extensions.get::<Session>().map(|session| session.visitor.principal.name());
    let mut described = json!({ "may_change": may_change, "is_writable": is_writable, "user": user });
    if let Some(Session { visitor, remaining_ms: Some(remaining_ms), .. }) = request.extensions.get() {
        described["groups"] = visitor.principal.groups().names().collect();
        described["expires_in_ms"] = json!(remaining_ms);
    }
    Ok(ok(&described))
}

async fn log_in(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    request: Parts,
    body: Body,
) -> Handled {
    let Some(logins) = &api.site.logins else { return api.change(caller, request, body).await };
    // The parser's error could quote the password.
    let form: Value =
        serde_json::from_slice(&read_body(&request, body, LOGIN_BYTES_MAX).await?).unwrap_or_default();
    let field = |name: &str| {
        form.get(name)
            .and_then(Value::as_str)
            .ok_or_else(|| ConsoleResponse::error(400, "A login requires a user and a password."))
    };
    let login = PlainLogin { user: field("user")?.to_owned(), password: field("password")?.into() };
    let session = logins.log_in(caller, login, true).await?;
    let mut response = ok(&json!({ "done": "You are logged in." }));
    let cookie = session.key.cookie(caller, is_https(&request.headers));
    response.headers_mut().extend(HeaderValue::from_str(&cookie).ok().map(|cookie| (SET_COOKIE, cookie)));
    Ok(response)
}

async fn log_out(
    State(api): State<Api>,
    Extension(caller): Extension<Caller>,
    request: Parts,
    body: Body,
) -> Handled {
    let Some(logins) = &api.site.logins else { return api.change(caller, request, body).await };
    let keys = Key::in_cookies(&request.headers, caller);
    // The lookup waits for a session that another node has just stored.
    logins.session(&keys, caller).await?;
    read_body(&request, body, LOGIN_BYTES_MAX).await?;
    logins.log_out(&keys, caller).await?;
    Ok(ok(&json!({ "done": "You are logged out." })))
}

/// The report on remote storage if the console is off. It then discloses no more than `/metrics` does.
async fn remote_figures(State(site): State<Arc<Site>>, uri: Uri) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let topic = parameters.find_map(|parameter| parameter.strip_prefix("topic="));
    let report =
        site.telemetry.as_ref().and_then(|telemetry| super::remote_report::describe(telemetry, topic));
    respond_json(StatusCode::OK, &json!(report.map(RemoteReport::without_details)))
}

fn ok(value: &Value) -> Response {
    respond(ConsoleResponse::json(value))
}

/// Reads the body of a request from the console's pages. Requiring JSON prevents CSRF: other sites can only submit
/// forms.
async fn read_body(request: &Parts, body: Body, bytes_max: usize) -> Result<Bytes, ConsoleResponse> {
    let is_json = request.headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !is_json || request.headers.get(ORIGIN).is_none() {
        return Err(ConsoleResponse::error(
            403,
            "This request must come from the console's pages, as JSON and with an Origin header.",
        ));
    }
    let body = axum::body::to_bytes(body, bytes_max).await;
    body.map_err(|_| ConsoleResponse::error(413, &format!("The request has more than {bytes_max} bytes.")))
}
