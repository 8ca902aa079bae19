//! The layout of a volume that Kafka has written and Chronik imports (ADR 71).
//!
//! Chronik keeps its data in [`COPY_DIR`] inside each of Kafka's directories. The copy's state is the name of one file:
//!
//! | File in the copy | State |
//! |---|---|
//! | none, and no data | not started |
//! | [`UNFINISHED`] | interrupted; no client has used the copy, so it may be discarded |
//! | [`MARKER`] | imported |

use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

pub(crate) use chronik_broker::config::COPY_DIR;
use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, DiskLock, LockHolder, RealDisk};
use chronik_import::{META_PROPERTIES, Position};
use chronik_types::NodeId;
use serde_json::{Value, json};

use super::{foreign_data, metadata_dir};

/// The file that exists from before the first write to the copy until the import is complete.
pub(crate) const UNFINISHED: &str = "kafka-import.unfinished";
/// The file that describes a complete import.
pub(crate) const MARKER: &str = "kafka-import";
/// The file that Kafka holds locked in each of its directories.
pub(crate) const LOCK: &str = ".lock";

/// The locks on Kafka's directories.
pub(crate) type Locks = Vec<Box<dyn DiskLock>>;

/// Kafka's directories.
#[derive(Clone, Debug)]
pub(crate) struct KafkaVolume {
    pub(crate) log_dir: PathBuf,
    /// `metadata.log.dir`, or else the log directory.
    pub(crate) metadata_dir: PathBuf,
}

/// How far the import has come.
#[derive(Debug)]
pub(crate) enum CopyState {
    NotStarted,
    Unfinished,
    Imported(Marker),
    /// The copy has data, but no readable marker.
    Unmarked,
}

/// The contents of [`MARKER`]. Readers skip unknown fields.
#[derive(Clone, Debug)]
pub(crate) struct Marker {
    pub(crate) node_id: NodeId,
    pub(crate) position: Position,
    /// The partition directories that were copied.
    pub(crate) logs: Vec<String>,
    /// Whether `forget-kafka` has checked Kafka's files and begun to delete them.
    pub(crate) is_forgetting: bool,
}

impl Marker {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let fields: Value = serde_json::from_slice(bytes).ok()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        Some(Self {
            node_id: NodeId(i32::try_from(fields.get("node_id")?.as_i64()?).ok()?),
            position: Position {
                end_offset: fields.get("metadata_end_offset")?.as_i64()?,
                incarnation: text(fields.get("broker_incarnation")?)?,
                fingerprint: text(fields.get("metadata_fingerprint")?)?,
            },
            logs: fields.get("partitions")?.as_array()?.iter().map(text).collect::<Option<_>>()?,
            is_forgetting: fields.get("is_forgetting")?.as_bool()?,
        })
    }

    /// Replaces a file atomically.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let fields = json!({
            "node_id": self.node_id.0,
            "metadata_end_offset": self.position.end_offset,
            "broker_incarnation": self.position.incarnation,
            "metadata_fingerprint": self.position.fingerprint,
            "partitions": self.logs,
            "is_forgetting": self.is_forgetting,
        });
        RealDisk.replace_file(path, format!("{fields}\n").as_bytes())
    }
}

impl KafkaVolume {
    /// Returns the volume if Kafka has formatted `data_dir`, or if that holds a copy. A directory in which Chronik has
    /// its own metadata log is not one, even if Kafka has used it too.
    pub(crate) fn find(data_dir: &Path, metadata_dir: Option<&Path>) -> Option<Self> {
        let is_kafkas = data_dir.join(META_PROPERTIES).exists() || data_dir.join(COPY_DIR).is_dir();
        if !is_kafkas || foreign_data::has_metadata_dir(data_dir) {
            return None;
        }
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let separate = metadata_dir.filter(|dir| dir.canonicalize().ok() != data_dir.canonicalize().ok());
        Some(Self { log_dir: absolute(data_dir), metadata_dir: absolute(separate.unwrap_or(data_dir)) })
    }

    /// The log directory, and the metadata directory if it is another one.
    pub(crate) fn dirs(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.log_dir].into_iter().chain(Some(&self.metadata_dir).filter(|dir| **dir != self.log_dir))
    }

    /// Chronik's data directory.
    pub(crate) fn copy_dir(&self) -> PathBuf {
        self.log_dir.join(COPY_DIR)
    }

    /// Whether Kafka could start on this volume.
    pub(crate) fn has_kafka(&self) -> bool {
        self.log_dir.join(META_PROPERTIES).exists()
    }

    pub(crate) fn state(&self) -> io::Result<CopyState> {
        let dir = self.copy_dir();
        let entries = match RealDisk.read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };
        let has = |name: &str| entries.iter().any(|entry| entry.name == name);
        if has(MARKER) {
            let marker = Marker::parse(&RealDisk.read_file(&dir.join(MARKER))?);
            return Ok(marker.map_or(CopyState::Unmarked, CopyState::Imported));
        }
        let has_data = entries.iter().any(|entry| entry.name != METADATA_DIR)
            || metadata_dir::has_log(&dir.join(METADATA_DIR));
        Ok(match (has(UNFINISHED), has_data) {
            (true, _) => CopyState::Unfinished,
            (false, true) => CopyState::Unmarked,
            (false, false) => CopyState::NotStarted,
        })
    }

    /// The process that has locked one of Kafka's directories.
    pub(crate) fn lock_holder(&self) -> Option<LockHolder> {
        self.dirs().find_map(|dir| RealDisk.lock_holder(&dir.join(LOCK)))
    }

    /// Takes Kafka's locks, so that its broker cannot start. Java's file locks are `fcntl` locks too.
    pub(crate) fn lock(&self) -> io::Result<Locks> {
        let lock = |dir: &PathBuf| {
            let path = dir.join(LOCK);
            let lock = RealDisk.lock(&path)?;
            // Kafka removes the file when it stops. It must be able to open one that another user has left.
            let owner = |path: &Path| path.metadata().map(|metadata| metadata.uid()).ok();
            if owner(&path) != owner(&dir.join(META_PROPERTIES)) {
                // Only the file's owner may do this, and has done it then.
                drop(std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)));
            }
            Ok(lock)
        };
        self.dirs().filter(|dir| dir.join(META_PROPERTIES).exists()).map(lock).collect()
    }
}
