//! The thread that writes the audit log. A failed or frozen output affects only this thread (AUDIT-3).

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use chronik_broker::{AuditLog, RecentLines};
use chronik_net::Clock;
use chronik_types::NodeId;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::logging::try_write_to;
use crate::os::platform::host_name;

/// The value of `audit.log` for standard output.
const STDOUT: &str = "stdout";
/// Values that are not meant as the name of a file.
const NOT_FILES: [&str; 6] = ["stderr", "off", "on", "true", "false", "none"];
/// The longest time until the thread checks the path, the repeats and the need for a sync.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time between syncs. With the poll interval, an event is synced within a second.
const SYNC_GAP_MS: u64 = 750;
/// How long after the start events wait for the id of the cluster.
const CLUSTER_ID_WAIT_MS: u64 = 10_000;
/// How long the exiting process waits for the output.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);

/// The running thread. Dropping it writes the stop event.
pub(crate) struct AuditWriter {
    pub(crate) log: Arc<AuditLog>,
    clock: Clock,
    is_stopping: Arc<AtomicBool>,
    /// Closes when the thread ends.
    ended: Receiver<()>,
}

impl AuditWriter {
    /// Opens the output, and writes the start event. `cluster_id` is polled until it has a value.
    pub(crate) fn start(
        path: &Path,
        node: NodeId,
        clock: Clock,
        cluster_id: impl Fn() -> Option<String> + Send + 'static,
    ) -> Result<Self, String> {
        let mut output = Output::at(path, Output::open)?;
        let ((log, woken), (running, ended)) = (AuditLog::start(node, clock.now()), channel());
        if let Some(name) = host_name() {
            log.host_name.get_or_init(|| name);
        }
        let writer = Self { log: Arc::new(log), clock, is_stopping: Arc::default(), ended };
        let (log, is_stopping) = (Arc::clone(&writer.log), Arc::clone(&writer.is_stopping));
        let spawned = std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            output.run(&log, clock, &woken, &is_stopping, &cluster_id);
            drop(running);
        });
        spawned.map(|_| writer).map_err(|error| format!("cannot start the audit log's thread: {error}"))
    }

    /// Fails as [`Self::start`] would, but creates nothing. A start creates `data_dir` before it.
    pub(crate) fn check(path: &Path, data_dir: &Path) -> Result<(), String> {
        let probe = |output: &mut Output| {
            if output.is_stdout() {
                return Ok(());
            }
            let path = std::path::absolute(path)?;
            let dir = path.parent().unwrap_or(&path);
            Ok(match path.metadata() {
                Ok(found) if found.is_dir() => Err(Errno::ISDIR),
                Ok(_) => access(&path, Access::READ_OK | Access::WRITE_OK),
                Err(_) if !dir.exists() && std::path::absolute(data_dir)?.starts_with(dir) => Ok(()),
                Err(_) => access(dir.join("."), Access::WRITE_OK),
            }?)
        };
        Output::at(path, probe).map(drop)
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.log.stop(self.clock.now());
        self.is_stopping.store(true, Ordering::Release);
        self.log.wake();
        if self.ended.recv_timeout(STOP_WAIT_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("The audit log's output is blocked, so its last events are lost");
        }
    }
}

#[derive(Default)]
struct Output {
    path: PathBuf,
    /// `None` for standard output, and while the path cannot be opened.
    file: Option<(File, Metadata)>,
    /// Whether the output ends with a part of a line.
    is_torn: bool,
    unsynced_count: u64,
    /// The first failure since the last warning.
    error: Option<io::Error>,
}

