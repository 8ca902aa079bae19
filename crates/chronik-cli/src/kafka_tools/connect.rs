//! Connects to the cluster that a script's flags name, and waits for it as Kafka's clients do.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{
    Bootstrap, Client, DEFAULT_PORT, Deadline, Security, parse_addresses, parse_properties,
    resolve_placeholders,
};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{MetadataRequest, MetadataResponse};

use super::Call;
use super::error::{ToolError, fail};
use super::flags::Flags;
use crate::output::{Hints, note};
use crate::text_file;

/// The connection flags of the admin scripts.
pub(super) const FLAGS: &str = "bootstrap-server= command-config=";
/// The flag of the scripts that can also connect to the controllers.
pub(super) const CONTROLLER_FLAG: &str = "bootstrap-controller=";
const SERVERS: &str = "bootstrap.servers";
const CONTROLLERS: &str = "bootstrap.controllers";
/// Kafka's default for `default.api.timeout.ms`.
const TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between attempts.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Client properties.
pub(super) type Properties = BTreeMap<String, String>;

/// A connected client.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) client: Client,
    timeout: Duration,
}

impl Cluster {
    /// Connects with a script's flags.
    pub(super) fn connect(call: &Call, flags: &Flags) -> Result<Self, ToolError> {
        Self::with_properties(&properties(call, flags)?)
    }

    /// Connects with client properties. Init containers rely on the wait for a broker that is still starting.
    pub(super) fn with_properties(properties: &Properties) -> Result<Self, ToolError> {
        let timeout = match properties.get("default.api.timeout.ms").map(|text| text.trim().parse()) {
            Some(Ok(ms)) => Duration::from_millis(ms),
            Some(Err(_)) => return fail("default.api.timeout.ms must be a number of milliseconds"),
            None => TIMEOUT,
        };
        let (bootstrap, deadline) = (bootstrap(properties)?, Deadline::after(timeout));
        let mut has_warned = false;
        let is_for_controllers = properties.contains_key(CONTROLLERS);
        let connect = if is_for_controllers { Client::connect_to_controllers } else { Client::connect };
        loop {
            match connect(&bootstrap, deadline) {
                Ok(client) if is_for_controllers && client.nodes().is_empty() => {
                    return fail(format!(
                        "{} is not a controller listener; use --bootstrap-server",
                        client.entry()
                    ));
                }
                Ok(client) => return Ok(Self { client, timeout }),
                Err(error) if !error.is_silence() => return Err(error.into()),
                Err(error) if !deadline.pause(RETRY_BACKOFF) => {
                    return fail(format!("Timed out waiting for a node assignment: {error}"));
                }
                Err(_) if has_warned => {}
                Err(error) => {
                    note(&format!("WARN {error}; retrying for up to {} s", timeout.as_secs()));
                    has_warned = true;
                }
            }
        }
    }

    /// Returns the deadline for an operation that starts now.
    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout)
    }

    /// Returns the timeout to send in a request, which leaves time for the response.
    pub(super) fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.as_millis() / 2).unwrap_or(i32::MAX)
    }

    /// Returns the metadata of all topics, sorted by name and partition.
    pub(super) fn metadata(&self) -> Result<MetadataResponse, ToolError> {
        let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
        let mut response = self.client.metadata(&request, self.deadline())?;
        response.topics.sort_by(|left, right| left.name.cmp(&right.name));
        for topic in &mut response.topics {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
        }
        Ok(response)
    }
}

/// Returns a request for one topic's metadata.
pub(super) fn topic_request(topic: &str, allow_auto_topic_creation: bool) -> MetadataRequest {
    let topic = MetadataRequestTopic { name: Some(topic.to_owned()), ..MetadataRequestTopic::default() };
    MetadataRequest { topics: Some(vec![topic]), allow_auto_topic_creation, ..MetadataRequest::default() }
}

/// Makes the `chronik` commands in messages reach the script's cluster.
fn select_hints(flags: &Flags, servers: Option<&str>) -> Result<(), ToolError> {
    let mut hints = Hints::default();
    if let Some(servers) = servers {
        hints.add("-b", servers);
    }
    if let Some(path) = flags.one("command-config")? {
        hints.add_config(path);
    }
    for (name, value) in flags.pairs("command-property")? {
        hints.add_property(&name, &value);
    }
    hints.select();
    Ok(())
}

