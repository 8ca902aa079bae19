//! Detects that the terminal of a node in the foreground was closed.
//!
//! SIGHUP alone does not show that, because scripts such as logrotate's send it too. Neither does the loss of the
//! terminal alone: a disowned process outlives it. So both must happen together, in either order.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, timeout};

/// How often a process that has a terminal checks for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The longest time between SIGHUP and the loss of the terminal. A shell forwards the signal to its jobs.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The terminal in which the process was started, if any.
pub(super) struct Terminal {
    /// `None` under `nohup`.
    hang_up: Option<Signal>,
    count_at_start: usize,
}

impl Terminal {
    /// From now on, SIGHUP does not kill the process. Call it on a tokio runtime.
    pub(super) fn watch() -> io::Result<Self> {
        let hang_up = if is_sighup_ignored() { None } else { Some(signal(SignalKind::hangup())?) };
        Ok(Self { hang_up, count_at_start: attachment_count() })
    }

    /// Completes when the terminal has been closed, which may be never.
    pub(super) async fn closed(self) {
        if let Some(mut hang_up) = self.hang_up.filter(|_| self.count_at_start > 0) {
            let mut signalled_at = None;
            while self.count_at_start <= attachment_count() {
                if timeout(CHECK_INTERVAL, hang_up.recv()).await.is_ok() {
                    signalled_at = Some(Instant::now());
                }
            }
            if signalled_at.is_some_and(|at| at.elapsed() <= GAP_MAX)
                || timeout(GAP_MAX, hang_up.recv()).await.is_ok()
            {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Counts the controlling terminal, and the standard streams that are terminals. A closed terminal no longer counts.
fn attachment_count() -> usize {
    let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = rustix::fs::open("/dev/tty", flags, Mode::empty());
    // A lack of resources does not mean that the terminal is gone.
    let is_controlled = matches!(opened, Ok(_) | Err(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
    let attached =
        [is_controlled, io::stdin().is_terminal(), io::stdout().is_terminal(), io::stderr().is_terminal()];
    attached.into_iter().filter(|is_attached| *is_attached).count()
}

#[expect(unsafe_code, reason = "rustix has no `sigaction`")]
fn is_sighup_ignored() -> bool {
    // SAFETY: all zeros are a valid `sigaction`. Without a new action, the call only stores the current one in it.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0
            && current.sa_sigaction == libc::SIG_IGN
    }
}