impl Output {
    /// The output at the path of `audit.log`, once `open` has succeeded.
    fn at(path: &Path, open: impl FnOnce(&mut Self) -> io::Result<()>) -> Result<Self, String> {
        if NOT_FILES.iter().any(|word| path.as_os_str().eq_ignore_ascii_case(word)) {
            return Err(format!(
                "audit.log (CHRONIK_AUDIT_LOG) is '{}', and should be a file's path or {STDOUT}; to disable the audit \
                 log, leave it unset",
                path.display()
            ));
        }
        let mut output = Self { path: path.to_owned(), ..Self::default() };
        open(&mut output).map_err(|error| {
            format!(
                "cannot open the audit log {}: {error}; set audit.log (CHRONIK_AUDIT_LOG) to a file that this user may \
                 read and write, in an existing directory, or to {STDOUT}",
                path.display()
            )
        })?;
        Ok(output)
    }

    fn run(
        &mut self,
        log: &AuditLog,
        clock: Clock,
        woken: &Receiver<()>,
        is_stopping: &AtomicBool,
        cluster_id: &dyn Fn() -> Option<String>,
    ) {
        let started_at = clock.monotonic();
        let (warnings, mut synced_at) = (RecentLines::default(), clock.monotonic());
        loop {
            let (is_last, now) = (is_stopping.load(Ordering::Acquire), clock.now());
            if !self.is_at_path() {
                self.sync(log);
                self.error = self.open().err().or(self.error.take());
            }
            if log.cluster_id.get().is_none() {
                if let Some(id) = cluster_id() {
                    log.cluster_id.get_or_init(|| id);
                } else if !is_last && now.monotonic.since_ms(started_at) < CLUSTER_ID_WAIT_MS {
                    woken.recv_timeout(POLL_INTERVAL).unwrap_or(());
                    continue;
                }
            }
            let is_empty = log.drain(now, &mut |line| self.append(line));
            if is_last && is_empty || SYNC_GAP_MS <= now.monotonic.since_ms(synced_at) {
                self.sync(log);
                synced_at = now.monotonic;
            }
            if let Some(error) = self.error.take()
                && warnings.suffix(now.monotonic, &error.to_string()).is_some()
            {
                let path = self.path.display();
                tracing::warn!(
                    "Cannot write the audit log {path}: {error}. Events are dropped until it is writable"
                );
            }
            match (is_empty, is_last) {
                (true, true) => return,
                (true, false) => woken.recv_timeout(POLL_INTERVAL).unwrap_or(()),
                (false, _) => {}
            }
        }
    }

    fn is_stdout(&self) -> bool {
        let path = self.path.as_os_str();
        path.eq_ignore_ascii_case(STDOUT) || path == "-" || path == "/dev/stdout"
    }

    /// Whether the path still names the open file.
    fn is_at_path(&self) -> bool {
        let id = |it: &Metadata| (it.dev(), it.ino());
        self.file
            .as_ref()
            .is_some_and(|(_, open)| self.path.metadata().is_ok_and(|found| id(&found) == id(open)))
    }

