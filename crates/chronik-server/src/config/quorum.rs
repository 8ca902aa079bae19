//! Parses Kafka's quorum settings into what this node does to find or bootstrap its cluster (ADR 40).

use chronik_metadata::Roles;
use chronik_types::NodeId;

use super::contacts::Contact;
use super::load::ConfigError;
use super::options::Config;
use super::peers::Peer;

pub(super) const ROLES: &str = "process.roles";
pub(super) const VOTERS: &str = "controller.quorum.voters";
pub(super) const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
pub(super) const INITIAL_CONTROLLERS: &str = "initial.controllers";

/// How a node with an empty directory gets its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Bootstrap {
    /// These voters bootstrap it, sorted by id. Other nodes join them.
    Voters(Vec<Peer>),
    /// This node bootstraps it alone.
    Standalone,
    /// All bootstrap servers bootstrap it together.
    Servers,
    /// This node only joins.
    Never,
}

/// The parsed quorum settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Quorum {
    pub(super) roles: Roles,
    pub(super) bootstrap: Bootstrap,
    /// `controller.quorum.bootstrap.servers`, sorted; empty for a static quorum.
    pub(super) servers: Vec<Contact>,
}

impl Config {
    /// The quorum settings that have a value.
    pub(super) fn quorum_settings(&self) -> impl Iterator<Item = &'static str> {
        let settings = [
            (VOTERS, &self.controller_quorum_voters),
            (BOOTSTRAP_SERVERS, &self.controller_quorum_bootstrap_servers),
            (INITIAL_CONTROLLERS, &self.initial_controllers),
            (ROLES, &self.process_roles),
        ];
        settings.map(|(name, value)| value.is_some().then_some(name)).into_iter().flatten()
    }

    /// Parses the quorum settings. Returns `None` for a combined node that names no controller.
    pub(super) fn quorum(&self) -> Result<Option<Quorum>, ConfigError> {
        let written = |name: &str| self.values.written(name);
        let refuse = |text: String| Err(ConfigError::Contradiction(text));
        let roles = self.parsed(ROLES, self.process_roles.as_deref(), ROLES_FORM, parse_roles)?;
        let voters =
            self.parsed(VOTERS, self.controller_quorum_voters.as_deref(), VOTERS_FORM, parse_voters)?;
        let servers = self.controller_quorum_bootstrap_servers.as_deref();
        let servers = self.parsed(BOOTSTRAP_SERVERS, servers, SERVERS_FORM, parse_servers)?;
        let initial = self.initial_controllers.as_deref();
        let initial = self.parsed(INITIAL_CONTROLLERS, initial, INITIAL_FORM, parse_initial_controllers)?;
        let is_listed = |voters: &[Peer]| voters.iter().any(|voter| voter.id == self.node_id);

        // As in Kafka, a static list of voters takes precedence.
        if let Some(voters) = voters {
            let roles = roles.unwrap_or(if is_listed(&voters) { Roles::Combined } else { Roles::Broker });
            if is_listed(&voters) == (roles == Roles::Broker) {
                let (has, remedy) = if roles == Roles::Broker {
                    ("has", "give this node another id, or add the role controller")
                } else {
                    ("does not have", "add this node to the list, or remove the role controller")
                };
                let (id, list) = (self.node_id, written(VOTERS));
                return refuse(format!(
                    "{} is '{roles}', but {list} {has} node {id}; {remedy}",
                    written(ROLES)
                ));
            }
            return Ok(Some(Quorum { roles, bootstrap: Bootstrap::Voters(voters), servers: Vec::new() }));
        }
        let roles = roles.unwrap_or_default();
        let servers = servers.unwrap_or_default();
        let bootstrap = match initial {
            Some(Bootstrap::Voters(voters)) if roles != Roles::Broker || !is_listed(&voters) => {
                return Ok(Some(Quorum { roles, bootstrap: Bootstrap::Voters(voters), servers }));
            }
            Some(Bootstrap::Voters(_) | Bootstrap::Standalone) if roles == Roles::Broker => {
                return refuse(format!(
                    "{} makes this node a voter, but {} is 'broker'; remove the former, or add the role controller",
                    written(INITIAL_CONTROLLERS),
                    written(ROLES),
                ));
            }
            Some(bootstrap) => bootstrap,
            None if roles == Roles::Broker => Bootstrap::Never,
            None if roles == Roles::Combined && servers.is_empty() => return Ok(None),
            None => Bootstrap::Servers,
        };
        if servers.is_empty() && bootstrap != Bootstrap::Standalone {
            let (name, value) = if roles == Roles::Combined {
                (INITIAL_CONTROLLERS, "none".to_owned())
            } else {
                (ROLES, roles.to_string())
            };
            return refuse(format!(
                "{} is '{value}', but no controller is named; set {VOTERS} or {BOOTSTRAP_SERVERS}",
                written(name)
            ));
        }
        Ok(Some(Quorum { roles, bootstrap, servers }))
    }

    fn parsed<T>(
        &self,
        name: &str,
        text: Option<&str>,
        form: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let parsed = text.map(parse).transpose();
        parsed.map_err(|detail| ConfigError::Value {
            written: self.values.written(name),
            value: text.unwrap_or_default().to_owned(),
            form: form.to_owned(),
            detail: Some(detail),
        })
    }
}

