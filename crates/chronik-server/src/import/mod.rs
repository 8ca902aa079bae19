//! Imports the volume of a stopped Kafka node at startup (ADR 71). `chronik-import` reads and plans; this module locks,
//! copies and writes.
//!
//! 1. [`prepare`] refuses the volume without changing it, or takes Kafka's lock, which the node holds until it exits.
//! 2. [`Import::run`] copies the logs, writes the metadata log and syncs both. One rename then completes the import.

mod copy;
mod forget;
mod metadata;

use std::io;
use std::path::{Path, PathBuf};

use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, LockHolder, OpenMode, RealDisk};
use chronik_import::{Plan, Refusal, Source, has_broker_run_since};
use chronik_net::Clock;
use chronik_types::TopicId;
use chronik_types::log_event::PROGRESS;
use thiserror::Error;

use crate::config::{Config, Directory};
use crate::data_dir::kafka_volume::{COPY_DIR, CopyState, KafkaVolume, Locks, MARKER, Marker, UNFINISHED};
use crate::data_dir::{DataDirError, Mode, name_of, permissions};
use crate::health::Health;
use crate::memory::MIB;
use crate::os::{signals, system};

pub(crate) use forget::forget_kafka;

/// Why a node does not start on Kafka's volume.
#[derive(Debug, Error)]
pub(crate) enum ImportError {
    #[error(
        "the data directory {} holds data of Apache Kafka and is in use by {}; Chronik has not changed it; stop that \
         process, or choose another directory with CHRONIK_DATA_DIR",
        dir.display(), name_of(*holder)
    )]
    InUse { dir: PathBuf, holder: Option<LockHolder> },
    #[error(
        "the data directory {} holds data of Apache Kafka that cannot be imported: {} Chronik has not changed it. \
         Resolve this, or choose an empty directory with CHRONIK_DATA_DIR and copy the topics from the running Kafka \
         with 'chronik link create'",
        dir.display(), numbered(refusals)
    )]
    Refused { dir: PathBuf, refusals: Vec<Refusal> },
    #[error(
        "{cause}, so {} holds two copies that may differ. To keep Kafka's, remove {}, and the next start imports it \
         again. To keep Chronik's, move everything except {COPY_DIR} out of {}",
        volume.log_dir.display(), listed(volume.dirs().map(|dir| dir.join(COPY_DIR))), listed(volume.dirs().cloned())
    )]
    Diverged { volume: KafkaVolume, cause: String },
    #[error(
        "the import of Kafka's data has failed: cannot {operation} {}: {source}; Kafka's files are unchanged, and the \
         next start tries again",
        path.display()
    )]
    Failed { operation: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// A signal has ended the import.
    #[error("stopped by a signal")]
    Stopped,
}

fn numbered(refusals: &[Refusal]) -> String {
    if let [only] = refusals {
        return format!("{only}.");
    }
    (1..).zip(refusals).map(|(number, it)| format!("({number}) {it}.")).collect::<Vec<_>>().join(" ")
}

fn listed(paths: impl Iterator<Item = PathBuf>) -> String {
    paths.map(|path| path.display().to_string()).collect::<Vec<_>>().join(" and ")
}

/// Returns the conversion of an I/O error.
fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportError {
    move |source| ImportError::Failed { operation, path: path.to_owned(), source }
}

/// Kafka's locks, and the import if it is still due.
#[derive(Default)]
pub(crate) struct Import {
    due: Option<(KafkaVolume, Plan)>,
    _locks: Locks,
}

