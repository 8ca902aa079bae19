//! Prometheus metrics.
//!
//! Counters are plain atomics, owned by the code that counts. A scrape reads them, and computes everything else from
//! the metadata image and the logs. Nothing is maintained between scrapes.
//!
//! To keep existing dashboards working, names follow the JMX exporter's names for Kafka's metrics (`kafka_server_…`,
//! `kafka_controller_…`, `kafka_network_…`, `kafka_log_…`) and those of `kafka_exporter` (`kafka_brokers`,
//! `kafka_topic_…`, `kafka_consumergroup_…`). The rest are `chronik_…`. Exactly one node reports each of
//! `kafka_exporter`'s cluster-wide series: the leader for a partition, the coordinator for a group, and the controller
//! for the others.

mod authorization;
mod bounds;
mod client_limits;
mod cluster;
mod exposition;
mod groups;
mod host;
mod idle;
mod links;
mod partitions;
mod process;
mod rebalances;
mod remote;
mod replicas;
mod rows;
mod schema_registry;
mod security;
mod share_groups;
mod sockets;
mod standings;
mod tables;
mod traffic;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_broker::{AuditLog, DenialCounts};
use chronik_disk::DiskState;
use chronik_net::tls::LiveTls;
use chronik_net::{Clock, Gauges, RequestStats};
use chronik_security::Secret;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use tokio::runtime::RuntimeMetrics;

use crate::claim_warnings::ClaimWarnings;
use crate::health::Health;
use crate::node_sources::NodeSources;

pub use exposition::{OPENMETRICS, PLAIN};
pub(crate) use host::Host;
pub(crate) use remote::checkpoint_age_ms;
pub use rows::SeriesLimits;
pub(crate) use schema_registry::RegistryPortStats;

use bounds::RemoteBounds;
use exposition::Exposition;
use idle::Idle;
use rows::Omitted;

/// The sources of this process's metrics and health. Created before the node; components register as they start.
#[derive(Debug)]
pub struct Telemetry {
    /// The node's lifecycle state.
    pub health: Arc<Health>,
    /// The counters of connections and requests.
    pub requests: Arc<RequestStats>,
    /// What the tokens of the identity provider have revealed about the settings.
    pub(crate) claim_warnings: Arc<ClaimWarnings>,
    clock: Clock,
    limits: SeriesLimits,
    host: OnceLock<(Host, Idle)>,
    node: OnceLock<NodeSources>,
    sockets: OnceLock<Gauges>,
    certificates: OnceLock<Vec<Arc<LiveTls>>>,
    token: OnceLock<Secret>,
    audit_log: OnceLock<Arc<AuditLog>>,
    registry_port: OnceLock<Arc<RegistryPortStats>>,
    remote_bounds: Arc<RemoteBounds>,
}

/// How long a scrape waits for the partition bounds from other leaders, in milliseconds.
const LEADER_WAIT_MS_MAX: u64 = 250;
/// The poll interval during that wait, in milliseconds.
const POLL_INTERVAL_MS: u64 = 2;

impl Telemetry {
    /// Creates the telemetry of a process with this many network threads.
    pub fn new(clock: Clock, network_thread_count: usize) -> Arc<Self> {
        Self::with_limits(clock, network_thread_count, SeriesLimits::default())
    }

    /// Like [`Self::new`], with custom series limits.
    pub fn with_limits(clock: Clock, network_thread_count: usize, limits: SeriesLimits) -> Arc<Self> {
        Arc::new(Self {
            health: Arc::default(),
            requests: Arc::new(RequestStats::new(network_thread_count)),
            claim_warnings: Arc::default(),
            clock,
            limits,
            host: OnceLock::new(),
            node: OnceLock::new(),
            sockets: OnceLock::new(),
            certificates: OnceLock::new(),
            token: OnceLock::new(),
            audit_log: OnceLock::new(),
            registry_port: OnceLock::new(),
            remote_bounds: Arc::default(),
        })
    }

    /// Registers the host facts and the network runtime. Later calls are ignored.
    pub(crate) fn set_host(&self, host: Host, network: RuntimeMetrics) {
        self.host.get_or_init(|| (host, Idle::new(network, self.clock.monotonic())));
    }

    /// Registers the node. Later calls are ignored.
    pub fn set_node(self: &Arc<Self>, node: NodeSources) {
        let telemetry = Arc::downgrade(self);
        node.broker.set_readiness_check(Box::new(move || {
            let telemetry = telemetry.upgrade()?;
            telemetry.health.unready_reason(telemetry.node())
        }));
        // There is one node in a process.
        drop(self.node.set(node));
    }

    /// Registers the connection gauges. Later calls are ignored.
    pub fn set_sockets(&self, sockets: Gauges) {
        // There is one listener in a process.
        drop(self.sockets.set(sockets));
    }

