//! The Kafka listeners: their sockets, their security, and the dynamic configs that apply to them.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_broker::config::{BrokerValues, ReloadTls};
use chronik_net::tls::{LiveTls, NodeAuthentication, TlsError};
use chronik_net::{
    CREATION_RATE_UNLIMITED, CreationRate, Limits, ListenerSecurity, LiveLimits, Socket, SocketOptions,
};
use chronik_types::log_event::PROGRESS;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::config::{AddressLimits, Config, ExternalListeners, ListenerSettings};
use crate::http;
use crate::peers::NodeSecurity;

/// The variable that sets the ports of the external listeners.
const EXTERNAL_LISTENERS: &str = "CHRONIK_EXTERNAL_LISTENERS";
/// The default of the controller listener's `max.connections`. Only admin tools connect to it.
pub(crate) const CONTROLLER_CONNECTIONS_MAX: u32 = 64;

/// One listener, with the limits that it has unless dynamic configs set others.
struct Named {
    name: String,
    security: Arc<ListenerSecurity>,
    connections_max: u32,
    creation_rate: u32,
}

/// The security and the limits of all listeners.
#[derive(Default)]
pub struct Listeners {
    all: Vec<Named>,
    /// The certificates with which this node connects to others.
    node_certificates: Vec<Arc<LiveTls>>,
    /// The dynamic `max.connections.per.ip.overrides`, and the number of its changes.
    overrides: (Mutex<Option<String>>, Arc<AtomicU64>),
}

impl Listeners {
    /// Loads each listener's security settings, and binds the external listeners beside the main one.
    pub(crate) fn bind(
        config: &Config,
        runtime: &Runtime,
        main_sockets: Vec<TcpListener>,
        nodes: &NodeSecurity,
    ) -> Result<(Self, Vec<Socket>), Box<dyn Error>> {
        let mut listeners = Self { node_certificates: nodes.certificates.clone(), ..Self::default() };
        let proof = config.node_proof()?;
        let console_keys = http::console_keys(config, &proof);
        let mut bound = vec![main_sockets];
        for external in config.external_listeners.iter().flat_map(ExternalListeners::as_slice) {
            let options = SocketOptions { port_variable: EXTERNAL_LISTENERS, ..config.socket_options() };
            let host = external.bind.as_ref().unwrap_or(&config.bind.0);
            bound.push(runtime.block_on(chronik_net::bind(host, external.port, options))?);
        }
        let mut sockets = Vec::new();
        for (settings, bound) in config.listener_settings()?.into_iter().zip(bound) {
            // A listener's credentials make a caller a node only on the inter-broker listener.
            let is_inter_broker =
                config.kraft.as_ref().is_some_and(|kraft| kraft.inter_broker.name == settings.shown);
            let proof: &NodeAuthentication = if is_inter_broker { &nodes.replication } else { &proof };
            let (name, nodes) = (settings.name.clone(), Some((config.node_id, proof.clone())));
            let base =
                ListenerSecurity { nodes, console_keys: console_keys.clone(), ..ListenerSecurity::default() };
            let security = listeners.add(settings, base)?;
            sockets.extend(bound.into_iter().map(|socket| Socket {
                name: name.clone(),
                security: Arc::clone(&security),
                ..socket.into()
            }));
        }
        if let Some(settings) = config.controller_listener_settings() {
            let base = ListenerSecurity { is_controller: true, ..ListenerSecurity::default() };
            if let Err(cause) =
                settings.and_then(|it| listeners.add(it, base).map_err(|error| error.to_string()))
            {
                tracing::warn!(name: PROGRESS, "The controller listener does not serve --bootstrap-controller: {cause}");
            }
        }
        Ok((listeners, sockets))
    }

