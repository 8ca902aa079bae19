//! Tries every operation on a bucket before a node depends on it.

use std::time::Duration;

use bytes::Bytes;
use chronik_remote::{BucketError, BucketErrorKind, PutMode, Store};
use thiserror::Error;

use crate::location::Location;
use crate::variables::Variables;
use crate::{Caller, OpenError, block_on, client, directory};

/// How long each operation of the probe may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often the probe tries a create-only write whose outcome is unknown.
const CREATE_ATTEMPTS: usize = 3;
const CONTENT: &[u8] = b"Chronik tests this bucket, and then deletes this object.\n";

pub(crate) const CREATE_REMEDY: &str =
    "Chronik needs create-only writes (If-None-Match): upgrade the server, or use another one";

/// Why a bucket cannot be used: one line with the remedy, and without credentials.
#[derive(Clone, Debug, Error)]
#[error("{0}")]
pub struct ProbeError(String);

impl From<BucketError> for ProbeError {
    fn from(error: BucketError) -> Self {
        Self(error.message)
    }
}

impl From<OpenError> for ProbeError {
    fn from(error: OpenError) -> Self {
        Self(error.to_string())
    }
}

/// Writes, reads, lists and deletes objects under `probe/<random>/`, and blocks meanwhile. It creates the directory of a
/// file URL if that is missing. A server that limits the writes per key delays it by a few seconds.
pub fn probe(url: &str) -> Result<(), ProbeError> {
    probe_with(&url.parse().map_err(OpenError::Url)?, &Variables::of_process(), TIMEOUT)
}

pub(crate) fn probe_with(
    location: &Location,
    variables: &Variables,
    timeout: Duration,
) -> Result<(), ProbeError> {
    if let Some(path) = location.directory() {
        std::fs::create_dir_all(path).map_err(|error| {
            ProbeError(format!("cannot create {location}: {}", directory::explain(&error).text))
        })?;
    }
    let store = client::connect(location, variables, Caller::Command, timeout)?.store;
    let random =
        getrandom::u64().map_err(|error| ProbeError(format!("cannot get a random number: {error}")))?;
    let prefix = format!("probe/{random:016x}/");
    let key = format!("{prefix}written");
    block_on(async {
        store.put(&key, Bytes::from_static(CONTENT), PutMode::Overwrite).await?;
        let mut keys = vec![key.clone()];
        let checked = check(&store, &prefix, &key, &mut keys).await;
        let deleted = store.delete(keys).await;
        checked?;
        deleted?;
        // Without the permission to list, S3 reports a missing object as denied.
        match store.get(&key, None).await {
            Err(error) if error.kind == BucketErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err(inconsistent(&store, "still returns a deleted object")),
        }
    })
}

/// Checks the operations on the object `key`, and adds the keys that it writes to `keys`.
async fn check(store: &Store, prefix: &str, key: &str, keys: &mut Vec<String>) -> Result<(), ProbeError> {
    let content = Bytes::from_static(CONTENT);
    if store.get(key, None).await? != content || store.get(key, Some(3..9)).await? != content.slice(3..9) {
        return Err(inconsistent(store, "returns other bytes than were written"));
    }
    let is_listed = store.list(prefix).await?.iter().any(|object| object.key == key);
    if !is_listed || !store.list_prefixes("probe/").await?.iter().any(|found| found == prefix) {
        return Err(inconsistent(store, "does not list a new object"));
    }
    let mut outcome = Ok(());
    for attempt in 0..CREATE_ATTEMPTS {
        let new_key = format!("{prefix}created-{attempt}");
        keys.push(new_key.clone());
        outcome = store.put(&new_key, content.clone(), PutMode::Create).await;
        if outcome.is_ok() {
            match store.put(key, content.clone(), PutMode::Create).await {
                Err(error) if error.kind == BucketErrorKind::Exists => return Ok(()),
                Err(error) => outcome = Err(error),
                Ok(()) => {
                    let location = store.location();
                    return Err(ProbeError(format!(
                        "{location} has replaced an existing object; {CREATE_REMEDY}"
                    )));
                }
            }
        }
    }
    Ok(outcome?)
}

fn inconsistent(store: &Store, symptom: &str) -> ProbeError {
    ProbeError(format!(
        "{} {symptom}; use a strongly consistent object store, without a cache",
        store.location()
    ))
}
