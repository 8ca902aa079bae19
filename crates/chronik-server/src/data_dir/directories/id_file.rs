//! The files that bind a data directory to its metadata log. Earlier releases ignore them.

use std::io;
use std::path::Path;

use chronik_disk::{Disk as _, RealDisk};
use chronik_metadata::CHECKED_IDS_FORMAT;
use chronik_types::{DiskId, NodeId, checked_text, with_checksum};
use serde_json::{Value, json};

/// The file in a data directory, with that directory's id.
pub(super) const DIRECTORY_ID: &str = "directory-id";
/// The file beside the metadata log, with the ids of all of the node's data directories.
pub(super) const DIRECTORY_LIST: &str = "data-directories";

/// The contents of either file. Readers skip unknown fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IdFile {
    /// The cluster's identity, which also differs between clusters with the same configured id.
    pub(super) cluster: String,
    pub(super) node: NodeId,
    pub(super) directories: Vec<DiskId>,
    /// Whether the metadata log was outside the data directory, or on a volume of its own, at the last start.
    pub(super) is_separate: bool,
}

impl IdFile {
    /// Reads a file. One that is unreadable or corrupt proves nothing, so it counts as missing.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let fields: Value = serde_json::from_str(checked_text(&RealDisk.read_file(path).ok()?)?).ok()?;
        let ids = fields.get("directory_ids")?.as_array().filter(|ids| !ids.is_empty())?;
        Some(Self {
            cluster: fields.get("cluster_id")?.as_str()?.to_owned(),
            node: NodeId(i32::try_from(fields.get("node_id")?.as_i64()?).ok()?),
            directories: ids.iter().map(|id| DiskId::parse(id.as_str()?)).collect::<Option<_>>()?,
            is_separate: fields.get("separate_metadata")?.as_bool()?,
        })
    }

    /// Replaces a file atomically, unless it is up to date. `format` is the cluster's data format.
    pub(super) fn write(&self, path: &Path, format: u32) -> io::Result<()> {
        let ids: Vec<String> = self.directories.iter().map(ToString::to_string).collect();
        let fields = json!({
            "cluster_id": self.cluster,
            "node_id": self.node.0,
            "directory_ids": ids,
            "separate_metadata": self.is_separate,
        });
        let text = format!("{fields}\n");
        let text = if CHECKED_IDS_FORMAT <= format { with_checksum(&text) } else { text };
        if RealDisk.read_file(path).is_ok_and(|stored| stored == text.as_bytes()) {
            return Ok(());
        }
        RealDisk.replace_file(path, text.as_bytes())
    }

    /// Whether this list names the data directory that has the file `own`.
    pub(super) fn lists(&self, own: Option<&Self>) -> bool {
        own.is_some_and(|own| own.directories.iter().all(|id| self.directories.contains(id)))
    }
}
