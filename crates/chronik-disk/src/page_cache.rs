//! Takes parts of files into the page cache and out of it, on a thread of its own: `posix_fadvise` begins to read or write its range,
//! and so may wait for the disk. Its callers are threads that serve clients.

use std::fs::File;
use std::num::NonZeroU64;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use rustix::fs::{Advice, fadvise};

/// How many ranges may wait, each with a descriptor. The ranges of one copy overlap, so the next makes up for one that is dropped.
const WAITING_MAX: usize = 8;
/// Linux reads ahead no more for one call than the disk takes in one request, which is at least this much on most.
const READ_BYTES_MAX: usize = 128 << 10;

/// A descriptor, an offset, a length, and what is to become of them.
type Range = (File, u64, u64, Advice);

/// The thread starts with the first range; `None` where it cannot.
static RANGES: LazyLock<Option<SyncSender<Range>>> = LazyLock::new(|| {
    let (sender, ranges) = sync_channel::<Range>(WAITING_MAX);
    let advise = move || {
        for (file, offset_bytes, len_bytes, advice) in ranges {
            let step_bytes = if advice == Advice::WillNeed { READ_BYTES_MAX } else { usize::MAX };
            // No step is empty: to the system a length of 0 is all the rest of the file.
            for done_bytes in (0..len_bytes).step_by(step_bytes) {
                let len_bytes = NonZeroU64::new((len_bytes - done_bytes).min(step_bytes as u64));
                // Advice that is not taken does no harm.
                fadvise(&file, offset_bytes.saturating_add(done_bytes), len_bytes, advice)
                    .unwrap_or_default();
            }
        }
    };
    std::thread::Builder::new().name("page-cache".to_owned()).spawn(advise).ok().map(|_| sender)
});

/// Has a range read or dropped soon, or not at all. Never waits.
pub(crate) fn advise(file: &File, offset_bytes: u64, len_bytes: u64, advice: Advice) {
    if let (Some(ranges), Ok(file)) = (&*RANGES, file.try_clone()) {
        drop(ranges.try_send((file, offset_bytes, len_bytes, advice)));
    }
}

/// Waits until all earlier ranges are dealt with: the thread closes the descriptor of each range, and a pipe tells when.
#[cfg(test)]
pub(crate) fn settle() {
    let (mut reader, writer) = std::io::pipe().unwrap();
    let writer = File::from(std::os::fd::OwnedFd::from(writer));
    RANGES.as_ref().unwrap().send((writer, 0, 0, Advice::Normal)).unwrap();
    assert_eq!(std::io::Read::read(&mut reader, &mut [0]).unwrap(), 0);
}
