//! What the system is asked not to keep in memory. A log that is copied to another machine is read and written once from its beginning:
//! that would push out what others read again and again.

use crate::file_cache::FileKind;
use crate::{FileRegion, Log};

/// So much before a region is forgotten. What was sent last may still be on its way out of the very same memory.
const FORGOTTEN_BYTES: u64 = 16 << 20;
/// The system is asked once for so much that is read: each time it goes through all of that, and interrupts the other cores.
const FORGET_EVERY_BYTES: u64 = 2 << 20;

impl FileRegion {
    /// Lets the system forget what lies before this region in its file, and was read before it.
    pub fn forget_before(&self) {
        if self.position % FORGET_EVERY_BYTES + self.len_bytes < FORGET_EVERY_BYTES {
            return;
        }
        let from = self.position.saturating_sub(FORGOTTEN_BYTES);
        self.file.forget(from, self.position - from);
    }
}

impl Log {
    /// Lets the system forget the last `len_bytes` of the log, as far as they are on the disk.
    pub fn forget_end(&self, len_bytes: u64) {
        let mut left_bytes = len_bytes;
        let mut parts: Vec<(i64, u64, u64)> = Vec::new();
        let file_number = {
            let view = self.view.lock();
            for segment in view.segments.iter().rev() {
                let taken_bytes = segment.size_bytes.min(left_bytes);
                parts.push((segment.base_offset, segment.size_bytes - taken_bytes, taken_bytes));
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
