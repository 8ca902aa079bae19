//! One node's process.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use chronik_client::{Address, Deadline, Security, http_get};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::network::{LOOPBACK, Network};
use super::ports::Port;
use super::settings::{PORTS, Settings};
use super::{Failure, SOCKETS_VARIABLE, child};

/// The timeout of one readiness request.
const PROBE_MAX: Duration = Duration::from_secs(3);
/// The most bytes that are read from a log.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// A node, which keeps its ports and its directory across restarts.
pub(super) struct Node {
    pub(super) id: u16,
    /// In the order of [`PORTS`]. A single node has no Raft port.
    ports: Vec<Port>,
    network: Network,
    data_dir: PathBuf,
    pub(super) log_file: PathBuf,
    /// The size of the log before the last start.
    log_start: u64,
    process: Option<Process>,
}

struct Process {
    child: Child,
    /// The node's standard input. The node exits when it closes, and writes one line to it when it serves clients.
    channel: UnixStream,
    /// That line so far: the console's URL, if the node has a console.
    report: Vec<u8>,
    is_paused: bool,
}

impl Node {
    /// Reserves the ports of the node at `index`.
    pub(super) fn reserve_ports(
        settings: &Settings,
        network: &Network,
        index: u16,
        node_count: u16,
        is_any_port: bool,
    ) -> Result<Vec<Port>, Failure> {
        let reserve = |(name, default): (&'static str, u16)| {
            Port::reserve(
                name,
                network.bind,
                settings.port(name, if is_any_port { 0 } else { default }, index)?,
            )
        };
        PORTS.into_iter().take(PORTS.len() - usize::from(node_count == 1)).map(reserve).collect()
    }

    pub(super) fn new(id: u16, ports: Vec<Port>, network: Network, root: &Path) -> Self {
        let (data_dir, log_file) = (Self::data_dir(root, id), root.join(format!("node-{id}.log")));
        Self { id, ports, network, data_dir, log_file, log_start: 0, process: None }
    }

    pub(super) fn data_dir(root: &Path, id: u16) -> PathBuf {
        root.join(format!("node-{id}"))
    }

    pub(super) fn address(&self) -> String {
        self.advertised(&self.ports[0]).to_string()
    }

    fn advertised(&self, port: &Port) -> Address {
        Address { host: self.network.host.clone(), port: port.number }
    }

    pub(super) fn registry_url(&self) -> String {
        format!("{}://{}", self.network.scheme, self.advertised(&self.ports[2]))
    }

    pub(super) fn catalog_url(&self) -> String {
        format!("{}://{}/iceberg", self.network.scheme, self.advertised(&self.ports[1]))
    }

    /// The node's entry in `cluster.peers`, unless it is a single node.
    pub(super) fn peer(&self) -> Option<String> {
        self.ports.get(3).map(|raft| format!("{}:{}", self.address(), raft.number))
    }

    /// Starts the process. `command` has the arguments that all nodes share. The node inherits `lock`.
    pub(super) fn spawn(&mut self, mut command: Command, lock: &File) -> Result<(), Failure> {
        let mut sockets = Vec::new();
        for ((name, _), port) in PORTS.into_iter().zip(&self.ports) {
            command.arg(format!("--{name}={}", port.number));
            sockets.extend(port.listen()?.into_iter().map(OwnedFd::from));
        }
        let numbers: Vec<String> = sockets.iter().map(|socket| socket.as_raw_fd().to_string()).collect();
        command.env(SOCKETS_VARIABLE, numbers.join(","));
        command.args([
            format!("--node-id={}", self.id),
            format!("--bind={}", self.network.bind),
            format!("--advertise={}", self.network.host),
        ]);
        command.arg("--data-dir").arg(&self.data_dir);
        self.launch(command, sockets, lock).map_err(Failure::of(format!("start node {}", self.id)))
    }

