//! Configures what the HTTP port serves, and who has access.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use chronik_admin::schemas::External;
use chronik_admin::{ClientConnection, Event, RemoteReport};
use chronik_broker::{ClientInfo, Connection};
use chronik_client::{Address, Bootstrap, Security, Visitor, parse_properties, resolve_placeholders};
use chronik_console::{Access, ClusterTarget, Console, ConsoleHost, OriginGuard};
use chronik_metadata::{MetadataLog as _, Roles};
use chronik_net::tls::{ClientAuth, LiveTls, TlsSettings};
use chronik_net::{ApiStats, Clock, LATENCY_BOUNDS_US, Socket};
use chronik_security::{Principal, Secret};
use chronik_types::TimestampMs;
use chronik_types::text::decode_properties;
use parking_lot::Mutex;

use super::catalog::Catalog;
use super::identity::Providers;
use super::key::Key;
use super::login::{Credentials, Logins, Provider, security_of};
use super::shared_state::SharedState;
use super::transport::{Transports, console_keys};
use super::trusted_proxies::TrustedProxies;
use super::write_keys;
use crate::config::{Config, ConsoleAccess, ListenerSettings, OidcSettings};
use crate::health::Phase;
use crate::logging;
use crate::metrics::Telemetry;
use crate::os::system;
use crate::threads::OnPanic;

/// The API key of Produce.
const PRODUCE: i16 = 0;

/// The content and access rules of an HTTP port.
#[derive(Debug, Default)]
pub struct Site {
    /// The process's health and metrics; `None` if it runs no node.
    pub telemetry: Option<Arc<Telemetry>>,
    /// The console for callers without a session, if the console is enabled.
    pub console: Option<Arc<Console>>,
    /// The key that authorizes changes without a login; `None` if there is no such access.
    pub key: Option<Key>,
    /// Rejects cross-origin requests to the console.
    pub guard: OriginGuard,
    /// Whether the guard also covers `/metrics` and `/cluster`. An explicitly configured port may be scraped under any
    /// host name.
    pub guards_all_routes: bool,
    /// The state that the consoles of all nodes share.
    pub(super) state: Option<Arc<SharedState>>,
    /// The login state, if the cluster requires authentication.
    pub(super) logins: Option<Arc<Logins>>,
    /// Whether `console` uses `console.client.config`. If so, the metrics token grants access to it without a login.
    pub(super) has_client_config: bool,
    /// The Iceberg catalog, which every broker serves.
    pub(super) catalog: Option<Catalog>,
    /// The identity providers, which every broker can check.
    pub(super) providers: Option<Arc<Providers>>,
    pub(super) transports: Transports,
}

/// The console's settings, with the contents of the files that they name.
#[derive(Debug, Default)]
pub struct ConsoleSettings {
    oidc: Option<OidcSettings>,
    registry: Option<Arc<External>>,
    /// From `console.client.config`.
    client: Option<Security>,
}

impl ConsoleSettings {
    /// Loads them, unless the node has no HTTP port or no listener for a console to use.
    pub fn load(config: &Config) -> Result<Self, String> {
        if !config.has_http_port() || config.roles() == Roles::Controller {
            return Ok(Self::default());
        }
        let oidc = config.oidc_settings(system::read_file).map_err(|error| error.to_string())?;
        if oidc.is_some() && config.node_proof().is_ok_and(|proof| console_keys(config, &proof).is_none()) {
            let reason = "console.oidc.issuer.url is set, but the console has no key with which to act for its users; \
                          set CHRONIK_CLUSTER_SECRET on every node, and remove CHRONIK_SECURITY=off";
            return Err(reason.to_owned());
        }
        let registry = external_registry(config)?;
        Ok(Self {
            oidc,
            registry,
            client: config.console_client_config.as_deref().map(read_security).transpose()?,
        })
    }
}

