//! The route `oauth/tokens`, which exchanges a password or a valid token for a new token.

use axum::response::Response;
use chronik_security::PlainLogin;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde_json::json;

use super::failure::Failure;
use super::tokens::{LIFETIME_SECONDS, PREFIX};
use super::{Catalog, Parameters};
use crate::http::anonymous::parse_basic_login;
use crate::http::authentication::{Client, Rejection};
use crate::http::policy::Anonymous;
use crate::http::response::respond_json;

/// Java's client refreshes a token with this grant. It adds its password only if the token has expired.
const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";

impl Catalog {
    /// Clients expect OAuth's error format with the statuses 400 and 401, and Iceberg's with the others.
    pub(super) async fn grant(
        &self,
        client: &Client,
        header: Option<&HeaderValue>,
        form: &Parameters<'_>,
    ) -> Result<Response, Failure> {
        let refuse = |status, error: &str, text: &str| {
            respond_json(status, &json!({ "error": error, "error_description": text }))
        };
        let field = |name: &str| form.get(name).map(|it| &**it);
        let subject = match field("grant_type") {
            Some("client_credentials") => None,
            Some(TOKEN_EXCHANGE) => field("subject_token"),
            other => {
                let error = if other.is_some() { "unsupported_grant_type" } else { "invalid_request" };
                return Ok(refuse(
                    StatusCode::BAD_REQUEST,
                    error,
                    "Send a form with grant_type=client_credentials.",
                ));
            }
        };
        // An engine that requests a token for one of its users must not get one with its own permissions.
        if field("actor_token").is_some() {
            return Ok(refuse(
                StatusCode::BAD_REQUEST,
                "invalid_request",
                "A client cannot act for another user; send that user's credential.",
            ));
        }
        let in_form = field("client_id").zip(field("client_secret"));
        let login = in_form
            .map(|(user, password)| PlainLogin { user: user.to_owned(), password: password.into() })
            .or_else(|| header.and_then(parse_basic_login));
        match self.token_for(client, login, subject).await {
            Ok(token) => {
                let body = json!({
                    "access_token": token,
                    "token_type": "bearer",
                    "expires_in": LIFETIME_SECONDS,
                    "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
                });
                Ok(respond_json(StatusCode::OK, &body))
            }
            Err(rejection) if matches!(rejection.status(), 400 | 401) => {
                Ok(refuse(StatusCode::UNAUTHORIZED, "invalid_client", &rejection.to_string()))
            }
            Err(rejection) => Err(rejection.into()),
        }
    }

    async fn token_for(
        &self,
        client: &Client,
        login: Option<PlainLogin>,
        subject: Option<&str>,
    ) -> Result<String, Rejection> {
        let accepted = &client.accepted;
        if !accepted.passwords {
            // An open cluster ignores credentials, so a client that always requests a token gets one without meaning.
            let is_open = accepted.anonymous != Anonymous::Never && accepted.token_listeners.is_empty();
            let remedy = "no listener accepts a password alone, so the catalog issues no tokens; use your identity provider's";
            return is_open.then(|| format!("{PREFIX}anonymous")).ok_or(Rejection::Missing(remedy));
        }
        let verified = match (login, subject) {
            (Some(login), _) => self.authentication.log_in(client, login).await?,
            (None, Some(token)) => self.tokens.check(client, token)?.into(),
            (None, None) => {
                return Err(Rejection::Missing(
                    "send a user as client_id, and the password as client_secret",
                ));
            }
        };
        Ok(self.tokens.issue(&verified).await?)
    }
}
