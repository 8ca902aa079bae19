//! Queries and socket options that differ between Linux and macOS. Those that read `/proc` fall back to a portable
//! system call if there is one.

use std::io;
use std::os::fd::{AsFd, RawFd};
use std::path::Path;

use super::system::{read_size, read_text};

/// The directory that lists this process's file descriptors.
const DESCRIPTORS: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// An id that changes whenever the machine boots.
pub(crate) fn boot_id() -> Option<String> {
    let id = read_text(Path::new("/proc/sys/kernel/random/boot_id")).map(|id| id.trim().to_owned());
    #[cfg(target_os = "macos")]
    let id = id.or_else(super::macos::boot_id);
    id
}

/// The machine's host name.
pub(crate) fn host_name() -> Option<String> {
    rustix::system::uname().nodename().to_str().ok().filter(|name| !name.is_empty()).map(str::to_owned)
}

/// The size of the machine's memory.
pub(crate) fn physical_memory_bytes() -> Option<u64> {
    // LXC containers report their own share only in `/proc`.
    read_size("/proc/meminfo", "MemTotal").or_else(physical_memory_bytes_without_proc)
}

#[expect(unsafe_code, reason = "rustix has no `sysconf`")]
fn physical_memory_bytes_without_proc() -> Option<u64> {
    // SAFETY: `sysconf` takes no pointer, and returns -1 for an unknown name.
    let page_count = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(page_count).ok()?.checked_mul(rustix::param::page_size() as u64)
}

/// The resident set size of this process.
pub(crate) fn resident_bytes() -> Option<u64> {
    let bytes = read_size("/proc/self/status", "VmRSS");
    #[cfg(target_os = "macos")]
    let bytes = bytes.or_else(|| super::macos::usage().resident_bytes);
    bytes
}

/// The numbers of this process's open file descriptors.
#[expect(clippy::disallowed_methods, reason = "kernel files, which are not on the `Disk`")]
pub(crate) fn descriptors() -> Option<impl Iterator<Item = RawFd>> {
    let entries = std::fs::read_dir(DESCRIPTORS).ok()?;
    Some(entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

/// Makes the kernel close a connection whose data stays unacknowledged for this long.
pub(crate) fn set_unacknowledged_timeout(socket: impl AsFd, timeout_ms: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::net::sockopt::set_tcp_user_timeout(socket, timeout_ms)?);
    #[cfg(target_os = "macos")]
    return super::macos::set_retransmission_timeout(socket.as_fd(), timeout_ms.div_ceil(1_000));
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn machine_and_process_are_described() {
        assert_eq!(boot_id().unwrap().len(), 36);
        assert!(host_name().is_some());
        let resident = resident_bytes().unwrap();
        assert!(0 < resident && resident < physical_memory_bytes().unwrap());
        let file = tempfile::tempfile().unwrap();
        assert!(descriptors().unwrap().any(|number| number == file.as_raw_fd()));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn fallbacks_agree_with_proc() {
        let name = read_text(Path::new("/proc/sys/kernel/hostname")).unwrap();
        assert_eq!(host_name().unwrap(), name.trim());
        assert!(
            read_size("/proc/meminfo", "MemTotal").unwrap() <= physical_memory_bytes_without_proc().unwrap()
        );
    }

    #[test]
    fn unacknowledged_timeout_is_accepted() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        set_unacknowledged_timeout(&stream, 2_000).unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&stream), Ok(2_000));
    }
}
