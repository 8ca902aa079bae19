//! The process lifecycle: startup, serving and graceful shutdown.

mod banner;
mod check;
mod commands;
mod ports;
mod preflight;
mod setup;

use std::error::Error;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use chronik_net::{Clock, Limits, Listener, LiveLimits, Service, Socket};
use chronik_types::Now;
use chronik_types::log_event::PROGRESS;
use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinHandle};

use crate::config::Config;
use crate::directory_checks;
use crate::health::Phase;
use crate::import::Import;
use crate::listeners::Listeners;
use crate::logging::{self, ProcessLoggers};
use crate::metrics::Telemetry;
use crate::os::signals::Stop;
use crate::os::supervisor;
use crate::peers::{self, NodeSecurity};
use crate::threads::{OnFailure, OnPanic, Worker, initial_topics};

use banner::Banner;
use commands::print_error;
pub use commands::{local_node, run};
use ports::{ControllerListener, Ports};
use setup::Setup;

/// The logger of this module and its submodules.
const LOGGER: &str = module_path!();

/// How long requests in flight may take to complete at shutdown. Kafka clients' fetches wait for half a second by
/// default.
pub const DRAIN_MS_MAX: u64 = 3_000;

/// The time beyond `shutdown.timeout.ms` for writing the last log lines, in milliseconds.
const WATCHDOG_GRACE_MS: u64 = 500;

/// The exit code when the process cannot start or continue.
const EXIT_FAILURE: u8 = 1;
/// The exit code when the settings cannot be used.
const EXIT_USAGE: u8 = 2;

/// The inputs for opening a node.
pub struct Context {
    /// The settings.
    pub config: Config,
    /// The port that clients connect to.
    pub kafka_port: u16,
    /// The process's clock.
    pub clock: Clock,
    /// How many files the process may have open.
    pub open_files_max: Option<u64>,
    /// For the threads that the node starts.
    pub on_panic: OnPanic,
    /// Starts a graceful shutdown because the node can no longer work.
    pub on_failure: OnFailure,
    /// Health and metrics. The node registers its components here as they start.
    pub telemetry: Arc<Telemetry>,
    /// How to reach the other nodes; `None` for a single node.
    pub cluster: Option<ClusterContext>,
    /// The handle for changing log levels, if logging is set up.
    pub loggers: Option<ProcessLoggers>,
    /// The security and the limits of the listeners.
    pub listeners: Arc<Listeners>,
}

/// The additional inputs for a cluster node.
pub struct ClusterContext {
    /// The Raft port's sockets, already bound.
    pub sockets: Vec<TcpListener>,
    /// The runtime for replication connections.
    pub runtime: Handle,
    /// The runtime for the Raft port.
    pub peer_runtime: Handle,
    /// The existing cluster that was found for an empty data directory.
    pub found_cluster_id: Option<String>,
    /// How nodes authenticate each other.
    pub security: NodeSecurity,
    /// Takes the Kafka clients that connect to the Raft port, if it is Kafka's controller listener.
    pub admin_clients: Option<mpsc::Sender<std::net::TcpStream>>,
}

/// Completes when the node may serve requests, or when it is clear that it never will.
pub type Ready = Pin<Box<dyn Future<Output = Result<(), NotReady>>>>;

/// Why a node will never serve.
#[derive(Debug)]
pub enum NotReady {
    /// Startup failed.
    Failed(Box<dyn Error>),
    /// The node was removed from its cluster. The text gives the remedy.
    Removed(String),
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => error.fmt(f),
            Self::Removed(text) => f.write_str(text),
        }
    }
}

impl<E: Error + 'static> From<E> for NotReady {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Completes when the node has been removed from its cluster, with the message for the operator.
pub type Removed = Pin<Box<dyn Future<Output = String>>>;

/// The controlled shutdown, which runs while the node still serves.
pub type Leaving = Pin<Box<dyn Future<Output = ()>>>;

/// The last step of a shutdown.
pub type ShutDown = Box<dyn FnOnce(Now) -> Result<(), Box<dyn Error + Send + Sync>> + Send>;

