//! Evicts ranges from the page cache on a background thread. `posix_fadvise` starts writing their dirty pages and can
//! block on the disk, so it must not run on the threads that serve clients.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use rustix::fs::{Advice, fadvise};

/// The maximum number of queued ranges; each holds a descriptor. The ranges of one initial sync overlap, so the next
/// range makes up for a dropped one.
const QUEUED_RANGES_MAX: usize = 8;

/// A descriptor, an offset and a length. `posix_fadvise` would treat a length of 0 as the rest of the file.
type Range = (File, u64, NonZeroU64);

/// The queue of the background thread, which starts on first use. `None` if the thread could not be started.
static RANGES: LazyLock<Option<SyncSender<Range>>> = LazyLock::new(|| {
    let (sender, ranges) = sync_channel::<Range>(QUEUED_RANGES_MAX);
    let advise = move || {
        for (file, offset_bytes, len_bytes) in ranges {
            // Failed advice is harmless.
            fadvise(&file, offset_bytes, Some(len_bytes), Advice::DontNeed).unwrap_or_default();
        }
    };
    std::thread::Builder::new().name("page-cache".to_owned()).spawn(advise).ok().map(|_| sender)
});

/// Queues a range. Never blocks: the range is dropped if the queue is full.
pub(crate) fn evict(file: &File, offset_bytes: u64, len_bytes: u64) {
    if let (Some(ranges), Some(len_bytes), Ok(file)) =
        (&*RANGES, NonZeroU64::new(len_bytes), file.try_clone())
    {
        drop(ranges.try_send((file, offset_bytes, len_bytes)));
    }
}

/// Waits until all queued ranges are processed. The thread closes each range's descriptor, so this queues a pipe and
/// waits for its EOF.
#[cfg(test)]
pub(crate) fn wait_until_idle() {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let writer = File::from(std::os::fd::OwnedFd::from(writer));
    RANGES.as_ref().unwrap().send((writer, 0, NonZeroU64::MIN)).unwrap();
    assert_eq!(std::io::Read::read(&mut reader, &mut [0]).unwrap(), 0);
}
