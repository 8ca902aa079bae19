//! One question to a node's HTTP port: what Kafka's protocol has no words for.

use std::io::{self, Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::error::ClientError;
use crate::security::{LogIn, Security};
use crate::stream::Stream;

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

/// Asks for a path, over TLS where the client speaks it. Secured nodes are shown the token; where they want more, user and password,
/// over TLS only: a port of the loopback address may be another local user's.
pub fn http_get(
    address: &Address,
    path: &str,
    security: &Security,
    deadline: Deadline,
) -> Result<HttpAnswer, ClientError> {
    const UNAUTHORIZED: u16 = 401;
    let open = || Stream::open(address, security, deadline);
    let token = security.http_token().map(|token| format!("Bearer {}", token.expose()));
    let answer = exchange(open()?, address, path, token, deadline)?;
    if answer.status == UNAUTHORIZED
        && let Some(LogIn { user, password, .. }) =
            security.log_in.as_ref().filter(|log_in| !log_in.user.is_empty())
        && let Some(stream) = Some(open()?).filter(Stream::is_encrypted)
    {
        let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{}", password.expose())));
        return exchange(stream, address, path, Some(basic), deadline);
    }
    Ok(answer)
}

fn exchange(
    mut stream: Stream,
    address: &Address,
    path: &str,
    authorization: Option<String>,
    deadline: Deadline,
) -> Result<HttpAnswer, ClientError> {
    const REQUEST: &str = "HTTP GET";
    let broken = |source: io::Error| {
        let address = address.clone();
        if matches!(source.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
            ClientError::Timeout { address, request: REQUEST, limit: deadline.limit() }
        } else {
            ClientError::Broken { address, request: REQUEST, source }
        }
    };
    let authorization = authorization.map(|shown| format!("Authorization: {shown}\r\n")).unwrap_or_default();
    let mut ask = || {
        let left = deadline.remaining().ok_or(io::ErrorKind::TimedOut)?;
        stream.set_timeout(left)?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{authorization}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        stream.flush()?;
        let mut answer = Vec::new();
        loop {
            let left = deadline.remaining().ok_or(io::ErrorKind::TimedOut)?;
            stream.set_timeout(left)?;
            let mut part = Vec::with_capacity(64 * 1024);
            if (&mut stream).take(64 * 1024).read_to_end(&mut part)? == 0 {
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
