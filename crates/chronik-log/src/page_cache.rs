//! What the system is asked to keep in memory of a log that is copied to another machine. That is read and written once from its
//! beginning, which would push out what others read again and again.

use crate::file_cache::FileKind;
use crate::{FileRegion, Log};

/// So much before a region is forgotten. What was sent last may still be on its way out of the very same memory.
const FORGOTTEN_BYTES: u64 = 16 << 20;
/// The leader reads ahead so much of a segment, or twice a larger fetch: a network thread looks there for the batches of the follower's next fetches.
const READ_AHEAD_BYTES: u64 = 6 << 20;
/// The system is asked once for so much that is read: each time it goes through all of that, and interrupts the other cores.
const ASK_EVERY_BYTES: u64 = 2 << 20;
/// The largest page of the system's cache.
const PAGE_BYTES_MAX: u64 = 2 << 20;

impl FileRegion {
    /// The file is read once from its beginning, and this region now: has the system read what follows, and forget what lies before.
    pub fn copy_through(&self) {
        if 0 < self.position && self.position % ASK_EVERY_BYTES + self.len_bytes < ASK_EVERY_BYTES {
            return;
        }
        let ahead_bytes = READ_AHEAD_BYTES.max(self.len_bytes.saturating_mul(2));
        self.file.read_ahead(self.position.saturating_add(self.len_bytes), ahead_bytes);
        let from = self.position.saturating_sub(FORGOTTEN_BYTES);
        self.file.forget(from, self.position - from);
    }
}

impl Log {
    /// Lets the kernel forget the `len_bytes` before the last `kept_bytes` of the log. The last page always stays until the next call:
    /// an append would wait for the disk to read it again.
    pub fn forget_end(&self, len_bytes: u64, kept_bytes: u64) {
        // The active segment's last byte stays outside the range, so the page cache keeps that segment's last page.
        let mut kept_bytes = kept_bytes.max(1);
        let mut left_bytes = len_bytes.saturating_add(PAGE_BYTES_MAX);
        let mut parts: Vec<(i64, u64, u64)> = Vec::new();
        let file_number = {
            let view = self.view.lock();
            for segment in view.segments.iter().rev() {
                let end = segment.size_bytes.saturating_sub(kept_bytes);
                kept_bytes -= segment.size_bytes - end;
                let taken_bytes = end.min(left_bytes);
                parts.push((segment.base_offset, end - taken_bytes, taken_bytes));
                left_bytes -= taken_bytes;
                if left_bytes == 0 {
                    break;
                }
            }
            view.file_number
        };
        for (base_offset, position, len_bytes) in parts {
            // Where it cannot be opened nothing of it is in memory for long.
            if let Ok(file) = self.open_file(file_number, base_offset, FileKind::Log) {
                file.forget(position, len_bytes);
            }
        }
    }
}
