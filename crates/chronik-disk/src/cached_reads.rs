//! Reads from Linux's page cache without waiting for the disk.
//!
//! `RWF_NOWAIT` does so in one call, but a miss wastes a read, and some file systems do not support it. `mincore` takes
//! three calls and works on all. A file uses `RWF_NOWAIT` until that fails, and then `mincore` until its data is cached
//! again. Before `sendfile`, such a file uses `mincore` too, and any other uses `cachestat`, which does not lock the
//! process's address space. `cachestat` also counts pages that are still being read, so it is not trusted during a
//! read-ahead.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// The number of consecutive hits after which a file tries `RWF_NOWAIT` again.
const CHECKED_READS: u32 = 32;
/// Linux limits the read-ahead of one call to the disk's maximum request size, which is at least this on most disks.
const ADVICE_BYTES_MAX: usize = 128 << 10;

/// Selects how one file is read.
#[derive(Debug, Default)]
pub(crate) struct CachedReads {
    /// The reads that still use `mincore`.
    checks_left: AtomicU32,
    /// The calls of [`load`](Self::load) in flight.
    load_count: AtomicU32,
}

impl CachedReads {
    /// See [`DiskFile::read_cached_at`](crate::DiskFile::read_cached_at).
    pub(crate) fn read(&self, file: &File, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        if self.checks_left.load(Ordering::Relaxed) == 0 {
            let read = preadv2(file, &mut [IoSliceMut::new(buffer)], offset_bytes, ReadWriteFlags::NOWAIT);
            if read != Ok(buffer.len()) {
                self.checks_left.store(CHECKED_READS, Ordering::Relaxed);
            }
            match read {
                Err(Errno::AGAIN | Errno::INTR) => return Ok(0),
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {}
                read => return Ok(read?),
            }
        }
        if !self.is_cached(file, offset_bytes, buffer.len()) {
            return Ok(0);
        }
        self.checks_left.update(Ordering::Relaxed, Ordering::Relaxed, |left| left.saturating_sub(1));
        match file.read_at(buffer, offset_bytes) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(0),
            read => read,
        }
    }

    /// See [`DiskFile::is_cached`](crate::DiskFile::is_cached).
    pub(crate) fn is_cached(&self, file: &File, offset_bytes: u64, len_bytes: usize) -> bool {
        if self.checks_left.load(Ordering::Relaxed) == 0
            && has_all_pages(file, offset_bytes, len_bytes)
            && self.load_count.load(Ordering::SeqCst) == 0
        {
            return true;
        }
        let is_cached = page_states(file, offset_bytes, len_bytes)
            .is_some_and(|pages| pages.iter().all(|page| page & 1 == 1));
        if !is_cached {
            self.checks_left.store(CHECKED_READS, Ordering::Relaxed);
        }
        is_cached
    }

    /// See [`DiskFile::read_ahead`](crate::DiskFile::read_ahead). The reader of the range reports any error.
    pub(crate) fn load(&self, file: &File, offset_bytes: u64, len_bytes: u64) {
        let end = offset_bytes.saturating_add(len_bytes);
        let steps = (offset_bytes..end)
            .step_by(ADVICE_BYTES_MAX)
            .map(|start| (start, (end - start).min(ADVICE_BYTES_MAX as u64)));
        self.load_count.fetch_add(1, Ordering::SeqCst);
        // One call makes the largest requests. The steps cover any pages beyond its limit.
        let whole = (len_bytes > ADVICE_BYTES_MAX as u64).then_some((offset_bytes, len_bytes));
        for (start, len_bytes) in whole.into_iter().chain(steps) {
            fadvise(file, start, NonZeroU64::new(len_bytes), Advice::WillNeed).unwrap_or_default();
        }
        // Requests complete in any order, so wait for each page that is still being read.
        let page_bytes = rustix::param::page_size() as u64;
        let first_missing = || {
            page_states(file, offset_bytes, usize::try_from(len_bytes).ok()?)?
                .iter()
                .position(|page| page & 1 == 0)
        };
        let mut awaited = None;
        while let Some(page) = first_missing().filter(|page| awaited < Some(*page))
            && matches!(file.read_at(&mut [0], (offset_bytes / page_bytes + page as u64) * page_bytes), Ok(1))
        {
            awaited = Some(page);
        }
        self.load_count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Whether `cachestat` finds all pages of a range. False if it is unsupported, as before Linux 6.5.
#[expect(unsafe_code, reason = "rustix has no cachestat")]
fn has_all_pages(file: &File, offset_bytes: u64, len_bytes: usize) -> bool {
    const SYS_CACHESTAT: libc::c_long = 451;
    let page_bytes = rustix::param::page_size() as u64;
    let (range, mut counts) = ([offset_bytes, len_bytes as u64], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `struct cachestat_range` and `struct cachestat`, and outlive the call.
    let status =
        unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0) };
    status == 0 && (offset_bytes % page_bytes + len_bytes as u64).div_ceil(page_bytes) <= counts[0]
}

/// The result of `mincore` for the pages of a range. Unlike `cachestat`, it omits pages that are still being read.
#[expect(unsafe_code, reason = "rustix has no mincore")]
fn page_states(file: &File, offset_bytes: u64, len_bytes: usize) -> Option<Vec<u8>> {
    let page_bytes = rustix::param::page_size();
    let lead_bytes = offset_bytes % page_bytes as u64;
    let start = libc::off_t::try_from(offset_bytes - lead_bytes).ok()?;
    let len = len_bytes.checked_add(usize::try_from(lead_bytes).ok()?)?;
    let mut pages = vec![0; len.div_ceil(page_bytes)];
    // SAFETY: the kernel chooses the address of the mapping, which is never accessed and is removed before the block
    // ends. `pages` has one byte for each of its pages.
    unsafe {
        let map =
            libc::mmap(std::ptr::null_mut(), len, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), start);
        if map == libc::MAP_FAILED {
            return None;
        }
        let status = libc::mincore(map, len, pages.as_mut_ptr());
        libc::munmap(map, len);
        (status == 0).then_some(pages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cached_pages_are_read_with_and_without_nowait() {
        // A memory file does not support `RWF_NOWAIT`.
        let in_memory = rustix::fs::memfd_create("segment", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        for file in [tempfile::tempfile().unwrap(), in_memory.into()] {
            file.write_all_at(&[7; 10_000], 0).unwrap();
            // A hole is not cached until it is read.
            file.set_len(64 << 20).unwrap();
            let (reads, mut buffer) = (CachedReads::default(), [0; 5_000]);
            for _ in 0..2 {
                assert_eq!(reads.read(&file, &mut buffer, 4_099).unwrap(), 5_000);
                assert_eq!(std::mem::replace(&mut buffer, [0; 5_000]), [7; 5_000]);
                assert!(reads.is_cached(&file, 1, 9_999));
                assert!(!reads.is_cached(&file, 1, 32 << 20));
                assert_eq!(reads.read(&file, &mut buffer, 48 << 20).unwrap(), 0);
            }
        }
    }
}
