//! Files without a name, for data that may be lost.

use std::io;
use std::sync::Arc;

use chronik_disk::{DiskFile, OpenMode};

use super::{FREE_DIVISOR, LogDirs};

/// The name that such a file has for a moment. If a crash leaves one behind, the next replaces it.
const NAME: &str = "unnamed.tmp";
/// This much space is left to the logs, unless it exceeds the fraction of a disk that counts as low.
const FREE_BYTES_MIN: u64 = 1 << 30;

impl LogDirs {
    /// Creates a file that vanishes when it is dropped, in the directory with the most free space.
    pub fn create_temporary(&self, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        let spare = self.online().filter_map(|dir| {
            let space = self.disk.space(&dir.path).ok()?;
            let kept_bytes = FREE_BYTES_MIN.min(space.total_bytes / FREE_DIVISOR);
            Some((space.usable_bytes.checked_sub(kept_bytes.saturating_add(size_bytes))?, &dir.path))
        });
        let no_room = || io::Error::other(format!("no log directory has room for {size_bytes} more bytes"));
        let (path, _turn) = (spare.max().ok_or_else(no_room)?.1.join(NAME), self.temporary_name.lock());
        let file = self.disk.open(&path, OpenMode::Create)?;
        self.disk.remove_file(&path).map(|()| file)
    }
}
