//! Detects a data directory that belongs to another system, and that cannot be imported. A directory that
//! Kafka has formatted is checked here only if it is not the configured data directory; see `kafka_volume`.
//!
//! The node refuses to start on such a directory before it opens anything for writing, so the directory is unchanged.
//! Chronik's own directories are recognizable: it creates `raft` first, and its log files have distinctive names, which
//! identify a node that has lost its metadata log.
//!
//! | Found | Startup |
//! |---|---|
//! | `raft`, empty or with a file of the metadata log | continues |
//! | Kafka's `meta.properties` | is refused |
//! | a Chronik journal, checkpoint or registration file | continues |
//! | a Kafka checkpoint, or a non-empty directory | is refused |
//! | nothing, other files, or a file system's own directories | continues |

use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_broker::RegistrationFile;
use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_disk::{DirEntry, Disk, RealDisk};
use chronik_log::{KAFKA_META_PROPERTIES, is_chronik_file, is_kafka_checkpoint};

use crate::data_dir::{DataDirError, Mode};

/// Where Kafka 3.3 and later keep their metadata.
const KAFKA_METADATA_DIR: &str = "__cluster_metadata-0";
/// The file that Kafka and Chronik hold locked while they use a log directory.
const LOCK: &str = ".lock";

/// Rejects a data directory that another system has written to, or that a running process has locked. Writes and
/// creates nothing.
pub(crate) fn check(path: &Path, mode: Mode) -> Result<(), DataDirError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let holder = RealDisk.lock_holder(&path.join(LOCK));
    // `prepare_data_dir` later creates a missing directory, and rejects an inaccessible one.
    match find(&disk, &path) {
        Ok(Some(Foreign { system, evidence })) => {
            Err(DataDirError::Foreign { path, system, evidence, holder })
        }
        Ok(None) | Err(_) if holder.is_some() && mode == Mode::Start => {
            Err(DataDirError::Locked { path, holder })
        }
        // The owner cannot be determined. A missing directory, or a file in its place, is handled later.
        Err(source) if !matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(DataDirError::Unreadable { path, source })
        }
        Ok(None) | Err(_) => Ok(()),
    }
}

/// The evidence that a directory belongs to another system.
#[derive(Debug, PartialEq, Eq)]
struct Foreign {
    system: &'static str,
    evidence: String,
}