/// Returns the client properties from `--command-config`, `--command-property` and the bootstrap flags.
#[expect(clippy::disallowed_methods, reason = "config providers read files that the user names")]
pub(super) fn properties(call: &Call, flags: &Flags) -> Result<Properties, ToolError> {
    let mut properties = flags.one("command-config")?.map(read_properties).transpose()?.unwrap_or_default();
    properties.extend(flags.pairs("command-property")?);
    let variable = |name: &str| call.variables.get(name).cloned();
    resolve_placeholders(&mut properties, &variable, &mut |path| std::fs::read(path))
        .or_else(|error| fail(error.to_string()))?;
    let servers = match (flags.one("bootstrap-server")?, flags.one("zookeeper")?) {
        (Some(servers), _) => Some(servers.to_owned()),
        (None, Some(zookeeper)) => Some(local_broker(&call.variables, zookeeper).map_or_else(
            || fail("Chronik does not use ZooKeeper; replace --zookeeper with --bootstrap-server HOST:PORT"),
            Ok,
        )?),
        (None, None) => None,
    };
    select_hints(flags, servers.as_deref())?;
    let (name, other, addresses) = match (servers, flags.one("bootstrap-controller")?) {
        (Some(_), Some(_)) => {
            return fail("Only one of --bootstrap-server or --bootstrap-controller can be specified");
        }
        (Some(servers), None) => (SERVERS, CONTROLLERS, servers),
        (None, Some(controllers)) => (CONTROLLERS, SERVERS, controllers.to_owned()),
        (None, None) => return Ok(properties),
    };
    properties.remove(other);
    properties.insert(name.to_owned(), addresses);
    Ok(properties)
}

/// Reads a properties file.
pub(super) fn read_properties(path: &str) -> Result<Properties, ToolError> {
    let text =
        text_file::read(Path::new(path)).or_else(|error| fail(format!("cannot read {path}: {error}")))?;
    parse_properties(&text).or_else(|(line, message)| fail(format!("{path}, line {line}: {message}")))
}

/// Returns the addresses and the security settings of client properties.
pub(super) fn bootstrap(properties: &Properties) -> Result<Bootstrap, ToolError> {
    let (origin, servers) = match (properties.get(CONTROLLERS), properties.get(SERVERS)) {
        (Some(controllers), _) => ("--bootstrap-controller", controllers),
        (None, Some(servers)) => ("--bootstrap-server", servers),
        (None, None) => return fail("--bootstrap-server must be specified"),
    };
    // Java's client ignores a listener name in front of an address.
    let servers = servers.split(',').map(|server| server.split_once("://").map_or(server, |(_, rest)| rest));
    let addresses = parse_addresses(&servers.collect::<Vec<_>>().join(","), DEFAULT_PORT)
        .or_else(|error| fail(format!("invalid bootstrap server: {error}")))?;
    let security = Security::of_properties(properties).or_else(|error| fail(error.to_string()))?;
    Ok(Bootstrap { addresses, origin: origin.to_owned(), security: Arc::new(security) })
}

/// Returns the inter-broker address of this container's broker, if that broker was given this `zookeeper.connect`.
/// Testcontainers creates SCRAM users this way.
fn local_broker(variables: &BTreeMap<String, String>, zookeeper: &str) -> Option<String> {
    variables.get("KAFKA_ZOOKEEPER_CONNECT").filter(|own| *own == zookeeper)?;
    let name = variables.get("KAFKA_INTER_BROKER_LISTENER_NAME").map_or("PLAINTEXT", String::as_str);
    let listeners =
        variables.get("KAFKA_LISTENERS").or_else(|| variables.get("KAFKA_ADVERTISED_LISTENERS"))?;
    let mut listeners = listeners.split(',').filter_map(|listener| listener.trim().split_once("://"));
    let (host, port) = listeners.find(|(listener, _)| *listener == name)?.1.rsplit_once(':')?;
    Some(format!("{}:{port}", if ["", "0.0.0.0"].contains(&host) { "localhost" } else { host }))
}
