//! A minimal service and client for tests of whole processes. The API key selects the service's behaviour.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, BufMut as _, BytesMut};
use chronik_broker::{Connection, Reply, Responder};
use chronik_net::Service;
use chronik_types::Now;
use parking_lot::Mutex;

/// Responds with the request's body.
pub(crate) const ECHO: i16 = 1;
/// Holds the request until a [`RELEASE`].
pub(crate) const PARK: i16 = 2;
/// Responds to all parked requests, then to this one.
pub(crate) const RELEASE: i16 = 3;

/// How long a test waits for a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Toy {
    parked: Mutex<Vec<(Reply, Responder)>>,
}

impl Service for Toy {
    fn handle(&self, _now: Now, _connection: &Arc<Connection>, mut frame: BytesMut, responder: Responder) {
        let (api_key, _version) = (frame.get_i16(), frame.get_i16());
        // The rest of the frame is the correlation id and the body.
        let mut response = BytesMut::new();
        response.put_i32(i32::try_from(frame.len()).unwrap());
        response.put_slice(&frame);
        let reply = Reply::Response(response.freeze().into());
        match api_key {
            ECHO => responder(reply),
            PARK => self.parked.lock().push((reply, responder)),
            RELEASE => {
                let parked = std::mem::take(&mut *self.parked.lock());
                for (reply, responder) in parked {
                    responder(reply);
                }
                responder(reply);
            }
            other => panic!("unknown API key {other}"),
        }
    }

    fn connection_closed(&self, _now: Now, connection: &Arc<Connection>) {
        assert!(connection.is_closed());
    }
}

/// Waits until `condition` is true.
#[expect(clippy::disallowed_methods, reason = "tests of real processes use real time")]
pub(crate) fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {description}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// A blocking client that writes and reads frames.
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream }
    }

    pub(crate) fn send(&mut self, api_key: i16, correlation: i32, body: &[u8]) {
        self.stream.write_all(&frame(api_key, correlation, body)).unwrap();
    }

    /// Returns the correlation id and the body of the next response.
    pub(crate) fn receive(&mut self) -> (i32, Vec<u8>) {
        let mut head = [0; 8];
        self.stream.read_exact(&mut head).unwrap();
        let (mut length, mut correlation) = head.split_at(4);
        let mut body = vec![0; usize::try_from(length.get_i32() - 4).unwrap()];
        self.stream.read_exact(&mut body).unwrap();
        (correlation.get_i32(), body)
    }

    /// Asserts that the server closes the connection without sending another byte.
    pub(crate) fn assert_closed(&mut self) {
        match self.stream.read(&mut [0]) {
            Ok(0) => {}
            Ok(_) => panic!("got another byte"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset, "{error}"),
        }
    }
}

pub(crate) fn frame(api_key: i16, correlation: i32, body: &[u8]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    bytes.put_i32(i32::try_from(body.len() + 8).unwrap());
    bytes.put_i16(api_key);
    bytes.put_i16(0);
    bytes.put_i32(correlation);
    bytes.put_slice(body);
    bytes.to_vec()
}
