//! The names of the files and directories in a log directory, which follow Kafka's layout.

use std::path::{Path, PathBuf};

use crate::{checkpoint, journal};
use chronik_types::{TOPIC_NAME_BYTES_MAX, TopicPartition, validate_topic_name};

/// Record batches.
pub(crate) const LOG: &str = "log";
/// Offset index.
pub(crate) const INDEX: &str = "index";
/// Time index.
pub(crate) const TIME_INDEX: &str = "timeindex";
/// Aborted transactions.
pub(crate) const TXN_INDEX: &str = "txnindex";
/// Producer snapshot, named after the offset at which it was taken.
pub(crate) const SNAPSHOT: &str = "snapshot";
/// The suffix of a file that is no longer part of the log and awaits removal.
pub(crate) const DELETED: &str = ".deleted";
/// The suffix of a segment file that compaction is writing.
pub(crate) const CLEANED: &str = ".cleaned";
/// The suffix of a cleaned segment file that is about to replace others.
pub(crate) const SWAP: &str = ".swap";
/// The suffix of a temporary file that will replace another file.
pub(crate) const TMP: &str = ".tmp";
/// The suffix of a file that awaits removal, and whose name a cleaned or a new segment may have by then. Unlike
/// [`DELETED`], it does not tell a recovery that a missing segment was deleted on purpose. Every restart removes it.
pub(crate) const REPLACED: &str = ".replaced.tmp";
/// The start offsets of a partition's leader epochs.
pub(crate) const LEADER_EPOCH_CHECKPOINT: &str = "leader-epoch-checkpoint";
/// A partition's topic id.
pub(crate) const PARTITION_METADATA: &str = "partition.metadata";
/// The offsets at which a log has lost records before its end.
pub(crate) const HOLE: &str = "hole";
/// The suffix of a directory that awaits removal.
pub(crate) const DELETE_DIR: &str = "-delete";
/// The suffix of a directory that belongs to no topic.
pub(crate) const STRAY_DIR: &str = "-stray";

/// The suffix of a directory into which a partition is being copied.
pub(crate) const FUTURE_DIR: &str = "-future";

/// Beside the metadata log: the log directory of each partition.
pub const PLACEMENT: &str = "placement";
/// In each of several log directories: its id and owner.
pub const DIR_IDENTITY: &str = "chronik-log-dir";
/// In a directory: an operator's confirmation that its disk replaces another. It is on the new disk, so it cannot
/// apply while that disk is not mounted.
pub const NEW_DISK: &str = "new-disk";
/// In a log directory: the prefix of the files with set-aside records.
pub(crate) const SET_ASIDE: &str = "set-aside_";
/// In a log directory: the lock against a second process.
pub(crate) const LOCK: &str = ".lock";
/// In a log directory: Kafka's cluster and node ids. Chronik never writes this file.
pub const KAFKA_META_PROPERTIES: &str = "meta.properties";
/// In a log directory: left by a clean shutdown.
pub(crate) const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// In a log directory: left by a process after a failed sync.
pub(crate) const SYNC_FAILED: &str = ".chronik_sync_failed";
/// In a log directory: each log's recovery point.
pub(crate) const RECOVERY_POINT_CHECKPOINT: &str = "recovery-point-offset-checkpoint";
/// In a log directory: each log's high watermark.
pub(crate) const HIGH_WATERMARK_CHECKPOINT: &str = "replication-offset-checkpoint";
/// In a log directory: each log's first offset.
pub(crate) const LOG_START_CHECKPOINT: &str = "log-start-offset-checkpoint";
/// In a log directory: the offset up to which each compacted log was cleaned.
pub(crate) const CLEANER_CHECKPOINT: &str = "cleaner-offset-checkpoint";

/// Whether `name` is a file that only Chronik creates in a log directory.
pub fn is_chronik_file(name: &str) -> bool {
    let name = name.strip_suffix(TMP).unwrap_or(name);
    [SYNC_FAILED, DIR_IDENTITY].contains(&name)
        || checkpoint::is_name(name)
        || journal::parse_name(name).is_some()
}

/// Whether `name` is one of Kafka's checkpoint files in a log directory. Chronik writes these too.
pub fn is_kafka_checkpoint(name: &str) -> bool {
    [RECOVERY_POINT_CHECKPOINT, HIGH_WATERMARK_CHECKPOINT, LOG_START_CHECKPOINT, CLEANER_CHECKPOINT]
        .contains(&name)
}

