//! The macOS counterparts of `/proc` and of Linux's socket options.
#![expect(unsafe_code, reason = "rustix does not wrap these calls")]

use std::ffi::{CStr, c_int};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::time::{ClockId, clock_gettime};

use super::system::Usage;

/// From `<netinet/tcp.h>`: the seconds after which retransmission stops and the connection is dropped.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;

/// Reads a kernel variable into `buffer`, and returns the filled part.
fn sysctl<'a>(name: &CStr, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut len_bytes = buffer.len();
    // SAFETY: the name ends with a zero byte, the kernel writes at most `len_bytes` to the buffer, and no new value is
    // passed.
    let result = unsafe {
        libc::sysctlbyname(
            name.as_ptr(),
            buffer.as_mut_ptr().cast(),
            &raw mut len_bytes,
            std::ptr::null_mut(),
            0,
        )
    };
    buffer.get(..len_bytes).filter(|_| result == 0)
}

/// The UUID that the kernel generates when it boots.
pub(super) fn boot_id() -> Option<String> {
    let mut buffer = [0; 64];
    let id = CStr::from_bytes_until_nul(sysctl(c"kern.bootsessionuuid", &mut buffer)?).ok()?;
    Some(id.to_str().ok()?.to_owned())
}

/// The kernel's limit on the open files of a process, which applies even if the hard limit is "unlimited".
pub(super) fn open_files_max() -> Option<u64> {
    let mut buffer = [0; size_of::<c_int>()];
    c_int::from_ne_bytes(sysctl(c"kern.maxfilesperproc", &mut buffer)?.try_into().ok()?).try_into().ok()
}

/// The processor time, memory and threads of this process.
pub(super) fn usage() -> Usage {
    let cpu = std::time::Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
    let task = task_info();
    Usage {
        cpu_ms: cpu.and_then(|cpu| cpu.as_millis().try_into().ok()),
        resident_bytes: task.map(|task| task.pti_resident_size),
        virtual_bytes: task.map(|task| task.pti_virtual_size),
        thread_count: task.and_then(|task| task.pti_threadnum.try_into().ok()),
        ..Usage::default()
    }
}

fn task_info() -> Option<libc::proc_taskinfo> {
    let process = c_int::try_from(std::process::id()).ok()?;
    let size_bytes = c_int::try_from(size_of::<libc::proc_taskinfo>()).ok()?;
    // SAFETY: the structure contains only integers, for which zero is valid.
    let mut info: libc::proc_taskinfo = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes at most `size_bytes`, which is the size of `info`.
    let written_bytes =
        unsafe { libc::proc_pidinfo(process, libc::PROC_PIDTASKINFO, 0, (&raw mut info).cast(), size_bytes) };
    (written_bytes == size_bytes).then_some(info)
}

/// Drops the connection after this many seconds of unsuccessful retransmission.
pub(super) fn set_retransmission_timeout(socket: BorrowedFd<'_>, seconds: u32) -> io::Result<()> {
    let len_bytes = libc::socklen_t::try_from(size_of_val(&seconds)).map_err(io::Error::other)?;
    let value = (&raw const seconds).cast();
    // SAFETY: the descriptor is open, and `value` points to `len_bytes` bytes that outlive the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value, len_bytes)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
