//! Opens the node's bucket, and decides at startup whether the node may run with it, or without one.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use chronik_metadata::{ConfigResource, MetadataImage, TopicImage};
use chronik_object_store::{Caller, Opened};
use chronik_remote::Store;
use chronik_types::log_event::PROGRESS;
use thiserror::Error;

use crate::config::{Config, REMOTE_URL};
use crate::os::signals;

/// How often a node that waits for the probe checks for a signal.
const SIGNAL_CHECK: Duration = Duration::from_millis(50);

/// Why a node does not start.
#[derive(Debug, Error)]
pub(crate) enum RemoteStartError {
    /// The settings cannot be used. The text gives the remedy.
    #[error("{0}")]
    Unusable(String),
    /// A signal has arrived during the probe.
    #[error("stopped by a signal")]
    Stopped,
}

/// Returns the bucket's client and its URL for readers of tables, if there is one. It does not contact the bucket.
pub(crate) fn open(
    config: &Config,
    open_files_max: Option<u64>,
) -> Result<Option<(Store, String)>, RemoteStartError> {
    let Some(url) = &config.remote_storage_url else { return Ok(None) };
    let caller = Caller::Node { transfers_max: config.bucket_transfers_max(open_files_max) };
    let Opened { store, reader_url, warnings } =
        chronik_object_store::open(url.expose(), caller).map_err(|error| unusable(config, &error))?;
    tracing::info!(name: PROGRESS, "Remote storage: {}", store.location());
    for warning in warnings {
        tracing::warn!("Remote storage ignores a setting: {warning}");
    }
    Ok(Some((store, reader_url)))
}

/// Tries every operation on the bucket, if there is a URL.
pub(crate) fn probe(config: &Config) -> Result<(), RemoteStartError> {
    let Some(url) = config.remote_storage_url.clone() else { return Ok(()) };
    let (sender, outcome) = mpsc::channel();
    let probe = move || drop(sender.send(chronik_object_store::probe(url.expose())));
    std::thread::Builder::new()
        .name("probe".to_owned())
        .spawn(probe)
        .map_err(|error| unusable(config, &error))?;
    while !signals::is_stopping() {
        match outcome.recv_timeout(SIGNAL_CHECK) {
            Ok(result) => return result.map_err(|error| unusable(config, &error)),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(unusable(config, &"the test of the bucket has failed"));
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    Err(RemoteStartError::Stopped)
}

/// Checks the URL against the metadata of an existing data directory. Only a bucket that is new to this node is probed,
/// so that an outage cannot prevent a restart. Without `store`, none is.
pub(crate) fn check_directory(
    config: &Config,
    store: Option<&Store>,
    image: &MetadataImage,
) -> Result<(), RemoteStartError> {
    let used = image.remote_location_of(config.node_id);
    if config.remote_storage_url.is_some() {
        return if store.is_none_or(|store| used == Some(store.location())) { Ok(()) } else { probe(config) };
    }
    let holds_tiered = |topic: &TopicImage| {
        let configs = image.configs(&ConfigResource::Topic(topic.name.clone()));
        configs.and_then(|configs| configs.get("remote.storage.enable")).is_some_and(|value| value == "true")
            && topic.partitions().any(|(_, partition)| partition.replicas.contains(&config.node_id))
    };
    let Some(topic) = image.topics().find(|topic| holds_tiered(topic)) else { return Ok(()) };
    let location = used.or_else(|| Some(&image.remote_state()?.location)).unwrap_or("the cluster's bucket");
    Err(RemoteStartError::Unusable(format!(
        "topic '{}' has remote.storage.enable=true, but {REMOTE_URL} (CHRONIK_REMOTE_STORAGE_URL) is not set; set it to \
         {location}, and turn tiering off for all topics before you remove it",
        topic.name
    )))
}

fn unusable(config: &Config, cause: &dyn std::fmt::Display) -> RemoteStartError {
    RemoteStartError::Unusable(format!("{}: {cause}", config.values.written(REMOTE_URL)))
}
