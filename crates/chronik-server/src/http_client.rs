//! The client for `chronik-server health`, which checks a node's HTTP port from images that have no `curl`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chronik_client::{Address, ClientError, Deadline, Security, http_get};
use thiserror::Error;

/// The timeout of one check.
const TIMEOUT: Duration = Duration::from_secs(12);

/// A URL of the form `http://host:port/path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    address: Address,
    /// The path, with its leading slash.
    path: String,
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = || format!("'{text}' should look like http://localhost:9644/health/ready");
        let rest = text.strip_prefix("http://").ok_or_else(form)?;
        let (authority, path) = match rest.split_once('/') {
            Some((authority, path)) => (authority, format!("/{path}")),
            None => (rest, "/health/ready".to_owned()),
        };
        let (host, port) = authority.rsplit_once(':').ok_or_else(form)?;
        let port = port.parse().map_err(|_| form())?;
        let is_clean = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        if authority.starts_with(':') || !is_clean(authority) || !is_clean(&path) {
            return Err(form());
        }
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { address: Address { host, port }, path })
    }
}

impl Url {
    /// The same node's `/health/in-sync` if `is_in_sync_check`, otherwise this URL.
    #[must_use]
    pub(crate) fn for_check(self, is_in_sync_check: bool) -> Self {
        if is_in_sync_check { Self { path: "/health/in-sync".to_owned(), ..self } } else { self }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.address, self.path)
    }
}

/// The reason a health check got no response.
#[derive(Debug, Error)]
pub enum CheckError {
    /// The connection failed or timed out.
    #[error("{0}")]
    Unreachable(ClientError),
    /// The peer closed the connection without an HTTP response.
    #[error("http://{0} does not speak HTTP")]
    NotHttp(Address),
}

/// A node's response to a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    /// Whether the status was 200.
    pub is_healthy: bool,
    /// The response body.
    pub body: String,
}

impl HealthCheck {
    /// Sends one request.
    pub fn run(url: &Url) -> Result<Self, CheckError> {
        match http_get(&url.address, &url.path, &Security::default(), Deadline::after(TIMEOUT)) {
            Ok(response) => {
                Ok(Self { is_healthy: response.status == 200, body: response.body.trim_end().to_owned() })
            }
            Err(ClientError::Closed { address, .. }) => Err(CheckError::NotHttp(address)),
            Err(error) => Err(CheckError::Unreachable(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_or_rejected() {
        let parsed = |text: &str| text.parse::<Url>().map(|url| (url.address.to_string(), url.path));
        let ready = |authority: &str| Ok((authority.to_owned(), "/health/ready".to_owned()));
        assert_eq!(parsed("http://localhost:9644"), ready("localhost:9644"));
        assert_eq!(parsed("http://[::1]:9644/health/ready"), ready("[::1]:9644"));
        assert_eq!(parsed("http://a:1/").map(|(_, path)| path), Ok("/".to_owned()));
        for wrong in
            ["", "localhost:9644", "https://a:1", "http://a", "http://:1", "http://a:x", "http://a:1/b c"]
        {
            assert!(parsed(wrong).is_err_and(|error| error.contains("should look like")), "{wrong}");
        }
    }
}
