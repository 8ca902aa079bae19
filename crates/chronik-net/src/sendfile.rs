//! Sends cached file regions to a socket without copying them.

use std::io::{self, IoSlice};
use std::task::{Context, Poll, ready};

use chronik_disk::DiskFile;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::limits::FileSend;

/// Below this size, the additional system calls cost more than the copies that they save (ADR 46).
const AUTO_BYTES_MIN: u64 = 32 * 1024;

/// The largest piece that is checked and sent at once.
const PIECE_BYTES_MAX: usize = 1024 * 1024;

/// Whether a region should be offered to [`poll_region`].
pub(crate) fn applies(file_send: FileSend, file: &dyn DiskFile, len_bytes: u64) -> bool {
    let is_wanted = match file_send {
        FileSend::Copy => false,
        FileSend::Sendfile => true,
        FileSend::Auto => AUTO_BYTES_MIN <= len_bytes,
    };
    cfg!(target_os = "linux") && is_wanted && file.raw_fd().is_some()
}

/// Sends the start of a region. Returns 0 if that must be copied instead, for example because it is not cached.
pub(crate) fn poll_region(
    socket: &TcpStream,
    cx: &mut Context<'_>,
    file: &dyn DiskFile,
    position: u64,
    len_bytes: u64,
) -> Poll<io::Result<usize>> {
    let len = usize::try_from(len_bytes).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX);
    poll_io(socket, cx, || {
        if file.is_cached(position, len) { sendfile(socket, file, position, len) } else { Ok(0) }
    })
}

/// Sends the bytes that precede a region, so that they share a packet with it.
pub(crate) fn poll_prefix(
    socket: &TcpStream,
    cx: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    #[cfg(target_os = "linux")]
    let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
    #[cfg(not(target_os = "linux"))]
    let flags = SendFlags::empty();
    poll_io(socket, cx, || Ok(sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags)?))
}

fn poll_io(
    socket: &TcpStream,
    cx: &mut Context<'_>,
    send: impl Fn() -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_write_ready(cx))?;
        match socket.try_io(Interest::WRITABLE, &send) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            outcome => return Poll::Ready(outcome),
        }
    }
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "DiskFile exposes only a raw descriptor")]
fn sendfile(socket: &TcpStream, file: &dyn DiskFile, mut position: u64, len: usize) -> io::Result<usize> {
    use rustix::io::Errno;

    let Some(number) = file.raw_fd().filter(|number| *number >= 0) else { return Ok(0) };
    // SAFETY: the descriptor belongs to `file`, which stays open for as long as it is borrowed here.
    let descriptor = unsafe { rustix::fd::BorrowedFd::borrow_raw(number) };
    match rustix::fs::sendfile(socket, descriptor, Some(&mut position), len) {
        // The file system does not support it, or there is no memory for the kernel's pipe.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOMEM) => Ok(0),
        sent => Ok(sent?),
    }
}

#[cfg(not(target_os = "linux"))]
fn sendfile(_socket: &TcpStream, _file: &dyn DiskFile, _position: u64, _len: usize) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}