/// Plans the import of the node's volume, or checks that an earlier import is still current.
pub(crate) fn prepare(config: &Config) -> Result<Import, ImportError> {
    let Some(volume) = &config.kafka_volume else { return Ok(Import::default()) };
    if let Some(holder) = volume.lock_holder().filter(|_| config.mode == Mode::Start) {
        return Err(ImportError::InUse { dir: volume.log_dir.clone(), holder: Some(holder) });
    }
    let state =
        volume.state().map_err(|source| DataDirError::Unreadable { path: volume.copy_dir(), source })?;
    let diverged = |cause: String| ImportError::Diverged { volume: volume.clone(), cause };
    let lock =
        |volume: &KafkaVolume| if config.mode == Mode::Start { lock(volume) } else { Ok(Locks::new()) };
    // Taking the lock creates its file, so refusals come first. Kafka or another node may run in between.
    let (plan, locks) = match state {
        CopyState::NotStarted | CopyState::Imported(_) | CopyState::Unmarked if !volume.has_kafka() => {
            return Ok(Import::default());
        }
        CopyState::Unmarked => return Err(diverged(format!("the file {MARKER} is missing or corrupt"))),
        CopyState::Imported(marker) => {
            check_unchanged(volume, &marker).map_err(diverged)?;
            let locks = lock(volume)?;
            check_unchanged(volume, &marker).map_err(diverged)?;
            (None, locks)
        }
        CopyState::NotStarted | CopyState::Unfinished => {
            let plan = plan(config, volume)?;
            let locks = lock(volume)?;
            let is_due = matches!(volume.state(), Ok(CopyState::NotStarted | CopyState::Unfinished));
            if !is_due || check_unchanged(volume, &marker_of(&plan)).is_err() {
                return Err(ImportError::InUse { dir: volume.log_dir.clone(), holder: None });
            }
            (Some((volume.clone(), plan)), locks)
        }
    };
    Ok(Import { due: plan, _locks: locks })
}

fn lock(volume: &KafkaVolume) -> Result<Locks, ImportError> {
    volume.lock().map_err(|source| {
        let dir = volume.log_dir.clone();
        if source.kind() == io::ErrorKind::WouldBlock {
            ImportError::InUse { dir, holder: volume.lock_holder() }
        } else {
            DataDirError::NotWritable { path: dir, source }.into()
        }
    })
}

/// Fails with the cause unless Kafka's data is as the marker describes it.
fn check_unchanged(volume: &KafkaVolume, marker: &Marker) -> Result<(), String> {
    match has_broker_run_since(&RealDisk, &volume.metadata_dir, marker.node_id, &marker.position) {
        Ok(false) => Ok(()),
        Ok(true) => Err("Kafka has run since its data was imported".to_owned()),
        Err(cause) => Err(format!("Kafka's metadata has changed since it was imported ({cause})")),
    }
}

fn plan(config: &Config, volume: &KafkaVolume) -> Result<Plan, ImportError> {
    let dir = &volume.log_dir;
    let space = RealDisk.space(dir).map_err(failed("measure the free space of", dir))?;
    let seed = system::random_seed().map_err(failed("generate an id for", dir))?;
    let source = Source {
        log_dir: dir,
        metadata_dir: &volume.metadata_dir,
        log_dir_count: config.log_dirs().len(),
        is_single_node: config.own_address.is_none() || config.starts_alone(),
        node_id: config.node_id,
        cluster_id: config.cluster_id.as_deref(),
        identity_suffix: &TopicId::from_bytes(seed.first_chunk().copied().unwrap_or_default()).to_string(),
        token_key: None,
        has_timestamp_limit: config.values.is_set("log.message.timestamp.after.max.ms"),
        is_open_without_acls: config.allow_everyone_if_no_acl_found,
        free_bytes: space.usable_bytes.saturating_add(copied_bytes(&volume.copy_dir())),
    };
    let token_key = config.delegation_token_key();
    chronik_import::plan(&RealDisk, &Source { token_key: token_key.as_ref(), ..source })
        .map_err(|refusals| ImportError::Refused { dir: dir.clone(), refusals })
}

/// The size of the files in the subdirectories of `dir`.
fn copied_bytes(dir: &Path) -> u64 {
    let list = |dir: &Path| RealDisk.read_dir(dir).unwrap_or_default();
    list(dir).iter().flat_map(|entry| list(&dir.join(&entry.name))).map(|file| file.len_bytes).sum()
}

