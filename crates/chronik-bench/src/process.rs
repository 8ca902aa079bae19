//! Starts and kills a broker process, and reads its CPU and memory use from `/proc`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use chronik_client::Security;

/// How long a broker may take to respond to its first request.
const START_TIMEOUT: Duration = Duration::from_mins(2);
/// Clock ticks per second in `/proc` on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// A running broker process, which is killed on drop.
pub(crate) struct BrokerProcess {
    child: Child,
    pub(crate) port: u16,
    /// The file that captures its standard error.
    stderr_path: PathBuf,
    started: Instant,
}

impl BrokerProcess {
    /// Starts a broker and redirects its standard error to a file in `directory`.
    pub(crate) fn spawn(mut command: Command, port: u16, directory: &Path) -> Result<Self> {
        let stderr_path = directory.join("stderr");
        let started = Instant::now();
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&stderr_path)?)
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self { child, port, stderr_path, started })
    }

    /// Waits until the broker responds, and returns the milliseconds from process start to its first response.
    pub(crate) fn wait_until_ready(&mut self, security: Option<&Security>) -> Result<f64> {
        loop {
            if crate::client::Connection::open_with(self.port, security)
                .and_then(|mut connection| connection.api_versions())
                .is_ok()
            {
                return Ok(self.started.elapsed().as_secs_f64() * 1_000.0);
            }
            if let Some(status) = self.child.try_wait()? {
                let stderr = fs::read_to_string(&self.stderr_path).unwrap_or_default();
                bail!("the broker exited with {status} before it was ready: {stderr}");
            }
            if self.started.elapsed() > START_TIMEOUT {
                bail!("the broker did not respond within {START_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// CPU seconds that the broker has used so far, in user and kernel mode.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        // The program name is in parentheses and may contain any character, so parse from the last parenthesis.
        let after_name =
            stat.rsplit_once(')').map(|(_, rest)| rest).context("cannot parse /proc/PID/stat")?;
        let fields: Vec<&str> = after_name.split_whitespace().collect();
        let ticks = |at: usize| -> Result<f64> {
            Ok(fields.get(at).context("/proc/PID/stat is too short")?.parse()?)
        };
        Ok((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
    }

    /// Like [`Self::cpu_seconds`] with nanosecond instead of tick resolution, but excludes threads that have exited.
    pub(crate) fn exact_cpu_seconds(&self) -> Result<f64> {
        let mut nanoseconds = 0.0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.child.id()))? {
            let stat = fs::read_to_string(thread?.path().join("schedstat")).unwrap_or_default();
            nanoseconds += stat.split(' ').next().and_then(|ran| ran.parse().ok()).unwrap_or(0.0);
        }
        Ok(nanoseconds / 1e9)
    }

    /// Resident memory in MB.
    pub(crate) fn resident_mb(&self) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .context("/proc/PID/status has no VmRSS")?;
        let kilobytes: f64 = line.trim().trim_end_matches("kB").trim().parse()?;
        Ok(kilobytes / 1_024.0)
    }

    /// Kills the broker with SIGKILL, to simulate a process crash.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may already have exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
