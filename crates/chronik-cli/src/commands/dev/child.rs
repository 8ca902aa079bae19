//! The supervisor's signals, and its child processes other than nodes.

use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::Failure;
use crate::interrupt::stop_signals;

/// Reads a process id or a negated group id, and kills it at the end of the input.
const GUARD_SCRIPT: &str = r#"read target && { read rest; kill -s KILL -- "$target"; }"#;

/// The last signal that asked the supervisor to stop.
pub(super) struct Signals(Arc<AtomicUsize>);

impl Signals {
    pub(super) fn install() -> io::Result<Self> {
        let received = Arc::new(AtomicUsize::new(0));
        for signal in stop_signals() {
            signal_hook::flag::register_usize(signal, Arc::clone(&received), signal.unsigned_abs() as usize)?;
        }
        Ok(Self(received))
    }

    /// Returns the signal and clears it.
    pub(super) fn take(&self) -> Option<Signal> {
        i32::try_from(self.0.swap(0, Ordering::Relaxed)).ok().and_then(Signal::from_named_raw)
    }

    /// Fails if a signal has arrived, and leaves it for [`Self::take`].
    pub(super) fn check(&self) -> Result<(), Failure> {
        match u8::try_from(self.0.load(Ordering::Relaxed)) {
            Ok(0) | Err(_) => Ok(()),
            Ok(signal) => {
                Err(Failure { code: 128 + signal, message: "'chronik dev' was interrupted".to_owned() })
            }
        }
    }
}

/// A child process that is killed when it is dropped, and by a guard process when the supervisor dies.
pub(super) struct Guarded {
    child: Child,
    /// A shell that waits for the end of a pipe from the supervisor. A minimal container may have no shell.
    guard: Option<Child>,
    /// Whether the child shares the supervisor's process group, so that it can use the terminal. Otherwise it leads a
    /// group, and signals also reach the processes that it has started.
    is_interactive: bool,
}

impl Guarded {
    pub(super) fn spawn(command: &mut Command, is_interactive: bool) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", GUARD_SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut guard = shell.process_group(0).spawn().ok();
        if !is_interactive {
            command.process_group(0);
        }
        let child = command.spawn().inspect_err(|_| end(guard.as_mut()))?;
        if let Some(pipe) = guard.as_mut().and_then(|guard| guard.stdin.as_mut()) {
            let line = format!("{}{}\n", if is_interactive { "" } else { "-" }, child.id());
            pipe.write_all(line.as_bytes()).ok();
        }
        Ok(Self { child, guard, is_interactive })
    }

    pub(super) fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        // The only possible error is that no process is left.
        let sent =
            if self.is_interactive { kill_process(pid, signal) } else { kill_process_group(pid, signal) };
        sent.ok();
    }

    /// Returns the exit code as a shell reports it, once the child has exited.
    pub(super) fn exit_code(&mut self) -> Option<u8> {
        self.child.try_wait().ok().flatten().map(shell_code)
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        if !self.is_interactive {
            self.signal(Signal::KILL);
        }
        end(Some(&mut self.child));
        end(self.guard.as_mut());
    }
}

/// Kills a process unless it has exited, and waits for it.
pub(super) fn end(child: Option<&mut Child>) {
    if let Some(child) = child {
        child.kill().and_then(|()| child.wait()).ok();
    }
}

fn shell_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
