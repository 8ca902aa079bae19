//! The Kafka listeners: their sockets, their security, and the dynamic configs that apply to them.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_broker::config::{BrokerValues, ReloadTls};
use chronik_metadata::Roles;
use chronik_net::tls::{AdvertisedHost, LiveTls, NodeAuthentication, TlsError};
use chronik_net::{
    BindError, CREATION_RATE_UNLIMITED, CreationRate, Limits, ListenerSecurity, LiveLimits, Socket,
    SocketOptions,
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
    /// Loads each listener's security settings, and compares its certificate with the host that it advertises.
    pub(crate) fn open(config: &Config, nodes: &NodeSecurity) -> Result<Self, Box<dyn Error>> {
        let mut listeners = Self { node_certificates: nodes.certificates.clone(), ..Self::default() };
        let proof = config.node_proof()?;
        let console_keys = http::console_keys(config, &proof);
        for settings in config.listener_settings()? {
            // A listener's credentials make a caller a node only on the inter-broker listener.
            let is_inter_broker =
                config.kraft.as_ref().is_some_and(|kraft| kraft.inter_broker.name == settings.shown);
            let proof: &NodeAuthentication = if is_inter_broker { &nodes.replication } else { &proof };
            let nodes = Some((config.node_id, proof.clone()));
            let base =
                ListenerSecurity { nodes, console_keys: console_keys.clone(), ..ListenerSecurity::default() };
            listeners.add(config, settings, base)?;
        }
        if let Some(settings) = config.controller_listener_settings() {
            let base = ListenerSecurity { is_controller: true, ..ListenerSecurity::default() };
            if let Err(cause) =
                settings.and_then(|it| listeners.add(config, it, base).map_err(|error| error.to_string()))
            {
                tracing::warn!(name: PROGRESS, "The controller listener does not serve --bootstrap-controller: {cause}");
            }
        }
        Ok(listeners)
    }

    /// Binds the external listeners beside the main one.
    pub(crate) fn bind(
        &self,
        config: &Config,
        runtime: &Runtime,
        main_sockets: Vec<TcpListener>,
    ) -> Result<Vec<Socket>, BindError> {
        let mut bound = vec![(None, main_sockets)];
        for external in config.external_listeners.iter().flat_map(ExternalListeners::as_slice) {
            let options = SocketOptions { port_variable: EXTERNAL_LISTENERS, ..config.socket_options() };
            let host = external.bind.as_ref().unwrap_or(&config.bind.0);
            let sockets = runtime.block_on(chronik_net::bind(host, external.port, options))?;
            bound.push((Some(Arc::<str>::from(external.name.as_str())), sockets));
        }
        let mut sockets = Vec::new();
        for (listener, (name, bound)) in self.all.iter().zip(bound) {
            sockets.extend(bound.into_iter().map(|socket| Socket {
                name: name.clone(),
                security: Arc::clone(&listener.security),
                ..socket.into()
            }));
        }
        Ok(sockets)
    }

    fn add(
        &mut self,
        config: &Config,
        settings: ListenerSettings,
        base: ListenerSecurity,
    ) -> Result<(), TlsError> {
        let advertised = advertised_host(config, &settings, base.is_controller);
        let tls = settings.tls.map(|tls| LiveTls::open(settings.shown.clone(), tls)).transpose()?;
        if let Some((tls, advertised)) = tls.as_ref().zip(advertised) {
            tls.serve_as(advertised);
        }
        let default_max =
            if base.is_controller { CONTROLLER_CONNECTIONS_MAX } else { i32::MAX.unsigned_abs() };
        let connections_max = settings.connections_max.unwrap_or(default_max);
        let creation_rate = settings.creation_rate.unwrap_or(CREATION_RATE_UNLIMITED);
        let security = Arc::new(ListenerSecurity {
            tls,
            is_tls_optional: settings.is_lenient,
            rules: settings.rules,
            mechanisms: settings.mechanisms,
            is_sasl_optional: settings.is_lenient,
            creation_rate: Some(Arc::new(CreationRate::new(creation_rate))),
            connections: Some(LiveLimits::of_listener(connections_max as usize)),
            unauthenticated_frame_bytes_max: Some(settings.login_bytes_max),
            ..base
        });
        self.all.push(Named { name: settings.shown, security, connections_max, creation_rate });
        Ok(())
    }

    /// The certificates of the listeners that use TLS.
    pub(crate) fn certificates(&self) -> Vec<Arc<LiveTls>> {
        self.all.iter().filter_map(|listener| listener.security.tls.clone()).collect()
    }

    /// Those, and the certificates with which this node connects to others.
    pub(crate) fn all_certificates(&self) -> Vec<Arc<LiveTls>> {
        [self.certificates(), self.node_certificates.clone()].concat()
    }

    /// The name and the security of the controller listener, if it serves admin clients.
    pub(crate) fn controller(&self) -> Option<(Arc<str>, Arc<ListenerSecurity>)> {
        let found = self.all.iter().find(|listener| listener.security.is_controller)?;
        Some((found.name.as_str().into(), Arc::clone(&found.security)))
    }

    /// Returns the function that reloads a listener's certificates for a dynamic config.
    pub(crate) fn reload_tls(&self) -> ReloadTls {
        let certificates = self.all_certificates();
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

/// The host under which clients or nodes verify a listener's certificate. `None` if none does, or if that is unknown.
fn advertised_host(
    config: &Config,
    listener: &ListenerSettings,
    is_controller: bool,
) -> Option<AdvertisedHost> {
    if is_controller {
        let own = config
            .own_address
            .as_ref()
            .filter(|_| listener.tls.as_ref().is_some_and(|tls| tls.verifies_host_names))?;
        return Some(AdvertisedHost {
            host: Some(own.host.clone()),
            setting: "the controller's address".to_owned(),
        });
    }
    let mut external = config.external_listeners.iter().flat_map(ExternalListeners::as_slice);
    let external = external.find(|it| Some(it.name.as_str()) == listener.name.as_deref());
    let (host, names) = if let Some(it) = external {
        (it.advertised.as_ref().map(|(host, _)| host.clone()), ["external.listeners"; 2])
    } else {
        let localhost = config.advertises_localhost().then(|| "localhost".to_owned());
        (config.advertise.as_ref().map(|it| it.host.clone()).or(localhost), ["advertise", "cluster.peers"])
    };
    let given = names.into_iter().find(|name| config.values.is_set(name));
    let setting =
        given.map_or_else(|| "CHRONIK_ADVERTISE".to_owned(), |name| config.values.written(name).to_string());
    (config.roles() != Roles::Controller).then_some(AdvertisedHost { host, setting })
}
