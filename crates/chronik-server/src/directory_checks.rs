//! The checks of the node's directories, in the order in which a start makes them.
//!
//! | Step | When |
//! |---|---|
//! | [`check_ownership`] | First. The settings are loaded again if it has linked the metadata log |
//! | [`check_missing_data`] | Next, unless a Kafka volume is to be imported |
//! | [`probe_bucket`] | Once logging and signals work |
//! | [`create`] | Once the ports are bound, so that a port conflict leaves no directory behind |
//! | [`check_metadata`] | Once the metadata log is locked and replayed, before the logs are recovered |
//! | [`record_ids`] | Once the node is ready, before it serves |
//!
//! `chronik-server check` makes them too, except for the probe and the last. With [`Mode::Check`] they must not write.

use std::error::Error;
use std::path::PathBuf;

use chronik_identity::is_same_cluster_id;
use chronik_metadata::{
    MetadataImage, MetadataLog as _, OFFSETS_TOPIC, Roles, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC,
    reported_cluster_id,
};
use chronik_raft::RaftHandle;
use chronik_remote::Store;

use crate::config::{Config, Directory};
use crate::data_dir::directories::Directories;
use crate::data_dir::volumes::Volumes;
use crate::data_dir::{DataDirError, Mode, foreign_data, log_dirs, metadata_dir, prepare_data_dir};
use crate::import::{self, Import};
use crate::remote_storage::{self, RemoteStartError};

/// The checks that log are part of opening the node.
const LOGGER: &str = "chronik_server::node";

