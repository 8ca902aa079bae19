//! Tunes how much free memory the allocator keeps: enough for the next large frames, and no more than `memory.bytes`
//! allows.
//!
//! glibc returns free memory to the kernel above twice the largest block that was mapped and freed (`M_TRIM_THRESHOLD`
//! in mallopt(3)). A producer with five frames in flight, plus the batches copied from them, exceeds that repeatedly.
//! The kernel then maps and zeroes each page again, which takes a quarter of the broker's time. Freeing a larger,
//! untouched block raises the threshold: after a frame of 1 MB, a thread keeps up to 8 MB. This has no effect on other
//! allocators, or on glibc with explicit thresholds.

use std::hint::black_box;
use std::sync::atomic::{AtomicUsize, Ordering};

const MIB: u64 = 1 << 20;

/// Smaller frames fit below glibc's initial threshold.
const FRAME_BYTES_MIN: usize = 128 << 10;
/// The block's size, in frames. glibc then keeps twice as many.
const FRAMES_IN_BLOCK: usize = 4;
/// The threshold applies to every thread and never falls, so each may keep twice this, or twice a larger frame. Clients
/// send at most 1 MB by default.
const BLOCK_BYTES_MAX: usize = 8 << 20;

/// The largest block so far.
static BLOCK_BYTES: AtomicUsize = AtomicUsize::new(0);

/// With this much memory, what glibc keeps by default does not matter.
const UNCONSTRAINED_BYTES_MIN: u64 = 8_192 * MIB;
/// The memory that justifies one more arena. Memory that is freed in one arena is of no use to the others.
const BYTES_PER_ARENA: u64 = 256 * MIB;
/// One arena for each network thread and each replica thread. Cold reads move the connections from thread to thread,
/// and every arena that has served them keeps megabytes.
const ARENAS_PER_THREAD: u64 = 2;
/// The address space that justifies one more arena. Each additional arena reserves up to 128 MiB.
const ADDRESS_SPACE_PER_ARENA: u64 = 2_048 * MIB;
/// Blocks of this fraction of the memory are mapped on their own. Each arena keeps twice as much, so all keep a
/// sixteenth at most.
const BLOCK_DIVISOR: u64 = 32;

/// Bounds the number of arenas and the free memory that each keeps. Called before threads are started.
pub(crate) fn configure(memory_bytes: u64, address_space_bytes: Option<u64>, network_threads: usize) {
    let is_constrained = memory_bytes < UNCONSTRAINED_BYTES_MIN;
    let by_address_space = address_space_bytes.map_or(u64::MAX, |bytes| bytes / ADDRESS_SPACE_PER_ARENA);
    let by_threads = (network_threads as u64 + 1) * ARENAS_PER_THREAD;
    glibc::limit_arenas((memory_bytes / BYTES_PER_ARENA).min(by_address_space).min(by_threads).max(1));
    if is_constrained {
        glibc::set_thresholds((memory_bytes / BLOCK_DIVISOR).min(BLOCK_BYTES_MAX as u64));
        // Fixed thresholds leave `expect_frame` nothing to do.
        BLOCK_BYTES.store(BLOCK_BYTES_MAX, Ordering::Relaxed);
    }
}

pub(crate) use glibc::trim;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "glibc's allocator is tuned through C functions")]
mod glibc {
    pub(super) fn limit_arenas(count: u64) {
        set(libc::M_ARENA_MAX, count);
    }

    pub(super) fn set_thresholds(block_bytes: u64) {
        set(libc::M_MMAP_THRESHOLD, block_bytes);
        set(libc::M_TRIM_THRESHOLD, 2 * block_bytes);
    }

    fn set(parameter: i32, value: u64) {
        // SAFETY: `mallopt` takes two integers, and ignores a value that it does not accept.
        unsafe { libc::mallopt(parameter, i32::try_from(value).unwrap_or(i32::MAX)) };
    }

    /// Returns the free pages of all arenas to the operating system.
    pub(crate) fn trim() {
        // SAFETY: `malloc_trim` locks each arena, and touches only free memory.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Other allocators have no such controls.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod glibc {
    pub(super) fn limit_arenas(_count: u64) {}
    pub(super) fn set_thresholds(_block_bytes: u64) {}
    pub(crate) fn trim() {}
}

/// Called before the memory of a frame is allocated.
pub(crate) fn expect_frame(frame_bytes: usize) {
    if frame_bytes < FRAME_BYTES_MIN {
        return;
    }
    let block_bytes = frame_bytes.saturating_mul(FRAMES_IN_BLOCK).min(BLOCK_BYTES_MAX);
    if BLOCK_BYTES.load(Ordering::Relaxed) < block_bytes
        && BLOCK_BYTES.fetch_max(block_bytes, Ordering::Relaxed) < block_bytes
    {
        drop(black_box(Vec::<u8>::with_capacity(block_bytes)));
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the kernel counts page faults in a file")]
    fn page_faults_of_this_thread() -> usize {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(7).unwrap().parse().unwrap()
    }

    /// Set for the process that measures.
    const ALONE: &str = "ALLOCATOR_TEST_IS_ALONE";

    /// The test reruns itself in a new process, because other tests and glibc's environment variables also change the
    /// thresholds.
    #[test]
    fn the_memory_of_large_frames_serves_the_next_ones() {
        const FRAME_BYTES: usize = 1 << 20;
        if std::env::var_os(ALONE).is_none() {
            let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
            alone.env_clear().env(ALONE, "1").arg("the_memory_of_large_frames_serves_the_next_ones");
            let output = String::from_utf8(alone.output().unwrap().stdout).unwrap();
            assert!(output.contains("ok. 1 passed"), "{output}");
            return;
        }
        let before = page_faults_of_this_thread();
        for _ in 0..40 {
            drop(black_box([(); 5].map(|()| {
                expect_frame(FRAME_BYTES);
                vec![7_u8; FRAME_BYTES]
            })));
        }
        let fault_count = page_faults_of_this_thread() - before;
        // All frames have 51,200 pages, and the first five 1,280.
        assert!(fault_count < 15_000, "{fault_count} page faults");
    }
}
