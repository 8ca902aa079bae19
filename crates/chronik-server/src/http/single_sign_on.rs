//! The two routes of single sign-on. A login in progress is stored only in a cookie, so any node can finish it.
//!
//! Every URL and cookie path comes from `console.oidc.redirect.url`, and never from the request.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use chronik_broker::LoginOutcome;
use chronik_console::ConsoleResponse;
use hyper::http::request::Parts;

use super::console::{redirect, respond};
use super::key::{Key, cookies};
use super::login::{Attempt, LoginError, Logins, Method, Provider, SignOnError};
use super::routes::{Routes, get};
use super::site::Site;
use super::transport::Caller;
use crate::config::OIDC_CALLBACK;
use crate::text::encoded;

/// The route that begins a login. Its parameter `page` is the page to return to, such as `#/topics`.
pub(super) const LOGIN: &str = "/api/v1/oidc/login";
/// The start of a login's cookie name. The state follows, so that several tabs can log in at once.
const COOKIE_PREFIX: &str = "chronik-login-";
const COOKIE_SECONDS: u32 = 600;
/// The maximum number of logins in progress in one browser. Their cookies must fit into the headers of a request.
const COOKIES_MAX: usize = 8;
/// The maximum size of the page to return to, when it is URL-encoded.
const PAGE_BYTES_MAX: usize = 1_024;

/// The state of the handlers.
#[derive(Clone)]
struct SignOn {
    logins: Arc<Logins>,
    provider: Arc<Provider>,
}

pub(super) fn routes(site: &Site) -> Option<Routes> {
    let logins = site.logins.clone()?;
    let state = SignOn { provider: logins.provider.clone()?, logins };
    Some(Routes::new(&state, [(LOGIN, get(begin)), (OIDC_CALLBACK, get(finish))]))
}

async fn begin(State(flow): State<SignOn>, Extension(caller): Extension<Caller>, request: Parts) -> Response {
    let page = page_in(request.uri.query().unwrap_or_default());
    flow.begin(&request, &page).await.unwrap_or_else(|error| flow.fail(caller, &error, &page))
}

async fn finish(
    State(flow): State<SignOn>,
    Extension(caller): Extension<Caller>,
    request: Parts,
) -> Response {
    let query = request.uri.query().unwrap_or_default();
    let state = parameter(query, "state");
    let begun = cookies(&request.headers, COOKIE_PREFIX).find_map(|(_, value)| {
        let attempt = Attempt(Key::claimed(&parameter(value, "key")?));
        (Some(attempt.state()) == state).then(|| (attempt, page_in(value)))
    });
    let Some((attempt, page)) = begun else {
        let cause = "this browser has no cookie for its state, so it has expired, is already finished, or was begun \
                     in another browser or under another host name";
        return flow.fail(caller, &SignOnError::rejected(cause), "");
    };
    flow.finish(caller, attempt, query, &page).await.unwrap_or_else(|error| flow.fail(caller, &error, &page))
}

impl SignOn {
    async fn begin(&self, request: &Parts, page: &str) -> Result<Response, SignOnError> {
        self.logins.check_sign_on().await?;
        let attempt = Attempt(Key::generate().ok_or(LoginError::Failed)?);
        let url = self.provider.authorization_url(attempt.clone()).await?;
        // Browsers send the oldest cookies first.
        let earlier: Vec<_> = cookies(&request.headers, COOKIE_PREFIX).collect();
        let removed =
            earlier.iter().rev().skip(COOKIES_MAX - 1).map(|(state, _)| self.login_cookie(state, "", 0));
        let value = format!("key={}&page={}", attempt.0.secret().expose(), encoded(page));
        let added = self.login_cookie(&attempt.state(), &value, COOKIE_SECONDS);
        Ok(redirect(&url, &std::iter::once(added).chain(removed).collect::<Vec<_>>()))
    }

    async fn finish(
        &self,
        caller: Caller,
        attempt: Attempt,
        query: &str,
        page: &str,
    ) -> Result<Response, SignOnError> {
        if let Some(error) = parameter(query, "error") {
            return Err(SignOnError::returned(
                &error,
                &parameter(query, "error_description").unwrap_or_default(),
            ));
        }
        let code =
            parameter(query, "code").ok_or_else(|| SignOnError::rejected("the callback has no code"))?;
        self.logins.check_sign_on().await?;
        let (settings, removed) = (&self.provider.settings, self.login_cookie(&attempt.state(), "", 0));
        let principal = self.provider.authenticate(attempt, code, self.logins.clock).await?;
        let key = self.logins.sign_on(caller, &self.provider, principal).await?;
        // The cookie of a password login has the same path by default, so each replaces the other.
        let session =
            format!("{}; Path={}/api/v1", key.cookie(caller, settings.is_https), settings.path_prefix);
        Ok(redirect(&format!("{}/{page}", settings.console_url), &[session, removed]))
    }

    fn login_cookie(&self, state: &str, value: &str, seconds: u32) -> String {
        let settings = &self.provider.settings;
        let (prefix, secure) = (&settings.path_prefix, if settings.is_https { "; Secure" } else { "" });
        format!(
            "{COOKIE_PREFIX}{state}={value}; HttpOnly; SameSite=Lax{secure}; Path={prefix}/api/v1/oidc; Max-Age={seconds}"
        )
    }

    /// Reports a failure, and shows its cause. The page never redirects by itself, so there can be no loop.
    fn fail(
        &self,
        caller: Caller,
        SignOnError { status, cause, user }: &SignOnError,
        page: &str,
    ) -> Response {
        self.logins.report(
            caller,
            Method::SingleSignOn,
            LoginOutcome::Failed { user: user.as_deref(), cause },
        );
        let (cause, query, page) = (escaped(cause), encoded(page), escaped(page));
        let body = format!(
            r#"<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>Login failed · Chronik</title><link rel="icon" href="../../../icon.svg"><link rel="stylesheet" href="../../../style.css"></head>
<body><main><div class="panel login"><h1>Login failed</h1><p role="alert">{cause}</p>
<p><a href="../../..{LOGIN}?page={query}">Try again</a></p><p><a href="../../../{page}">Back to the console</a></p></div></main></body></html>
"#
        );
        respond(ConsoleResponse {
            written: Vec::new(),
            status: *status,
            content_type: "text/html; charset=utf-8",
            file_name: None,
            body: body.into(),
        })
    }
}

fn parameter(query: &str, name: &str) -> Option<String> {
    form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// The page to return to, or else the empty string. A fragment cannot lead out of the console.
fn page_in(query: &str) -> String {
    let is_safe = |page: &String| {
        page.starts_with("#/")
            && page.bytes().all(|byte| byte.is_ascii_graphic())
            && encoded(page).len() <= PAGE_BYTES_MAX
    };
    parameter(query, "page").filter(is_safe).unwrap_or_default()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
