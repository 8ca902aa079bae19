//! One question to a node's HTTP port: what Kafka's protocol has no words for.

use std::io::{self, Read as _, Write as _};

use chronik_security::Secret;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::dial::dial;
use crate::error::ClientError;

/// The longest answer that is read. The longest are metrics, of some 10 MB.
const ANSWER_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// What an HTTP port answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAnswer {
    /// HTTP's status.
    pub status: u16,
    /// `Date`, where the server tells it.
    pub date: Option<String>,
    /// What it says.
    pub body: String,
}

/// Asks for a path. Secured nodes want to see a token.
pub fn http_get(
    address: &Address,
    path: &str,
    token: Option<&Secret>,
    deadline: Deadline,
) -> Result<HttpAnswer, ClientError> {
    const REQUEST: &str = "HTTP GET";
    let stream = dial(address, deadline)?;
    let broken = |source: io::Error| {
        let address = address.clone();
        if matches!(source.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
            ClientError::Timeout { address, request: REQUEST, limit: deadline.limit() }
        } else {
            ClientError::Broken { address, request: REQUEST, source }
        }
    };
    let authorization =
        token.map(|token| format!("Authorization: Bearer {}\r\n", token.expose())).unwrap_or_default();
    let ask = || {
        let left = deadline.remaining().ok_or(io::ErrorKind::TimedOut)?;
        stream.set_write_timeout(Some(left))?;
        write!(
            &stream,
            "GET {path} HTTP/1.1\r\nHost: {address}\r\n{authorization}Connection: close\r\n\r\n"
        )?;
        let mut answer = Vec::new();
        loop {
            let left = deadline.remaining().ok_or(io::ErrorKind::TimedOut)?;
            stream.set_read_timeout(Some(left))?;
            let mut part = Vec::with_capacity(64 * 1024);
            if (&stream).take(64 * 1024).read_to_end(&mut part)? == 0 {
                return Ok(answer);
            }
            answer.append(&mut part);
            if answer.len() as u64 > ANSWER_BYTES_MAX {
                return Err(io::Error::other("the answer is longer than any should be"));
            }
        }
    };
    let answer = ask().map_err(broken)?;
    parse(&String::from_utf8_lossy(&answer))
        .ok_or_else(|| ClientError::Closed { address: address.clone(), request: REQUEST })
}

/// Head and body. Whoever asks for one answer alone is not sent pieces.
fn parse(text: &str) -> Option<HttpAnswer> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let mut lines = head.split("\r\n");
    let status = lines.next()?.strip_prefix("HTTP/1.")?.get(2..5)?.parse().ok()?;
    let date =
        lines.filter_map(|line| line.split_once(": ")).find(|(name, _)| name.eq_ignore_ascii_case("date"));
    Some(HttpAnswer { status, date: date.map(|(_, date)| date.to_owned()), body: body.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_have_a_status_a_date_and_a_body() {
        let text = "HTTP/1.1 403 Forbidden\r\nDate: Tue, 22 Dec 2026 11:59:38 GMT\r\n\r\n{}\r\n\r\n";
        let answer = parse(text).unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (403, "{}\r\n\r\n"));
        assert_eq!(answer.date.as_deref(), Some("Tue, 22 Dec 2026 11:59:38 GMT"));
        assert_eq!(parse("SSH-2.0"), None);
        assert_eq!(parse("HTTP/1.1 x\r\n\r\n"), None);
    }
}
