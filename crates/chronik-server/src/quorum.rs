//! `chronik-server quorum`: summarizes a stopped node's metadata log, so that an operator can choose the node to
//! recover from after the loss of a majority.

use std::error::Error;
use std::io;
use std::sync::Arc;

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_disk::{Disk, RealDisk};
use chronik_raft::QuorumRecovery;
use chronik_raft::inspect::summarize_log;

use crate::config::Config;
use crate::data_dir::DataDirError;

/// Returns the report for the node with these settings.
pub(crate) fn describe(config: &Config) -> Result<String, Box<dyn Error>> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = config.data_dir.join(METADATA_DIR);
    let shown = config.data_dir.display();
    if let Err(error) = disk.read_dir(&dir) {
        return Err(format!(
            "{shown} has no node metadata: {error}; pass a node's directory with --data-dir"
        )
        .into());
    }
    let _lock = disk.lock(&dir.join(METADATA_LOCK)).map_err(|error| -> Box<dyn Error> {
        if error.kind() == io::ErrorKind::WouldBlock {
            DataDirError::Locked { path: config.data_dir.clone(), holder: None }.into()
        } else {
            format!("cannot lock {shown}: {error}").into()
        }
    })?;
    let log = summarize_log(disk, &dir, config.node_id)?;
    let node = config.node_id;
    let Some(cluster_id) = log.cluster_id else {
        return Ok(format!("Node {node} in {shown} has not been part of a cluster yet.\n"));
    };
    let recovery =
        QuorumRecovery { cluster_id: cluster_id.to_string(), number: log.recovery.saturating_add(1) };
    Ok(format!(
        "Node {node} of cluster {cluster_id}, in {shown}\n\
         Last entry of its metadata: {}, of term {}\n\n\
         If a majority of the cluster is permanently lost, run this command on every remaining node. Choose the node with the\n\
         highest term and, on a tie, the highest entry. Start it with CHRONIK_QUORUM_RECOVER={recovery}, then start the others\n\
         normally. Metadata changes that only the lost nodes had are lost.\n",
        log.last_index, log.last_term
    ))
}
