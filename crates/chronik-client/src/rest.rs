//! Sends requests to a JSON API over HTTP or HTTPS, such as an external schema registry.
//!
//! Redirects are not followed, so the credentials reach only the configured server.

use std::io;

use chronik_security::Secret;
use thiserror::Error;
use ureq::http::Request;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::http_stream::HttpStream;
use crate::http_transport;
use crate::https::{is_https, parse};
use crate::security::SecurityError;
use crate::tls::Tls;

/// The maximum response size.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// Why a request has no response. No message contains credentials.
#[derive(Debug, Error)]
pub enum RestError {
    /// The URL is invalid. It is not quoted, because it may contain a password.
    #[error("the URL is invalid; expected http://HOST:PORT or https://HOST:PORT")]
    Url,
    /// The certificates or keys cannot be loaded.
    #[error(transparent)]
    Tls(#[from] SecurityError),
    /// The server has not received the request.
    #[error("{0}")]
    Unsent(String),
    /// The server may have received the request.
    #[error("{0}")]
    Broken(String),
}

/// The base URL of an API, and the settings for connecting to it.
#[derive(Clone, Debug)]
pub struct RestServer {
    url: String,
    address: Address,
    tls: Option<Tls>,
    authorization: Option<Secret>,
}

impl RestServer {
    /// `url` has no credentials and no query. `tls` returns the value of the first of the named `ssl.*` client
    /// properties that is set. `authorization` is the value of the header with that name.
    pub fn new<'a>(
        url: &str,
        tls: &dyn Fn(&[&str]) -> Option<&'a str>,
        authorization: Option<Secret>,
    ) -> Result<Self, RestError> {
        let (uri, address) = parse(url).filter(|_| !url.contains(['?', '#', '@'])).ok_or(RestError::Url)?;
        let tls = is_https(&uri).then(|| Tls::from_settings(tls, &chronik_tls::Source::file, true));
        Ok(Self { url: url.trim_end_matches('/').to_owned(), address, tls: tls.transpose()?, authorization })
    }

    /// The base URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether another URL has the same scheme, host and port, so that it may get the same credentials.
    pub fn has_origin_of(&self, url: &str) -> bool {
        parse(url).is_some_and(|(uri, Address { host, port })| {
            (is_https(&uri), port) == (self.tls.is_some(), self.address.port)
                && host.eq_ignore_ascii_case(&self.address.host)
        })
    }

    /// Sends a request, and returns the status and the body. `target` is the percent-encoded path and query.
    pub fn send(
        &self,
        method: &str,
        target: &str,
        (content_type, body): (&str, &[u8]),
        deadline: Deadline,
    ) -> Result<(u16, Vec<u8>), RestError> {
        let stream = HttpStream::open(&self.address, self.tls.as_ref(), deadline)
            .map_err(|error| RestError::Unsent(error.cause()))?;
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{target}", self.url))
            .header("Accept", format!("{content_type}, application/json"))
            .header("Connection", "close");
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization.expose());
        }
        let agent = http_transport::agent(stream, deadline);
        let response = if body.is_empty() && matches!(method, "GET" | "DELETE") {
            request.body(()).map(|request| agent.run(request))
        } else {
            request.header("Content-Type", content_type).body(body).map(|request| agent.run(request))
        };
        let invalid = |_| RestError::Unsent("the URL is too long, or the token has a line break".to_owned());
        let mut response = response.map_err(invalid)?.map_err(describe)?;
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        Ok((response.status().as_u16(), body.map_err(describe)?))
    }
}

fn describe(error: ureq::Error) -> RestError {
    if matches!(error, ureq::Error::BodyExceedsLimit(_)) {
        return RestError::Broken(format!("its response is longer than {RESPONSE_BYTES_MAX} bytes"));
    }
    let ureq::Error::Io(error) = error else {
        return RestError::Broken("its response is not HTTP; check the URL's scheme and port".to_owned());
    };
    let tls_error = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
    if let Some(rustls::Error::InvalidCertificate(_)) = tls_error {
        RestError::Unsent(format!("{error}; set its CA in schema.registry.ssl.truststore.location"))
    } else if matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
        RestError::Broken("it has not responded in time".to_owned())
    } else {
        RestError::Broken(format!("{error}; check the URL's scheme and port"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::http_transport::mock::serve;

    #[test]
    fn a_redirect_is_returned_instead_of_followed() {
        let (address, mock) = serve("HTTP/1.1 307 Moved\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n");
        let url = format!("http://{address}/base/");
        let server = RestServer::new(&url, &|_| None, Some("Bearer s3cret".into())).unwrap();
        let deadline = Deadline::after(Duration::from_mins(1));
        assert_eq!(server.send("GET", "/a%2Fb?c", ("application/json", b""), deadline).unwrap().0, 307);
        let request = mock.join().unwrap();
        assert_eq!(request[0], "GET /base/a%2Fb?c HTTP/1.1");
        assert!(request.iter().any(|line| line.ends_with("Bearer s3cret")));
        assert!(!format!("{server:?}").contains("s3cret"));
    }
}
