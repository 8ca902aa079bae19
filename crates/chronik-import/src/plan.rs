//! Decides whether a directory can be imported, and what the import consists of.

use std::path::Path;

use chronik_disk::Disk;
use chronik_identity::is_same_cluster_id;
use chronik_metadata::CommandBatch;
use chronik_security::DelegationTokenKey;
use chronik_types::NodeId;

use crate::commands::Translation;
use crate::state::State;
use crate::{Identity, LogCopy, Names, Position, Refusal, logs, metadata_log};

/// The space that a file or directory takes is a multiple of this.
const BLOCK_BYTES: u64 = 4096;
/// The space that must remain after the copy, for the metadata log and for recovery.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// Kafka's `ZkMigrationState` values `MIGRATION` and `PRE_MIGRATION`.
const MIGRATING: [i8; 2] = [1, 2];

/// Kafka's directories, and the settings of the node that imports them.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// Kafka's log directory.
    pub log_dir: &'a Path,
    /// Kafka's `metadata.log.dir`, or else the log directory.
    pub metadata_dir: &'a Path,
    /// The number of directories in `log.dirs`.
    pub log_dir_count: usize,
    /// Whether the settings make the node a cluster of its own.
    pub is_single_node: bool,
    /// `node.id`.
    pub node_id: NodeId,
    /// `cluster.id`, if it is set.
    pub cluster_id: Option<&'a str>,
    /// A random text that distinguishes this import's cluster from those of other imports.
    pub identity_suffix: &'a str,
    /// `delegation.token.secret.key`, if it is set.
    pub token_key: Option<&'a DelegationTokenKey>,
    /// Whether `log.message.timestamp.after.max.ms` is set.
    pub has_timestamp_limit: bool,
    /// `allow.everyone.if.no.acl.found`.
    pub is_open_without_acls: bool,
    /// The disk space that the copy may use.
    pub free_bytes: u64,
}

/// What an import consists of.
#[derive(Debug)]
pub struct Plan {
    /// The ids of the node and its cluster.
    pub identity: Identity,
    /// The state of Kafka's metadata log that the plan is for.
    pub position: Position,
    /// The partition directories to copy.
    pub logs: Vec<LogCopy>,
    /// The entries of the new metadata log.
    pub batches: Vec<CommandBatch>,
    /// The number of topics, ACLs and so on, for the log.
    pub summary: String,
    /// What is not imported, or behaves differently.
    pub warnings: Vec<String>,
}

impl Plan {
    /// The size of the files to copy.
    pub fn copy_bytes(&self) -> u64 {
        self.logs.iter().flat_map(|log| &log.files).map(|file| file.len_bytes).sum()
    }
}

/// Plans the import, or returns all reasons against it. It only reads.
pub fn plan(disk: &dyn Disk, source: &Source<'_>) -> Result<Plan, Vec<Refusal>> {
    let mut refusals = Vec::new();
    refusals.extend((!source.is_single_node).then_some(Refusal::ClusterSettings));
    refusals.extend((1 < source.log_dir_count).then_some(Refusal::SeveralDirectories));
    match try_plan(disk, source, &mut refusals) {
        Ok(plan) if refusals.is_empty() => return Ok(plan),
        Ok(_) => {}
        Err(fatal) => refusals.push(fatal),
    }
    Err(refusals)
}

/// Adds to `refusals`, and fails only if the remaining checks are impossible.
fn try_plan(disk: &dyn Disk, source: &Source<'_>, refusals: &mut Vec<Refusal>) -> Result<Plan, Refusal> {
    let identity = Identity::read(disk, source.log_dir)?;
    check_identity(source, &identity, refusals);
    let of_metadata = Identity::read(disk, source.metadata_dir)?;
    if (&of_metadata.cluster_id, of_metadata.node_id) != (&identity.cluster_id, identity.node_id) {
        return Err(Refusal::OtherMetadataDirectory(source.metadata_dir.to_owned()));
    }
    let (state, position) = metadata_log::read(disk, source.metadata_dir, identity.node_id)?;
    check_metadata(&state, identity.node_id, refusals);
    let logs = logs::select(disk, source.log_dir, &identity, &state, refusals)?;
    // A directory that was only formatted has no registration, and no partitions either.
    if state.features.is_empty() || position.incarnation.is_empty() && !logs.left_behind.0.is_empty() {
        return Err(Refusal::NoMetadata(source.metadata_dir.to_owned()));
    }
    let files = logs.copies.iter().flat_map(|log| &log.files);
    let blocks =
        files.map(|file| file.len_bytes.div_ceil(BLOCK_BYTES)).sum::<u64>() + logs.copies.len() as u64;
    let needed_bytes = blocks.saturating_mul(BLOCK_BYTES).saturating_add(FREE_BYTES_MIN);
    if source.free_bytes < needed_bytes {
        refusals.push(Refusal::TooLittleSpace { needed_bytes, free_bytes: source.free_bytes });
    }
    let mut warnings = Vec::new();
    warnings.extend(logs.left_behind.if_any().map(|names| {
        format!("These directories belong to no current partition, and are not imported: {names}")
    }));
    warnings.extend(logs.missing.if_any().map(|names| {
        format!("These partitions have no directory, and start empty as they would in Kafka: {names}")
    }));
    let batches = Translation { state: &state, source, refusals, warnings: &mut warnings }.batches(&identity);
    let summary = format!(
        "{} topics, {} ACLs, {} SCRAM credentials and {} quotas",
        state.topics.len(),
        state.acls.len(),
        state.credentials.len(),
        state.quotas.len()
    );
    Ok(Plan { identity, position, logs: logs.copies, batches, summary, warnings })
}

fn check_identity(source: &Source<'_>, identity: &Identity, refusals: &mut Vec<Refusal>) {
    if identity.node_id != source.node_id {
        refusals.push(Refusal::OtherNode { found: identity.node_id, configured: source.node_id });
    }
    if let Some(configured) = source.cluster_id.filter(|id| !is_same_cluster_id(id, &identity.cluster_id)) {
        let (found, configured) = (identity.cluster_id.clone(), configured.to_owned());
        refusals.push(Refusal::OtherCluster { found, configured });
    }
}

fn check_metadata(state: &State, node: NodeId, refusals: &mut Vec<Refusal>) {
    refusals.extend(state.unknown_records.clone().if_any().map(Refusal::UnknownRecords));
    refusals.extend(MIGRATING.contains(&state.zk_migration).then_some(Refusal::ZooKeeperMigration));
    let replicas = state.topics.values().flat_map(|it| it.partitions.values()).flat_map(|it| &it.replicas);
    let nodes = state.brokers.keys().chain(&state.controllers).chain(&state.voters).chain(replicas);
    let others: Names = nodes.filter(|id| **id != node.get()).collect();
    refusals.extend(others.if_any().map(Refusal::OtherNodes));
    let has_several = state.brokers.get(&node.get()).is_some_and(|broker| 1 < broker.log_dir_count);
    if has_several && !refusals.contains(&Refusal::SeveralDirectories) {
        refusals.push(Refusal::SeveralDirectories);
    }
    let is_tiered = |name: &&String| {
        state
            .topic_config(name, "remote.storage.enable")
            .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    };
    let tiered: Names = state.topics.values().map(|topic| &topic.name).filter(is_tiered).collect();
    refusals.extend(tiered.if_any().map(Refusal::TieredTopics));
}
