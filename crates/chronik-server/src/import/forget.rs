//! `chronik-server forget-kafka`: deletes Kafka's files after an import.
//!
//! It deletes only the partitions that the import has copied, those that Kafka was deleting, and Kafka's metadata. It
//! requires that the node has started on the copy, and that Kafka has not run since the import. The first deletion is
//! that of `meta.properties`, so an interrupted run leaves nothing that Kafka starts on, and can be repeated.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_broker::RegistrationFile;
use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, RealDisk};
use chronik_import::{META_PROPERTIES, METADATA_LOG, Names, is_deleted_log};

use super::copy::CHECKPOINTS;
use super::{ImportError, check_unchanged};
use crate::config::Config;
use crate::data_dir::kafka_volume::{COPY_DIR, CopyState, KafkaVolume, LOCK, Locks, MARKER, Marker};
use crate::data_dir::metadata_dir;
use crate::memory::MIB;

/// Kafka's own entries in a directory, beside the partitions and the checkpoints that the import copies.
const KAFKAS_ENTRIES: [&str; 4] =
    [META_PROPERTIES, METADATA_LOG, "bootstrap.checkpoint", "recovery-point-offset-checkpoint"];

/// Deletes Kafka's files if `is_confirmed`, and returns the report.
pub(crate) fn forget_kafka(config: &Config, is_confirmed: bool) -> Result<String, Box<dyn Error>> {
    let shown = config.kafka_volume.as_ref().map_or(&config.data_dir, |it| &it.log_dir).display();
    let refusal = |cause: &dyn std::fmt::Display| format!("cannot delete Kafka's files in {shown}: {cause}");
    let Some(volume) = &config.kafka_volume else {
        return Err(refusal(&"it has no imported data; pass the node's settings").into());
    };
    let (marker, _locks) = prove_copy(volume).map_err(|cause| refusal(&cause))?;
    let Entries { deleted, kept, size_bytes } = Entries::list(volume, &marker).map_err(|it| refusal(&it))?;
    let size = size_bytes.div_ceil(MIB);
    let mut report = if deleted.is_empty() {
        format!("{shown} has none of Kafka's files.\n")
    } else if !volume.has_kafka() && !marker.is_forgetting {
        let cause = format!(
            "{META_PROPERTIES} is missing, so they may have changed since the import; delete them yourself"
        );
        return Err(refusal(&cause).into());
    } else if !is_confirmed {
        return Err(format!(
            "this deletes {size} MiB of Kafka's files in {shown}, after which Kafka cannot start there; confirm with --yes"
        )
        .into());
    } else {
        delete(volume, &marker, &deleted)
            .map_err(|cause| refusal(&format!("{cause}; repeat the command")))?;
        format!("Deleted {size} MiB of Kafka's files in {shown}.\n")
    };
    report.extend(
        kept.if_any().map(|names| format!("These entries were not imported, and are kept: {names}\n")),
    );
    Ok(report)
}

/// Checks that Chronik's copy has everything that Kafka has, and keeps Kafka from starting.
fn prove_copy(volume: &KafkaVolume) -> Result<(Marker, Locks), Box<dyn Error>> {
    let dir = volume.copy_dir();
    let CopyState::Imported(marker) = volume.state()? else {
        return Err("they have not been imported; start the node first".into());
    };
    let has_started = RegistrationFile::new(Arc::new(RealDisk), &dir, String::new()).disk_epoch().is_some();
    if !has_started || !metadata_dir::has_log(&dir.join(METADATA_DIR)) {
        return Err(
            "the node has not started on its copy, or its metadata log is missing; start it first".into()
        );
    }
    // A running node holds Kafka's lock too.
    let node = RealDisk.lock_holder(&dir.join(LOCK)).map(|holder| holder.process);
    let is_locked_by_node = node.is_some() && node == volume.lock_holder().map(|holder| holder.process);
    let locks = if is_locked_by_node { Vec::new() } else { super::lock(volume)? };
    if volume.has_kafka() {
        check_unchanged(volume, &marker)
            .map_err(|cause| ImportError::Diverged { volume: volume.clone(), cause })?;
    }
    Ok((marker, locks))
}

/// The entries of Kafka's directories.
#[derive(Default)]
struct Entries {
    /// Those to delete, with `meta.properties` first.
    deleted: Vec<PathBuf>,
    kept: Names,
    size_bytes: u64,
}

impl Entries {
    fn list(volume: &KafkaVolume, marker: &Marker) -> std::io::Result<Self> {
        let known: BTreeSet<&str> =
            marker.logs.iter().map(String::as_str).chain(KAFKAS_ENTRIES).chain(CHECKPOINTS).collect();
        let mut found = Self::default();
        for dir in volume.dirs() {
            for entry in RealDisk.read_dir(dir)? {
                let path = dir.join(&entry.name);
                if known.contains(entry.name.as_str()) || is_deleted_log(&entry.name) {
                    let files = if entry.is_dir { RealDisk.read_dir(&path)? } else { vec![entry] };
                    found.size_bytes += files.iter().map(|file| file.len_bytes).sum::<u64>();
                    found.deleted.push(path);
                } else if ![COPY_DIR, LOCK].contains(&entry.name.as_str()) {
                    found.kept.0.insert(entry.name);
                }
            }
        }
        found.deleted.sort_by_key(|path| !path.ends_with(META_PROPERTIES));
        Ok(found)
    }
}

fn delete(volume: &KafkaVolume, marker: &Marker, paths: &[PathBuf]) -> Result<(), String> {
    let at = |path: &Path, error| format!("{}: {error}", path.display());
    let file = volume.copy_dir().join(MARKER);
    let record =
        |is_forgetting| Marker { is_forgetting, ..marker.clone() }.write(&file).map_err(|it| at(&file, it));
    let sync = || volume.dirs().try_for_each(|dir| RealDisk.sync_dir(dir).map_err(|it| at(dir, it)));
    record(true)?;
    for path in paths {
        let removed = if path.is_dir() { RealDisk.remove_dir_all(path) } else { RealDisk.remove_file(path) };
        removed.map_err(|error| at(path, error))?;
        if path.ends_with(META_PROPERTIES) {
            sync()?;
        }
    }
    sync()?;
    record(false)
}
