//! What a data directory says about its origin, before it is opened.

use std::io;
use std::path::Path;

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_client::FileReader;
use chronik_disk::{Disk as _, RealDisk};
use chronik_raft::StoreError;
use chronik_raft::inspect::summarize_log;
use chronik_types::NodeId;

use super::options::Config;
use crate::data_dir::directories::Directories;
use crate::data_dir::metadata_dir;
use crate::data_dir::volumes::Volumes;

/// The file that marks a directory as created by a release that follows Kafka's cluster settings. Older builds ignore
/// it.
const CREATED_BY: &str = "created-by";
/// The files that only a node of a cluster has.
const CLUSTER_FILES: [&str; 2] = ["disk-id", "members"];

/// The origin of a data directory.
#[derive(Clone, Copy, Debug)]
pub struct Directory {
    /// Whether it has a metadata log.
    pub has_log: bool,
    /// Whether a single node has filled it.
    pub is_single_node: bool,
    /// Whether a release that ignored Kafka's cluster settings has created it.
    pub is_from_earlier_release: bool,
}

impl Directory {
    /// Inspects a directory. One that is missing or unreadable counts as empty.
    pub fn inspect(data_dir: &Path) -> Self {
        let files = RealDisk.read_dir(&data_dir.join(METADATA_DIR)).unwrap_or_default();
        let has = |name: &str| files.iter().any(|file| file.name == name);
        let has_log = metadata_dir::has_log(&data_dir.join(METADATA_DIR));
        Self {
            has_log,
            is_single_node: has_log && !CLUSTER_FILES.into_iter().any(has),
            is_from_earlier_release: has_log && !has(CREATED_BY),
        }
    }

    /// Records that this release has created the data directory, and for which node if it has Kafka's quorum settings.
    pub fn mark_new(config: &Config) -> io::Result<()> {
        let path = config.data_dir.join(METADATA_DIR).join(CREATED_BY);
        let node = config.quorum_settings().next().map_or_default(|_| node_line(config.node_id));
        RealDisk.replace_file(&path, format!("{}\n{node}", env!("CARGO_PKG_VERSION")).as_bytes())
    }

    /// Whether `node` has created the directory under Kafka's quorum settings.
    pub(super) fn is_created_by(data_dir: &Path, node: NodeId, read: FileReader<'_>) -> bool {
        let text = read(&data_dir.join(METADATA_DIR).join(CREATED_BY));
        text.is_ok_and(|text| text.ends_with(node_line(node).as_bytes()))
    }

    /// Whether one of the first three releases, which all had the version 0.1.0, has created the directory.
    pub(super) fn predates_release_4(data_dir: &Path, read: FileReader<'_>) -> bool {
        let dir = data_dir.join(METADATA_DIR);
        match read(&dir.join(CREATED_BY)) {
            Ok(text) => text.starts_with(b"0.1.0\n"),
            Err(_) => read(&dir.join(METADATA_LOCK)).is_ok(),
        }
    }

    /// Whether an earlier release has filled it as a single node.
    pub(super) fn is_earlier_single_node(self) -> bool {
        self.is_single_node && self.is_from_earlier_release
    }

    /// The node that the directory belongs to, if that is not `node`.
    pub(super) fn other_owner(data_dir: &Path, node: NodeId) -> Option<NodeId> {
        // Opening the directory reports any other failure.
        let (disk, data_dir) = metadata_dir::copy_to_memory(data_dir).ok()?;
        let dir = data_dir.join(METADATA_DIR);
        let Err(StoreError::OtherNode { found, .. }) = summarize_log(disk, &dir, node) else { return None };
        found
    }
}

impl Config {
    /// The data directory, and the place of the metadata log.
    pub(crate) fn directories(&self) -> Directories {
        Directories::new(self.node_id, &self.data_dir, self.metadata_log_dir.as_deref(), self.mode)
    }

    /// All directories of this node, for the check of their mounts.
    pub(crate) fn volumes(&self) -> Volumes {
        let others = self.log_dirs().into_iter().chain(self.metadata_log_dir.clone());
        Volumes::new(self.directories(), others.chain([self.data_dir.clone()]))
    }
}

fn node_line(node: NodeId) -> String {
    format!("node.id={node}\n")
}
