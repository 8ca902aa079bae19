//! What strangers are told where there is a token: a verdict on the node's health, since images and orchestrators ask for that, and
//! the page of the log-in.
//!
//! Programs show the token as `Authorization: Bearer TOKEN`. Browsers ask for it themselves, as a password for any name.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_security::PlainLogin;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::routes::{Answer, TEXT, respond, respond_json};
use crate::metrics::Telemetry;

/// Whether whoever asks is told everything: there is no token, or he shows it.
pub(super) fn is_trusted(telemetry: &Telemetry, headers: &HeaderMap) -> bool {
    let Some(token) = telemetry.token() else { return true };
    let Some(shown) = headers.get(AUTHORIZATION).and_then(shown_token) else { return false };
    // Of digests it does not matter how long comparing takes.
    let hash = |text: &str| digest(&SHA256, text.as_bytes());
    hash(&shown).as_ref() == hash(token.expose()).as_ref()
}

fn shown_token(header: &HeaderValue) -> Option<String> {
    let password = || shown_login(header).map(|login| login.password.expose().to_owned());
    by_scheme(header, "bearer").map(str::to_owned).or_else(password)
}

/// User and password of `Authorization: Basic`.
pub(super) fn shown_login(header: &HeaderValue) -> Option<PlainLogin> {
    let decoded = String::from_utf8(STANDARD.decode(by_scheme(header, "basic")?).ok()?).ok()?;
    decoded
        .split_once(':')
        .map(|(user, password)| PlainLogin { user: user.to_owned(), password: password.into() })
}

fn by_scheme<'a>(header: &'a HeaderValue, wanted: &str) -> Option<&'a str> {
    let (scheme, shown) = header.to_str().ok()?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case(wanted).then(|| shown.trim())
}

/// The verdict of an answer on the node's health.
pub(super) fn verdict(answer: &Answer) -> Answer {
    let status = answer.status();
    respond_json(status, &json!({ "status": if status.is_success() { "ok" } else { "not ok" } }))
}

/// What strangers hear who want more.
pub(super) fn refusal() -> Answer {
    let text =
        "This cluster is secured. Show the token of CHRONIK_METRICS_TOKEN: Authorization: Bearer TOKEN\n";
    let mut refused = respond(StatusCode::UNAUTHORIZED, TEXT, text.to_owned());
    refused.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"chronik\""));
    refused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_shown_by_programs_and_browsers() {
        let shown = |text: &'static str| shown_token(&HeaderValue::from_static(text));
        assert_eq!(shown("Bearer abc").as_deref(), Some("abc"));
        assert_eq!(shown("bearer  abc ").as_deref(), Some("abc"));
        assert_eq!(shown("Basic eDphYmM=").as_deref(), Some("abc"));
        for wrong in ["", "abc", "Basic abc", "Basic YWJj", "Digest eDphYmM="] {
            assert_eq!(shown(wrong), None, "{wrong}");
        }
    }
}
