//! What Prometheus is told of this node.
//!
//! Counters lie where things are counted, as plain atomic numbers; a scrape reads them, and whatever else it tells is
//! read from the metadata image and the logs at that moment. Nothing is kept up to date between scrapes.
//!
//! Names come from three places, so that dashboards that exist keep working: those that a JMX exporter gives to Kafka's
//! own metrics (`kafka_server_…`, `kafka_controller_…`, `kafka_network_…`, `kafka_log_…`), those of `kafka_exporter`
//! (`kafka_brokers`, `kafka_topic_…`, `kafka_consumergroup_…`), and `chronik_…` for the rest. What `kafka_exporter` tells
//! of a whole cluster is told here by one node each: a partition's series by its leader, a group's by its coordinator,
//! the others by the controller. So the nodes of a cluster together tell each thing once.

mod bounds;
mod client_limits;
mod cluster;
mod exposition;
mod groups;
mod host;
mod idle;
mod partitions;
mod process;
mod rebalances;
mod rights;
mod rows;
mod security;
mod sockets;
mod traffic;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_broker::DenialCounts;
use chronik_disk::DiskState;
use chronik_net::tls::LiveTls;
use chronik_net::{Clock, Gauges, RequestStats};
use chronik_security::Secret;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tokio::runtime::RuntimeMetrics;

use crate::health::Health;
use crate::node_sources::NodeSources;

pub use exposition::{OPENMETRICS, PLAIN};
pub(crate) use host::Host;
pub use rows::SeriesLimits;

use bounds::RemoteBounds;
use exposition::Exposition;
use idle::Idle;
use rows::Omitted;

/// All that is told of this process. It is there before the node is, and learns of its parts as they come.
#[derive(Debug)]
pub struct Telemetry {
    /// How far the node has come.
    pub health: Arc<Health>,
    /// The counters of connections and requests.
    pub requests: Arc<RequestStats>,
    clock: Clock,
    limits: SeriesLimits,
    host: OnceLock<(Host, Idle)>,
    node: OnceLock<NodeSources>,
    sockets: OnceLock<Gauges>,
    certificates: OnceLock<Vec<Arc<LiveTls>>>,
    token: OnceLock<Secret>,
    remote_bounds: Arc<RemoteBounds>,
}

/// How long a scrape waits for leaders that say where their partitions end, in milliseconds.
const LEADERS_MS_MAX: u64 = 250;
/// The pause between two looks whether they have, in milliseconds.
const LOOK_MS: u64 = 2;

impl Telemetry {
    /// Of a process that serves its connections with so many threads.
    pub fn new(clock: Clock, network_thread_count: usize) -> Arc<Self> {
        Self::with_limits(clock, network_thread_count, SeriesLimits::default())
    }

    /// The same, with other bounds on what is told.
    pub fn with_limits(clock: Clock, network_thread_count: usize, limits: SeriesLimits) -> Arc<Self> {
        Arc::new(Self {
            health: Arc::default(),
            requests: Arc::new(RequestStats::new(network_thread_count)),
            clock,
            limits,
            host: OnceLock::new(),
            node: OnceLock::new(),
            sockets: OnceLock::new(),
            certificates: OnceLock::new(),
            token: OnceLock::new(),
            remote_bounds: Arc::default(),
        })
    }

    /// Learns where the process runs, and of its network threads. Only the first call counts.
    pub(crate) fn set_host(&self, host: Host, network: RuntimeMetrics) {
        self.host.get_or_init(|| (host, Idle::new(network, self.clock.monotonic())));
    }

    /// Learns of the node. Only the first call counts.
    pub fn set_node(&self, node: NodeSources) {
        // There is one node in a process.
        drop(self.node.set(node));
    }

    /// Learns of the sockets. Only the first call counts.
    pub fn set_sockets(&self, sockets: Gauges) {
        // There is one listener in a process.
        drop(self.sockets.set(sockets));
    }

    /// Learns of the listeners that speak TLS. Only the first call counts.
    pub fn set_certificates(&self, certificates: Vec<Arc<LiveTls>>) {
        // They are opened once.
        drop(self.certificates.set(certificates));
    }

    /// Has whoever wants more than a verdict show this. Only the first call counts.
    pub fn set_token(&self, token: Secret) {
        // It is read from the settings once.
        drop(self.token.set(token));
    }

    /// What whoever wants more than a verdict has to show, if anything.
    pub fn token(&self) -> Option<&Secret> {
        self.token.get()
    }

    /// The node, once it is there.
    pub fn node(&self) -> Option<&NodeSources> {
        self.node.get()
    }

    /// The state of the node's disk.
    pub fn disk_state(&self) -> DiskState {
        self.node().map(|node| node.broker.cluster.disk_state()).unwrap_or_default()
    }

    /// The clock of the process.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Has other nodes say where the partitions end that groups of this node read from them, and waits for that a moment.
    pub async fn ask_leaders(&self) {
        let Some(node) = self.node.get() else { return };
        let wanted = groups::led_elsewhere(node, &self.limits);
        let asked_at = self.clock.monotonic();
        self.remote_bounds.refresh(asked_at, node, &wanted);
        while !self.remote_bounds.is_settled() && self.clock.monotonic().since_ms(asked_at) < LEADERS_MS_MAX {
            tokio::time::sleep(Duration::from_millis(LOOK_MS)).await;
        }
    }

    /// Writes everything down, in the `OpenMetrics` format or in the older one.
    pub fn expose(self: &Arc<Self>, as_openmetrics: bool) -> Result<String, fmt::Error> {
        Self::encode(NodeCollector { telemetry: Arc::clone(self), has_broker_series: true }, as_openmetrics)
    }

    /// The same without the series of the broker and its logs, whose locks a stalled disk can hold.
    pub(crate) fn expose_process(self: &Arc<Self>, as_openmetrics: bool) -> Result<String, fmt::Error> {
        Self::encode(NodeCollector { telemetry: Arc::clone(self), has_broker_series: false }, as_openmetrics)
    }

    fn encode(collector: NodeCollector, as_openmetrics: bool) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(collector));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)?;
        Ok(if as_openmetrics { text } else { exposition::plain(&text) })
    }
}

#[derive(Debug)]
struct NodeCollector {
    telemetry: Arc<Telemetry>,
    has_broker_series: bool,
}

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let telemetry = &*self.telemetry;
        let mut into = Exposition::new(encoder);
        process::tell(&mut into, telemetry)?;
        if let Some((host, idle)) = telemetry.host.get() {
            host::tell(&mut into, host)?;
            idle.tell(&mut into, telemetry.clock.monotonic())?;
        }
        rebalances::tell(&mut into, telemetry.node())?;
        sockets::tell(&mut into, &telemetry.requests, telemetry.sockets.get())?;
        security::tell(
            &mut into,
            telemetry.sockets.get(),
            telemetry.certificates.get().map_or(&[], Vec::as_slice),
        )?;
        let Some(node) = telemetry.node().filter(|_| self.has_broker_series) else { return Ok(()) };
        let mut omitted = Omitted::default();
        cluster::tell(&mut into, node)?;
        rights::tell(&mut into, node)?;
        client_limits::tell(&mut into, node)?;
        security::tell_logins(&mut into, node)?;
        traffic::tell(&mut into, node, &telemetry.limits, &mut omitted)?;
        partitions::tell(&mut into, node, &telemetry.limits, &mut omitted)?;
        groups::tell(&mut into, node, &telemetry.remote_bounds, &telemetry.limits, &mut omitted)?;
        omitted.tell(&mut into)
    }
}
