//! Runs `posix_fadvise` on a background thread. The call starts reading or writing its range and can block on the disk,
//! so it must not run on the threads that serve clients.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use rustix::fs::{Advice, fadvise};

/// The maximum number of queued ranges; each holds a descriptor. The ranges of one initial sync overlap, so the next
/// range makes up for a dropped one.
const QUEUED_RANGES_MAX: usize = 8;
/// Linux limits the readahead of one call to the disk's maximum request size, which is at least this on most disks.
const READ_BYTES_MAX: usize = 128 << 10;

/// A descriptor, an offset, a length and the advice.
type Range = (File, u64, u64, Advice);

/// The queue of the background thread, which starts on first use. `None` if the thread could not be started.
static RANGES: LazyLock<Option<SyncSender<Range>>> = LazyLock::new(|| {
    let (sender, ranges) = sync_channel::<Range>(QUEUED_RANGES_MAX);
    let advise = move || {
        for (file, offset_bytes, len_bytes, advice) in ranges {
            let step_bytes = if advice == Advice::WillNeed { READ_BYTES_MAX } else { usize::MAX };
            // No step may be empty: `posix_fadvise` treats a length of 0 as the rest of the file.
            for done_bytes in (0..len_bytes).step_by(step_bytes) {
                let len_bytes = NonZeroU64::new((len_bytes - done_bytes).min(step_bytes as u64));
                // Failed advice is harmless.
                fadvise(&file, offset_bytes.saturating_add(done_bytes), len_bytes, advice)
                    .unwrap_or_default();
            }
        }
    };
    std::thread::Builder::new().name("page-cache".to_owned()).spawn(advise).ok().map(|_| sender)
});

/// Queues advice for a range. Never blocks: the advice is dropped if the queue is full.
pub(crate) fn advise(file: &File, offset_bytes: u64, len_bytes: u64, advice: Advice) {
    if let (Some(ranges), Ok(file)) = (&*RANGES, file.try_clone()) {
        drop(ranges.try_send((file, offset_bytes, len_bytes, advice)));
    }
}

/// Waits until all queued ranges are processed. The thread closes each range's descriptor, so this queues a pipe and
/// waits for its EOF.
#[cfg(test)]
pub(crate) fn wait_until_idle() {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let writer = File::from(std::os::fd::OwnedFd::from(writer));
    RANGES.as_ref().unwrap().send((writer, 0, 0, Advice::Normal)).unwrap();
    assert_eq!(std::io::Read::read(&mut reader, &mut [0]).unwrap(), 0);
}
