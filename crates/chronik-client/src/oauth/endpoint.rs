//! Requests a token with the client credentials grant (RFC 6749, section 4.4). Redirects are not followed.

use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chronik_security::Secret;
use serde_json::Value;

use super::cache::Grant;
use super::{OAuthRequest, TokenError, valid_token};
use crate::address::Address;
use crate::deadline::Deadline;
use crate::tls::Tls;

const RESPONSE_BYTES_MAX: u64 = 256 * 1024;
/// The pauses before the retries of a request.
const BACKOFFS_MS: [u64; 3] = [100, 200, 400];
/// The lifetime of a token that states none.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);
const LIFETIME_SECONDS_MAX: f64 = 86_400.0;
/// The error codes of RFC 6749. Nothing else is quoted from a response.
const ERROR_CODES: [&str; 6] = [
    "invalid_client",
    "invalid_grant",
    "invalid_request",
    "invalid_scope",
    "unauthorized_client",
    "unsupported_grant_type",
];

/// An issuer's token endpoint, and the request for it.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// Its query may contain a credential.
    pub(super) url: Secret,
    pub(super) address: Address,
    pub(super) tls: Option<Tls>,
    pub(super) authorization: Secret,
    pub(super) form: String,
}

impl Endpoint {
    /// Without a list, the secret may only be sent over TLS or within this machine.
    pub(super) fn is_allowed(&self, allowed_urls: Option<&str>) -> bool {
        let host = &self.address.host;
        match allowed_urls {
            Some(urls) => urls.split(',').any(|url| url.trim() == self.url.expose()),
            None => {
                self.tls.is_some()
                    || host == "localhost"
                    || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
        }
    }

    pub(super) fn request(&self, deadline: Deadline) -> Result<Grant, TokenError> {
        let mut backoffs = BACKOFFS_MS.into_iter().map(Duration::from_millis);
        loop {
            let result = match self.exchange(deadline) {
                Ok((status, body)) => read_response(&self.address, status, &body, unix_seconds()),
                Err(cause) => Err(TokenError::Unreachable(self.address.clone(), cause)),
            };
            let is_retriable =
                matches!(result, Err(TokenError::Unreachable(..) | TokenError::Unavailable(..)));
            if !is_retriable || !backoffs.next().is_some_and(|backoff| deadline.pause(backoff)) {
                return result;
            }
        }
    }

    fn exchange(&self, deadline: Deadline) -> Result<(u16, Vec<u8>), String> {
        let request = OAuthRequest {
            url: self.url.expose(),
            authorization: Some(self.authorization.expose()),
            form: Some(&self.form),
            response_bytes_max: RESPONSE_BYTES_MAX,
            ca_setting: "https.ca.location, or in ssl.truststore.location within sasl.jaas.config",
        };
        request.exchange(&self.address, self.tls.as_ref(), deadline)
    }
}

#[expect(clippy::disallowed_methods, reason = "tokens expire in real time")]
fn unix_seconds() -> f64 {
    std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

pub(super) fn read_response(
    address: &Address,
    status: u16,
    body: &[u8],
    now_seconds: f64,
) -> Result<Grant, TokenError> {
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |name: &str| document.get(name)?.as_str();
    match status {
        200 | 201 => {}
        408 | 429 | 500.. => return Err(TokenError::Unavailable(address.clone(), status)),
        _ => {
            let code = text("error").filter(|code| ERROR_CODES.contains(code));
            let shown = code.map_or_else(|| status.to_string(), |code| format!("{status} ({code})"));
            return Err(TokenError::Refused(address.clone(), shown));
        }
    }
    let token = text("access_token").or_else(|| text("id_token")).and_then(valid_token);
    let token = token.ok_or_else(|| TokenError::Malformed(address.clone()))?;
    let stated = document.get("expires_in").and_then(|it| it.as_f64().or_else(|| it.as_str()?.parse().ok()));
    // An expiry in the past shows only that this machine's clock is wrong.
    let claimed = expiry(token.expose()).map(|at| at - now_seconds);
    let seconds = stated.into_iter().chain(claimed).filter(|it| 0.0 < *it).reduce(f64::min);
    let lifetime =
        seconds.map_or(DEFAULT_LIFETIME, |it| Duration::from_secs_f64(it.min(LIFETIME_SECONDS_MAX)));
    Ok(Grant { token, lifetime })
}

/// The `exp` claim, if the token is a JWT.
fn expiry(token: &str) -> Option<f64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?.get("exp")?.as_f64()
}