    fn open(&mut self) -> io::Result<()> {
        if self.is_stdout() {
            return Ok(());
        }
        self.file = None;
        // With read access, opening a FIFO does not wait for its reader.
        let file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&self.path)?;
        let (metadata, mut last) = (file.metadata()?, *b"\n");
        if metadata.is_file() && 0 < metadata.len() {
            file.read_exact_at(&mut last, metadata.len() - 1)?;
        }
        (self.file, self.is_torn) = (Some((file, metadata)), last != *b"\n");
        Ok(())
    }

    /// Returns whether the whole line is written.
    fn append(&mut self, line: &str) -> bool {
        let text = [if self.is_torn { "\n" } else { "" }, line].concat();
        let mut rest = text.as_bytes();
        let result = match &self.file {
            Some((file, _)) => try_write_to(file, &mut rest),
            // The text log takes the same lock for each line.
            None if self.is_stdout() => try_write_to(io::stdout().lock(), &mut rest),
            None => return false,
        };
        let Err(error) = result else {
            (self.is_torn, self.unsynced_count) = (false, self.unsynced_count + 1);
            return true;
        };
        self.error.get_or_insert(error);
        let part_bytes = (text.len() - rest.len()) as u64;
        self.is_torn |= 0 < part_bytes && self.remove_last(part_bytes).is_none();
        false
    }

    fn remove_last(&self, bytes: u64) -> Option<()> {
        let (file, _) = self.file.as_ref()?;
        file.set_len(file.metadata().ok()?.len().checked_sub(bytes)?).ok()
    }

    /// After a failure, the events since the last sync may be lost, and count as dropped.
    fn sync(&mut self, log: &AuditLog) {
        let count = std::mem::take(&mut self.unsynced_count);
        if let Some((file, _)) = self.file.as_ref().filter(|(_, metadata)| 0 < count && metadata.is_file())
            && let Err(error) = file.sync_data()
        {
            log.count_dropped(count);
            (self.file, self.error) = (None, Some(error));
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests read and rotate real files")]
mod tests {
    use std::fs;

    use chronik_broker::{Login, LoginOutcome};
    use serde_json::Value;

    use super::*;

    fn start(path: &Path) -> AuditWriter {
        AuditWriter::start(path, NodeId(1), Clock::start(), || Some(String::new())).unwrap()
    }

    fn fail_login(writer: &AuditWriter, user: &str) {
        let outcome = LoginOutcome::Failed { user: Some(user), cause: "wrong" };
        let login = Login { service: "s", protocol: "PLAIN", peer: ([127, 0, 0, 1], 1).into(), outcome };
        writer.log.record_login(writer.clock.now(), login, &|_| Vec::new());
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let mut polls = (0..6_000).map(|_| std::thread::park_timeout(Duration::from_millis(10)));
        while !condition() {
            assert!(polls.next().is_some(), "timed out");
        }
    }

    /// Waits for these `type_uid`s, with 0 for a line that is not JSON.
    fn wait_for_types(path: &Path, wanted: &[u64]) {
        let type_of =
            |line: &str| serde_json::from_str::<Value>(line).map_or(0, |it| it["type_uid"].as_u64().unwrap());
        wait_until(|| {
            fs::read_to_string(path).is_ok_and(|text| text.lines().map(type_of).eq(wanted.iter().copied()))
        });
    }

    #[test]
    fn torn_line_is_ended_and_a_renamed_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        fs::write(&path, "{\"class").unwrap();
        let writer = start(&path);
        wait_for_types(&path, &[0, 600_203]);
        fs::rename(&path, directory.path().join("audit.1")).unwrap();
        wait_for_types(&path, &[]);
        (0..3).for_each(|_| fail_login(&writer, "al"));
        drop(writer);
        wait_for_types(&path, &[300_201, 300_201, 600_204]);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn logging_resumes_with_the_count_after_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let writer = start(&path);
        fail_login(&writer, "al");
        wait_until(|| writer.log.counts() == (0, 2));
        fs::remove_file(&path).unwrap();
        wait_for_types(&path, &[600_299]);
        assert!(fs::read_to_string(&path).unwrap().contains("\"count\":2,"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn fifo_without_a_reader_blocks_neither_events_nor_the_stop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        let writer = start(&path);
        (0..5_000).for_each(|number| fail_login(&writer, &format!("{number:01000}")));
        assert!(0 < writer.log.counts().1);
    }

    #[test]
    fn missing_directory_fails_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let error = AuditWriter::start(&directory.path().join("a/b"), NodeId(1), Clock::start(), || {
            Some(String::new())
        })
        .err()
        .unwrap();
        assert!(error.contains("a/b: No such file") && error.contains("audit.log"), "{error}");
    }

    #[test]
    fn keywords_are_not_file_names() {
        let is_stdout = |path: &str| Output { path: path.into(), ..Output::default() }.is_stdout();
        assert!(
            ["stdout", "STDOUT", "-", "/dev/stdout"].into_iter().all(is_stdout) && !is_stdout("./stdout")
        );
        for word in ["stderr", "OFF", "on", "True", "false", "none"] {
            let error =
                AuditWriter::start(Path::new(word), NodeId(1), Clock::start(), || Some(String::new()))
                    .err()
                    .unwrap();
            assert!(error.contains("leave it unset") && !Path::new(word).exists(), "{error}");
        }
    }
}
