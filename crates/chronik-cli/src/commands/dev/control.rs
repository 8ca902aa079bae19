//! The controls, and the socket in the private directory that carries them: one line of JSON in each direction.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::settings::KAFKA_PORT;
use super::{DIRECTORY_VARIABLE, Failure, directory};
use crate::output::Hints;
use crate::session::Session;

const SOCKET: &str = "control";
/// The longest path that a socket address holds on all systems.
const PATH_BYTES_MAX: usize = 100;
const LINE_BYTES_MAX: u64 = 1 << 20;
/// How long the supervisor waits for the request of a client that has connected.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// How long the supervisor waits for a client before it checks its signals and its children.
const IDLE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Deserialize, Serialize, Subcommand)]
pub(super) enum Control {
    /// Kill a node, as in a crash.
    #[command(after_help = "Examples:\n  chronik dev kill 2")]
    Kill(Selected),
    /// Shut down a node gracefully.
    #[command(after_help = "Examples:\n  chronik dev stop 2")]
    Stop(Selected),
    /// Freeze a node, so that it keeps its connections but does not respond.
    #[command(after_help = "Examples:\n  chronik dev pause 2")]
    Pause(Selected),
    /// Let a paused node continue, and wait until it is in sync.
    #[command(after_help = "Examples:\n  chronik dev resume 2")]
    Resume(Selected),
    /// Start a killed or stopped node on its ports and data, and wait until it is in sync.
    #[command(after_help = "Examples:\n  chronik dev start 2")]
    Start(Selected),
    /// Stop a node if it runs, and start it again.
    #[command(after_help = "Examples:\n  chronik dev restart 2")]
    Restart(Selected),
}

#[derive(Args, Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Selected {
    /// Select the node with this id.
    node: u16,
}

impl Control {
    pub(super) const fn node(self) -> u16 {
        let (Self::Kill(it)
        | Self::Stop(it)
        | Self::Pause(it)
        | Self::Resume(it)
        | Self::Start(it)
        | Self::Restart(it)) = self;
        it.node
    }
}

/// A node after a control.
#[derive(Deserialize, Serialize)]
pub(super) struct Outcome {
    pub(super) id: u16,
    pub(super) state: String,
    pub(super) pid: Option<u32>,
    /// Each start of a node has a new access key.
    pub(super) console_url: Option<String>,
}

/// The supervisor's end of the socket.
pub(super) struct Requests(Receiver<UnixStream>);

impl Requests {
    pub(super) fn listen(directory: &Path) -> Result<Self, Failure> {
        let listener =
            with_socket(directory, UnixListener::bind).map_err(Failure::of("open the control socket"))?;
        // Further clients wait in the socket's backlog.
        let (sender, receiver) = mpsc::sync_channel(0);
        let accept = move || {
            while let Ok((stream, _)) = listener.accept()
                && sender.send(stream).is_ok()
            {}
        };
        std::thread::Builder::new().spawn(accept).map_err(Failure::of("start a thread"))?;
        Ok(Self(receiver))
    }

    /// Serves one client, if one connects within a moment.
    pub(super) fn serve_next(&self, cluster: &mut Cluster) {
        match self.0.recv_timeout(IDLE) {
            Ok(stream) => {
                let request = stream.set_read_timeout(Some(REQUEST_MAX)).and_then(|()| read(&stream));
                // A client that has gone needs no response.
                request.and_then(|control| write(&stream, &cluster.control(control))).ok();
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => std::thread::sleep(IDLE),
        }
    }
}

/// Sends a control to the supervisor, and prints the outcome.
pub(super) fn send(session: &mut Session, control: Control) -> Result<(), Failure> {
    let directory = std::env::var_os(DIRECTORY_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
    if let Some(path) = &directory {
        let mut hints = Hints::default();
        hints.set_dev_directory(&path.to_string_lossy());
        hints.select();
    }
    let stream = connect(directory.as_deref())?;
    let response: io::Result<Result<Outcome, Failure>> =
        write(&stream, &control).and_then(|()| read(&stream));
    let Ok(response) = response else {
        let message = "'chronik dev' has ended without a response; see its output".to_owned();
        return Err(Failure { code: 3, message });
    };
    let outcome = response?;
    let printed = if session.is_json() {
        session.output.json(&outcome)
    } else {
        let console = outcome.console_url.as_ref().map_or_default(|url| format!(" Its console is at {url}"));
        session.output.line(&format!("Node {} is {}.{console}", outcome.id, outcome.state))
    };
    printed.map_err(Failure::of("write the output"))
}

fn connect(selected: Option<&Path>) -> Result<UnixStream, Failure> {
    let (candidates, place) = match selected {
        Some(path) => (vec![path.to_owned()], format!("in {}", path.display())),
        None => (directory::list(Some(KAFKA_PORT)), format!("on port {KAFKA_PORT}")),
    };
    let stream = candidates.iter().find_map(|path| with_socket(path, UnixStream::connect).ok());
    stream.ok_or_else(|| Failure {
        code: 3,
        message: format!(
            "no 'chronik dev' is running {place}; start one, or set {DIRECTORY_VARIABLE} to the directory in its startup \
             message"
        ),
    })
}

/// Calls `open` with the socket's path. A path that is too long for a socket address goes through `/proc`.
fn with_socket<T>(directory: &Path, open: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = directory.join(SOCKET);
    if path.as_os_str().len() <= PATH_BYTES_MAX {
        return open(path);
    }
    let opened = File::open(directory)?;
    open(PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd())))
}

fn read<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn write(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    stream.write_all(line.as_bytes())
}
