//! Binds the node's ports, and starts serving HTTP.

use std::error::Error;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use chronik_metadata::Roles;
use chronik_net::{ListenerSecurity, Socket, blocking};
use chronik_types::log_event::PROGRESS;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::preflight::Loaded;
use super::{ClusterContext, LOGGER};
use crate::config::Config;
use crate::http::{self, ConsoleSettings, HttpPort, RegistryPort, Site};
use crate::listeners::{CONTROLLER_CONNECTIONS_MAX, Listeners};
use crate::metrics::Telemetry;
use crate::os::supervisor;
use crate::peers::{self, NodeSecurity};
use crate::threads::{OnPanic, Worker};

/// The threads for the Raft port. Network threads write to the disk and stall while the kernel throttles dirty pages;
/// heartbeats must not stall with them. There are two, because one may be busy with a forwarded request.
const PEER_THREADS: usize = 2;

/// The runtimes of the Raft port and of replication.
type ClusterRuntimes = [Runtime; 2];

/// The name, the security and the accepted connections of the controller listener.
pub(super) type ControllerListener = (Arc<str>, Arc<ListenerSecurity>, mpsc::Receiver<TcpStream>);

/// The bound ports.
pub(super) struct Ports {
    /// The addresses of the main listener.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) kafka_port: u16,
    /// The sockets of all Kafka listeners.
    pub(super) sockets: Vec<Socket>,
    pub(super) listeners: Arc<Listeners>,
    pub(super) security: NodeSecurity,
    pub(super) controller: Option<ControllerListener>,
    pub(super) cluster: Option<ClusterContext>,
    pub(super) cluster_runtimes: Option<ClusterRuntimes>,
    http: Option<HttpPort>,
    console: ConsoleSettings,
    registry: Option<RegistryPort>,
}

/// The threads and the URLs of the HTTP ports.
pub(super) struct HttpServers {
    pub(super) registry_worker: Option<Worker>,
    pub(super) http_worker: Option<Worker>,
    pub(super) registry_url: Option<String>,
    pub(super) console_url: Option<String>,
}

impl Ports {
    /// Binds all ports, and records the chosen ones in `config`.
    pub(super) fn bind(
        config: &mut Config,
        Loaded { security, listeners, console }: Loaded,
        runtime: &Runtime,
        blocking_threads: usize,
    ) -> Result<Self, Box<dyn Error>> {
        let threads = config.network_threads();
        let sockets = match config.roles() {
            Roles::Controller => Vec::new(),
            Roles::Combined | Roles::Broker => runtime.block_on(supervisor::bind(
                &config.bind.0,
                config.kafka_port,
                config.socket_options(),
            ))?,
        };
        let addresses: Vec<SocketAddr> =
            sockets.iter().filter_map(|socket| socket.local_addr().ok()).collect();
        let kafka_port = addresses.first().map_or(config.kafka_port, SocketAddr::port);
        let (mut cluster, cluster_runtimes) =
            bind_raft_port(config, threads, blocking_threads, &security)?.unzip();
        let sockets = listeners.bind(config, runtime, sockets)?;
        let listeners = Arc::new(listeners);
        let controller = listeners.controller().zip(cluster.as_mut()).map(|((name, security), cluster)| {
            let (sender, streams) = mpsc::channel(CONTROLLER_CONNECTIONS_MAX as usize);
            cluster.admin_clients = Some(sender);
            (name, security, streams)
        });
        // It comes first, so that the search for a free HTTP port skips it.
        let registry = RegistryPort::open(config)?;
        let http = bind_http(config)?;
        Ok(Self {
            addresses,
            kafka_port,
            sockets,
            listeners,
            security,
            controller,
            cluster,
            cluster_runtimes,
            http,
            console,
            registry,
        })
    }

    /// Starts serving the HTTP port and the schema registry's port.
    pub(super) fn start_http(
        &mut self,
        config: &Config,
        open_files_max: Option<u64>,
        telemetry: &Arc<Telemetry>,
        on_panic: &OnPanic,
    ) -> Result<HttpServers, Box<dyn Error>> {
        let (http, registry, sockets) = (self.http.take(), self.registry.take(), &self.sockets);
        let console = std::mem::take(&mut self.console);
        let (http_worker, console_url) = http
            .map(|http| serve_http(http, config, console, sockets, telemetry, on_panic))
            .transpose()?
            .unzip();
        let connections_max = config.file_shares(open_files_max).registry;
        let serve = |port: RegistryPort| {
            port.serve(config, sockets, connections_max, telemetry, Arc::clone(on_panic))
        };
        let (registry_worker, registry_url) = registry.map(serve).transpose()?.unzip();
        Ok(HttpServers { registry_worker, http_worker, registry_url, console_url: console_url.flatten() })
    }
}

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
        None => config.has_http_port().then(http::open_default).flatten(),
        Some(port) => Some(http::open(&config.http_bind.as_ref().unwrap_or(&config.bind).0, port)?),
    };
    if let Some(address) = http.as_ref().and_then(|http| http.addresses().into_iter().next()) {
        config.values.set_effective("http.port", address.port().to_string());
    }
    Ok(http)
}

/// Starts serving HTTP. Returns the thread, and the console's URL if the console is enabled.
fn serve_http(
    http: HttpPort,
    config: &Config,
    console: ConsoleSettings,
    sockets: &[Socket],
    telemetry: &Arc<Telemetry>,
    on_panic: &OnPanic,
) -> Result<(Worker, Option<String>), Box<dyn Error>> {
    let listening: Vec<String> = http.addresses().iter().map(ToString::to_string).collect();
    let is_loopback = http.addresses().iter().all(|address| address.ip().is_loopback());
    let site = Site::of_node(config, console, is_loopback, sockets, telemetry)?;
    site.check_identity_provider();
    let key = site.key.as_ref().map_or_default(|key| format!("/{}", key.query()));
    let console_url = http.url().filter(|_| site.console.is_some()).map(|url| url + &key);
    let worker = http.serve(site, Arc::clone(on_panic))?;
    tracing::info!(
        name: PROGRESS,
        target: LOGGER,
        "Health and metrics over HTTP on {}",
        listening.join(", ")
    );
    Ok((worker, console_url))
}
