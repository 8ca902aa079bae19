//! The queue of files and directories that are no longer part of a log and await removal.
//!
//! They are renamed first and removed after `file.delete.delay.ms`, so a reader that is about to open one finds it
//! either intact or missing, never partly removed. A restart removes any that remain.

use std::io;
use std::path::PathBuf;

use chronik_disk::Disk;
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

#[derive(Debug)]
struct Removal {
    due: MonotonicMs,
    path: PathBuf,
    is_dir: bool,
}

/// The paths that await removal.
#[derive(Debug, Default)]
pub(crate) struct RemovalQueue {
    entries: Mutex<Vec<Removal>>,
}

impl RemovalQueue {
    pub(crate) fn push_file(&self, due: MonotonicMs, path: PathBuf) {
        self.entries.lock().push(Removal { due, path, is_dir: false });
    }

    pub(crate) fn push_dir(&self, due: MonotonicMs, path: PathBuf) {
        self.entries.lock().push(Removal { due, path, is_dir: true });
    }

    /// Removes the paths that are due, until `must_pause` holds after one. A failure is logged once, and the path is left
    /// for the next startup.
    pub(crate) fn remove_due(&self, disk: &dyn Disk, now: MonotonicMs, must_pause: impl Fn() -> bool) {
        let due: Vec<Removal> = {
            let mut entries = self.entries.lock();
            let (due, later) = entries.drain(..).partition(|entry| entry.due <= now);
            *entries = later;
            due
        };
        let mut due = due.into_iter();
        for entry in due.by_ref() {
            let removed =
                if entry.is_dir { disk.remove_dir_all(&entry.path) } else { disk.remove_file(&entry.path) };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(path = %entry.path.display(), %error, "cannot remove the path; will retry at the next startup");
                }
                Ok(()) | Err(_) => {}
            }
            if must_pause() {
                break;
            }
        }
        self.entries.lock().splice(..0, due);
    }

    /// When the next removal is due.
    pub(crate) fn next_due(&self) -> Option<MonotonicMs> {
        self.entries.lock().iter().map(|entry| entry.due).min()
    }
}