    fn launch(&mut self, mut command: Command, mut inherited: Vec<OwnedFd>, lock: &File) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.log_file)?;
        self.log_start = log.metadata()?.len();
        let (channel, input) = UnixStream::pair()?;
        channel.set_nonblocking(true)?;
        inherited.push(lock.try_clone()?.into());
        for descriptor in &inherited {
            fcntl_setfd(descriptor, FdFlags::empty())?;
        }
        // In its own process group, the node outlasts a Ctrl-C for as long as the command needs it.
        command.stdin(OwnedFd::from(input)).stdout(log.try_clone()?).stderr(log).process_group(0);
        self.process =
            Some(Process { child: command.spawn()?, channel, report: Vec::new(), is_paused: false });
        Ok(())
    }

    /// The process id, while the node runs or is paused.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.child.id())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_paused)
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some() && !self.is_paused()
    }

    /// Returns the exit status once, if the process has exited.
    pub(super) fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.child.try_wait().ok()??;
        self.process = None;
        Some(status)
    }

    /// Kills the process, and waits for it.
    pub(super) fn kill(&mut self) {
        child::end(self.process.take().as_mut().map(|process| &mut process.child));
    }

    /// Starts a graceful shutdown.
    pub(super) fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.resume();
    }

    /// Freezes the process, and waits until all its threads have stopped.
    pub(super) fn pause(&mut self) {
        self.signal(Signal::STOP);
        if let Some(process) = &mut self.process {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(Pid::from_child(&process.child)), options).ok();
            process.is_paused = true;
        }
    }

    pub(super) fn resume(&mut self) {
        self.signal(Signal::CONT);
        if let Some(process) = &mut self.process {
            process.is_paused = false;
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            // This cannot fail for a child that has not been waited for.
            kill_process(Pid::from_child(&process.child), signal).ok();
        }
    }

    /// Fails with the reason unless the node has reported that it serves clients.
    pub(super) fn check_serving(&mut self) -> Result<(), String> {
        let Some(process) = &mut self.process else { return Err("it is not running".to_owned()) };
        // The read ends with an error if more is to come.
        process.channel.read_to_end(&mut process.report).ok();
        if process.report.ends_with(b"\n") { Ok(()) } else { Err("it is still starting".to_owned()) }
    }

    /// The console's URL, with its access key.
    pub(super) fn console_url(&self) -> Option<String> {
        let url = self.process.as_ref()?.report.strip_suffix(b"\n")?;
        (!url.is_empty()).then(|| String::from_utf8_lossy(url).into_owned())
    }

    /// Fails with the reason unless the node is ready, and in the ISR of each of its partitions.
    pub(super) fn check_in_sync(&mut self) -> Result<(), String> {
        self.check_serving()?;
        probe(&self.ports[1], "/health/in-sync")
    }

    /// Fails with the reason unless the registry has caught up with the node that makes its changes.
    pub(super) fn check_registry(&mut self) -> Result<(), String> {
        self.check_serving()?;
        probe(&self.ports[2], "/mode")
    }

    /// The log since the last start, or its end if it is long.
    pub(super) fn log(&self) -> String {
        let read = |mut file: File| -> io::Result<String> {
            let start = self.log_start.max(file.metadata()?.len().saturating_sub(LOG_BYTES_MAX));
            file.seek(SeekFrom::Start(start))?;
            let mut bytes = Vec::new();
            file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        File::open(&self.log_file).and_then(read).unwrap_or_default()
    }
}

/// Accepts any status but a server error, because a secured registry requires credentials.
fn probe(port: &Port, path: &str) -> Result<(), String> {
    let address = Address { host: LOOPBACK.to_string(), port: port.number };
    let response = http_get(&address, path, &Security::default(), Deadline::after(PROBE_MAX))
        .map_err(|error| error.to_string())?;
    if response.status < 500 { Ok(()) } else { Err(format!("{path} returns {}", response.body.trim_end())) }
}
