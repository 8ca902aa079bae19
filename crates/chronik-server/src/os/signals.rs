//! Signal handling. It has its own thread, so that a hung node can still be stopped.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::UnboundedSender;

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

/// Starts handling signals. The first SIGTERM or SIGINT starts a graceful shutdown, and the second exits immediately.
/// SIGHUP, which a closed terminal sends, is ignored, as SIGPIPE is by the Rust runtime.
pub(crate) fn start(stops: UnboundedSender<Stop>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut terminate, mut interrupt, mut hang_up) = {
        let _runtime = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?)
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            loop {
                let (name, kind) = std::future::poll_fn(|cx| {
                    if terminate.poll_recv(cx).is_ready() {
                        return std::task::Poll::Ready(("SIGTERM", SignalKind::terminate()));
                    }
                    if interrupt.poll_recv(cx).is_ready() {
                        return std::task::Poll::Ready(("SIGINT", SignalKind::interrupt()));
                    }
                    while hang_up.poll_recv(cx).is_ready() {}
                    std::task::Poll::Pending
                })
                .await;
                if IS_STOPPING.swap(true, Ordering::Relaxed) || stops.send(Stop::Signal(name)).is_err() {
                    std::process::exit(exit_code(kind));
                }
            }
        });
    })?;
    Ok(())
}