impl Site {
    /// Builds a node's site. `is_loopback` is whether the HTTP port listens only on loopback. `kafka` are the sockets
    /// of the Kafka listeners.
    pub fn of_node(
        config: &Config,
        ConsoleSettings { oidc, registry, client }: ConsoleSettings,
        is_loopback: bool,
        kafka: &[Socket],
        telemetry: &Arc<Telemetry>,
    ) -> Result<Self, String> {
        let with_login = kafka.iter().find(|socket| !socket.security.mechanisms.encrypted.is_empty());
        // In a cluster, the console uses the first listener, as the nodes do among themselves.
        let Some(console_listener) = with_login.filter(|_| !config.is_clustered()).or(kafka.first()) else {
            // A controller-only node has no listener for a console to use.
            let guards_all_routes = config.http_port.is_none();
            let transports = Transports { proxies: TrustedProxies::of(config), ..Transports::default() };
            return Ok(Self {
                telemetry: Some(Arc::clone(telemetry)),
                guards_all_routes,
                transports,
                ..Self::default()
            });
        };
        let keys = console_listener.security.console_keys.clone();
        let listening = kafka.iter().filter(|socket| socket.name == console_listener.name);
        let addresses = own_addresses(
            &listening.filter_map(|socket| socket.socket.local_addr().ok()).collect::<Vec<_>>(),
        );
        let listeners = config.listener_settings().map_err(|error| error.to_string())?;
        let accepts_passwords = listeners.iter().any(ListenerSettings::accepts_password_alone);
        let is_on_by_default = if with_login.is_some() { accepts_passwords } else { is_loopback };
        let access = match config.console {
            Some(ConsoleAccess::Off) => None,
            Some(ConsoleAccess::Metadata) => Some(Access::Metadata),
            Some(ConsoleAccess::Read) => Some(Access::Read),
            Some(ConsoleAccess::Write) => Some(Access::Write),
            None => (is_on_by_default || oidc.is_some()).then_some(Access::Read),
        };
        let console = |security: Security| {
            let bootstrap = Bootstrap {
                addresses: addresses.clone(),
                origin: "this node".to_owned(),
                security: Arc::new(security),
            };
            let environment = Arc::new(NodeEnvironment::new(config.node_id.0, telemetry));
            Some(Console::with_registry(
                ClusterTarget { bootstrap, node: Some(config.node_id.0) },
                registry.clone(),
                access?,
                environment,
            ))
        };
        let local = |principal| {
            security_of(keys.as_ref(), Visitor { principal, address: Ipv4Addr::LOCALHOST.into() })
        };
        // If single sign-on alone enables the login, a password must not bypass the listeners' stronger authentication.
        let has_password_users = with_login.is_some() && (accepts_passwords || config.console.is_some());
        let credentials = if has_password_users && !config.is_password_login_for_admin_only() {
            Credentials::new(config.admin_user_password(), config.console_authentication(&listeners))
        } else {
            Credentials::admin_only(config.admin_user_password())
        };
        let state = SharedState::new(telemetry);
        let catalog = Catalog::new(config, &listeners, kafka, &state)?;
        let tls = listeners.iter().find_map(|listener| listener.tls.clone());
        let accepts_anonymous =
            with_login.is_none() && tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::Required);
        let shared = match client {
            Some(security) => security,
            // With node keys, the console does not need the CA of the listener's certificate.
            None if console_listener.security.tls.is_some() && accepts_anonymous => {
                local(Principal::anonymous())
            }
            None => Security::default(),
        };
        let with_token = |security: Security| security.with_http_token(telemetry.token().map(Secret::expose));
        // The console looks up the nodes' HTTP ports as the administrator.
        let has_logins = with_login.is_some() || oidc.is_some();
        let root = has_logins.then(|| console(with_token(local(Principal::built_in_admin())))).flatten();
        let anonymous = console(with_token(shared));
        // A console that is on only by default sends no requests until it is first used.
        if let Some(sampled) = root.as_ref().or(anonymous.as_ref()).filter(|_| config.console.is_some()) {
            sampled.start_sampling();
        }
        let logins = root.map(|root| {
            Arc::new(
                Logins::new(
                    Arc::clone(&state),
                    *telemetry.clock(),
                    credentials,
                    root,
                    keys.clone(),
                    config.console.is_some(),
                )
                .with_provider(oidc.map(|it| Provider::new(it).with_warnings(&telemetry.claim_warnings))),
            )
        });
        let sign_on = logins.as_ref().and_then(|logins| logins.provider.clone());
        let providers = Providers::new(sign_on, &listeners, &telemetry.claim_warnings);
        let key = (access == Some(Access::Write) && logins.is_none()).then(Key::generate).flatten();
        if config.is_clustered() {
            write_keys::announce(&state, config.node_id, key.as_ref());
        }
        // Browsers and scrapers need no client certificate.
        let tls = tls.map(|tls| TlsSettings { trust_store: None, client_auth: ClientAuth::None, ..tls });
        let tls = tls
            .map(|tls| LiveTls::open("HTTP".to_owned(), tls))
            .transpose()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            telemetry: Some(Arc::clone(telemetry)),
            console: anonymous.map(Arc::new),
            key,
            state: Some(state),
            guard: origin_guard(config),
            guards_all_routes: config.http_port.is_none(),
            logins,
            has_client_config: config.console_client_config.is_some(),
            catalog: Some(catalog),
            providers: Some(Arc::new(providers)),
            transports: Transports { tls, console_keys: keys, proxies: TrustedProxies::of(config) },
        })
    }

    /// Logs a warning later if single sign-on cannot work. It does not wait for the provider.
    pub(crate) fn check_identity_provider(&self) {
        if let Some(providers) = &self.providers {
            providers.check_at_startup();
        }
    }
}

