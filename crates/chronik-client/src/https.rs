//! Fetches one document over HTTPS, such as a token issuer's JWKS.
//!
//! Redirects are not followed: only the configured URL is trusted.

use std::io;

use thiserror::Error;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::dial::dial;
use crate::error::ClientError;
use crate::http_transport;
use crate::security::SecurityError;
use crate::stream::Stream;
use crate::tls::Tls;

/// The default HTTPS port.
const HTTPS_PORT: u16 = 443;
/// The maximum document size.
const DOCUMENT_BYTES_MAX: u64 = 1 << 20;

/// The reason a document could not be fetched.
#[derive(Debug, Error)]
pub enum FetchError {
    /// The URL is invalid.
    #[error("invalid URL '{0}'; expected https://host/path")]
    Url(String),
    /// The trusted CA certificates cannot be loaded.
    #[error(transparent)]
    Trust(#[from] SecurityError),
    /// The connection could not be established.
    #[error(transparent)]
    Reach(#[from] ClientError),
    /// The connection failed, or the response is invalid.
    #[error("cannot read the response: {0}")]
    Broken(#[from] io::Error),
    /// The response status is not 200.
    #[error("the server returned '{0}' instead of the document")]
    Status(String),
    /// The document exceeds the size limit.
    #[error("the document is longer than {DOCUMENT_BYTES_MAX} bytes")]
    TooLong,
}

/// Splits a URL into its address and path.
fn parts(url: &str) -> Option<(Address, String)> {
    let rest = url.strip_prefix("https://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (authority, HTTPS_PORT),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_clean = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_url = !host.is_empty() && !host.contains('@') && is_clean(host) && is_clean(path);
    let path = if path.is_empty() { "/" } else { path };
    is_url.then(|| (Address { host: host.to_owned(), port }, path.to_owned()))
}

/// Fetches a document. `roots` is the path of a PEM file of trusted CAs; without it, the system's CAs are used.
pub fn https_get(url: &str, roots: Option<&str>, deadline: Deadline) -> Result<Vec<u8>, FetchError> {
    let (address, path) = parts(url).ok_or_else(|| FetchError::Url(url.to_owned()))?;
    let tls =
        Tls::from_settings(&|names| roots.filter(|_| names.contains(&"ssl.truststore.location")), true)?;
    let stream = Stream::encrypted(dial(&address, deadline)?, &address, &tls)?;
    fetch(stream, &format!("https://{address}{path}"), deadline)
}

/// Requests `url` over `stream` and returns the complete body of a 200 response.
fn fetch(stream: Stream, url: &str, deadline: Deadline) -> Result<Vec<u8>, FetchError> {
    let failed = |error: ureq::Error| {
        if matches!(error, ureq::Error::BodyExceedsLimit(_)) {
            FetchError::TooLong
        } else {
            FetchError::Broken(error.into_io())
        }
    };
    let accept = Some(("Accept", "application/json"));
    let mut response = http_transport::get(stream, url, accept, deadline).map_err(failed)?;
    if response.status() != 200 {
        return Err(FetchError::Status(format!("{:?} {}", response.version(), response.status())));
    }
    response.body_mut().with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec().map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::http_transport::mock::serve;

    #[test]
    fn urls_are_split_or_rejected() {
        let shown = |url: &str| parts(url).map(|(address, path)| format!("{address} {path}"));
        assert_eq!(shown("https://idp/a?b").as_deref(), Some("idp:443 /a?b"));
        assert_eq!(shown("https://idp:8443").as_deref(), Some("idp:8443 /"));
        assert_eq!(parts("https://[::1]:1/x").map(|(address, _)| address.host).as_deref(), Some("::1"));
        for wrong in ["", "http://idp/", "https://", "https://a:x/", "https://a b/", "https://u@h/"] {
            assert_eq!(shown(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_complete_200_responses_are_accepted() {
        let of = |response: &str| {
            let (address, _) = serve(response);
            let deadline = Deadline::after(Duration::from_mins(1));
            let stream = Stream::Plain(dial(&address, deadline).unwrap());
            fetch(stream, &format!("http://{address}/"), deadline).map_err(|error| error.to_string())
        };
        assert_eq!(of("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert_eq!(of("HTTP/1.0 200 OK\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert!(of("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}").is_err());
        assert!(of("HTTP/1.1 302 Found\r\nLocation: /x\r\n\r\n").unwrap_err().contains("302"));
        assert!(of("").is_err());
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n";
        assert_eq!(of(&format!("{chunked}0\r\n\r\n")).as_deref(), Ok(&b"{}"[..]));
        assert!(of(chunked).is_err());
        let too_long = format!("HTTP/1.0 200 OK\r\n\r\n{}", "x".repeat((1 << 20) + 1));
        assert_eq!(of(&too_long), Err(FetchError::TooLong.to_string()));
    }
}
