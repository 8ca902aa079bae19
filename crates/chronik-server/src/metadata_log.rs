//! Opens the node's metadata log with its settings.

use std::error::Error;
use std::sync::Arc;

use chronik_broker::node::{OpenMetadata, OpenMetadataError, open_metadata_with_timeouts};
use chronik_disk::Disk;
use chronik_net::Clock;
use chronik_raft::{NoPeers, RaftConfig, RaftTimeouts, Transport};
use chronik_types::DiskId;

use crate::config::Config;
use crate::data_dir;
use crate::os::system;
use crate::peers::RaftChannels;

/// A proposal waits for at least this many election timeouts, so that it outlasts a change of the controller.
const ELECTIONS_PER_PROPOSAL: u64 = 4;

/// Locks and replays the log on `disk`. Also returns the channels to the other nodes, unless this is a single node.
/// `found_cluster_id` is the existing cluster that was found for an empty data directory.
pub(crate) fn open(
    config: &Config,
    disk: &Arc<dyn Disk>,
    found_cluster_id: Option<String>,
    clock: Clock,
) -> Result<(OpenMetadata, Option<RaftChannels>), Box<dyn Error>> {
    let data_dir = &config.data_dir;
    let open_channels =
        |own| RaftChannels::open(data_dir, own, config.cluster_peers.as_ref(), found_cluster_id);
    let channels = config.own_address.as_ref().map(open_channels).transpose()?;
    let transport: Box<dyn Transport> = match &channels {
        Some(channels) => Box::new(channels.transport()),
        None => Box::new(NoPeers),
    };
    let timeouts = config.raft_timeouts()?;
    let raft = raft_config(config, &timeouts, channels.as_ref())?;
    let opened = open_metadata_with_timeouts(disk, data_dir, raft, timeouts, transport, clock.monotonic());
    Ok((opened.map_err(open_error)?, channels))
}

/// Builds this node's Raft configuration.
fn raft_config(
    config: &Config,
    timeouts: &RaftTimeouts,
    channels: Option<&RaftChannels>,
) -> Result<RaftConfig, Box<dyn Error>> {
    let voters = match (channels, &config.cluster_peers) {
        (None, _) => vec![config.node_id],
        // The nodes of the peer list bootstrap the cluster. A joining node learns the voters from the cluster.
        (Some(channels), Some(peers))
            if config.contacts().is_empty() && peers.get(config.node_id).is_some() =>
        {
            channels.first_voters()
        }
        (Some(_), _) => Vec::new(),
    };
    let seed = system::random_seed()?;
    let incarnation = seed.first_chunk().copied().map_or(0, u64::from_le_bytes);
    let defaults = RaftConfig::new(config.node_id, voters, incarnation);
    let for_elections_ms = timeouts.election_ms().saturating_mul(ELECTIONS_PER_PROPOSAL);
    Ok(RaftConfig {
        proposal_timeout_ms: defaults.proposal_timeout_ms.max(for_elections_ms),
        new_disk_id: DiskId(seed.last_chunk().copied().map_or(0, u128::from_le_bytes)),
        votes_after_loss: config.vote_after_loss,
        recovery: config.quorum_recover.as_deref().and_then(|word| word.parse().ok()),
        ..defaults
    })
}

/// Converts a failure to open the metadata log, reporting a held lock as a data directory in use.
fn open_error(error: OpenMetadataError) -> Box<dyn Error> {
    match error {
        OpenMetadataError::InUse { path } => data_dir::DataDirError::Locked { path, holder: None }.into(),
        other @ (OpenMetadataError::Directory { .. }
        | OpenMetadataError::Lock { .. }
        | OpenMetadataError::Log(_)) => other.into(),
    }
}
