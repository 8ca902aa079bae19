//! The port of the schema registry's REST API.
//!
//! It has its own thread and limits, so that its clients never delay a health check. It authenticates a request, reads
//! the body and passes both to the broker, which routes and authorizes it.

mod body;
mod media_types;
mod routes;
mod server;

use std::error::Error;
use std::sync::Arc;

use chronik_net::Socket;
use chronik_registry::REQUEST_BYTES_MAX;
use chronik_types::log_event::PROGRESS;

use self::routes::Api;
use self::server::Server;
use super::HttpPort;
use super::authentication::Authentication;
use super::connections::Connections;
use super::policy::{Anonymous, Policy};
use super::site::origin_guard;
use super::transport::Transports;
use super::trusted_proxies::TrustedProxies;
use crate::config::{Config, REGISTRY_LISTENER, is_loopback};
use crate::health::Phase;
use crate::metrics::{RegistryPortStats, Telemetry};
use crate::threads::{OnPanic, Worker};

/// The variable that sets the port.
const PORT_VARIABLE: &str = "CHRONIK_SCHEMA_REGISTRY_PORT";
/// How long a connection may wait for its client before it can be closed for another.
const GRACE_MS: u64 = 1_000;
/// The large bodies of all requests and responses take at most this fraction of `memory.bytes`.
const BUFFERED_DIVISOR: u64 = 16;
/// The bounds of that share.
const BUFFERED_BYTES_MIN: usize = 2 * REQUEST_BYTES_MAX;
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// The registry's port, bound but not yet served.
#[derive(Debug)]
pub(crate) struct RegistryPort(HttpPort);

impl RegistryPort {
    /// Warns if the node has a registry that no client, or none on another host, can authenticate to.
    pub(crate) fn warn_of_excluded_clients(config: &Config) {
        let listeners = config.listener_settings().unwrap_or_default();
        if config.registry_port().is_none() || Anonymous::of(config, &listeners) != Anonymous::Never {
            return;
        }
        let written = config.values.written("schema.registry.port");
        let is_remote_login_possible =
            listeners.iter().any(|it| it.tls.is_some()) || config.registry_allows_clear_text();
        if !listeners.iter().any(|it| {
            it.accepts_password_alone() || it.accepts_token_alone() || it.accepts_certificate_alone()
        }) {
            tracing::warn!(
                name: PROGRESS,
                "The schema registry ({written}) rejects all clients, because no listener accepts a password, a token or a \
                 certificate alone. Add such a listener, or set CHRONIK_SCHEMA_REGISTRY_ALLOW_ANONYMOUS=true"
            );
        } else if !is_remote_login_possible && !is_loopback(&config.bind.0) {
            tracing::warn!(
                name: PROGRESS,
                "The schema registry ({written}) accepts credentials without TLS only from this host. Set \
                 CHRONIK_TLS_CERT, or CHRONIK_SCHEMA_REGISTRY_ALLOW_CLEAR_TEXT=true on a trusted network"
            );
        }
    }

    /// Binds the port, if the node has one, and records it in `config`.
    pub(crate) fn open(config: &mut Config) -> Result<Option<Self>, Box<dyn Error>> {
        let Some(port) = config.registry_port() else { return Ok(None) };
        let port = super::open_for(PORT_VARIABLE, &config.bind.0, port)?;
        if let Some(address) = port.addresses().first() {
            config.schema_registry_port = Some(address.port());
            config.values.set_effective("schema.registry.port", address.port().to_string());
        }
        Ok(Some(Self(port)))
    }

    /// Serves requests on a new thread until the worker is stopped. Also returns the URL for a client on this machine.
    /// `kafka` are the sockets of the Kafka listeners.
    pub(crate) fn serve(
        self,
        config: &Config,
        kafka: &[Socket],
        connections_max: usize,
        telemetry: &Arc<Telemetry>,
        on_panic: OnPanic,
    ) -> Result<(Worker, String), Box<dyn Error>> {
        let listeners = config.listener_settings()?;
        let (policy, tls) = Policy::of(config, &listeners, kafka)?;
        let url = self.0.url().unwrap_or_default();
        let url = if tls.is_some() { url.replacen("http", "https", 1) } else { url };
        let addresses = self.0.addresses().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let accepted = Some(policy.describe()).filter(|it| !it.is_empty());
        let accepted = accepted.as_deref().unwrap_or("no client");
        tracing::info!(name: PROGRESS, "Schema registry on {addresses}; it accepts {accepted}");
        let stats = Arc::new(RegistryPortStats::default());
        telemetry.set_registry_port(Arc::clone(&stats));
        let share = usize::try_from(config.memory().total / BUFFERED_DIVISOR).unwrap_or(usize::MAX);
        let (clock, sources) = (*telemetry.clock(), Arc::clone(telemetry));
        let api = Api {
            authentication: Authentication::new(REGISTRY_LISTENER, config, &listeners, telemetry)?,
            guard: origin_guard(config),
            stats: Arc::clone(&stats),
            handle: Box::new(move |request, caller, done| {
                match sources.node().filter(|_| Phase::Serving <= sources.health.phase()) {
                    Some(node) => node.broker.registry.handle(request, caller, done),
                    None => done(routes::starting()),
                }
            }),
        };
        let server = Server {
            connections: Connections::new(
                clock,
                connections_max,
                GRACE_MS,
                share.clamp(BUFFERED_BYTES_MIN, BUFFERED_BYTES_MAX),
                stats,
            ),
            router: api.into_router(),
            transports: Transports { tls, console_keys: None, proxies: TrustedProxies::of(config) },
            policy,
            telemetry: Arc::clone(telemetry),
        };
        Ok((server.start(self.0, on_panic)?, url))
    }
}

#[cfg(test)]
mod tests;