fn find(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Option<Foreign>> {
    let entries = disk.read_dir(path)?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    let kafka_data =
        |evidence: &str| Ok(Some(Foreign { system: "Apache Kafka", evidence: evidence.to_owned() }));
    if has(METADATA_DIR) && is_metadata_dir(disk, &path.join(METADATA_DIR)) {
        return Ok(None);
    }
    // If `raft` is removed from a directory that both systems have used, Kafka can start there, so the contents count
    // as Kafka's.
    if has(KAFKA_META_PROPERTIES) {
        return kafka_data(KAFKA_META_PROPERTIES);
    }
    let is_own = |entry: &DirEntry| !entry.is_dir && is_chronik_file(&entry.name);
    if entries.iter().any(is_own)
        || RegistrationFile::new(Arc::clone(disk), path, String::new()).disk_epoch().is_some()
    {
        return Ok(None);
    }
    if has(KAFKA_METADATA_DIR) {
        return kafka_data(KAFKA_METADATA_DIR);
    }
    if let Some(found) = entries.iter().find(|entry| !entry.is_dir && is_kafka_checkpoint(&entry.name)) {
        return kafka_data(&found.name);
    }
    let holds_something = |entry: &&DirEntry| {
        let is_empty = || {
            let entries = disk.read_dir(&path.join(&entry.name));
            entries.is_ok_and(|entries| entries.iter().all(|entry| is_volume_system_dir(&entry.name)))
        };
        entry.is_dir && !is_volume_system_dir(&entry.name) && !is_empty()
    };
    let other = entries.iter().find(holds_something);
    Ok(other.map(|entry| Foreign { system: "another program", evidence: entry.name.clone() }))
}

/// Whether a data directory has Chronik's metadata log, a link to it, or one that this user cannot read.
pub(super) fn has_metadata_dir(data_dir: &Path) -> bool {
    let path = data_dir.join(METADATA_DIR);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    path.is_symlink() || path.is_dir() && (is_metadata_dir(&disk, &path) || disk.read_dir(&path).is_err())
}

/// Whether a directory named `raft` is Chronik's; other systems use that name too. It is empty if the process was
/// killed right after starting.
fn is_metadata_dir(disk: &Arc<dyn Disk>, path: &Path) -> bool {
    let is_own = |name: &str| name == METADATA_LOCK || chronik_raft::is_store_file(name);
    disk.read_dir(path).is_ok_and(|entries| {
        // It may be a volume of its own.
        entries.iter().all(|entry| is_volume_system_dir(&entry.name))
            || entries.iter().any(|entry| is_own(&entry.name))
    })
}

/// Whether this is a directory that file systems or storage appliances create on a volume: `lost+found`, `.snapshot`,
/// `@eaDir`.
fn is_volume_system_dir(name: &str) -> bool {
    name.starts_with(['.', '@', '#', '$']) || ["lost+found", "System Volume Information"].contains(&name)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use chronik_disk::SimDisk;

    use super::*;

    /// Classifies a directory with these entries. A name that ends in a slash is a directory.
    fn check(entries: &[&str]) -> Option<(&'static str, String)> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let data_dir = PathBuf::from("/data");
        disk.create_dir_all(&data_dir).expect("a directory");
        for entry in entries {
            let path = data_dir.join(entry);
            if entry.ends_with('/') {
                disk.create_dir_all(&path).expect("a directory");
                continue;
            }
            disk.create_dir_all(path.parent().expect("it is in a directory")).expect("a directory");
            disk.replace_file(&path, b"x").expect("a file");
        }
        let before = disk.read_dir(&data_dir).expect("it is there");
        let found = find(&disk, &data_dir).expect("it can be read");
        assert_eq!(disk.read_dir(&data_dir).expect("it is there"), before);
        found.map(|Foreign { system, evidence }| (system, evidence))
    }

    fn is_refused(entries: &[&str], system: &'static str, evidence: &str) {
        assert_eq!(check(entries), Some((system, evidence.to_owned())), "{entries:?}");
    }

    #[test]
    fn kafka_directories_are_detected() {
        const LOG: &str = "orders-0/00000000000000000000.log";
        let kraft =
            [".lock", "bootstrap.checkpoint", "meta.properties", "__cluster_metadata-0/quorum-state", LOG];
        is_refused(&kraft, "Apache Kafka", "meta.properties");
        is_refused(&["meta.properties"], "Apache Kafka", "meta.properties");
        // Directories from ZooKeeper mode, and from before `meta.properties` existed.
        is_refused(&["cleaner-offset-checkpoint", "meta.properties", LOG], "Apache Kafka", "meta.properties");
        is_refused(&["replication-offset-checkpoint", LOG], "Apache Kafka", "replication-offset-checkpoint");
        is_refused(&["__cluster_metadata-0/quorum-state"], "Apache Kafka", "__cluster_metadata-0");
        // Kafka has used the directory after Chronik.
        is_refused(&["chronik-journal-1", "meta.properties", LOG], "Apache Kafka", "meta.properties");
    }

    #[test]
    fn directories_of_other_programs_are_detected() {
        for (entries, evidence) in [
            (&["orders-0/00000000000000000000.log"][..], "orders-0"),
            (&["config_cache.yaml", "pid.lock", "redpanda/controller/0_0/0-1-v1.log"], "redpanda"),
            (&["version-2/log.1"], "version-2"),
            (&["PG_VERSION", "base/1/112"], "base"),
            (&["raft/raft.db", "vault.db"], "raft"),
            (&["backup-2024/all.tar"], "backup-2024"),
        ] {
            is_refused(entries, "another program", evidence);
        }
    }

    #[test]
    fn chronik_directories_are_accepted_in_every_state() {
        for entries in [
            // A process that was killed in its first moments.
            &["raft/"][..],
            &["raft/.lock"],
            &["raft/.lock", "raft/wal-0000000001.tmp"],
            // An older version was started on Kafka's directory and left Kafka's files in place.
            &["raft/wal-0000000001", "meta.properties", "orders-0.00ff-stray/00000000000000000000.log"],
            &["raft/snapshot-00000000000000000100-0000000002.bin", "orders-0/partition.metadata"],
            // The metadata log is lost.
            &["chronik-journal-3", "orders-0/partition.metadata"],
            &["chronik-checkpoint", "replication-offset-checkpoint", "orders-0/partition.metadata"],
            &["chronik-checkpoint.recent", "orders-0/partition.metadata"],
        ] {
            assert_eq!(check(entries), None, "{entries:?}");
        }
    }

    #[test]
    fn an_empty_volume_is_accepted() {
        for entries in [
            &[][..],
            &[".gitkeep", ".lock"],
            &["lost+found/#1234", ".Trash-1000/files", "@eaDir/x", "README.txt"],
            &["backup-2024/"],
        ] {
            assert_eq!(check(entries), None, "{entries:?}");
        }
    }
}
