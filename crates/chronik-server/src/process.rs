//! The process lifecycle: startup, serving and graceful shutdown.

use std::error::Error;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use chronik_metadata::Roles;
use chronik_net::{Clock, Limits, Listener, LiveLimits, Service, Socket, blocking};
use chronik_types::Now;
use chronik_types::log_event::PROGRESS;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::config::{self, Command, Config, ConsoleAccess, Directory, LogFormat, Peer, SecurityMode};
use crate::data_dir::{self, foreign_data, metadata_dir, permissions};
use crate::health::Phase;
use crate::http::{self, HttpPort, RegistryPort, Site};
use crate::http_client::{HealthCheck, Url};
use crate::import::{self, Import, ImportError};
use crate::listeners::{CONTROLLER_CONNECTIONS_MAX, Listeners};
use crate::logging::{ProcessLoggers, write_to};
use crate::memory::{self, MIB, MemoryLimits};
use crate::metrics::{Host, Telemetry};
use crate::os::signals::{self, Stop};
use crate::os::{allocator, supervisor, system};
use crate::peers::NodeSecurity;
use crate::remote_storage::{self, RemoteStartError};
use crate::threads::{AuditWriter, OnFailure, OnPanic, Worker};
use crate::{logging, peers, quorum};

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

/// Runs the command that the arguments select, by default a node until it is stopped. `open` builds the node from the
/// data directory.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    open: impl FnOnce(Context) -> Result<Node, Box<dyn Error>>,
) -> ExitCode {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let environment: Vec<_> = environment.into_iter().collect();
    let load = || config::load(arguments.clone(), environment.clone(), system::read_file);
    let mut command = load();
    // It holds Kafka's lock for as long as the node runs.
    let mut import = Import::default();
    if let Ok(Command::Run(config)) = &command {
        match check_directories(config, &mut import) {
            // The settings depend on files beside the metadata log, which were out of reach.
            Ok(true) => command = load(),
            Ok(false) => {}
            Err(error) => {
                print_error(error.as_ref());
                return ExitCode::from(EXIT_FAILURE);
            }
        }
    }
    // Kafka's volume is not empty, and has a cluster.
    if let Ok(Command::Run(config)) = &command
        && !import.is_due()
        && let Err(error) = check_missing_data(config)
    {
        print_error(error.as_ref());
        return ExitCode::from(EXIT_FAILURE);
    }
    let config = match command {
        Ok(Command::Run(config)) => *config,
        Ok(Command::Print(text)) => return print(&text),
        Ok(Command::PrintAndWarn { text, warning }) => {
            write_to(io::stderr(), format!("chronik-server: {warning}\n").as_bytes());
            return print(&text);
        }
        Ok(Command::Health(url)) => return check_health(&url),
        Ok(Command::Quorum(config)) => return print_report(quorum::describe(&config)),
        Ok(Command::ForgetKafka { config, is_confirmed }) => {
            return print_report(import::forget_kafka(&config, is_confirmed));
        }
        Err(error) => {
            print_error(&error);
            return ExitCode::from(EXIT_USAGE);
        }
    };
    if let Some(path) = &config.java_security_krb5_conf {
        system::set_kerberos_config(path);
    }
    let data_dir = config.data_dir.clone();
    let open = |context| open(context).map_err(|error| permissions::explain(error, &data_dir));
    let code = match start_and_wait(config, &mut import, open) {
        Ok(code) => code,
        Err(error) if matches!(error.downcast_ref(), Some(ImportError::Stopped)) => ExitCode::SUCCESS,
        Err(error) if matches!(error.downcast_ref(), Some(RemoteStartError::Stopped)) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error.as_ref());
            ExitCode::from(if error.is::<RemoteStartError>() { EXIT_USAGE } else { EXIT_FAILURE })
        }
    };
    logging::flush();
    code
}

fn print(text: &str) -> ExitCode {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(EXIT_FAILURE),
    }
}