/// Receives the listener's dynamic limits.
pub type Listening = Box<dyn FnOnce(Arc<LiveLimits>) + Send>;

/// An open node.
pub struct Node {
    /// Handles requests once the node is ready.
    pub service: Arc<dyn Service>,
    /// Completes when the node is ready. Polled on a tokio runtime.
    pub ready: Ready,
    /// Completes when the node must stop serving. Polled on a tokio runtime.
    pub removed: Removed,
    /// Hands over this node's leaderships. Polled on a tokio runtime, and only if the node has served.
    pub leaving: Leaving,
    /// The node's threads, which are stopped in this order after the last request.
    pub workers: Vec<Worker>,
    /// Called with the dynamic limits once clients can connect.
    pub listening: Listening,
    /// Syncs and closes the logs, and writes the checkpoint. Runs last.
    pub shut_down: ShutDown,
}

/// Runs the phases of the process in order: load, bind, open the node, serve, shut down.
fn start_and_wait(
    mut config: Config,
    import: &mut Import,
    open: impl FnOnce(Context) -> Result<Node, Box<dyn Error>>,
) -> Result<ExitCode, Box<dyn Error>> {
    // Dropped last, which cancels the shutdown watchdog.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    let (stop_sender, mut stops) = mpsc::unbounded_channel();
    let setup = Setup::start(&mut config, stop_sender)?;
    let Setup { clock, open_files_max, .. } = setup;
    let loaded = preflight::run(&mut config, open_files_max, clock).map_err(|mut errors| errors.remove(0))?;
    directory_checks::probe_bucket(&config)?;
    let runtime = setup.start_network_runtime(&config)?;
    let mut ports = Ports::bind(&mut config, loaded, &runtime, setup.blocking_threads)?;
    let data_dir = directory_checks::create(&config)?;
    let (telemetry, _audit) = setup.start_telemetry(&config, &runtime, &ports, &data_dir)?;
    let http = ports.start_http(&config, open_files_max, &telemetry, &setup.on_panic)?;

    let mut lifecycle = Lifecycle { runtime: &runtime, stops: &mut stops, telemetry: &telemetry, clock };
    let clients = lifecycle.hold_clients(&config, open_files_max, ports.sockets, ports.controller);
    import.run(&config, &telemetry.health, clock)?;
    if let Some(cluster) = &mut ports.cluster
        && let Some(code) = lifecycle.find_cluster(&mut config, cluster)?
    {
        return Ok(code);
    }
    let (limits, stop_ms_max) = (setup.listener_limits(&config), config.shutdown_timeout_ms);
    let banner = Banner::new(&config, &ports.addresses, http.console_url, http.registry_url, data_dir);
    let announce = announcer(&config, banner);
    let node = open(Context {
        config,
        kafka_port: ports.kafka_port,
        clock,
        open_files_max,
        on_panic: setup.on_panic,
        on_failure: setup.on_failure,
        telemetry: Arc::clone(&telemetry),
        cluster: ports.cluster,
        loggers: Some(setup.loggers),
        listeners: ports.listeners,
    })?;

    let (listener, reason) = match lifecycle.wait_until_ready(node.ready) {
        Ok(()) => {
            let listener = lifecycle.start_serving(clients, limits, &node.service, node.listening)?;
            announce();
            (Some(listener), lifecycle.wait_for_stop(node.removed))
        }
        Err(reason) => (None, reason),
    };

    let stop_requested_at = clock.monotonic();
    let code = lifecycle.begin_stop(reason, finished, stop_ms_max)?;
    lifecycle.stop_serving(reason, listener, &*node.service, node.leaving);
    drop(http.registry_worker);
    let time_left_ms = stop_ms_max.saturating_sub(clock.monotonic().since_ms(stop_requested_at));
    close_node(time_left_ms, stop_ms_max, node.workers, node.shut_down, clock)
        .map_err(|error| -> Box<dyn Error> { error })?;
    if reason == Stop::Removed {
        // A removed node waits for a signal. If it exited, its supervisor would restart it in a loop.
        runtime.block_on(stops.recv());
    }
    // Until now, health checks have reported that the node is stopping.
    drop(http.http_worker);
    runtime.shutdown_background();
    ports.cluster_runtimes.into_iter().flatten().for_each(Runtime::shutdown_background);
    tracing::info!(name: PROGRESS, "Shut down");
    Ok(code)
}