/// The guard that allows a node's host names.
pub(super) fn origin_guard(config: &Config) -> OriginGuard {
    let named = config.http_hosts.iter().flat_map(|names| names.split(','));
    // Other nodes and tools use these host names.
    let known =
        config.advertise.iter().map(|own| &own.host).chain(config.own_address.iter().map(|own| &own.host));
    let named = named.map(|name| name.trim().to_owned()).chain(config.oidc_host());
    OriginGuard::new(known.cloned()).with_public_names(named)
}

/// Serves a standalone console for any cluster until the process ends, on 127.0.0.1 at `port` or the first free default
/// port. Passes the URL to `on_listening`.
pub fn serve_console(
    bootstrap: Bootstrap,
    registry: Option<Arc<External>>,
    port: Option<u16>,
    on_listening: &dyn Fn(&str),
) -> Result<(), String> {
    let opened = match port {
        Some(port) => super::open("127.0.0.1", port).map_err(|error| error.to_string())?,
        None => super::open_default()
            .ok_or("cannot start the console: ports 9644 to 9653 are in use; choose another with --port")?,
    };
    on_listening(&opened.url().unwrap_or_default());
    let environment = Arc::new(StandaloneEnvironment(Clock::start()));
    let console =
        Console::with_registry(ClusterTarget { bootstrap, node: None }, registry, Access::Read, environment);
    let site = Site { console: Some(Arc::new(console)), guards_all_routes: true, ..Site::default() };
    let (failed, end) = std::sync::mpsc::channel();
    // The receiver may be gone.
    let on_panic: OnPanic = Arc::new(move |_, text| drop(failed.send(text.to_owned())));
    let _worker =
        opened.serve(site, on_panic).map_err(|error| format!("cannot start the HTTP thread: {error}"))?;
    end.recv().map_or(Ok(()), Err)
}

/// The environment of a standalone console.
pub(super) struct StandaloneEnvironment(pub(super) Clock);

impl ConsoleHost for StandaloneEnvironment {
    fn now(&self) -> TimestampMs {
        self.0.now().wall
    }
}

/// Reads the file that `console.client.config` names. An unresolved placeholder is only a warning.
fn read_properties(path: &Path) -> Result<BTreeMap<String, String>, String> {
    let bytes = system::read_file(path).map_err(|error| invalid_client_config(path, &error))?;
    let text = decode_properties(&bytes)
        .map_err(|cause| invalid_client_config(path, &format!("{cause}; save it as UTF-8")))?;
    let properties = parse_properties(&text)
        .map_err(|(line, reason)| invalid_client_config(path, &format!("line {line}: {reason}")))?;
    let mut resolved = properties.clone();
    let variable = |name: &str| std::env::var(name).ok();
    let Err(error) = resolve_placeholders(&mut resolved, &variable, &mut system::read_file) else {
        return Ok(resolved);
    };
    // Version 0.5.0 used the values as written, so a node must still start with such a file.
    let cause = if properties.contains_key("config.providers") {
        error.to_string()
    } else {
        // The error would quote part of what may be a password.
        format!(
            "{} seems to have a placeholder; if so, declare its provider in config.providers",
            error.setting
        )
    };
    tracing::warn!("{}. All values are used as written", invalid_client_config(path, &cause));
    Ok(properties)
}

fn read_security(path: &Path) -> Result<Security, String> {
    Security::of_properties(&read_properties(path)?).map_err(|error| invalid_client_config(path, &error))
}

fn invalid_client_config(path: &Path, reason: &dyn std::fmt::Display) -> String {
    format!("console.client.config names {}: {reason}", path.display())
}

/// The registry that `console.schema.registry.url` names.
fn external_registry(config: &Config) -> Result<Option<Arc<External>>, String> {
    let Some(urls) = &config.console_schema_registry_url else { return Ok(None) };
    let properties = config.console_client_config.as_deref().map(read_properties).transpose()?;
    let external = External::new(urls.expose(), &properties.unwrap_or_default());
    Ok(Some(Arc::new(external.map_err(|error| format!("cannot use console.schema.registry.url: {error}"))?)))
}

/// The addresses at which a node reaches its own Kafka port. A wildcard listener may be reachable over only IPv4 or
/// only IPv6.
fn own_addresses(listening: &[SocketAddr]) -> Vec<Address> {
    let hosts = |address: &SocketAddr| match address.ip() {
        ip if ip.is_unspecified() => vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()],
        // The name comes first, because certificates more often contain it.
        ip if ip.is_loopback() => vec!["localhost".to_owned(), ip.to_string()],
        ip => vec![ip.to_string()],
    };
    let of_port = |address: &SocketAddr| {
        let port = address.port();
        hosts(address).into_iter().map(move |host| Address { host, port })
    };
    listening.iter().flat_map(of_port).collect()
}