const ROLES_FORM: &str = "broker, controller or broker,controller";
const VOTERS_FORM: &str = "a list such as 1@node1:9093,2@node2:9093,3@node3:9093";
const SERVERS_FORM: &str = "a list such as node1:9093,node2:9093,node3:9093";
const INITIAL_FORM: &str = "standalone, none or a list such as 1@node1:9093,2@node2:9093,3@node3:9093";

/// The items of a list. Like Kafka, it ignores empty ones.
fn items(text: &str) -> Result<Vec<&str>, String> {
    let items: Vec<&str> = text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
    if items.is_empty() { Err("the list is empty".to_owned()) } else { Ok(items) }
}

fn parse_roles(text: &str) -> Result<Roles, String> {
    let (mut is_broker, mut is_controller) = (false, false);
    for role in items(text)? {
        match role.to_ascii_lowercase().as_str() {
            "broker" => is_broker = true,
            "controller" => is_controller = true,
            _ => return Err(format!("'{role}' is not a role")),
        }
    }
    Ok(match (is_broker, is_controller) {
        (true, true) => Roles::Combined,
        (true, false) => Roles::Broker,
        (false, _) => Roles::Controller,
    })
}

/// Parses `host:port`. Like Kafka, it accepts a listener name in front.
fn parse_address(text: &str) -> Result<Contact, String> {
    let address = text.split_once("://").map_or(text, |(_, address)| address);
    // Java connects to this machine for the wildcard address.
    let local = address.strip_prefix("0.0.0.0:").map(|port| format!("localhost:{port}"));
    let Contact { host, raft_port } = local.as_deref().unwrap_or(address).parse()?;
    // Nodes compare their lists.
    Ok(Contact { host: host.to_ascii_lowercase(), raft_port })
}

fn parse_servers(text: &str) -> Result<Vec<Contact>, String> {
    let mut servers = items(text)?.into_iter().map(parse_address).collect::<Result<Vec<_>, _>>()?;
    servers.sort();
    servers.dedup();
    Ok(servers)
}

fn parse_voters(text: &str) -> Result<Vec<Peer>, String> {
    voters_of(items(text)?)
}

fn voters_of(entries: Vec<&str>) -> Result<Vec<Peer>, String> {
    let mut voters: Vec<Peer> = Vec::new();
    for entry in entries {
        let (id, address) = entry.split_once('@').ok_or_else(|| format!("'{entry}' has no node id"))?;
        let id =
            id.trim().parse().ok().filter(|id| *id >= 0).ok_or_else(|| format!("'{id}' is not a node id"))?;
        let Contact { host, raft_port } = parse_address(address)?;
        let voter = Peer::voter(NodeId(id), &host, raft_port);
        if let Some(first) = voters.iter().find(|first| first.id == voter.id || first.has_address_of(&voter))
        {
            return Err(format!("'{entry}' has the id or the address of node {}", first.id));
        }
        voters.push(voter);
    }
    voters.sort_by_key(|voter| voter.id);
    Ok(voters)
}

fn parse_initial_controllers(text: &str) -> Result<Bootstrap, String> {
    /// Removes Kafka's directory id. Nodes generate their own disk ids.
    fn without_directory_id(entry: &str) -> &str {
        let is_address =
            |address: &str| address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let split = entry.rsplit_once(':').filter(|(address, _)| is_address(address));
        split.map_or(entry, |(address, _)| address)
    }
    match text.to_ascii_lowercase().as_str() {
        "standalone" => Ok(Bootstrap::Standalone),
        "none" => Ok(Bootstrap::Never),
        _ => voters_of(items(text)?.into_iter().map(without_directory_id).collect()).map(Bootstrap::Voters),
    }
}
