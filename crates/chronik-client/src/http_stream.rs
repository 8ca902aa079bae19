//! Opens the connection for one HTTP request to another service, directly or through a proxy.

use std::io::{self, Read, Write};

use hyper_util::client::proxy::matcher::Intercept;
use rustls::ClientConnection;
use ureq::http::Uri;

use crate::address::Address;
use crate::deadline::Deadline;
use crate::dial::dial;
use crate::error::ClientError;
use crate::https::{is_https, parse};
use crate::proxy::ProxyVariables;
use crate::stream::Stream;
use crate::tls::Tls;

/// The maximum size of a proxy's response to CONNECT.
const CONNECT_RESPONSE_BYTES_MAX: usize = 16 << 10;

/// A connection that carries one request.
pub(crate) struct HttpStream {
    /// To the server or the proxy.
    stream: Stream,
    mode: Mode,
}

enum Mode {
    /// The bytes pass unchanged.
    Direct,
    /// The TLS session with the server, inside a proxy's tunnel.
    Tunnel(Box<ClientConnection>),
    /// Plain HTTP through a proxy, before the request line. That needs the whole URL, and the proxy's credentials follow.
    Forward { origin: String, authorization: String },
}

impl From<Stream> for HttpStream {
    fn from(stream: Stream) -> Self {
        Self { stream, mode: Mode::Direct }
    }
}

impl std::fmt::Debug for HttpStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stream.fmt(f)
    }
}

impl HttpStream {
    /// Connects to a server, which has HTTPS if `tls` is given. If this fails, the server has received no request.
    pub(crate) fn open(
        address: &Address,
        tls: Option<&Tls>,
        deadline: Deadline,
    ) -> Result<Self, ClientError> {
        let failed = |cause: String| ClientError::Connect {
            address: address.clone(),
            source: io::Error::other(cause),
        };
        let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let variables = ProxyVariables::read(tls.is_some(), &|name| std::env::var(name).ok());
        let Some((variables, target)) =
            variables.zip(origin.parse::<Uri>().ok()).filter(|(it, url)| it.covers(url))
        else {
            return connect(address, tls, deadline).map(Self::from);
        };
        let variable = variables.variable;
        let proxy = variables.server(&target).and_then(|it| Some((parse(&it.uri().to_string())?.1, it)));
        let Some((proxy_address, proxy)) = proxy else {
            return connect(address, tls, deadline).map(Self::from).map_err(|error| {
                failed(format!(
                    "{}; {variable} is ignored, because it is not an http:// or https:// URL",
                    error.cause()
                ))
            });
        };
        Self::through((&proxy, &proxy_address), (address, origin), tls, deadline).map_err(|cause| {
            failed(format!(
                "the proxy {proxy_address} has failed: {cause}; check {variable}, or add {} to NO_PROXY",
                address.host
            ))
        })
    }

    fn through(
        (proxy, proxy_address): (&Intercept, &Address),
        (address, origin): (&Address, String),
        tls: Option<&Tls>,
        deadline: Deadline,
    ) -> Result<Self, String> {
        let proxy_tls =
            is_https(proxy.uri()).then(|| Tls::from_settings(&|_| None, &chronik_tls::Source::file, true));
        let proxy_tls = proxy_tls.transpose().map_err(|error| error.to_string())?;
        let mut stream =
            connect(proxy_address, proxy_tls.as_ref(), deadline).map_err(|error| error.cause())?;
        let credentials = proxy.basic_auth().and_then(|value| value.to_str().ok());
        let authorization = credentials.map_or_default(|it| format!("Proxy-Authorization: {it}\r\n"));
        let Some(tls) = tls else {
            return Ok(Self { stream, mode: Mode::Forward { origin, authorization } });
        };
        let session = open_tunnel(&mut stream, address, &authorization, deadline)
            .and_then(|()| Stream::session(address, tls))
            .map_err(|error| error.to_string())?;
        Ok(Self { stream, mode: Mode::Tunnel(Box::new(session)) })
    }

    /// Whether the request is encrypted up to the server.
    pub(crate) fn is_encrypted(&self) -> bool {
        match self.mode {
            Mode::Direct => self.stream.is_encrypted(),
            Mode::Tunnel(_) => true,
            Mode::Forward { .. } => false,
        }
    }

    /// Sends the next part of the request. The first must have the whole request line.
    pub(crate) fn send(&mut self, bytes: &[u8], deadline: Deadline) -> io::Result<()> {
        apply_deadline(&self.stream, deadline)?;
        match &mut self.mode {
            Mode::Direct => write_all(&mut self.stream, bytes),
            Mode::Tunnel(session) => {
                write_all(&mut rustls::Stream::new(&mut **session, &mut self.stream), bytes)
            }
            Mode::Forward { origin, authorization } => {
                let after =
                    |end: u8| bytes.iter().position(|byte| *byte == end).map_or(bytes.len(), |at| at + 1);
                let (line, rest) = bytes.split_at(after(b'\n'));
                let (method, target) = line.split_at(after(b' ').min(line.len()));
                let request = [method, origin.as_bytes(), target, authorization.as_bytes(), rest].concat();
                self.mode = Mode::Direct;
                write_all(&mut self.stream, &request)
            }
        }
    }

    /// Reads the next part of the response.
    pub(crate) fn receive(&mut self, buffer: &mut [u8], deadline: Deadline) -> io::Result<usize> {
        apply_deadline(&self.stream, deadline)?;
        match &mut self.mode {
            Mode::Tunnel(session) => rustls::Stream::new(&mut **session, &mut self.stream).read(buffer),
            Mode::Direct | Mode::Forward { .. } => self.stream.read(buffer),
        }
    }
}

fn connect(address: &Address, tls: Option<&Tls>, deadline: Deadline) -> Result<Stream, ClientError> {
    let socket = dial(address, deadline)?;
    let Some(tls) = tls else { return Ok(Stream::Plain(socket)) };
    Stream::encrypted(socket, address, tls)
        .map_err(|source| ClientError::Connect { address: address.clone(), source })
}

/// Requests a tunnel to `address`. Of the proxy's response, an error has only the status.
fn open_tunnel(
    stream: &mut Stream,
    address: &Address,
    authorization: &str,
    deadline: Deadline,
) -> io::Result<()> {
    apply_deadline(stream, deadline)?;
    write_all(
        stream,
        format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{authorization}\r\n").as_bytes(),
    )?;
    let (mut head, mut byte) = (Vec::new(), [0]);
    // The bytes after the head are the server's.
    while !head.ends_with(b"\r\n\r\n") && head.len() < CONNECT_RESPONSE_BYTES_MAX {
        match apply_deadline(stream, deadline).and_then(|()| stream.read_exact(&mut byte)) {
            Ok(()) => head.extend(byte),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(io::ErrorKind::TimedOut.into());
            }
            Err(error) => return Err(error),
        }
    }
    let head = String::from_utf8_lossy(&head);
    match head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1)?.parse::<u16>().ok()) {
        Some(200..300) => Ok(()),
        Some(status) => Err(io::Error::other(format!("it returned HTTP {status} for CONNECT {address}"))),
        None => Err(io::Error::other("its response is not HTTP")),
    }
}

/// Limits the next read or write to the time left until the deadline.
fn apply_deadline(stream: &Stream, deadline: Deadline) -> io::Result<()> {
    stream.set_timeout(deadline.remaining().ok_or(io::ErrorKind::TimedOut)?)
}

fn write_all(writer: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes)?;
    writer.flush()
}
