//! Page cache hints for the initial sync of a replica. The sync reads and writes the whole log once, which would
//! otherwise evict data that consumers read repeatedly.

use crate::file_cache::FileKind;
use crate::{FileRegion, Log};

/// The number of bytes to evict before the region being read. Recently sent pages may still be in use by the socket, so
/// one attempt may not evict them.
const EVICT_BEHIND_BYTES: u64 = 16 << 20;
/// Advise the kernel only once per this many bytes read. Each call walks its whole range and interrupts the other
/// cores.
const ADVISE_INTERVAL_BYTES: u64 = 2 << 20;
/// The largest page size in the page cache.
const PAGE_BYTES_MAX: u64 = 2 << 20;

impl FileRegion {
    /// Evicts the data before this region from the page cache, for a reader that reads the file once.
    pub fn evict_preceding_from_cache(&self) {
        if self.position % ADVISE_INTERVAL_BYTES + self.len_bytes < ADVISE_INTERVAL_BYTES {
            return;
        }
        let from = self.position.saturating_sub(EVICT_BEHIND_BYTES);
        self.file.evict_from_cache(from, self.position - from);
    }
}

impl Log {
    /// Evicts from the page cache the `len_bytes` that precede the last `kept_bytes` of the log. The last page always
    /// stays until the next call, because an append would otherwise have to read it from disk.
    pub fn evict_tail_from_cache(&self, len_bytes: u64, kept_bytes: u64) {
        // The active segment's last byte stays outside the range, so the page cache keeps that segment's last page.
        let mut kept_bytes = kept_bytes.max(1);
        let mut left_bytes = len_bytes.saturating_add(PAGE_BYTES_MAX);
        let mut parts: Vec<(i64, u64, u64)> = Vec::new();
        let file_generation = {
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
            view.file_generation
        };
        for (base_offset, position, len_bytes) in parts {
            // Ignore a file that cannot be opened: its pages will not stay cached for long.
            if let Ok(file) = self.open_file(file_generation, base_offset, FileKind::Log) {
                file.evict_from_cache(position, len_bytes);
            }
        }
    }
}