fn marker_of(plan: &Plan) -> Marker {
    Marker {
        node_id: plan.identity.node_id,
        position: plan.position.clone(),
        logs: plan.logs.iter().map(|log| log.name.clone()).collect(),
        is_forgetting: false,
    }
}

impl Import {
    /// Whether the data directory is yet to be filled, so that its contents mean nothing.
    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Logs the warnings about an import that is due.
    pub(crate) fn warn(&self) {
        for warning in self.due.iter().flat_map(|(_, plan)| &plan.warnings) {
            tracing::warn!(name: PROGRESS, "{warning}");
        }
    }

    /// Runs the import if it is due. The data directory and its link to the metadata directory must exist.
    pub(crate) fn run(&mut self, config: &Config, health: &Health, clock: Clock) -> Result<(), ImportError> {
        self.warn();
        let Some((volume, plan)) = self.due.take() else { return Ok(()) };
        let (dir, started) = (volume.copy_dir(), clock.monotonic());
        tracing::info!(
            name: PROGRESS,
            "Importing node {} of Kafka cluster {} into {}: {}; {} partitions with {} MiB",
            plan.identity.node_id,
            plan.identity.cluster_id,
            dir.display(),
            plan.summary,
            plan.logs.len(),
            plan.copy_bytes().div_ceil(MIB)
        );
        let unfinished = dir.join(UNFINISHED);
        let created = RealDisk.open(&unfinished, OpenMode::Create).and_then(|_| RealDisk.sync_dir(&dir));
        created.map_err(failed("create", &unfinished))?;
        let marker = marker_of(&plan);
        let filled = discard(&dir)
            .map_err(failed("clear", &dir))
            .and_then(|()| copy::copy_logs(&volume, &plan, health, clock))
            .and_then(|()| write_metadata(config, plan, clock))
            .and_then(|()| marker.write(&unfinished).map_err(failed("write", &unfinished)));
        health.set_wait_reason(None);
        if filled.is_err() {
            // Kafka may need the space. If this fails, the next start removes the rest.
            drop(discard(&dir));
            return filled;
        }
        let renamed = RealDisk.rename(&unfinished, &dir.join(MARKER)).and_then(|()| RealDisk.sync_dir(&dir));
        renamed.map_err(failed("rename", &unfinished))?;
        tracing::info!(
            name: PROGRESS,
            "Imported Kafka's data in {} ms. Kafka's files are unchanged; 'chronik-server forget-kafka' frees their space",
            clock.monotonic().since_ms(started)
        );
        Ok(())
    }
}

fn write_metadata(config: &Config, plan: Plan, clock: Clock) -> Result<(), ImportError> {
    let dir = config.data_dir.join(METADATA_DIR);
    RealDisk.create_dir_all(&dir).map_err(failed("create", &dir))?;
    // It gets the SCRAM credentials.
    permissions::restrict_to_owner(&dir);
    // A log without this mark would look like that of an earlier release.
    Directory::mark_new(config)
        .and_then(|()| metadata::write(&config.data_dir, plan.identity.node_id, plan.batches, clock))
        .map_err(failed("write", &dir))?;
    if signals::is_stopping() { Err(ImportError::Stopped) } else { Ok(()) }
}

/// Removes the contents of an unfinished copy. The metadata log's directory stays, because it may be a link.
fn discard(dir: &Path) -> io::Result<()> {
    for (dir, kept) in [(dir.join(METADATA_DIR), &[][..]), (dir.to_owned(), &[UNFINISHED, METADATA_DIR])] {
        if !dir.exists() {
            continue;
        }
        for entry in RealDisk.read_dir(&dir)?.iter().filter(|entry| !kept.contains(&entry.name.as_str())) {
            let path = dir.join(&entry.name);
            if entry.is_dir { RealDisk.remove_dir_all(&path) } else { RealDisk.remove_file(&path) }?;
        }
        RealDisk.sync_dir(&dir)?;
    }
    Ok(())
}
