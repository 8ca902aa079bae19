//! Copies Kafka's partition directories, and makes the copy durable.
//!
//! The kernel copies the bytes (`copy_file_range`), so the import needs no buffers, and XFS and Btrfs share the blocks.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use chronik_disk::{Disk as _, RealDisk};
use chronik_import::{CLEAN_SHUTDOWN, Plan};
use chronik_net::Clock;
use chronik_types::MonotonicMs;
use chronik_types::log_event::PROGRESS;

use super::{ImportError, failed};
use crate::data_dir::kafka_volume::KafkaVolume;
use crate::health::Health;
use crate::memory::MIB;
use crate::os::signals;

/// The bytes that are copied between two checks for a signal.
const CHUNK_BYTES: u64 = 16 * MIB;
/// The interval of the progress messages, in milliseconds.
const PROGRESS_MS: u64 = 5_000;
/// The most files that wait for the sync thread.
const QUEUED_SYNCS_MAX: usize = 16;

/// Kafka's high watermarks. Recovery treats the logs as Kafka's only if this file has an entry.
const HIGH_WATERMARKS: &str = "replication-offset-checkpoint";
/// The files of a log directory that recovery reads.
pub(super) const CHECKPOINTS: [&str; 4] =
    [HIGH_WATERMARKS, "log-start-offset-checkpoint", "cleaner-offset-checkpoint", CLEAN_SHUTDOWN];

struct Copier<'a> {
    health: &'a Health,
    clock: Clock,
    total_bytes: u64,
    copied_bytes: u64,
    logged_at: MonotonicMs,
    /// Takes files that are synced while the copy continues.
    syncs: SyncSender<Arc<File>>,
    /// Whether one sync of the file system makes all files durable.
    syncs_at_end: bool,
}

/// Copies the logs of the plan and Kafka's checkpoints.
pub(super) fn copy_logs(
    volume: &KafkaVolume,
    plan: &Plan,
    health: &Health,
    clock: Clock,
) -> Result<(), ImportError> {
    let dir = volume.copy_dir();
    let file_system = RealDisk.file_system(&dir).ok();
    let (syncs, queue) = sync_channel::<Arc<File>>(QUEUED_SYNCS_MAX);
    let sync_all = move || queue.iter().map(|file| file.sync_all()).fold(Ok(()), Result::and);
    let syncing = std::thread::Builder::new().name("import".to_owned()).spawn(sync_all);
    let syncing = syncing.map_err(failed("start a thread for", &dir))?;
    let copier = Copier {
        health,
        clock,
        total_bytes: plan.copy_bytes(),
        copied_bytes: 0,
        logged_at: clock.monotonic(),
        syncs,
        syncs_at_end: file_system.is_some(),
    };
    let outcome = copier.copy_all(&volume.log_dir, &dir, plan);
    let synced = syncing.join().unwrap_or_else(|_| Err(io::Error::other("the thread has panicked")));
    outcome?;
    synced.and_then(|()| file_system.map_or(Ok(()), |it| it.sync())).map_err(failed("sync", &dir))
}

impl Copier<'_> {
    fn copy_all(mut self, from: &Path, to: &Path, plan: &Plan) -> Result<(), ImportError> {
        for log in &plan.logs {
            let (from, to) = (from.join(&log.name), to.join(&log.name));
            RealDisk.create_dir_all(&to).map_err(failed("create", &to))?;
            for file in &log.files {
                self.copy_file(&from.join(&file.name), &to.join(&file.name))?;
            }
            if !self.syncs_at_end {
                RealDisk.sync_dir(&to).map_err(failed("sync", &to))?;
            }
        }
        for name in CHECKPOINTS.into_iter().filter(|name| from.join(name).exists()) {
            self.copy_file(&from.join(name), &to.join(name))?;
        }
        ensure_high_watermarks(&to.join(HIGH_WATERMARKS), plan)
            .map_err(failed("write a checkpoint in", to))?;
        RealDisk.sync_dir(to).map_err(failed("sync", to))
    }

    #[expect(clippy::disallowed_methods, reason = "the `Disk` cannot copy within the kernel")]
    fn copy_file(&mut self, from: &Path, to: &Path) -> Result<(), ImportError> {
        let source = File::open(from).map_err(failed("read", from))?;
        let target = Arc::new(File::create_new(to).map_err(failed("create", to))?);
        loop {
            if signals::is_stopping() {
                return Err(ImportError::Stopped);
            }
            let count =
                io::copy(&mut (&source).take(CHUNK_BYTES), &mut &*target).map_err(failed("copy", from))?;
            self.report(count);
            if count < CHUNK_BYTES {
                break;
            }
            // This only starts the writeback early, so a full queue does not matter.
            drop(self.syncs.try_send(Arc::clone(&target)));
        }
        if !self.syncs_at_end {
            self.syncs.send(target).map_err(io::Error::other).map_err(failed("sync", to))?;
        }
        Ok(())
    }

    fn report(&mut self, count: u64) {
        self.copied_bytes = self.copied_bytes.saturating_add(count).min(self.total_bytes);
        let (copied, total) = (self.copied_bytes / MIB, self.total_bytes.div_ceil(MIB));
        let text = format!("Importing Kafka's data: {copied} of {total} MiB copied");
        let now = self.clock.monotonic();
        if PROGRESS_MS <= now.since_ms(self.logged_at) {
            self.logged_at = now;
            tracing::info!(name: PROGRESS, "{text}");
        }
        self.health.set_wait_reason(Some(text));
    }
}

/// Writes the checkpoint if Kafka was killed before its first one. A leader without followers raises the offsets itself.
fn ensure_high_watermarks(path: &Path, plan: &Plan) -> io::Result<()> {
    // The version and the number of entries come first.
    if RealDisk.read_file(path).is_ok_and(|text| 2 < String::from_utf8_lossy(&text).lines().count()) {
        return Ok(());
    }
    let mut text = format!("0\n{}\n", plan.logs.len());
    for (topic, index) in plan.logs.iter().filter_map(|log| log.name.rsplit_once('-')) {
        writeln!(text, "{topic} {index} 0").map_err(io::Error::other)?;
    }
    RealDisk.replace_file(path, text.as_bytes())
}