/// The name of a segment's file or of a snapshot.
pub(crate) fn file(offset: i64, extension: &str) -> String {
    format!("{offset:020}.{extension}")
}

/// Appends a suffix to a path, after its extension.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Parses the offset and extension from a segment or snapshot file name. Returns `None` for any other file.
pub(crate) fn parse_file(name: &str) -> Option<(i64, &str)> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((digits.parse().ok()?, extension))
}

/// Parses the name of a partition directory. Returns `None` for any other directory.
pub(crate) fn parse_partition_dir(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    if partition.len() > 1 && partition.starts_with('0') || !partition.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    validate_topic_name(topic).ok()?;
    Some(TopicPartition::new(topic, partition.parse().ok()?))
}

/// Whether `name` is a file that belongs in a partition directory, including temporary files.
pub(crate) fn is_partition_file(name: &str) -> bool {
    let named = [PARTITION_METADATA, LEADER_EPOCH_CHECKPOINT, HOLE];
    parse_file(name).is_some() || named.contains(&name.strip_suffix(TMP).unwrap_or(name))
}

/// The name of a deleted or stray partition directory, as in Kafka: `<topic>-<n>.<unique><suffix>`, shortened to fit
/// the file name limit. `unique` is written as 32 hexadecimal digits.
pub(crate) fn renamed_dir(partition: &TopicPartition, unique: u128, suffix: &str) -> String {
    let tail = format!(".{unique:032x}{suffix}");
    let mut name = partition.to_string();
    // The topic name and partition number fit into 255 bytes, but may not with the suffix.
    name.truncate((TOPIC_NAME_BYTES_MAX + 6).saturating_sub(tail.len()));
    name + &tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        assert_eq!(file(0, LOG), "00000000000000000000.log");
        assert_eq!(parse_file("00000000000000000042.timeindex"), Some((42, "timeindex")));
        assert_eq!(parse_file("00000000000000000042.log.deleted"), Some((42, "log.deleted")));
        for other in ["42.log", "0000000000000000000x.log", "99999999999999999999.log", "partition.metadata"]
        {
            assert_eq!(parse_file(other), None, "{other}");
        }
    }

    #[test]
    fn chronik_files_are_distinguished_from_kafka_files() {
        for own in ["chronik-journal-7", "chronik-checkpoint", "chronik-checkpoint.recent.tmp", SYNC_FAILED] {
            assert!(is_chronik_file(own) && !is_kafka_checkpoint(own), "{own}");
        }
        for other in ["chronik", "chronik-7", "chronik-journal-x", LOCK, CLEAN_SHUTDOWN, "meta.properties"] {
            assert!(!is_chronik_file(other), "{other}");
        }
        assert!(is_kafka_checkpoint("replication-offset-checkpoint"));
    }

    #[test]
    fn directory_names_round_trip() {
        assert_eq!(parse_partition_dir("a-b-3"), Some(TopicPartition::new("a-b", 3)));
        for other in ["a", "a-", "a-x", "a-01", "-3", "a-0.00ff-delete", "a-99999999999", ".-1"] {
            assert_eq!(parse_partition_dir(other), None, "{other}");
        }
    }

    #[test]
    fn partition_files_are_distinguished_from_other_files() {
        for own in ["00000000000000000042.log.deleted", PARTITION_METADATA, "leader-epoch-checkpoint.tmp"] {
            assert!(is_partition_file(own), "{own}");
        }
        for other in ["all.tar", "notes.tmp", "42.log", "log.1"] {
            assert!(!is_partition_file(other), "{other}");
        }
    }

    #[test]
    fn renamed_directories_fit_the_file_name_limit() {
        let long = TopicPartition::new("x".repeat(249), 99_999);
        for suffix in [DELETE_DIR, STRAY_DIR] {
            let name = renamed_dir(&long, u128::MAX, suffix);
            assert!(name.len() <= 255 && name.ends_with(suffix), "{name}");
            assert_eq!(parse_partition_dir(&name), None);
        }
        assert_eq!(
            renamed_dir(&TopicPartition::new("t", 0), 0xab, DELETE_DIR),
            "t-0.000000000000000000000000000000ab-delete"
        );
    }
}