    fn add(
        &mut self,
        settings: ListenerSettings,
        base: ListenerSecurity,
    ) -> Result<Arc<ListenerSecurity>, TlsError> {
        let default_max =
            if base.is_controller { CONTROLLER_CONNECTIONS_MAX } else { i32::MAX.unsigned_abs() };
        let connections_max = settings.connections_max.unwrap_or(default_max);
        let creation_rate = settings.creation_rate.unwrap_or(CREATION_RATE_UNLIMITED);
        let security = Arc::new(ListenerSecurity {
            tls: settings.tls.map(|tls| LiveTls::open(settings.shown.clone(), tls)).transpose()?,
            is_tls_optional: settings.is_lenient,
            rules: settings.rules,
            mechanisms: settings.mechanisms,
            is_sasl_optional: settings.is_lenient,
            creation_rate: Some(Arc::new(CreationRate::new(creation_rate))),
            connections: Some(LiveLimits::of_listener(connections_max as usize)),
            unauthenticated_frame_bytes_max: Some(settings.login_bytes_max),
            ..base
        });
        self.all.push(Named {
            name: settings.shown,
            security: Arc::clone(&security),
            connections_max,
            creation_rate,
        });
        Ok(security)
    }

    /// The certificates of the listeners that use TLS.
    pub(crate) fn certificates(&self) -> Vec<Arc<LiveTls>> {
        self.all.iter().filter_map(|listener| listener.security.tls.clone()).collect()
    }

    /// The name and the security of the controller listener, if it serves admin clients.
    pub(crate) fn controller(&self) -> Option<(Arc<str>, Arc<ListenerSecurity>)> {
        let found = self.all.iter().find(|listener| listener.security.is_controller)?;
        Some((found.name.as_str().into(), Arc::clone(&found.security)))
    }

    /// Returns the function that reloads a listener's certificates for a dynamic config.
    pub(crate) fn reload_tls(&self) -> ReloadTls {
        let certificates = [self.certificates(), self.node_certificates.clone()].concat();
        Box::new(move |listener, setting, path| {
            let mut named =
                certificates.iter().filter(|tls| tls.listener().eq_ignore_ascii_case(listener)).peekable();
            named.peek().ok_or("this node has no TLS listener of that name")?;
            named.try_for_each(|tls| tls.reload_from(setting == "ssl.keystore.location", path))
        })
    }

    /// Applies the dynamic connection limits of the node and of each listener.
    pub(crate) fn follow(&self, node: &Arc<LiveLimits>, at_start: &Limits, values: &BrokerValues) {
        node.follow(at_start, values);
        for Named { name, security, connections_max, creation_rate } in &self.all {
            let set = |setting: &str| {
                values.get(&format!("listener.name.{}.{setting}", name.to_ascii_lowercase()))?.parse().ok()
            };
            if let Some((connections, rate)) =
                security.connections.as_ref().zip(security.creation_rate.as_ref())
            {
                connections.set_connections_max(set("max.connections").unwrap_or(*connections_max) as usize);
                rate.set(set("max.connection.creation.rate").unwrap_or(*creation_rate));
            }
        }
        self.follow_overrides(node, at_start, values.get("max.connections.per.ip.overrides"));
    }

    /// Host names are resolved on a thread of their own, because the caller applies the metadata log.
    fn follow_overrides(&self, node: &Arc<LiveLimits>, at_start: &Limits, text: Option<&str>) {
        let (current, changes) = &self.overrides;
        let text = text.map(str::to_owned);
        if std::mem::replace(&mut *current.lock(), text.clone()) == text {
            return;
        }
        let change = changes.fetch_add(1, Ordering::SeqCst) + 1;
        let Some(text) = text else {
            return node.set_connections_per_ip_overrides(at_start.connections_per_ip_overrides.clone());
        };
        let is_address = |(host, _): &(&str, u32)| host.parse::<std::net::IpAddr>().is_ok();
        let needs_no_lookup =
            chronik_broker::config::address_limits(&text).is_ok_and(|all| all.iter().all(is_address));
        let (node, changes) = (Arc::clone(node), Arc::clone(changes));
        let apply = move || match AddressLimits::resolve(&text) {
            Ok(limits) if changes.load(Ordering::SeqCst) == change => {
                node.set_connections_per_ip_overrides(limits.0);
            }
            Ok(_) => {}
            Err(error) => tracing::warn!("Keeping the previous max.connections.per.ip.overrides: {error}"),
        };
        if needs_no_lookup {
            apply();
        } else if let Err(error) = std::thread::Builder::new().name("resolve".to_owned()).spawn(apply) {
            tracing::warn!("Cannot resolve the hosts in max.connections.per.ip.overrides: {error}");
        }
    }
}
