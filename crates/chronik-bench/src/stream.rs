//! Opens plaintext or TLS connections to a broker.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use chronik_client::{Address, Deadline, Security};
use rustls::StreamOwned;

/// The response timeout. A timeout aborts the run.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(2);
/// The read buffer size. rustls reads 4 KiB at a time, so without a buffer the client's system calls would dominate the
/// measurement.
const READ_BYTES: usize = 256 << 10;

/// A plaintext or TLS stream.
pub(crate) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Opens a plaintext connection to a local broker without sending a request.
pub(crate) fn plain(port: u16) -> Result<TcpStream> {
    let socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(socket)
}

/// Opens a TLS connection and authenticates.
pub(crate) fn secured(port: u16, security: &Security) -> Result<impl Stream + use<>> {
    let address = Address { host: "127.0.0.1".to_owned(), port };
    let connection = chronik_client::Connection::open(&address, security, Deadline::after(RESPONSE_TIMEOUT))?;
    let (session, socket) = connection.into_tls().context("the connection does not use TLS")?;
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
