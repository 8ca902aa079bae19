//! One document over HTTPS, for keys that an issuer of tokens publishes.
//!
//! It asks in HTTP/1.0, so that the answer comes whole and ends with the connection. Redirects are not followed: whoever configures an
//! address means that one.

use std::io::{self, Read as _, Write as _};

use thiserror::Error;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::dial::dial;
use crate::error::ClientError;
use crate::security::SecurityError;
use crate::stream::Stream;
use crate::tls::Tls;

/// The port of HTTPS.
const HTTPS_PORT: u16 = 443;
/// The longest document that is taken.
const DOCUMENT_BYTES_MAX: u64 = 1 << 20;

/// Why there is no document.
#[derive(Debug, Error)]
pub enum FetchError {
    /// It is not an address that can be asked.
    #[error("'{0}' should look like https://host/path")]
    Url(String),
    /// The certificates to trust cannot be read.
    #[error(transparent)]
    Trust(#[from] SecurityError),
    /// There is no connection.
    #[error(transparent)]
    Reach(#[from] ClientError),
    /// The connection broke.
    #[error("the answer broke off: {0}")]
    Broken(#[from] io::Error),
    /// The server says something else than 200.
    #[error("the answer is '{0}' instead of a document")]
    Status(String),
    /// The document is longer than one of keys can be.
    #[error("the document is longer than {DOCUMENT_BYTES_MAX} bytes")]
    TooLong,
}

/// Host, port and path of an address.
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

/// Gets a document. `roots` names a PEM file of certificates to trust; without one those of the system count.
pub fn https_get(url: &str, roots: Option<&str>, deadline: Deadline) -> Result<Vec<u8>, FetchError> {
    let (address, path) = parts(url).ok_or_else(|| FetchError::Url(url.to_owned()))?;
    let tls = Tls::of_settings(&|names| roots.filter(|_| names.contains(&"ssl.truststore.location")), true)?;
    let mut stream = Stream::encrypted(dial(&address, deadline)?, &address, &tls)?;
    let out_of_time = || io::Error::from(io::ErrorKind::TimedOut);
    stream.set_timeout(deadline.remaining().ok_or_else(out_of_time)?)?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {}\r\nAccept: application/json\r\n\r\n", address.host)?;
    stream.flush()?;
    let mut answer = Vec::new();
    let mut chunk = [0; 16 * 1024];
    loop {
        stream.set_timeout(deadline.remaining().ok_or_else(out_of_time)?)?;
        match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => answer.extend_from_slice(chunk.get(..count).unwrap_or_default()),
            // Many servers end without the words that TLS has for it; whether all has come is seen below.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => return Err(error.into()),
        }
        if DOCUMENT_BYTES_MAX < answer.len() as u64 {
            return Err(FetchError::TooLong);
        }
    }
    document(&answer)
}

/// The document of an answer.
fn document(answer: &[u8]) -> Result<Vec<u8>, FetchError> {
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let (head, body) = answer.split_at(end.map_or(answer.len(), |end| end + 4));
    let head = String::from_utf8_lossy(head);
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        return Err(FetchError::Status(status.chars().take(80).collect()));
    }
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    if length.is_some_and(|length| body.len() < length) {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(body.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_a_host() {
        let shown = |url: &str| parts(url).map(|(address, path)| format!("{address} {path}"));
        assert_eq!(shown("https://idp/a?b").as_deref(), Some("idp:443 /a?b"));
        assert_eq!(shown("https://idp:8443").as_deref(), Some("idp:8443 /"));
        assert_eq!(parts("https://[::1]:1/x").map(|(address, _)| address.host).as_deref(), Some("::1"));
        for wrong in ["", "http://idp/", "https://", "https://a:x/", "https://a b/", "https://u@h/"] {
            assert_eq!(shown(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn answers_are_whole_or_an_error() {
        let of = |answer: &str| document(answer.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(of("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert_eq!(of("HTTP/1.0 200 OK\r\n\r\n{}").as_deref(), Ok(&b"{}"[..]));
        assert!(of("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}").is_err());
        assert!(of("HTTP/1.1 302 Found\r\nLocation: /x\r\n\r\n").unwrap_err().contains("302"));
        assert!(of("").is_err());
    }
}
