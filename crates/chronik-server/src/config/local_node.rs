//! Finds the listeners at which a program reaches the node in its own container.
//!
//! Only the listener settings are read, because the program's user may be unable to read the node's secrets.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use chronik_cli::{Invocation, LocalListener, LocalNode};
use chronik_client::{Address, FileReader};
use chronik_types::NodeId;

use super::docs::{Arguments, parse_arguments};
use super::security::Protocol;
use super::sources::{Environment, Flags, InitialTopic, Scope, read_values};
use super::{Advertise, Config, ConfigError, Directory, ExternalListeners, Host, Peers, Values, is_loopback};

const SCOPE: Scope = Scope::Only(&[
    "advertise",
    "advertised.listeners",
    "bind",
    "broker.id",
    "cluster.peers",
    "controller.listener.names",
    "external.listeners",
    "inter.broker.listener.name",
    "kafka.port",
    "listener.security.protocol.map",
    "listeners",
    "node.id",
]);

/// The node of this container. `None` outside the image, or if the settings cannot be read or name no address.
pub fn local_node(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    read: FileReader<'_>,
) -> Option<LocalNode> {
    let own = Some(Environment::new(environment)).filter(Environment::is_in_image)?;
    let (flags, environment) = node_process(1, read).unwrap_or_default();
    let values = read_values(&flags, &environment.unwrap_or(own), read, SCOPE).ok()?;
    let has_address =
        ["advertise", "bind", "cluster.peers", "kafka.port"].iter().any(|name| values.is_set(name));
    describe(&values).ok().filter(|_| has_address)
}

/// The flags of a process if it is a node, and its variables if they are readable. A start script may have set both.
pub(super) fn node_process(pid: u32, read: FileReader<'_>) -> Option<(Flags, Option<Environment>)> {
    let command = read(Path::new(&format!("/proc/{pid}/cmdline"))).ok()?;
    let words = command.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let words: Vec<OsString> = words.map(|word| OsStr::from_bytes(word).to_owned()).collect();
    Path::new(words.first()?).file_name().filter(|name| *name == "chronik-server" || *name == "chronik")?;
    let Invocation::Node(arguments) = Invocation::from_arguments(words) else { return None };
    let Ok(Arguments::Flags(flags)) = parse_arguments(arguments) else { return None };
    let environment = read(Path::new(&format!("/proc/{pid}/environ"))).ok().map(|bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let pairs = text.split('\0').filter_map(|variable| variable.split_once('='));
        Environment::new(pairs.map(|(name, value)| (name.into(), value.into())))
    });
    Some((flags, environment))
}

fn describe(values: &Values) -> Result<LocalNode, ConfigError> {
    let id: NodeId = values.parse("node.id")?;
    let bind: Host = values.parse("bind")?;
    let peers: Option<Peers> = values.parse("cluster.peers")?;
    let port = match peers.as_ref().and_then(|peers| peers.get(id)) {
        Some(own) if !values.is_set("kafka.port") => own.kafka_port,
        Some(_) | None => values.parse::<u16>("kafka.port")?,
    };
    let advertised: Option<Advertise> = values.parse("advertise")?;
    let mut all = vec![(None, &bind.0, port, advertised.map(|it| (it.host, it.port.unwrap_or(port))))];
    let external: Option<ExternalListeners> = values.parse("external.listeners")?;
    for it in external.iter().flat_map(ExternalListeners::as_slice) {
        all.push((
            Some(it.name.as_str()),
            it.bind.as_ref().unwrap_or(&bind.0),
            it.port,
            it.advertised.clone(),
        ));
    }
    // The inter-broker listener leads to the other nodes from here. One that advertises localhost does not.
    let inter_broker: Option<String> = values.parse("inter.broker.listener.name")?;
    let inter_broker = inter_broker.map(|name| name.to_ascii_uppercase());
    all.sort_by_key(|(name, _, _, advertised)| {
        let is_inter_broker =
            values.listener_definition(*name).is_some_and(|it| Some(it.name) == inter_broker);
        (!is_inter_broker, advertised.as_ref().is_some_and(|(host, _)| is_loopback(host)))
    });
    let listeners = all.into_iter().map(|(name, bind, port, advertised)| {
        let protocol = values.listener_definition(name).map_or(Protocol::Plaintext, |it| it.protocol);
        let host = if ["::", "0.0.0.0"].contains(&bind.as_str()) { "localhost" } else { bind.as_str() };
        let mut addresses = vec![Address { host: host.to_owned(), port }];
        // The certificate may name only the advertised host.
        let named = advertised.filter(|it| protocol.is_encrypted() && it.1 == port);
        addresses.extend(named.map(|(host, port)| Address { host, port }));
        LocalListener { addresses, protocol: protocol.to_string() }
    });
    Ok(LocalNode { id: values.is_set("node.id").then_some(id.0), listeners: listeners.collect() })
}

impl Config {
    /// The topics of `KAFKA_CREATE_TOPICS`, and the addresses of a listener that needs no credentials.
    pub(crate) fn initial_topics(&self) -> Option<(Vec<InitialTopic>, Vec<Address>)> {
        let topics = &self.values.image.topics;
        if topics.is_empty() || self.security_mode() != super::SecurityMode::Off {
            return None;
        }
        let listener =
            describe(&self.values).ok()?.listeners.into_iter().find(|it| it.protocol == "PLAINTEXT")?;
        Some((topics.clone(), listener.addresses))
    }

    /// Refuses `KAFKA_CREATE_TOPICS` on a new node that cannot create the topics.
    pub(super) fn check_initial_topics(&mut self) -> Result<(), ConfigError> {
        if self.values.image.topics.is_empty() || self.initial_topics().is_some() {
            return Ok(());
        }
        let text = "KAFKA_CREATE_TOPICS needs a listener without TLS and authentication; remove it, and create the \
                    topics with 'chronik topic create'";
        if !Directory::inspect(&self.data_dir).has_log {
            return Err(ConfigError::Contradiction(text.to_owned()));
        }
        self.values.warn(text.to_owned());
        Ok(())
    }
}
