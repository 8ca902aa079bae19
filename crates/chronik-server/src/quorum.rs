//! `chronik-server quorum`: what a node that does not run has of the metadata, to find the one that is to go on when a majority of
//! its cluster is lost.

use std::error::Error;
use std::io;
use std::sync::Arc;

use chronik_broker::node::{METADATA_DIR, METADATA_LOCK};
use chronik_disk::{Disk, RealDisk};
use chronik_raft::QuorumRecovery;
use chronik_raft::inspect::summarize_log;

use crate::config::Config;
use crate::os::system::DataDirError;

/// What an operator is told of the node that would run with these settings.
pub(crate) fn describe(config: &Config) -> Result<String, Box<dyn Error>> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = config.data_dir.join(METADATA_DIR);
    let shown = config.data_dir.display();
    if let Err(error) = disk.read_dir(&dir) {
        return Err(format!(
            "{shown} has no metadata of a node: {error}; name a node's directory by --data-dir"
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
         If a majority of the cluster is lost for good, ask this of every node that is left. The one with the highest term goes on,\n\
         and of several the one with the highest entry: start it with CHRONIK_QUORUM_RECOVER={recovery}, and the others after it as\n\
         always. What only the lost nodes had decided is gone.\n",
        log.last_index, log.last_term
    ))
}
