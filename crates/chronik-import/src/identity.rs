//! Kafka's `meta.properties`, which says whom a directory belongs to.

use std::path::Path;

use chronik_client::parse_properties;
use chronik_disk::Disk;
use chronik_types::text::decode_properties;
use chronik_types::{NodeId, TopicId};

use crate::Refusal;

/// The file that Kafka's format step writes into each of its directories.
pub const META_PROPERTIES: &str = "meta.properties";

/// The ids in a `meta.properties`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The directory's id, which Kafka writes from 3.7 on.
    pub(crate) directory_id: Option<TopicId>,
}

impl Identity {
    /// Reads the file in one of Kafka's directories.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, Refusal> {
        let path = dir.join(META_PROPERTIES);
        let bytes = disk.read_file(&path).map_err(|error| Refusal::unreadable(&path, &error))?;
        let text = decode_properties(&bytes).map_err(|error| Refusal::unreadable(&path, &error))?;
        let properties = parse_properties(&text)
            .map_err(|(line, cause)| Refusal::unreadable(&path, &format!("line {line}: {cause}")))?;
        let find =
            |name: &str| properties.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());
        let invalid = |name: &str| Refusal::unreadable(&path, &format!("it has no valid {name}"));
        match find("version") {
            Some("1") => {}
            Some("0") => return Err(Refusal::ZooKeeper),
            Some(_) | None => return Err(invalid("version")),
        }
        let node_id = find("node.id").and_then(|id| id.parse().ok()).filter(|id| 0 <= *id);
        Ok(Self {
            cluster_id: find("cluster.id").ok_or_else(|| invalid("cluster.id"))?.to_owned(),
            node_id: NodeId(node_id.ok_or_else(|| invalid("node.id"))?),
            directory_id: find("directory.id").and_then(TopicId::parse),
        })
    }
}