/// Refuses directories that are not this node's, and returns whether the metadata log had to be linked again. This comes
/// first: if Kafka runs on the directory, a port conflict would hide the real cause.
pub(crate) fn check_ownership(config: &Config, import: &mut Import) -> Result<bool, Box<dyn Error>> {
    let directories = config.directories();
    if config.kafka_volume.is_some() {
        // A missing disk must not look like a change of Kafka's files.
        let is_relinked = directories.pair()?;
        *import = import::prepare(config)?;
        if !import.is_due() {
            log_dirs::check(&config.data_dir, &config.log_dirs())?;
            foreign_data::check(&config.data_dir, config.mode)?;
        }
        return Ok(is_relinked);
    }
    log_dirs::check(&config.data_dir, &config.log_dirs())?;
    match foreign_data::check(&config.data_dir, config.mode) {
        Ok(()) => Ok(directories.pair()?),
        // A data directory that took the former path of the metadata directory has a link to itself.
        Err(DataDirError::Unreadable { .. }) if matches!(directories.pair(), Ok(true)) => {
            foreign_data::check(&config.data_dir, config.mode)?;
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}

/// Refuses to start as a new node if the node's data is only missing, or if that is forbidden.
pub(crate) fn check_missing_data(config: &Config) -> Result<(), Box<dyn Error>> {
    config.volumes().check()?;
    if config.own_address.is_none() || config.starts_alone() {
        config.directories().require_log_if_used()?;
    }
    Ok(config.check_bootstrap()?)
}

/// Checks the bucket of a new node: a wrong URL must leave no data directory behind. An existing directory shows whether
/// the bucket is new to this node, so [`check_metadata`] checks that case.
pub(crate) fn probe_bucket(config: &Config) -> Result<(), RemoteStartError> {
    if Directory::inspect(&config.data_dir).has_log { Ok(()) } else { remote_storage::probe(config) }
}

/// Creates the data directory and its link to `metadata.log.dir`, if they are missing. Returns its absolute path.
pub(crate) fn create(config: &Config) -> Result<PathBuf, Box<dyn Error>> {
    let data_dir = prepare_data_dir(&config.data_dir, config.mode)?;
    if let Some(metadata_dir) = &config.metadata_log_dir {
        metadata_dir::link(&data_dir, metadata_dir, config.mode)?;
    }
    Ok(data_dir)
}

/// Checks the settings against the stored metadata. `directory` is the state before the metadata log was opened.
pub(crate) fn check_metadata(
    config: &mut Config,
    directory: Directory,
    raft: &RaftHandle,
    store: Option<&Store>,
) -> Result<(), Box<dyn Error>> {
    if let Some(text) = config.missing_security_error().filter(|_| raft.image().is_secured()) {
        return Err(text.into());
    }
    check_cluster_id_and_roles(config, directory, raft)?;
    if let Some(cluster) = raft.cluster_id() {
        config.directories().record(&cluster, raft.image().format_version())?;
    }
    if config.mode == Mode::Start {
        config.volumes().record();
    }
    warn_of_existing_topics(config, &raft.image());
    if directory.has_log {
        remote_storage::check_directory(config, store, &raft.image())?;
    }
    Ok(())
}

/// Warns of settings that apply only when an internal topic is created, if it exists with other values.
fn warn_of_existing_topics(config: &Config, image: &MetadataImage) {
    for (name, wanted, topic) in [
        ("offsets.topic.num.partitions", config.offsets_topic_num_partitions, OFFSETS_TOPIC),
        (
            "transaction.state.log.num.partitions",
            config.transaction_state_log_num_partitions,
            TRANSACTIONS_TOPIC,
        ),
        (
            "share.coordinator.state.topic.num.partitions",
            config.share_coordinator_state_topic_num_partitions,
            SHARE_STATE_TOPIC,
        ),
    ] {
        if let Some(count) = image.topic(topic).map(|it| it.partition_count())
            && config.is_explicit(name)
            && usize::try_from(wanted) != Ok(count)
        {
            let written = config.values.written(name);
            tracing::warn!(
                target: LOGGER,
                "{written} has no effect: {topic} exists, and its partition count stays {count}; set it to that"
            );
        }
    }
}

/// Checks `cluster.id` and `process.roles` against the metadata that the data directory holds.
fn check_cluster_id_and_roles(
    config: &mut Config,
    directory: Directory,
    raft: &RaftHandle,
) -> Result<(), String> {
    let (written, path) = (config.values.written("cluster.id"), config.data_dir.display());
    if !directory.has_log
        && let Err(error) = Directory::mark_new(config)
    {
        tracing::debug!(target: LOGGER, "Cannot record which release has created {path}: {error}");
    }
    let identity = raft.cluster_id();
    if let (Some(configured), Some(stored)) =
        (&config.cluster_id, identity.as_deref().map(reported_cluster_id))
        && !is_same_cluster_id(configured, stored)
    {
        let text =
            format!("{written} is '{configured}', but the data directory {path} belongs to cluster {stored}");
        let is_accepted =
            identity.as_deref().is_some_and(|it| config.expected_cluster_id().check(it).is_ok());
        if !directory.is_from_earlier_release && !is_accepted {
            return Err(format!("{text}; set it to '{stored}', or use an empty directory"));
        }
        tracing::warn!(
            target: LOGGER,
            "{text}. That cluster has formed under an earlier release or without this setting, and keeps its id"
        );
        config.values.set_effective("cluster.id", stored.to_owned());
        config.cluster_id = None;
    }
    if config.roles() == Roles::Broker
        && raft.quorum().voters == [config.node_id]
        && config.quorum_recover.is_none()
    {
        return Err(format!(
            "{} is 'broker', but node {} is the only voter of its cluster; keep the role controller until another \
             controller votes",
            config.values.written("process.roles"),
            config.node_id
        ));
    }
    Ok(())
}

/// Records the directory ids. A new node knows its cluster only now.
pub(crate) fn record_ids(
    directories: &Directories,
    volumes: &Volumes,
    image: &MetadataImage,
) -> Result<(), Box<dyn Error>> {
    if let Some(cluster) = image.cluster_identity() {
        directories.record(cluster, image.format_version())?;
        volumes.record();
    }
    Ok(())
}
