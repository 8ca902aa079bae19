//! The thread that ends the process if its data directory or its metadata log disappears.
//!
//! Writes to open files still succeed after a deletion or an unmount, so the node would acknowledge changes that no
//! restart finds. It exits without a graceful shutdown, which would write to whatever has taken the directory's path.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chronik_broker::node::METADATA_DIR;
use chronik_net::Clock;
use chronik_types::{MonotonicMs, Now};

use super::worker::{BackgroundTask, OnPanic, Waker, Worker};
use crate::data_dir::metadata_dir::newest_log_file;
use crate::logging;
use crate::os::system::small_thread;

/// The interval between two checks, in milliseconds.
const CHECK_MS: u64 = 250;

/// A device and an inode number. The node's open files keep these from being reused.
type FileId = (u64, u64);

/// Starts the thread. Stop it before the logs are closed: it then checks once more.
pub(crate) fn start_directory_watch(data_dir: &Path, clock: Clock, on_panic: OnPanic) -> io::Result<Worker> {
    Worker::start_on(
        small_thread(),
        "directory-watch",
        clock,
        Waker::new(),
        DirectoryWatch::new(data_dir)?,
        on_panic,
    )
}

struct DirectoryWatch {
    data_dir: PathBuf,
    data_dir_id: FileId,
    log_dir_id: FileId,
    /// The metadata log's newest file. A joining node has none at first.
    log_file: Option<(String, FileId)>,
}

impl DirectoryWatch {
    fn new(data_dir: &Path) -> io::Result<Self> {
        let log_dir = data_dir.join(METADATA_DIR);
        Ok(Self {
            data_dir: data_dir.to_owned(),
            data_dir_id: id_of(data_dir)?,
            log_dir_id: id_of(&log_dir)?,
            log_file: log_file_in(&log_dir).ok(),
        })
    }

    /// Names what is gone. Errors other than a missing file prove nothing.
    fn find_loss(&mut self) -> Option<String> {
        let is_missing =
            |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        let is_gone =
            |path: &Path, id| id_of(path).map_or_else(|error| is_missing(&error), |found| found != id);
        if is_gone(&self.data_dir, self.data_dir_id) {
            return Some(format!("The data directory {}", self.data_dir.display()));
        }
        let log_dir = self.data_dir.join(METADATA_DIR);
        let is_log_gone = is_gone(&log_dir, self.log_dir_id)
            || match (log_file_in(&log_dir), &self.log_file) {
                // Compaction continues the log in a file with a higher number.
                (Ok(found), Some(last)) if found.0 <= last.0 => found != *last,
                (Ok(found), _) => {
                    self.log_file = Some(found);
                    false
                }
                (Err(error), last) => last.is_some() && is_missing(&error),
            };
        is_log_gone.then(|| format!("The metadata log in {}", log_dir.display()))
    }

    fn check(&mut self) {
        // One listing may miss both files of a compaction.
        if let Some(lost) = self.find_loss().and_then(|_| self.find_loss()) {
            tracing::error!(
                "{lost} was deleted, replaced or unmounted; exiting, because changes would be lost. Put it back, or \
                 start the node with an empty data directory"
            );
            logging::flush();
            std::process::exit(1);
        }
    }
}

impl BackgroundTask for DirectoryWatch {
    fn run(&mut self, now: Now) -> Option<MonotonicMs> {
        self.check();
        Some(now.monotonic.plus_ms(CHECK_MS))
    }

    fn finish(&mut self, _now: Now) {
        self.check();
    }
}

fn id_of(path: &Path) -> io::Result<FileId> {
    path.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}

fn log_file_in(dir: &Path) -> io::Result<(String, FileId)> {
    let name = newest_log_file(dir)?;
    id_of(&dir.join(&name)).map(|id| (name, id))
}

#[cfg(test)]
mod tests {
    use chronik_disk::{Disk as _, OpenMode, RealDisk};

    use super::*;

    const LOG: &str = "data/raft/wal-0000000002";

    /// Applies a change to a directory with an open metadata log.
    fn loss_after(change: impl FnOnce(&dyn Fn(&str) -> PathBuf) -> io::Result<()>) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        RealDisk.create_dir_all(&path("data/raft")).unwrap();
        let mut watch = DirectoryWatch::new(&path("data")).unwrap();
        assert_eq!(watch.find_loss(), None, "a joining node has no log");
        let _open = RealDisk.open(&path(LOG), OpenMode::Create).unwrap();
        assert_eq!(watch.find_loss(), None);
        change(&path).unwrap();
        watch.find_loss()
    }

    #[test]
    fn deleted_renamed_or_replaced_files_are_a_loss_but_compaction_is_not() {
        let data_losses = [
            loss_after(|path| RealDisk.remove_dir_all(&path("data"))),
            loss_after(|path| {
                RealDisk.rename(&path("data"), &path("old"))?;
                RealDisk.create_dir_all(&path("data"))?;
                RealDisk.rename(&path("old/raft"), &path("data/raft"))
            }),
        ];
        for loss in data_losses {
            assert!(loss.unwrap().starts_with("The data directory"));
        }
        let log_losses = [
            loss_after(|path| RealDisk.remove_dir_all(&path("data/raft"))),
            loss_after(|path| RealDisk.remove_file(&path(LOG))),
            loss_after(|path| RealDisk.replace_file(&path(LOG), b"")),
            loss_after(|path| RealDisk.rename(&path(LOG), &path("data/raft/wal-0000000001"))),
        ];
        for loss in log_losses {
            assert!(loss.unwrap().starts_with("The metadata log"));
        }
        assert_eq!(loss_after(|path| RealDisk.replace_file(&path("data/raft/wal-0000000003"), b"")), None);
        assert_eq!(
            loss_after(|path| RealDisk.replace_file(&path("data/raft/wal-0000000003.tmp"), b"")),
            None
        );
    }
}