/// Returns the last step of startup, which creates the initial topics and reports that the node is ready.
fn announcer(config: &Config, banner: Banner) -> impl FnOnce() + use<> {
    let initial_topics = config.initial_topics();
    move || {
        if let Some((topics, addresses)) = initial_topics {
            initial_topics::start(banner.node_id, topics, addresses);
        }
        banner.print();
        supervisor::report_ready(banner.console_url.as_deref());
    }
}

/// Runs `future` until it completes or a stop is requested. If both are ready, `future` wins.
async fn unless_stopped<T>(
    future: impl Future<Output = T>,
    stops: &mut mpsc::UnboundedReceiver<Stop>,
) -> Result<T, Stop> {
    tokio::select! {
        biased;
        output = future => Ok(output),
        stop = stops.recv() => Err(stop.unwrap_or(Stop::Failed)),
    }
}

/// The Kafka listeners of a node that does not serve yet.
struct HeldClients {
    /// Dropping it ends `explaining`, which returns the sockets.
    serving: oneshot::Sender<()>,
    explaining: JoinHandle<Vec<Socket>>,
    controller: Option<ControllerListener>,
}

/// The phases of a node, from finding its cluster to closing the last connection.
struct Lifecycle<'a> {
    runtime: &'a Runtime,
    stops: &'a mut mpsc::UnboundedReceiver<Stop>,
    telemetry: &'a Arc<Telemetry>,
    clock: Clock,
}

impl Lifecycle<'_> {
    /// Explains to clients why the node does not serve yet.
    fn hold_clients(
        &self,
        config: &Config,
        open_files_max: Option<u64>,
        sockets: Vec<Socket>,
        controller: Option<ControllerListener>,
    ) -> HeldClients {
        let (serving, is_serving) = oneshot::channel();
        let (source, node_id) = (Arc::clone(self.telemetry), config.node_id);
        let explain = move |has_details| source.health.explain_startup(node_id, source.node(), has_details);
        let files_max = config.file_shares(open_files_max).clients;
        let explaining =
            self.runtime.spawn(chronik_net::explain_startup(sockets, files_max, is_serving, explain));
        HeldClients { serving, explaining, controller }
    }

    /// Searches for an existing cluster. Returns the exit code if the process is stopped first.
    fn find_cluster(
        &mut self,
        config: &mut Config,
        cluster: &mut ClusterContext,
    ) -> Result<Option<ExitCode>, Box<dyn Error>> {
        let finding =
            peers::find_cluster(config, &cluster.sockets, &cluster.security.raft, &self.telemetry.health);
        match self.runtime.block_on(unless_stopped(finding, self.stops)) {
            Ok(found) => cluster.found_cluster_id = found?,
            Err(Stop::Signal(_)) => return Ok(Some(ExitCode::SUCCESS)),
            Err(Stop::Failed | Stop::Removed) => return Ok(Some(ExitCode::from(EXIT_FAILURE))),
        }
        Ok(None)
    }

    /// Waits until the node may serve. A cluster node waits for its peers without a timeout, but can be stopped.
    fn wait_until_ready(&mut self, ready: Ready) -> Result<(), Stop> {
        match self.runtime.block_on(unless_stopped(ready, self.stops))? {
            Ok(()) => Ok(()),
            Err(NotReady::Removed(text)) => Err(self.telemetry.health.removed(text)),
            Err(NotReady::Failed(error)) => {
                print_error(error.as_ref());
                Err(Stop::Failed)
            }
        }
    }

    /// Starts accepting clients.
    fn start_serving(
        &self,
        clients: HeldClients,
        limits: Limits,
        service: &Arc<dyn Service>,
        listening: Listening,
    ) -> Result<Listener, JoinError> {
        drop(clients.serving);
        let sockets = self.runtime.block_on(clients.explaining)?;
        let mut listener = {
            let _runtime = self.runtime.enter();
            let stats = Arc::clone(&self.telemetry.requests);
            Listener::start(sockets, limits, Arc::clone(service), stats, self.clock)
        };
        listening(Arc::clone(listener.live_limits()));
        self.telemetry.set_sockets(listener.gauges());
        self.telemetry.health.enter(Phase::Serving);
        if let Some((name, security, streams)) = clients.controller {
            let _runtime = self.runtime.enter();
            listener.serve_controller(name, security, streams);
        }
        Ok(listener)
    }

    /// Waits for a signal, a failure or the node's removal from its cluster.
    fn wait_for_stop(&mut self, removed: Removed) -> Stop {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                reason = self.stops.recv() => reason.unwrap_or(Stop::Failed),
                text = removed => self.telemetry.health.removed(text),
            }
        })
    }

    /// Starts the time limit of the shutdown, unless the node was removed. Returns the exit code.
    fn begin_stop(
        &self,
        reason: Stop,
        finished: std::sync::mpsc::Receiver<()>,
        stop_ms_max: u64,
    ) -> io::Result<ExitCode> {
        let code = match reason {
            Stop::Signal(_) | Stop::Removed => 0,
            Stop::Failed => EXIT_FAILURE,
        };
        if reason != Stop::Removed {
            start_shutdown_watchdog(finished, code, stop_ms_max)?;
            self.telemetry.health.enter(Phase::Stopping);
        }
        Ok(ExitCode::from(code))
    }

    /// Hands over leaderships, completes parked requests and drains the connections. `listener` is `None` if the node
    /// never served.
    fn stop_serving(
        &mut self,
        reason: Stop,
        listener: Option<Listener>,
        service: &dyn Service,
        leaving: Leaving,
    ) {
        tracing::info!(name: PROGRESS, "Shutting down: {reason}");
        if listener.is_some() && reason != Stop::Removed {
            // A second stop request skips the rest of the handover.
            self.runtime.block_on(unless_stopped(leaving, self.stops)).unwrap_or(());
        }
        service.stopping(self.clock.now());
        if let Some(listener) = listener {
            let aborted = self.runtime.block_on(listener.shut_down(Duration::from_millis(DRAIN_MS_MAX)));
            if aborted > 0 {
                tracing::info!(
                    name: PROGRESS,
                    "Closed {aborted} connections with requests that did not finish in {DRAIN_MS_MAX} ms"
                );
            }
        }
    }
}