    /// Registers the TLS listeners. Later calls are ignored.
    pub fn set_certificates(&self, certificates: Vec<Arc<LiveTls>>) {
        // The listeners are opened only once.
        drop(self.certificates.set(certificates));
    }

    /// Registers the counters of the schema registry's port. Later calls are ignored.
    pub(crate) fn set_registry_port(&self, stats: Arc<RegistryPortStats>) {
        self.registry_port.get_or_init(|| stats);
    }

    /// Registers the audit log, before the node starts. Later calls are ignored.
    pub fn set_audit_log(&self, log: Arc<AuditLog>) {
        self.audit_log.get_or_init(|| log);
    }

    /// The audit log, if `audit.log` is set.
    pub(crate) fn audit_log(&self) -> Option<&Arc<AuditLog>> {
        self.audit_log.get()
    }

    /// Requires this token for everything but the health status. Later calls are ignored.
    pub fn set_token(&self, token: Secret) {
        // The settings are read only once.
        drop(self.token.set(token));
    }

    /// The token required for everything but the health status, if any.
    pub fn token(&self) -> Option<&Secret> {
        self.token.get()
    }

    /// The node, once it has started.
    pub fn node(&self) -> Option<&NodeSources> {
        self.node.get()
    }

    /// The state of the node's disk.
    pub fn disk_state(&self) -> DiskState {
        self.node().map_or_default(|node| node.broker.cluster.disk_state())
    }

    /// The clock of the process.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Requests the bounds of remote partitions that this node's groups consume, and waits briefly for them.
    pub async fn refresh_remote_bounds(&self) {
        let Some(node) = self.node.get() else { return };
        let mut wanted = groups::remote_partitions(node, &self.limits);
        wanted.extend(share_groups::remote_partitions(node, &self.limits));
        let requested_at = self.clock.monotonic();
        self.remote_bounds.refresh(requested_at, node, &wanted);
        while !self.remote_bounds.is_settled()
            && self.clock.monotonic().since_ms(requested_at) < LEADER_WAIT_MS_MAX
        {
            tokio::time::sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
        }
    }

    /// Renders all metrics, in the `OpenMetrics` format or the older Prometheus text format.
    pub fn expose(self: &Arc<Self>, as_openmetrics: bool) -> Result<String, fmt::Error> {
        Self::encode(NodeCollector { telemetry: Arc::clone(self), has_broker_series: true }, as_openmetrics)
    }

    /// Like [`Self::expose`], without the series of the broker and its logs, whose locks a stalled disk can hold.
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
        process::collect(&mut into, telemetry)?;
        if let Some((host, idle)) = telemetry.host.get() {
            host::collect(&mut into, host)?;
            let has_token = u64::from(telemetry.token().is_some());
            into.gauge("chronik_metrics_require_token", "1 if /metrics requires a token.", has_token)?;
            idle.collect(&mut into, telemetry.clock.monotonic())?;
        }
        rebalances::collect(&mut into, telemetry.node())?;
        let counts = telemetry.node().map_or_default(|node| node.broker.request_counts());
        sockets::collect(&mut into, &telemetry.requests, telemetry.sockets.get(), &counts)?;
        security::collect(
            &mut into,
            telemetry.sockets.get(),
            telemetry.certificates.get().map_or(&[], Vec::as_slice),
        )?;
        if let Some((written, dropped)) = telemetry.audit_log().map(|log| log.counts()) {
            into.counter("chronik_audit_events", "Events written to the audit log.", written)?;
            into.counter(
                "chronik_audit_events_dropped",
                "Audit events lost to a failed or slow output.",
                dropped,
            )?;
        }
        if let Some(port) = telemetry.registry_port.get() {
            schema_registry::collect_port(&mut into, port)?;
        }
        let Some(node) = telemetry.node().filter(|_| self.has_broker_series) else { return Ok(()) };
        let mut omitted = Omitted::default();
        cluster::collect(&mut into, node)?;
        authorization::collect(&mut into, node)?;
        client_limits::collect(&mut into, node, telemetry.sockets.get())?;
        security::collect_authentications(&mut into, node)?;
        traffic::collect(&mut into, node, &telemetry.limits, &mut omitted)?;
        partitions::collect(&mut into, node, &telemetry.limits, &mut omitted)?;
        replicas::collect(&mut into, node, &telemetry.limits)?;
        remote::collect(&mut into, node, telemetry.clock.now(), &telemetry.limits, &mut omitted)?;
        groups::collect(&mut into, node, &telemetry.remote_bounds, &telemetry.limits, &mut omitted)?;
        share_groups::collect(&mut into, node, &telemetry.remote_bounds, &telemetry.limits, &mut omitted)?;
        links::collect(&mut into, node, &telemetry.limits, &mut omitted)?;
        tables::collect(&mut into, node, &telemetry.limits, &mut omitted)?;
        if let Some(stats) = node.broker.registry.stats() {
            schema_registry::collect(&mut into, &stats)?;
        }
        omitted.collect(&mut into)
    }
}
