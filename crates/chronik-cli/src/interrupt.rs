//! Lets a command clean up before a signal ends the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Defers signals until the command has cleaned up.
pub(crate) struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    /// Defers SIGINT and SIGTERM. A second signal ends the process at once.
    pub(crate) fn install() -> std::io::Result<Self> {
        Self::defer([SIGINT, SIGTERM], &[SIGINT, SIGTERM])
    }

    /// Also defers SIGHUP, and lets only Ctrl-C skip the cleanup: `timeout` and a closing terminal send their signal twice.
    pub(crate) fn install_for_cleanup() -> std::io::Result<Self> {
        Self::defer(stop_signals(), &[SIGINT])
    }

    fn defer(signals: impl IntoIterator<Item = i32>, fatal_if_second: &[i32]) -> std::io::Result<Self> {
        let (received, is_second) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        for signal in signals {
            if fatal_if_second.contains(&signal) {
                signal_hook::flag::register_conditional_default(signal, Arc::clone(&is_second))?;
            }
            signal_hook::flag::register(signal, Arc::clone(&is_second))?;
            signal_hook::flag::register_usize(signal, Arc::clone(&received), signal.unsigned_abs() as usize)?;
        }
        Ok(Self(received))
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// Ends the process with the signal that was received, if any, so that a calling script stops too.
    pub(crate) fn resume(&self) -> std::io::Result<()> {
        match i32::try_from(self.0.load(Ordering::Relaxed)) {
            Ok(0) | Err(_) => Ok(()),
            Ok(signal) => signal_hook::low_level::emulate_default_handler(signal),
        }
    }
}

/// Returns the signals that ask this process to stop.
pub(crate) fn stop_signals() -> impl Iterator<Item = i32> {
    [SIGINT, SIGTERM].into_iter().chain(is_hangup_fatal().then_some(SIGHUP))
}

/// Whether SIGHUP is known to end this process. Under `nohup` it must stay ignored.
#[expect(clippy::disallowed_methods, reason = "the file describes this process")]
fn is_hangup_fatal() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & 1 == 0)
}