/// Exits the process if it is still running shortly after `stop_ms_max`. Threads that are blocked in a disk write keep
/// requests from completing and network timeouts from firing.
fn start_shutdown_watchdog(
    ended: std::sync::mpsc::Receiver<()>,
    code: u8,
    stop_ms_max: u64,
) -> io::Result<()> {
    let time_limit = Duration::from_millis(stop_ms_max.saturating_add(WATCHDOG_GRACE_MS));
    std::thread::Builder::new().name("last-resort".to_owned()).spawn(move || {
        if ended.recv_timeout(time_limit) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(name: PROGRESS, "The disk is blocking a graceful shutdown; exiting now");
            logging::flush();
            std::process::exit(i32::from(code));
        }
    })?;
    Ok(())
}

/// Stops the node's threads and closes its logs. If the disk is too slow for the time left, the process exits anyway:
/// the next start treats that as a crash, and loses no data.
fn close_node(
    time_left_ms: u64,
    stop_ms_max: u64,
    workers: Vec<Worker>,
    shut_down: ShutDown,
    clock: Clock,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("shutdown".to_owned()).spawn(move || {
        for worker in workers {
            worker.stop();
        }
        // The receiver is gone when the time is up.
        drop(sender.send(shut_down(clock.now())));
    })?;
    match ended.recv_timeout(Duration::from_millis(time_left_ms)) {
        Ok(outcome) => outcome,
        Err(RecvTimeoutError::Disconnected) => Err("a panic prevented the logs from being closed".into()),
        Err(RecvTimeoutError::Timeout) => {
            tracing::warn!(
                name: PROGRESS,
                "The logs could not be closed within {stop_ms_max} ms: the next start will recover them"
            );
            Ok(())
        }
    }
}