/// Refuses directories that are not this node's, and returns whether the metadata log had to be linked again. This comes
/// first: if Kafka runs on the directory, a port conflict would hide the real cause.
fn check_directories(config: &Config, import: &mut Import) -> Result<bool, Box<dyn Error>> {
    let directories = config.directories();
    if config.kafka_volume.is_some() {
        // A missing disk must not look like a change of Kafka's files.
        let is_relinked = directories.pair()?;
        *import = import::prepare(config)?;
        if !import.is_due() {
            crate::data_dir::log_dirs::check(&config.data_dir, &config.log_dirs())?;
            foreign_data::check(&config.data_dir)?;
        }
        return Ok(is_relinked);
    }
    crate::data_dir::log_dirs::check(&config.data_dir, &config.log_dirs())?;
    match foreign_data::check(&config.data_dir) {
        Ok(()) => Ok(directories.pair()?),
        // A data directory that took the former path of the metadata directory has a link to itself.
        Err(data_dir::DataDirError::Unreadable { .. }) if matches!(directories.pair(), Ok(true)) => {
            foreign_data::check(&config.data_dir)?;
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}

/// Refuses to start as a new node if the node's data is only missing, or if that is forbidden.
fn check_missing_data(config: &Config) -> Result<(), Box<dyn Error>> {
    config.volumes().check()?;
    if config.own_address.is_none() || config.starts_alone() {
        config.directories().require_log_if_used()?;
    }
    Ok(config.check_bootstrap()?)
}

/// Finds the node in this process's container, for the CLI.
pub fn local_node() -> Option<chronik_cli::LocalNode> {
    config::local_node(std::env::vars_os(), &mut system::read_file)
}

/// Runs `chronik-server health`, and prints the response body.
fn check_health(url: &Url) -> ExitCode {
    match HealthCheck::run(url) {
        Ok(check) => {
            // Callers use the exit code, and may have closed standard output.
            drop(writeln!(io::stdout().lock(), "{}", check.body));
            if check.is_healthy { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILURE) }
        }
        Err(error) => {
            print_error(&error);
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Prints the outcome of a subcommand.
fn print_report(report: Result<String, Box<dyn Error>>) -> ExitCode {
    let written = report.and_then(|text| Ok(io::stdout().lock().write_all(text.as_bytes())?));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(error.as_ref());
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Flushes the log, then prints the error on one line of standard error, with every cause that its text omits.
fn print_error(error: &dyn Error) {
    let mut line = format!("chronik-server: {error}");
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !line.contains(&cause_text) {
            line.push_str(": ");
            line.push_str(&cause_text);
        }
        source = cause.source();
    }
    let line = logging::for_text_line(&line) + "\n";
    logging::flush();
    // The write may block if the pipe is not read, so it runs on a thread. The channel closes when that thread ends.
    let (written, end) = std::sync::mpsc::channel::<()>();
    let write = move || {
        write_to(io::stderr(), line.as_bytes());
        drop(written);
    };
    if std::thread::Builder::new().name("last-words".to_owned()).spawn(write).is_ok() {
        let time_limit = Duration::from_millis(logging::FLUSH_MS_MAX);
        if end.recv_timeout(time_limit) == Err(RecvTimeoutError::Timeout) {
            tracing::debug!("Timed out writing to standard error");
        }
    }
}

/// Runs the phases of the process in order: bind, open the node, serve, shut down.
fn start_and_wait(
    mut config: Config,
    import: &mut Import,
    open: impl FnOnce(Context) -> Result<Node, Box<dyn Error>>,
) -> Result<ExitCode, Box<dyn Error>> {
    // Dropped last, which cancels the shutdown watchdog.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    system::grow_descriptor_table();
    let memory_limits = MemoryLimits::detect();
    let memory_source = fit_to_memory(&mut config, &memory_limits);
    let memory = config.memory();
    let clock = Clock::start();
    let loggers = Some(logging::start(&config.log, config.log_format, clock)?);
    log_configuration(&config, memory_source);
    let (stop_sender, mut stops) = mpsc::unbounded_channel();
    signals::start(stop_sender.clone())?;
    let open_files_max = system::raise_open_files_limit();
    supervisor::attach()?;
    // A wrong URL must leave no data directory behind. An existing one tells whether the bucket is new to this node.
    if !Directory::inspect(&config.data_dir).has_log {
        remote_storage::probe(&config)?;
    }

    let blocking_threads = memory_limits.blocking_threads(memory.total);
    let (runtime, threads) = start_network_runtime(&config, blocking_threads)?;
    let sockets = match config.roles() {
        Roles::Controller => Vec::new(),
        Roles::Combined | Roles::Broker => {
            runtime.block_on(supervisor::bind(&config.bind.0, config.kafka_port, config.socket_options()))?
        }
    };
    let addresses: Vec<SocketAddr> = sockets.iter().filter_map(|socket| socket.local_addr().ok()).collect();
    let kafka_port = addresses.first().map_or(config.kafka_port, SocketAddr::port);
    let security = NodeSecurity::open(&mut config)?;
    let (mut cluster, cluster_runtimes) =
        bind_raft_port(&mut config, threads, blocking_threads, &security)?.unzip();
    let (listeners, sockets) = Listeners::bind(&config, &runtime, sockets, &security)?;
    let (certificates, listeners) = (listeners.certificates(), Arc::new(listeners));
    let controller = listeners.controller().zip(cluster.as_mut()).map(|((name, security), cluster)| {
        let (sender, streams) = mpsc::channel(CONTROLLER_CONNECTIONS_MAX as usize);
        cluster.admin_clients = Some(sender);
        (name, security, streams)
    });
    // It comes first, so that the search for a free HTTP port skips it.
    let registry = RegistryPort::open(&mut config)?;
    let http = bind_http(&mut config)?;
    let data_dir = data_dir::prepare_data_dir(&config.data_dir)?;
    if let Some(metadata_dir) = &config.metadata_log_dir {
        metadata_dir::link(&data_dir, metadata_dir)?;
    }

    let (on_failure, on_panic) = failure_handlers(stop_sender);
    let telemetry = Telemetry::new(clock, threads);
    // It writes the stop event when this function returns.
    let audit = config
        .audit_log
        .as_deref()
        .map(|path| AuditWriter::start(path, config.node_id, clock))
        .transpose()?;
    if let Some(audit) = &audit {
        telemetry.set_audit_log(Arc::clone(&audit.log));
    }
    let host = Host::new(&data_dir, &sockets, &config.listener_settings()?, memory);
    if let Some(token) = config.token_for_metrics() {
        telemetry.set_token(token);
    } else if http.is_some() && host.has_authentication() {
        tracing::warn!(
            name: PROGRESS,
            "Kafka clients must authenticate, but anyone who reaches the HTTP port can read /metrics, /metrics/clients \
             and /cluster, which name topics, groups and clients. Set CHRONIK_METRICS_TOKEN"
        );
    }
    telemetry.set_host(host, runtime.metrics());
    for certificate in certificates.iter().chain(&security.certificates) {
        runtime.spawn(Arc::clone(certificate).follow(clock));
    }
    telemetry.set_certificates(certificates);
    let (http_worker, console_url) =
        http.map(|http| serve_http(http, &config, &sockets, &telemetry, &on_panic)).transpose()?.unzip();
    let connections_max = config.file_shares(open_files_max).registry;
    let serve = |port: RegistryPort| {
        port.serve(&config, &sockets, connections_max, &telemetry, Arc::clone(&on_panic))
    };
    let (registry_worker, registry_url) = registry.map(serve).transpose()?.unzip();

    let (serving, is_serving) = oneshot::channel();
    let (source, node_id) = (Arc::clone(&telemetry), config.node_id);
    let explain = move |has_details| source.health.explain_startup(node_id, source.node(), has_details);
    let files_max = config.file_shares(open_files_max).clients;
    let explaining = runtime.spawn(chronik_net::explain_startup(sockets, files_max, is_serving, explain));
    import.run(&config, &telemetry.health, clock)?;
    if let Some(cluster) = &mut cluster {
        let finding = peers::find_cluster(&mut config, &cluster.sockets, &security.raft, &telemetry.health);
        match runtime.block_on(unless_stopped(finding, &mut stops)) {
            Ok(found) => cluster.found_cluster_id = found?,
            Err(Stop::Signal(_)) => return Ok(ExitCode::SUCCESS),
            Err(Stop::Failed | Stop::Removed) => return Ok(ExitCode::from(EXIT_FAILURE)),
        }
    }
    let mut limits = config.limits(open_files_max);
    limits.cold_reads_max = blocking_threads.div_ceil(COLD_READS_DIVISOR);
    let stop_ms_max = config.shutdown_timeout_ms;
    let banner = Banner::new(&config, &addresses, console_url.flatten(), registry_url, data_dir);
    let initial_topics = config.initial_topics();
    let node = open(Context {
        config,
        kafka_port,
        clock,
        open_files_max,
        on_panic,
        on_failure,
        telemetry: Arc::clone(&telemetry),
        cluster,
        loggers,
        listeners,
    })?;

    let mut lifecycle = Lifecycle { runtime: &runtime, stops: &mut stops, telemetry: &telemetry, clock };
    let (listener, reason) = match lifecycle.wait_until_ready(node.ready) {
        Ok(()) => {
            drop(serving);
            let sockets = runtime.block_on(explaining)?;
            let mut listener = lifecycle.start_serving(sockets, limits, &node.service, node.listening);
            if let Some((name, security, streams)) = controller {
                let _runtime = runtime.enter();
                listener.serve_controller(name, security, streams);
            }
            if let Some((topics, addresses)) = initial_topics {
                crate::threads::initial_topics::start(banner.node_id, topics, addresses);
            }
            banner.print();
            supervisor::report_ready(banner.console_url.as_deref());
            (Some(listener), lifecycle.wait_for_stop(node.removed))
        }
        Err(reason) => (None, reason),
    };

    let stop_requested_at = clock.monotonic();
    let code = match reason {
        Stop::Signal(_) | Stop::Removed => 0,
        Stop::Failed => EXIT_FAILURE,
    };
    if reason != Stop::Removed {
        start_shutdown_watchdog(finished, code, stop_ms_max)?;
        telemetry.health.enter(Phase::Stopping);
    }
    lifecycle.stop_serving(reason, listener, &*node.service, node.leaving);
    drop(registry_worker);
    let time_left_ms = stop_ms_max.saturating_sub(clock.monotonic().since_ms(stop_requested_at));
    close_node(time_left_ms, stop_ms_max, node.workers, node.shut_down, clock)
        .map_err(|error| -> Box<dyn Error> { error })?;
    if reason == Stop::Removed {
        // A removed node waits for a signal. If it exited, its supervisor would restart it in a loop.
        runtime.block_on(stops.recv());
    }
    // Until now, health checks have reported that the node is stopping.
    drop(http_worker);
    runtime.shutdown_background();
    cluster_runtimes.into_iter().flatten().for_each(Runtime::shutdown_background);
    tracing::info!(name: PROGRESS, "Shut down");
    Ok(ExitCode::from(code))
}

/// Logs the version, the memory budget and warnings about the configuration.
fn log_configuration(config: &Config, memory_source: &str) {
    tracing::info!(
        name: PROGRESS,
        "Chronik {} starts as node {}; all times in this log are UTC",
        env!("CARGO_PKG_VERSION"),
        config.node_id
    );
    if !chronik_cli::IS_OPTIMIZED {
        tracing::info!(name: PROGRESS, "{}", chronik_cli::UNOPTIMIZED_NOTICE);
    }
    tracing::info!(name: PROGRESS, "Memory budget: {} MiB, from {memory_source}", config.memory().total / MIB);
    match config.values.sources() {
        [] => tracing::info!(name: PROGRESS, "Configuration: the defaults"),
        sources => tracing::info!(name: PROGRESS, "Configuration: {}", sources.join(", overridden by ")),
    }
    for note in config.values.notes() {
        tracing::info!(name: PROGRESS, "{note}");
    }
    if config.values.is_set("replication.factor")
        && config.min_insync_replicas > config.replication_factor.into()
    {
        tracing::warn!(
            name: PROGRESS,
            "min.insync.replicas is {}, but new topics have a replication factor of {}; as in Kafka, acks=all \
             requires no more replicas than a partition has",
            config.min_insync_replicas,
            config.replication_factor
        );
    }
    for warning in config.values.warnings() {
        tracing::warn!(name: PROGRESS, "{warning}");
    }
    if config.security_mode() != SecurityMode::Off
        && config.tls_cert.is_none()
        && config.ssl_keystore_location.is_none()
    {
        tracing::warn!(
            name: PROGRESS,
            "Clients authenticate without TLS: passwords are not transmitted, but records can be read and \
             modified in transit. Set CHRONIK_TLS_CERT and CHRONIK_TLS_KEY"
        );
    }
}

/// Starts the runtime for client connections. Returns it with its number of worker threads.
fn start_network_runtime(config: &Config, blocking_threads: usize) -> io::Result<(Runtime, usize)> {
    let memory_bytes = config.memory().total;
    let threads = config.network_threads();
    let runtime = blocking::start_runtime("network", threads, blocking_threads)?;
    chronik_log::set_lock_waiter(|wait| blocking::brief(wait));
    runtime.spawn(memory::trim_near_limit(memory_bytes));
    Ok((runtime, threads))
}

/// The runtimes of the Raft port and of replication.
type ClusterRuntimes = [Runtime; 2];

/// Binds the Raft port and starts the cluster's runtimes. Returns `None` for a single node.
fn bind_raft_port(
    config: &mut Config,
    network_threads: usize,
    blocking_threads: usize,
    security: &NodeSecurity,
) -> Result<Option<(ClusterContext, ClusterRuntimes)>, Box<dyn Error>> {
    if config.own_address.is_none() {
        return Ok(None);
    }
    let peer_runtime =
        Builder::new_multi_thread().worker_threads(PEER_THREADS).thread_name("peers").enable_all().build()?;
    let Some(sockets) = peer_runtime.block_on(peers::bind(config))? else { return Ok(None) };
    // Followers append on their own threads, because they wait for fsync when a log is truncated.
    let replica_runtime = blocking::start_runtime("replicas", network_threads, blocking_threads)?;
    let context = ClusterContext {
        sockets,
        runtime: replica_runtime.handle().clone(),
        peer_runtime: peer_runtime.handle().clone(),
        found_cluster_id: None,
        security: security.clone(),
        admin_clients: None,
    };
    Ok(Some((context, [peer_runtime, replica_runtime])))
}

/// Binds the HTTP port, if there is one, and records it in `config`, where other nodes and tools look it up.
fn bind_http(config: &mut Config) -> Result<Option<HttpPort>, Box<dyn Error>> {
    let http = match config.http_port {
        None if config.console == Some(ConsoleAccess::Off) => None,
        None => http::open_default(),
        Some(port) => Some(http::open(&config.http_bind.as_ref().unwrap_or(&config.bind).0, port)?),
    };
    if let Some(address) = http.as_ref().and_then(|http| http.addresses().into_iter().next()) {
        config.values.set_effective("http.port", address.port().to_string());
    }
    Ok(http)
}

/// Returns the callbacks with which a failed or panicked component starts a shutdown.
fn failure_handlers(stops: mpsc::UnboundedSender<Stop>) -> (OnFailure, OnPanic) {
    let on_failure: OnFailure = Arc::new(move || {
        if stops.send(Stop::Failed).is_err() {
            tracing::debug!("The process is already shutting down");
        }
    });
    let failed = Arc::clone(&on_failure);
    let on_panic: OnPanic = Arc::new(move |name, text| {
        tracing::error!(name: PROGRESS, "Thread '{name}' panicked; shutting down because this node depends on it: {text}");
        failed();
    });
    (on_failure, on_panic)
}

/// Starts serving HTTP. Returns the thread, and the console's URL if the console is enabled.
fn serve_http(
    http: HttpPort,
    config: &Config,
    sockets: &[Socket],
    telemetry: &Arc<Telemetry>,
    on_panic: &OnPanic,
) -> Result<(Worker, Option<String>), Box<dyn Error>> {
    let listening: Vec<String> = http.addresses().iter().map(ToString::to_string).collect();
    let is_loopback = http.addresses().iter().all(|address| address.ip().is_loopback());
    let site = Site::of_node(config, is_loopback, sockets, telemetry)?;
    let key = site.key.as_ref().map(|key| format!("/{}", key.query())).unwrap_or_default();
    let console_url = http.url().filter(|_| site.console.is_some()).map(|url| url + &key);
    let worker = http.serve(site, Arc::clone(on_panic))?;
    tracing::info!(name: PROGRESS, "Health and metrics over HTTP on {}", listening.join(", "));
    Ok((worker, console_url))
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

/// The phases of an open node, from waiting for readiness to closing the last connection.
struct Lifecycle<'a> {
    runtime: &'a Runtime,
    stops: &'a mut mpsc::UnboundedReceiver<Stop>,
    telemetry: &'a Telemetry,
    clock: Clock,
}

impl Lifecycle<'_> {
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
        sockets: Vec<Socket>,
        limits: Limits,
        service: &Arc<dyn Service>,
        listening: Listening,
    ) -> Listener {
        let listener = {
            let _runtime = self.runtime.enter();
            let stats = Arc::clone(&self.telemetry.requests);
            Listener::start(sockets, limits, Arc::clone(service), stats, self.clock)
        };
        listening(Arc::clone(listener.live_limits()));
        self.telemetry.set_sockets(listener.gauges());
        self.telemetry.health.enter(Phase::Serving);
        listener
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

/// Sizes the settings and the allocator for the available memory, before any thread starts. Returns the name of the
/// limit that applies.
fn fit_to_memory(config: &mut Config, limits: &MemoryLimits) -> &'static str {
    let threads = config.num_network_threads.unwrap_or_else(system::core_count);
    let (available_bytes, limit_name) = limits.available(threads.max(memory::LIMITED_BLOCKING_THREADS_MAX));
    let source = if config.memory_bytes.is_some() { "memory.bytes" } else { limit_name };
    config.fit_to_memory(available_bytes);
    allocator::configure(config.memory().total, limits.address_space_bytes(), threads);
    source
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

/// The threads for the Raft port. Network threads write to the disk and stall while the kernel throttles dirty pages;
/// heartbeats must not stall with them. There are two, because one may be busy with a forwarded request.
const PEER_THREADS: usize = 2;

/// Reads of record data may take this fraction of the blocking threads. The others replace network threads that wait
/// for an index or a batch header.
const COLD_READS_DIVISOR: usize = 4;

/// The message that is printed when the node is ready.
struct Banner {
    node_id: i32,
    format: LogFormat,
    listening: String,
    /// An address that a client on this machine can use.
    address: String,
    /// The console's URL.
    console_url: Option<String>,
    /// The schema registry's URL.
    registry_url: Option<String>,
    data_dir: PathBuf,
    /// The Raft address of a controller-only node.
    controller: Option<String>,
}

impl Banner {
    fn new(
        config: &Config,
        addresses: &[SocketAddr],
        console_url: Option<String>,
        registry_url: Option<String>,
        data_dir: PathBuf,
    ) -> Self {
        let everywhere = addresses.iter().any(|address| address.ip().is_unspecified());
        let port = addresses.first().map_or(config.kafka_port, SocketAddr::port);
        let first = addresses.first().map(ToString::to_string).unwrap_or_default();
        let address = match &config.advertise {
            Some(advertise) if advertise.port.is_some() => advertise.to_string(),
            Some(advertise) => format!("{advertise}:{port}"),
            None if everywhere => format!("localhost:{port}"),
            None => first,
        };
        let listening = if everywhere {
            format!("{address} (port {port} of all addresses of this machine)")
        } else {
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        Self {
            node_id: config.node_id.0,
            format: config.log_format,
            listening,
            address,
            console_url,
            registry_url,
            data_dir,
            controller: config
                .own_address
                .as_ref()
                .filter(|_| config.roles() == Roles::Controller)
                .map(Peer::raft_address),
        }
    }

    fn print(&self) {
        let Self { node_id, listening, address, console_url, registry_url, data_dir, .. } = self;
        if let Some(address) = &self.controller {
            let data_dir = data_dir.display();
            tracing::info!(name: PROGRESS, "Controller {node_id} is ready at {address}, with its data in {data_dir}");
            return;
        }
        match self.format {
            LogFormat::Text => {
                let console =
                    console_url.as_ref().map(|url| format!("Console  {url}\n  ")).unwrap_or_default();
                let registry =
                    registry_url.as_ref().map(|url| format!("Schemas  {url}\n  ")).unwrap_or_default();
                let block = format!(
                    "\nChronik {version}, node {node_id}, is ready for Kafka clients.\n  \
                     Address  {listening}\n  \
                     {console}{registry}\
                     Data     {data}\n  \
                     Try      chronik status -b {address}\n           \
                     chronik topic create hello -b {address}\n           \
                     kcat -b {address} -L\n\n",
                    version = env!("CARGO_PKG_VERSION"),
                    data = data_dir.display(),
                );
                logging::print(block);
            }
            LogFormat::Json => tracing::info!(
                name: PROGRESS,
                node_id,
                address = listening.as_str(),
                console = console_url.as_deref(),
                schema_registry = registry_url.as_deref(),
                data_dir = %data_dir.display(),
                "Ready for Kafka clients"
            ),
        }
        // Testcontainers and other tools wait for this exact line.
        tracing::info!(
            name: PROGRESS,
            "[BrokerLifecycleManager id={node_id}] The broker has been unfenced. Transitioning from RECOVERY to \
             RUNNING."
        );
        // Testcontainers for Python waits for the first line in ZooKeeper mode, and for the second in KRaft mode.
        tracing::info!(name: PROGRESS, "[KafkaServer id={node_id}] started");
        tracing::info!(name: PROGRESS, "[KafkaRaftServer nodeId={node_id}] Kafka Server started");
    }
}
