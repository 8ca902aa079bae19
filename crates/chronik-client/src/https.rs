//! Fetches one document over HTTP or HTTPS, such as a token issuer's JWKS.
//!
//! Redirects are followed, but never from HTTPS to HTTP.

use std::io;

use iri_string::types::{IriAbsoluteStr, IriReferenceStr};
use thiserror::Error;
use ureq::http::Uri;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::error::ClientError;
use crate::http_stream::HttpStream;
use crate::http_transport;
use crate::security::SecurityError;
use crate::tls::Tls;

/// The maximum number of redirects that are followed.
const REDIRECTS_MAX: usize = 5;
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

/// Parses an HTTP or HTTPS URL without credentials.
pub(crate) fn parse(url: &str) -> Option<(Uri, Address)> {
    let url: Uri = url.parse().ok()?;
    let default_port = match url.scheme_str()? {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    let (authority, host) = (url.authority()?.as_str(), url.host()?);
    let port = match authority.strip_prefix(host).filter(|_| !host.is_empty() && !authority.contains('@'))? {
        "" => default_port,
        _ => url.port_u16()?,
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    Some((url, Address { host, port }))
}

/// Whether [`fetch_document`] supports this URL.
pub fn is_document_url(url: &str) -> bool {
    parse(url).is_some()
}

/// Fetches a document over HTTPS. `roots` is the path of a PEM file of trusted CAs; without it, the system's CAs are
/// used.
pub fn https_get(url: &str, roots: Option<&str>, deadline: Deadline) -> Result<Vec<u8>, FetchError> {
    if !url.starts_with("https://") {
        return Err(FetchError::Url(url.to_owned()));
    }
    fetch_document(url, &|names| roots.filter(|_| names.contains(&"ssl.truststore.location")), deadline)
}

/// Fetches a document over HTTP or HTTPS. `tls` returns the value of the first of the named `ssl.*` client properties
/// that is set.
pub fn fetch_document<'a>(
    url: &str,
    tls: &dyn Fn(&[&str]) -> Option<&'a str>,
    deadline: Deadline,
) -> Result<Vec<u8>, FetchError> {
    let (mut url, mut address) = parse(url).ok_or_else(|| FetchError::Url(url.to_owned()))?;
    for _ in 0..=REDIRECTS_MAX {
        let tls = is_https(&url).then(|| Tls::from_settings(tls, &chronik_tls::Source::file, true));
        let stream = HttpStream::open(&address, tls.transpose()?.as_ref(), deadline)?;
        match fetch(stream, &url.to_string(), deadline)? {
            Fetched::Document(bytes) => return Ok(bytes),
            Fetched::Redirect(location) => (url, address) = redirect_target(&url, &location)?,
        }
    }
    Err(unusable_redirect("too many redirects"))
}

pub(crate) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

fn redirect_target(from: &Uri, location: &str) -> Result<(Uri, Address), FetchError> {
    let base = from.to_string();
    let parts = IriAbsoluteStr::new(&base).ok().zip(IriReferenceStr::new(location).ok());
    let target = parts.and_then(|(base, location)| parse(&location.resolve_against(base).to_string()));
    let (url, address) = target.ok_or_else(|| unusable_redirect("a redirect to an unsupported URL"))?;
    if is_https(from) && !is_https(&url) {
        return Err(unusable_redirect("a redirect from HTTPS to HTTP"));
    }
    Ok((url, address))
}

fn unusable_redirect(cause: &str) -> FetchError {
    FetchError::Status(cause.to_owned())
}

enum Fetched {
    /// The complete body of a 200 response.
    Document(Vec<u8>),
    /// The `Location` header of a redirect.
    Redirect(String),
}

/// Requests `url` over `stream`.
fn fetch(stream: HttpStream, url: &str, deadline: Deadline) -> Result<Fetched, FetchError> {
    let failed = |error: ureq::Error| {
        if matches!(error, ureq::Error::BodyExceedsLimit(_)) {
            FetchError::TooLong
        } else {
            FetchError::Broken(error.into_io())
        }
    };
    let accept = Some(("Accept", "application/json"));
    let mut response = http_transport::get(stream, url, accept, deadline).map_err(failed)?;
    let location = response.headers().get("location").and_then(|value| value.to_str().ok());
    if let Some(location) = location.filter(|_| response.status().is_redirection()) {
        return Ok(Fetched::Redirect(location.to_owned()));
    }
    if response.status() != 200 {
        return Err(FetchError::Status(format!("{:?} {}", response.version(), response.status())));
    }
    let body = response.body_mut().with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec();
    body.map(Fetched::Document).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::http_transport::mock::serve;

    fn get(address: &Address) -> Result<Vec<u8>, String> {
        let deadline = Deadline::after(Duration::from_mins(1));
        fetch_document(&format!("http://{address}/"), &|_| None, deadline).map_err(|error| error.to_string())
    }

    fn redirect_to(address: &Address) -> Address {
        serve(format!(
            "HTTP/1.1 307 Moved\r\nLocation: http://{address}/keys?a#b\r\nContent-Length: 0\r\n\r\n"
        ))
        .0
    }

    #[test]
    fn urls_are_split_or_rejected() {
        let shown = |url: &str| parse(url).map(|(_, address)| address.to_string());
        assert_eq!(shown("https://idp/a?b").as_deref(), Some("idp:443"));
        assert_eq!(shown("HTTP://idp_1?b").as_deref(), Some("idp_1:80"));
        assert_eq!(shown("https://[::1]:1/x").as_deref(), Some("[::1]:1"));
        for wrong in
            ["", "ftp://idp/", "file:/keys", "https://", "https://a:x/", "https://a b/", "https://u@h/"]
        {
            assert_eq!(shown(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_limited_number_of_redirects_is_followed() {
        let (end, server) = serve("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}");
        let chain = |end: Address, count: usize| (0..count).fold(end, |next, _| redirect_to(&next));
        assert_eq!(get(&chain(end.clone(), REDIRECTS_MAX)).as_deref(), Ok(&b"{}"[..]));
        assert_eq!(server.join().unwrap()[0], "GET /keys?a HTTP/1.1");
        assert!(get(&chain(end, REDIRECTS_MAX + 1)).unwrap_err().contains("too many redirects"));
    }

    #[test]
    fn redirects_may_be_relative_but_never_leave_https() {
        let target = |location: &str| {
            redirect_target(&parse("https://idp/a/b").unwrap().0, location)
                .ok()
                .map(|(url, _)| url.to_string())
        };
        assert_eq!(target("c").as_deref(), Some("https://idp/a/c"));
        assert_eq!(target("//other/c").as_deref(), Some("https://other/c"));
        assert_eq!((target("http://idp/c"), target("file:/keys")), (None, None));
    }

    #[test]
    fn only_complete_200_responses_are_accepted() {
        let of = |response: &str| get(&serve(response).0);
        assert_eq!(of("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert_eq!(of("HTTP/1.0 200 OK\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert!(of("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}").is_err());
        assert!(of("HTTP/1.1 404 Not Found\r\n\r\n").unwrap_err().contains("404"));
        assert!(of("").is_err());
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n";
        assert_eq!(of(&format!("{chunked}0\r\n\r\n")).as_deref(), Ok(&b"{}"[..]));
        assert!(of(chunked).is_err());
        let too_long = format!("HTTP/1.0 200 OK\r\n\r\n{}", "x".repeat((1 << 20) + 1));
        assert_eq!(of(&too_long), Err(FetchError::TooLong.to_string()));
    }
}
