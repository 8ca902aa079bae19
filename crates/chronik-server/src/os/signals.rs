//! Signal handling. It has its own thread, so that a hung node can still be stopped.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::UnboundedSender;

use super::terminal::Terminal;
use crate::os::system::small_thread;

/// The reason for a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// A signal was received.
    Signal(&'static str),
    /// An essential component has failed.
    Failed,
    /// The cluster has removed this node.
    Removed,
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Signal(name) => write!(f, "got {name}; a second signal exits immediately"),
            Self::Failed => f.write_str("a part of this node has failed"),
            Self::Removed => f.write_str("the cluster has removed this node"),
        }
    }
}

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Whether a signal has requested a shutdown. It is for steps of the startup that block.
pub(crate) fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
}

/// The exit code that shells report for a process killed by this signal.
fn exit_code(kind: SignalKind) -> i32 {
    128 + kind.as_raw_value()
}

/// Starts a graceful shutdown. Returns false if one has already been requested.
fn request_stop(stops: &UnboundedSender<Stop>, name: &'static str) -> bool {
    !IS_STOPPING.swap(true, Ordering::Relaxed) && stops.send(Stop::Signal(name)).is_ok()
}

/// Starts handling signals. The first SIGTERM or SIGINT starts a graceful shutdown, and the second exits immediately.
/// Closing the terminal starts one too. Any other SIGHUP is ignored, as SIGPIPE is by the Rust runtime.
pub(crate) fn start(stops: UnboundedSender<Stop>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut terminate, mut interrupt, terminal) = {
        let _runtime = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, Terminal::watch()?)
    };
    let terminal_stops = stops.clone();
    runtime.spawn(async move {
        terminal.closed().await;
        request_stop(&terminal_stops, "SIGHUP from the closed terminal");
    });
    small_thread().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            loop {
                let (name, kind) = tokio::select! {
                    _ = terminate.recv() => ("SIGTERM", SignalKind::terminate()),
                    _ = interrupt.recv() => ("SIGINT", SignalKind::interrupt()),
                };
                if !request_stop(&stops, name) {
                    std::process::exit(exit_code(kind));
                }
            }
        });
    })?;
    Ok(())
}
