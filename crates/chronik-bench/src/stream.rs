//! The bytes of a connection to a broker, plain or encrypted.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use chronik_client::{Address, Deadline, Security};
use rustls::StreamOwned;

/// How long an answer may take before the run is given up.
const ANSWER_MAX: Duration = Duration::from_mins(2);
/// rustls reads 4 KiB at a time: without a buffer below it, the load's system calls would be what is measured.
const READ_BYTES: usize = 256 << 10;

/// A socket, or TLS on one.
pub(crate) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Connects to a broker on this machine, and sends nothing.
pub(crate) fn plain(port: u16) -> Result<TcpStream> {
    let socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(ANSWER_MAX))?;
    Ok(socket)
}

/// Connects by TLS, and logs in.
pub(crate) fn secured(port: u16, security: &Security) -> Result<impl Stream + use<>> {
    let address = Address { host: "127.0.0.1".to_owned(), port };
    let connection = chronik_client::Connection::open(&address, security, Deadline::after(ANSWER_MAX))?;
    let (session, socket) = connection.into_tls().context("a connection with TLS")?;
    socket.set_nodelay(true)?;
    Ok(StreamOwned::new(session, ReadAhead(BufReader::with_capacity(READ_BYTES, socket))))
}

/// A socket whose reads are buffered.
struct ReadAhead(BufReader<TcpStream>);

impl Read for ReadAhead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for ReadAhead {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.get_mut().write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
