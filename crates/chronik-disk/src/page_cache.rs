//! Takes parts of files out of the page cache, on a thread of its own: `posix_fadvise` begins to write the dirty pages of its range,
//! and so may wait for the disk. Its callers are threads that serve clients.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use rustix::fs::{Advice, fadvise};

/// How many ranges may wait, each with a descriptor. The ranges of one copy overlap, so the next makes up for one that is dropped.
const WAITING_MAX: usize = 8;

/// A descriptor, an offset and a length.
type Range = (File, u64, NonZeroU64);

/// The thread starts with the first range; `None` where it cannot.
static RANGES: LazyLock<Option<SyncSender<Range>>> = LazyLock::new(|| {
    let (sender, ranges) = sync_channel::<Range>(WAITING_MAX);
    let advise = move || {
        for (file, offset_bytes, len_bytes) in ranges {
            // Pages that cannot be dropped stay.
            fadvise(&file, offset_bytes, Some(len_bytes), Advice::DontNeed).unwrap_or_default();
        }
    };
    std::thread::Builder::new().name("page-cache".to_owned()).spawn(advise).ok().map(|_| sender)
});

/// Has a range dropped soon, or not at all. Never waits.
pub(crate) fn forget(file: &File, offset_bytes: u64, len_bytes: NonZeroU64) {
    if let (Some(ranges), Ok(file)) = (&*RANGES, file.try_clone()) {
        drop(ranges.try_send((file, offset_bytes, len_bytes)));
    }
}

/// Waits until all earlier ranges are dropped: the queue has taken more ranges since than it holds.
#[cfg(test)]
pub(crate) fn settle() {
    for _ in 0..=WAITING_MAX {
        RANGES.as_ref().unwrap().send((tempfile::tempfile().unwrap(), 0, NonZeroU64::MIN)).unwrap();
    }
}
