//! Runs `ureq` over an [`HttpStream`] that this crate has opened.
//!
//! `ureq` implements HTTP. Name resolution, proxies, TLS and the deadline stay here, because `ureq` cannot use a
//! prepared `rustls` configuration (node keys) or send the console's handshake. Each connection carries one
//! request. Redirects are not followed.

use std::io;
use std::sync::Mutex;

use ureq::config::Config;
use ureq::http::{Response, Uri};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Body, Error};

use crate::deadline::Deadline;
use crate::http_stream::HttpStream;

/// Sends `GET url` over `stream` and returns the response, regardless of its status. `deadline` also limits reading
/// the body.
pub(crate) fn get(
    stream: HttpStream,
    url: &str,
    header: Option<(&str, &str)>,
    deadline: Deadline,
) -> Result<Response<Body>, Error> {
    let mut request = agent(stream, deadline).get(url).header("Connection", "close");
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    request.call()
}

/// An agent for one request over `stream`.
pub(crate) fn agent(stream: HttpStream, deadline: Deadline) -> Agent {
    let config = Config::builder().proxy(None).max_redirects(0).http_status_as_error(false).build();
    let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
    let connector = OpenConnector(Mutex::new(Some(StreamTransport { stream, buffers, deadline })));
    Agent::with_parts(config, connector, NoResolver)
}

/// Skips name resolution, since the stream is already connected.
#[derive(Debug)]
struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// Hands the open stream to `ureq`, once.
#[derive(Debug)]
struct OpenConnector(Mutex<Option<StreamTransport>>);

impl Connector for OpenConnector {
    type Out = StreamTransport;

    fn connect(&self, _: &ConnectionDetails<'_>, _: Option<()>) -> Result<Option<Self::Out>, Error> {
        Ok(self.0.lock().ok().and_then(|mut transport| transport.take()))
    }
}

#[derive(Debug)]
struct StreamTransport {
    stream: HttpStream,
    buffers: LazyBuffers,
    deadline: Deadline,
}

impl Transport for StreamTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        Ok(self.stream.send(&self.buffers.output()[..amount], self.deadline)?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        loop {
            match self.stream.receive(self.buffers.input_append_buf(), self.deadline) {
                Ok(amount) => {
                    self.buffers.input_appended(amount);
                    return Ok(amount > 0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns false, so that `ureq` never reuses the connection.
    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        self.stream.is_encrypted()
    }
}

/// A loopback server with a fixed response, for tests.
#[cfg(test)]
pub(crate) mod mock {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::thread::{self, JoinHandle};

    use crate::address::Address;

    /// Accepts one connection, sends `response` and closes. The thread returns the request's lines.
    pub(crate) fn serve(response: impl Into<Vec<u8>>) -> (Address, JoinHandle<Vec<String>>) {
        let response = response.into();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port() };
        let server = thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let request = lines.take_while(|line| !line.is_empty()).collect();
            // The client may close early, for example at its size limit.
            drop(socket.write_all(&response));
            request
        });
        (address, server)
    }
}
