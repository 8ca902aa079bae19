//! GET requests to a node's HTTP port, for data that the Kafka protocol does not provide.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::error::ClientError;
use crate::http_transport;
use crate::security::{SaslCredentials, Security};
use crate::stream::Stream;

/// The maximum response size. The largest responses are metrics, at about 10 MB.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    /// The `Date` header, if present.
    pub date: Option<String>,
    /// The body.
    pub body: String,
}

/// Sends a GET request, over TLS if `security` enables it, with the bearer token if there is one.
///
/// After a 401 response from the console's API, retries with the SASL user and password. Like the console, it allows
/// that only over TLS or loopback.
pub fn http_get(
    address: &Address,
    path: &str,
    security: &Security,
    deadline: Deadline,
) -> Result<HttpAnswer, ClientError> {
    const UNAUTHORIZED: u16 = 401;
    let open = || Stream::open(address, security, deadline);
    let token = security.http_token().map(|token| format!("Bearer {}", token.expose()));
    let response = exchange(open()?, address, path, token.as_deref(), deadline)?;
    if response.status == UNAUTHORIZED
        && path.starts_with("/api/")
        && let Some(SaslCredentials { user, password, .. }) =
            security.sasl.as_ref().filter(|sasl| !sasl.user.is_empty())
        && let Some(stream) = Some(open()?).filter(Stream::is_private)
    {
        let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{}", password.expose())));
        return exchange(stream, address, path, Some(&basic), deadline);
    }
    Ok(response)
}

fn exchange(
    stream: Stream,
    address: &Address,
    path: &str,
    authorization: Option<&str>,
    deadline: Deadline,
) -> Result<HttpAnswer, ClientError> {
    let scheme = if stream.is_encrypted() { "https" } else { "http" };
    let url = format!("{scheme}://{address}{path}");
    let header = authorization.map(|value| ("Authorization", value));
    let failed = |error| client_error(error, address, deadline);
    let mut response = http_transport::get(stream.into(), &url, header, deadline).map_err(failed)?;
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(failed)?;
    let date = response.headers().get("date").and_then(|date| date.to_str().ok());
    Ok(HttpAnswer {
        status: response.status().as_u16(),
        date: date.map(str::to_owned),
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

/// Classifies a failed request. A response that is not HTTP counts as a closed connection.
fn client_error(error: ureq::Error, address: &Address, deadline: Deadline) -> ClientError {
    const REQUEST: &str = "HTTP GET";
    let address = address.clone();
    let is_not_http = matches!(error, ureq::Error::Protocol(_));
    let source = error.into_io();
    if is_not_http || source.kind() == io::ErrorKind::UnexpectedEof {
        ClientError::Closed { address, request: REQUEST }
    } else if matches!(source.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
        ClientError::Timeout { address, request: REQUEST, limit: deadline.limit() }
    } else {
        ClientError::Broken { address, request: REQUEST, source }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;
    use crate::http_transport::mock::serve;

    fn get(address: &Address, security: &Security) -> Result<HttpAnswer, ClientError> {
        http_get(address, "/x?a=1", security, Deadline::after(Duration::from_mins(1)))
    }

    #[test]
    fn response_has_status_date_and_body() {
        let (address, server) =
            serve("HTTP/1.1 403 Forbidden\r\nDate: Tue, 22 Dec 2026 11:59:38 GMT\r\n\r\n{}\r\n\r\n");
        let response = get(&address, &Security::default().with_http_token(Some("t"))).unwrap();
        assert_eq!((response.status, response.body.as_str()), (403, "{}\r\n\r\n"));
        assert_eq!(response.date.as_deref(), Some("Tue, 22 Dec 2026 11:59:38 GMT"));
        let request = server.join().unwrap();
        assert_eq!(request[0], "GET /x?a=1 HTTP/1.1");
        assert!(request.contains(&"authorization: Bearer t".to_owned()), "{request:?}");
    }

    #[test]
    fn non_http_response_is_reported_as_closed() {
        for response in ["SSH-2.0", "HTTP/1.1 x\r\n\r\n", ""] {
            let result = get(&serve(response).0, &Security::default());
            assert!(matches!(result, Err(ClientError::Closed { .. })), "{response}: {result:?}");
        }
    }

    #[test]
    fn redirect_is_returned_and_not_followed() {
        let (address, _) = serve("HTTP/1.1 302 Found\r\nLocation: /y\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(get(&address, &Security::default()).unwrap().status, 302);
    }

    #[test]
    fn silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port() };
        let stream = Stream::open(&address, &Security::default(), Deadline::after(Duration::from_mins(1)));
        let result =
            exchange(stream.unwrap(), &address, "/", None, Deadline::after(Duration::from_millis(50)));
        assert!(matches!(result, Err(ClientError::Timeout { .. })), "{result:?}");
    }
}
