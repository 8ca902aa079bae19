//! The tokens of OAUTHBEARER: a fixed one, one in a file, or those that an issuer grants for client credentials.
//!
//! Errors name the issuer's host and port. They never contain the rest of its URL, a credential or its response.

mod cache;
mod endpoint;
mod request;
mod settings;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, PoisonError};

use chronik_security::Secret;
use chronik_tls::Source;
use chronik_types::text::decode_unicode;
use thiserror::Error;

use crate::address::Address;
use crate::deadline::Deadline;
use cache::Cache;
use endpoint::Endpoint;
pub use request::OAuthRequest;
pub(crate) use settings::{URL, extensions, file_path};

/// Where tokens come from.
#[derive(Clone, Debug)]
pub(crate) enum Tokens {
    Fixed(Secret),
    /// The path of a file, which is read for each authentication.
    File(String),
    /// All connections share the cache.
    Issued(Arc<Endpoint>, Arc<Mutex<Cache>>),
    /// An endpoint that must not be contacted.
    Forbidden(Address),
}

/// Why there is no token.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum TokenError {
    #[error("cannot reach the token endpoint {0}: {1}")]
    Unreachable(Address, String),
    #[error("the token endpoint {0} returned HTTP {1}; try again later")]
    Unavailable(Address, u16),
    #[error(
        "the token endpoint {0} returned HTTP {1}; check the URL, the client id, the secret and the scope"
    )]
    Refused(Address, String),
    #[error("the response of the token endpoint {0} has no valid access_token; check {URL}")]
    Malformed(Address),
    #[error("cannot read the token in {0}: {1}")]
    File(String, String),
    #[error(
        "the token endpoint {0} is not allowed; add its URL to link.oauthbearer.allowed.urls on every node"
    )]
    Forbidden(Address),
}

impl Tokens {
    /// Returns a token to authenticate with now.
    pub(crate) fn get(&self, deadline: Deadline) -> Result<Secret, TokenError> {
        match self {
            Self::Fixed(token) => Ok(token.clone()),
            Self::File(path) => read(path).map_err(|cause| TokenError::File(path.clone(), cause)),
            Self::Forbidden(address) => Err(TokenError::Forbidden(address.clone())),
            Self::Issued(endpoint, cache) => {
                // The lock is held during the request, so that concurrent connections cause only one.
                let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
                cache.get(&cache::now, |has_fallback| {
                    let left = deadline.remaining().unwrap_or_default();
                    endpoint.request(if has_fallback { deadline.at_most(left / 2) } else { deadline })
                })
            }
        }
    }

    /// Records that a broker has rejected the current token, so that it is replaced early.
    pub(crate) fn note_rejection(&self) {
        if let Self::Issued(_, cache) = self {
            cache.lock().unwrap_or_else(PoisonError::into_inner).note_rejection();
        }
    }

    /// Forbids an endpoint that is not among these comma-separated URLs.
    pub(crate) fn restrict(&mut self, allowed_urls: Option<&str>) {
        if let Self::Issued(endpoint, _) = self
            && !endpoint.is_allowed(allowed_urls)
        {
            *self = Self::Forbidden(endpoint.address.clone());
        }
    }
}

fn read(path: &str) -> Result<Secret, String> {
    let content =
        Source::file(URL, path).and_then(|file| file.read()).map_err(|it| it.problem.to_string())?;
    let text = decode_unicode(content.expose()).unwrap_or_default();
    valid_token(&text).ok_or_else(|| "it is not one token".to_owned())
}

/// A token must not contain the separators of the SASL message.
fn valid_token(text: &str) -> Option<Secret> {
    let text = text.trim();
    (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())).then(|| text.into())
}