/// The environment of a node's built-in console.
struct NodeEnvironment {
    node: i32,
    telemetry: Arc<Telemetry>,
    /// The produce latency histogram at the most recent polls.
    produced: Mutex<Vec<[u64; LATENCY_BOUNDS_US.len() + 1]>>,
}

/// The number of polls over which the produce latency is smoothed.
const POLLS: usize = 5;

impl NodeEnvironment {
    fn new(node: i32, telemetry: &Arc<Telemetry>) -> Self {
        Self { node, telemetry: Arc::clone(telemetry), produced: Mutex::default() }
    }
}

impl ConsoleHost for NodeEnvironment {
    fn now(&self) -> TimestampMs {
        self.telemetry.clock().now().wall
    }

    fn unavailable_reason(&self) -> Option<String> {
        if self.telemetry.health.phase() == Phase::Serving {
            return None;
        }
        let readiness = self.telemetry.health.readiness(self.telemetry.node());
        let reason = readiness.body.get("message").and_then(|message| message.as_str());
        Some(format!("This node is not serving clients: {}.", reason.unwrap_or("it is starting")))
    }

    fn metadata_version(&self) -> Option<u64> {
        self.telemetry.node().map(|node| node.metadata.image().applied_index().0)
    }

    fn events(&self) -> Option<Vec<Event>> {
        Some(logging::recent_events().of_node(self.node))
    }

    fn log(&self) -> Vec<Event> {
        logging::recent_events().log_of_node(self.node)
    }

    fn clients(&self) -> Option<Vec<ClientConnection>> {
        let connected = |connection: Arc<Connection>| {
            let ClientInfo { client_id, software, version } =
                connection.client_info().cloned().unwrap_or_default();
            ClientConnection {
                node: self.node,
                client_id,
                software: format!("{software} {version}").trim().to_owned(),
                host: connection.peer.ip().to_canonical().to_string(),
                user: connection.principal().to_string(),
                is_node: connection.access.node.is_some(),
            }
        };
        Some(self.telemetry.requests.open().into_iter().map(connected).collect())
    }

    fn remote_report(&self, topic: Option<&str>) -> Option<RemoteReport> {
        super::remote_report::describe(&self.telemetry, topic)
    }

    fn produce_p99_ms(&self) -> Option<f64> {
        let ApiStats { buckets: classes, .. } = self.telemetry.requests.of(Some(PRODUCE));
        let mut polls = self.produced.lock();
        let before = polls.first().copied().unwrap_or(classes);
        polls.push(classes);
        if polls.len() > POLLS {
            polls.remove(0);
        }
        let mut since = classes;
        since.iter_mut().zip(before).for_each(|(now, before)| *now = now.saturating_sub(before));
        percentile_99_ms(&since)
    }
}

/// The 99th percentile latency, interpolated linearly within its bucket.
#[expect(clippy::cast_precision_loss, reason = "a chart is only a few hundred pixels high")]
fn percentile_99_ms(classes: &[u64]) -> Option<f64> {
    let all: u64 = classes.iter().sum();
    let wanted = all as f64 * 0.99;
    let (mut below, mut lower_us) = (0.0, 0.0);
    for (index, count) in classes.iter().enumerate() {
        // The last bucket has no upper bound, so its lower bound is used.
        let upper_us = LATENCY_BOUNDS_US.get(index).map_or(lower_us, |bound| *bound as f64);
        let count = *count as f64;
        if count > 0.0 && wanted <= below + count {
            return Some((lower_us + (upper_us - lower_us) * (wanted - below) / count) / 1e3);
        }
        (below, lower_us) = (below + count, upper_us);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_lies_within_its_bucket() {
        let mut classes = [0; LATENCY_BOUNDS_US.len() + 1];
        assert_eq!(percentile_99_ms(&classes), None);
        classes[3] = 100;
        let latency = percentile_99_ms(&classes).unwrap() * 1e3;
        let bound = |place: usize| f64::from(u32::try_from(LATENCY_BOUNDS_US[place]).unwrap());
        assert!(bound(2) < latency && latency <= bound(3), "{latency}");
        classes[LATENCY_BOUNDS_US.len()] = 100;
        let latency = percentile_99_ms(&classes).unwrap() * 1e3;
        assert!((latency - bound(LATENCY_BOUNDS_US.len() - 1)).abs() < 1e-6, "{latency}");
    }
}
