//! Turns Kafka's quorum and listener settings into this node's roles, addresses and peers (ADR 40).
//!
//! | Node | Raft port | Known to the others as |
//! |---|---|---|
//! | controller | the controller listener | its entry among the voters, or its advertised controller listener |
//! | broker only | `raft.port`, or any free port | the host of its inter-broker listener |
//!
//! A combined node that is the only voter runs as a single node until another node joins it.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use chronik_client::FileReader;
use chronik_metadata::Roles;

use super::advertise::{Advertise, machine_name};
use super::contacts::Contact;
use super::directory::Directory;
use super::external::ExternalListeners;
use super::listeners::Listener;
use super::load::{ConfigError, Origin};
use super::options::Config;
use super::peers::{Peer, Peers, is_loopback};
use super::quorum::{BOOTSTRAP_SERVERS, Bootstrap, Quorum, ROLES, VOTERS};

const INTER_BROKER_NAME: &str = "inter.broker.listener.name";
const INTER_BROKER_PROTOCOL: &str = "security.inter.broker.protocol";
/// The default of `data.dir` outside a container.
const WORKING_DATA_DIR: &str = "./chronik-data";

/// A node whose cluster is defined by Kafka's quorum settings.
#[derive(Clone, Debug)]
pub struct Kraft {
    /// Its roles.
    pub roles: Roles,
    /// Whether it is the only voter and behaves as a single node until another node joins.
    pub starts_alone: bool,
    /// The controllers that it asks for admission; empty if it may bootstrap the cluster.
    pub contacts: Vec<Contact>,
    /// The bootstrap servers that it asks before it opens an empty directory; empty if it asks none.
    pub servers: Vec<Contact>,
    /// Whether the bootstrap servers become the first voters.
    pub are_servers_voters: bool,
    /// The address that the Raft port listens on.
    pub raft_bind: String,
    /// The port that it listens on; 0 for any.
    pub raft_port: u16,
    /// Whether any free port will do if that one is taken.
    pub is_raft_port_free_to_change: bool,
    /// The main listener, as it is advertised to other nodes.
    pub main: Listener,
    /// The inter-broker listener, as it is advertised.
    pub inter_broker: Listener,
}

/// The settings that follow from the quorum settings.
struct Plan {
    kraft: Kraft,
    own: Peer,
    voters: Option<Peers>,
}

impl Config {
    /// This node's roles.
    pub fn roles(&self) -> Roles {
        self.kraft.as_ref().map_or(Roles::Combined, |kraft| kraft.roles)
    }

    /// The nodes that this one asks for admission. A node that has any never bootstraps a cluster.
    pub fn contacts(&self) -> &[Contact] {
        match (&self.cluster_join, &self.kraft) {
            (Some(contacts), _) => &contacts.0,
            (None, Some(kraft)) => &kraft.contacts,
            (None, None) => &[],
        }
    }

    /// Whether this node behaves as a single node until another node joins.
    pub fn starts_alone(&self) -> bool {
        self.kraft.as_ref().is_some_and(|kraft| kraft.starts_alone)
    }

    /// Rejects Kafka's quorum settings beside `cluster.peers` or `cluster.join`, unless they come from a source that
    /// Chronik's own settings override.
    pub(super) fn override_quorum_settings(&mut self) -> Result<(), ConfigError> {
        let own =
            self.values.written(if self.cluster_peers.is_some() { "cluster.peers" } else { "cluster.join" });
        for name in self.quorum_settings().collect::<Vec<_>>() {
            let written = self.values.written(name);
            if matches!(written.origin, Origin::Environment | Origin::Flag) {
                return Err(ConfigError::Contradiction(format!(
                    "both {own} and {written} define this node's cluster; remove one of them"
                )));
            }
            self.values
                .warn(format!("{own} overrides {written}; this node is both a broker and a controller"));
        }
        self.check_client_listeners()
    }

    /// Applies Kafka's quorum settings, if there are any.
    pub(super) fn resolve_kraft(
        &mut self,
        mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), ConfigError> {
        let quorum = self.quorum();
        let is_alone = matches!(&quorum, Ok(Some(quorum)) if self.is_alone_in(quorum));
        if matches!(quorum, Ok(Some(_))) {
            self.choose_data_dir(is_alone, &mut read);
        }
        let mut directory = Directory::inspect(&self.data_dir);
        if self.kafka_volume.is_some() && !directory.has_log {
            // The import is about to fill it, and refuses a node that lacks a role.
            directory.is_single_node = matches!(&quorum, Ok(Some(quorum)) if quorum.roles == Roles::Combined);
        }
        let may_stay_single = directory.is_earlier_single_node() && self.check_client_listeners().is_ok();
        if may_stay_single && self.keep_earlier_node_id() {
            return Ok(());
        }
        let plan = match quorum {
            Ok(None) => return self.check_client_listeners(),
            Ok(Some(quorum)) => {
                self.read_persisted_members(&mut read);
                self.plan(quorum, directory)
            }
            Err(error) => Err(error),
        };
        let has_others = self.persisted_members.as_ref().is_some_and(|members| 1 < members.as_slice().len());
        match plan {
            Ok(plan) => self.follow(plan, directory),
            Err(error) if is_alone && !has_others => {
                let warning = self.run_without_raft_port(&error);
                self.values.warn(warning);
            }
            Err(error) if may_stay_single => {
                self.values.warn(format!(
                    "This node keeps running as a single node and replicates nothing, because an earlier release filled {} \
                     as one and Kafka's quorum settings cannot apply to it: {error}",
                    self.data_dir.display()
                ));
            }
            Err(error) => return Err(error),
        }
        if self.roles() == Roles::Controller { Ok(()) } else { self.check_client_listeners() }
    }

    /// Makes the only voter a plain single node, which no other node can join. Returns the warning to log.
    pub fn run_without_raft_port(&mut self, cause: &dyn std::fmt::Display) -> String {
        (self.kraft, self.own_address, self.cluster_peers) = (None, None, None);
        format!("This node runs as a single node that no other node can join: {cause}")
    }

    /// Gives nodes that start from one working directory a data directory each. A node keeps the one that it has used
    /// under an earlier release, or with another number of voters.
    fn choose_data_dir(&mut self, is_alone: bool, read: FileReader<'_>) {
        let plain = Path::new(WORKING_DATA_DIR);
        if self.values.is_set("data.dir") || self.data_dir != plain {
            return;
        }
        self.append_id_to_data_dir();
        let (directory, id) = (Directory::inspect(plain), self.node_id);
        let uses_plain = if Directory::is_created_by(&self.data_dir, id, read) {
            is_alone && directory.has_log
        } else {
            is_alone || directory.is_from_earlier_release || Directory::is_created_by(plain, id, read)
        };
        if uses_plain {
            plain.clone_into(&mut self.data_dir);
        }
    }

    /// Keeps the id under which an earlier release, which ignored Kafka's variables, has filled the directory. Returns
    /// whether that differs from the configured id.
    fn keep_earlier_node_id(&mut self) -> bool {
        let written = self.values.written("node.id");
        if matches!(written.origin, Origin::Default | Origin::File(_) | Origin::Environment | Origin::Flag) {
            return false;
        }
        let Some(owner) = Directory::other_owner(&self.data_dir, self.node_id) else { return false };
        self.values.warn(format!(
            "{written} is '{}', but an earlier release filled {} as single node {owner}. This node keeps that id, keeps \
             running as a single node and replicates nothing. To apply the id and the quorum settings, use an empty directory",
            self.node_id,
            self.data_dir.display()
        ));
        self.node_id = owner;
        self.values.set_effective("node.id", owner.to_string());
        true
    }

    fn check_client_listeners(&self) -> Result<(), ConfigError> {
        self.values.listeners().check_client_listeners()
    }

    /// Whether this is a combined node whose settings name no other controller.
    fn is_alone_in(&self, quorum: &Quorum) -> bool {
        let is_only_voter = match &quorum.bootstrap {
            Bootstrap::Voters(voters) => matches!(voters.as_slice(), [only] if only.id == self.node_id),
            Bootstrap::Standalone => true,
            Bootstrap::Servers => !quorum.servers.is_empty(),
            Bootstrap::Never => false,
        };
        is_only_voter && quorum.roles == Roles::Combined && quorum.servers.iter().all(|it| self.is_own(it))
    }

    /// Whether an address is this node's controller listener, as far as that is known without connecting.
    fn is_own(&self, server: &Contact) -> bool {
        let listeners = self.values.listeners();
        let is_named = |listener: Option<Listener>| {
            listener
                .is_some_and(|it| it.port == server.raft_port && it.host.eq_ignore_ascii_case(&server.host))
        };
        let is_local = |listener: Listener| {
            let is_this_machine = is_loopback(&server.host)
                || machine_name().is_some_and(|name| name.eq_ignore_ascii_case(&server.host));
            listener.port == server.raft_port && is_wildcard(&listener.host) && is_this_machine
        };
        is_named(listeners.advertised_controller())
            || is_named(listeners.controller())
            || listeners.controller().is_some_and(is_local)
    }

    fn plan(&self, quorum: Quorum, directory: Directory) -> Result<Plan, ConfigError> {
        let is_alone = self.is_alone_in(&quorum);
        let Quorum { roles, bootstrap, servers } = quorum;
        self.check_roles(roles, directory)?;
        let (main, inter_broker) = self.advertised_listeners(roles, is_alone)?;
        let listed = match &bootstrap {
            Bootstrap::Voters(voters) => voters.clone(),
            Bootstrap::Standalone | Bootstrap::Servers | Bootstrap::Never => Vec::new(),
        };
        let controllers: Vec<Contact> =
            servers.iter().cloned().chain(listed.iter().map(Contact::of)).collect();
        // A single node with one bootstrap server has found itself there at its first start.
        let is_own =
            |server: &&Contact| self.is_own(server) || servers.len() == 1 && directory.is_single_node;
        let is_only_server = servers.iter().all(|server| is_own(&server));
        let own_server = servers.iter().find(is_own);
        let (raft_bind, raft_port, mut own) = if roles == Roles::Broker {
            self.broker_raft_address(&inter_broker, &controllers)
        } else {
            self.controller_raft_address(&listed, own_server, &servers, is_alone)?
        };
        if roles != Roles::Controller {
            own.kafka_port = inter_broker.port;
        }

        let is_new = self.persisted_members.is_none() && !directory.is_single_node;
        let alone = || Some(vec![Peer::voter(own.id, &own.host, own.raft_port)]);
        let (voters, may_bootstrap) = match bootstrap {
            Bootstrap::Voters(_) => (Some(listed.clone()), listed.iter().any(|voter| voter.id == own.id)),
            Bootstrap::Standalone => (alone(), true),
            Bootstrap::Servers if is_only_server => (alone(), true),
            Bootstrap::Servers => (None, is_new),
            Bootstrap::Never => (None, false),
        };
        if voters.is_none() && roles != Roles::Broker {
            self.check_servers_are_members(&own, &servers)?;
        }
        let is_only_voter = may_bootstrap && voters.as_ref().is_some_and(|voters| voters.len() == 1);
        let names_others = !is_only_server && is_new;
        let kraft = Kraft {
            roles,
            starts_alone: roles == Roles::Combined
                && is_only_voter
                && self.persisted_members.is_none()
                && is_only_server,
            contacts: if may_bootstrap { Vec::new() } else { controllers },
            are_servers_voters: may_bootstrap && voters.is_none(),
            servers: if may_bootstrap && names_others { servers } else { Vec::new() },
            raft_bind,
            raft_port,
            is_raft_port_free_to_change: roles == Roles::Broker && !self.values.is_set("raft.port"),
            main,
            inter_broker,
        };
        self.check_node_security(&kraft, directory)?;
        Ok(Plan { kraft, own, voters: voters.map(Peers::from) })
    }

    /// Rejects a move of all controllers that only the bootstrap servers describe. They have no ids, so this node could
    /// only dial the former addresses, where the original of a copied cluster may run (ID-3).
    fn check_servers_are_members(&self, own: &Peer, servers: &[Contact]) -> Result<(), ConfigError> {
        let members = self.persisted_members.as_ref().map_or(&[][..], Peers::as_slice);
        let has_moved = members.iter().any(|member| member.id == own.id && !member.has_address_of(own));
        if has_moved
            && 1 < servers.len()
            && !members.iter().any(|member| servers.contains(&Contact::of(member)))
        {
            return Err(ConfigError::Contradiction(format!(
                "this node has moved, and {} has new addresses for all controllers; start all nodes once with these \
                 addresses in {VOTERS}",
                self.values.written(BOOTSTRAP_SERVERS)
            )));
        }
        Ok(())
    }

    /// Rejects a single role for the directory of a single node, which has both the only vote and all partitions.
    fn check_roles(&self, roles: Roles, directory: Directory) -> Result<(), ConfigError> {
        let is_impossible = match roles {
            Roles::Combined => false,
            Roles::Controller => directory.is_earlier_single_node(),
            Roles::Broker => directory.is_single_node,
        };
        if is_impossible {
            return Err(ConfigError::Contradiction(format!(
                "{} is '{roles}', but {} holds the metadata and partitions of a single node; use an empty directory, or \
                 both roles",
                self.values.written(ROLES),
                self.data_dir.display()
            )));
        }
        Ok(())
    }

    /// The main and the inter-broker listener, with the addresses that other nodes and their clients use.
    fn advertised_listeners(
        &self,
        roles: Roles,
        is_alone: bool,
    ) -> Result<(Listener, Listener), ConfigError> {
        let name =
            self.values.listener_definition(None).map_or_else(|| "PLAINTEXT".to_owned(), |main| main.name);
        let main = match &self.advertise {
            Some(Advertise { host, port }) => {
                Listener { name, host: host.clone(), port: port.unwrap_or(self.kafka_port) }
            }
            None => Listener { name, host: reachable(&self.bind.0), port: self.kafka_port },
        };
        let (setting, wanted) = match (&self.inter_broker_listener_name, &self.security_inter_broker_protocol)
        {
            (Some(name), _) => (INTER_BROKER_NAME, name.to_ascii_uppercase()),
            (None, Some(protocol)) => (INTER_BROKER_PROTOCOL, protocol.to_ascii_uppercase()),
            (None, None) => (INTER_BROKER_NAME, main.name.clone()),
        };
        if roles == Roles::Controller {
            // It has no such listener, but connects to the brokers' for their disk usage.
            return Ok((main.clone(), Listener { name: wanted, ..main }));
        }
        if self.kafka_port == 0 {
            return Err(ConfigError::Contradiction(format!(
                "{} has port 0, but a broker in a cluster needs a fixed port; set a port number",
                self.values.written("kafka.port")
            )));
        }
        let additional = || self.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        if let Some(listener) = additional().find(|listener| listener.name == wanted) {
            let bound = || (reachable(listener.bind.as_ref().unwrap_or(&self.bind.0)), listener.port);
            let (host, port) = listener.advertised.clone().unwrap_or_else(bound);
            return Ok((main, Listener { name: wanted, host, port }));
        }
        if wanted != main.name && !is_alone {
            let names: Vec<&str> =
                [main.name.as_str()].into_iter().chain(additional().map(|it| it.name.as_str())).collect();
            return Err(ConfigError::Contradiction(format!(
                "{} is '{wanted}', but this node has no such listener; use one of {}",
                self.values.written(setting),
                names.join(", ")
            )));
        }
        Ok((main.clone(), main))
    }

    /// The address and port that a controller listens on, and its address for the other nodes.
    fn controller_raft_address(
        &self,
        voters: &[Peer],
        own_server: Option<&Contact>,
        servers: &[Contact],
        is_alone: bool,
    ) -> Result<(String, u16, Peer), ConfigError> {
        let listeners = self.values.listeners();
        let listener = listeners.controller();
        let named = |host: &str, port| Peer::voter(self.node_id, &reachable(host).to_ascii_lowercase(), port);
        let known = self.persisted_members.as_ref().and_then(|members| members.get(self.node_id));
        let known = known.filter(|known| {
            listener.as_ref().is_none_or(|it| it.port == known.raft_port)
                || servers.contains(&Contact::of(known))
        });
        let own = (voters.iter().find(|voter| voter.id == self.node_id).cloned())
            .or_else(|| listeners.advertised_controller().map(|it| named(&it.host, it.port)))
            .or_else(|| own_server.map(|it| named(&it.host, it.raft_port)))
            .or_else(|| known.map(|known| named(&known.host, known.raft_port)))
            .or_else(|| listener.as_ref().map(|it| named(&it.host, it.port)));
        let Some(own) = own.filter(|own| own.raft_port != 0 && (listener.is_some() || !is_alone)) else {
            return Err(ConfigError::Contradiction(format!(
                "this node is a controller, but has no controller listener with a fixed port; add {}://:9093 to listeners",
                listeners.controller_name()
            )));
        };
        // Chronik's own settings override Kafka's.
        let is_bind_own = self.values.is_set("bind") && self.values.written("bind").name == "bind";
        let (bind, port) = match listener {
            Some(listener) if !is_bind_own => (listener.bind_address(), listener.port),
            Some(listener) => (self.bind.0.clone(), listener.port),
            None => (self.bind.0.clone(), own.raft_port),
        };
        Ok((bind, if self.values.is_set("raft.port") { self.raft_port } else { port }, own))
    }

    /// The address and port that a broker-only node listens on for the controllers, and its address for them.
    fn broker_raft_address(&self, inter_broker: &Listener, controllers: &[Contact]) -> (String, u16, Peer) {
        let mut additional = self.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        let (bind, listening_port) = match additional.find(|listener| listener.name == inter_broker.name) {
            Some(listener) => (listener.bind.as_ref().unwrap_or(&self.bind.0), listener.port),
            None => (&self.bind.0, self.kafka_port),
        };
        // A forwarded port does not lead to the Raft port, and a loopback address does not lead here from elsewhere.
        let are_controllers_local = controllers.iter().all(|controller| is_loopback(&controller.host));
        let is_direct = if is_loopback(&inter_broker.host) {
            are_controllers_local
        } else {
            listening_port == inter_broker.port
        };
        let host = if is_direct { inter_broker.host.clone() } else { reachable(bind) };
        // With another inter-broker port the node has moved, and may be a copy: it must not take the original's place.
        let known = self.persisted_members.as_ref().and_then(|members| members.get(self.node_id));
        let known = known.filter(|known| known.kafka_port == inter_broker.port);
        let port = if self.values.is_set("raft.port") {
            self.raft_port
        } else {
            known.map_or(0, |known| known.raft_port)
        };
        (bind.clone(), port, Peer::voter(self.node_id, &host.to_ascii_lowercase(), port))
    }

    fn follow(&mut self, Plan { kraft, own, voters }: Plan, directory: Directory) {
        if kraft.roles == Roles::Controller {
            if self.values.listener_definition(None).is_some() {
                self.values.warn(format!(
                    "{} is 'controller', so only the controller listener is opened",
                    self.values.written(ROLES)
                ));
            }
            self.external_listeners = None;
        } else if !kraft.starts_alone {
            // As on Kafka, a listener that is not advertised is advertised as it is bound.
            self.advertise = Some(Advertise { host: kraft.main.host.clone(), port: Some(kraft.main.port) });
            if let Some(listeners) = &mut self.external_listeners {
                listeners.advertise_all(|bind| reachable(bind.unwrap_or(&self.settings.bind.0)));
            }
        }
        if directory.is_earlier_single_node() && !kraft.starts_alone {
            self.values.warn(format!(
                "An earlier release filled {} as a single node. This node keeps that cluster, and nodes with empty \
                 directories join it. Nodes with directories of their own stay separate clusters and are never merged",
                self.data_dir.display()
            ));
        }
        if !self.values.is_set("replication.factor") {
            // Kafka's default.
            self.values.set_default("replication.factor", "1");
            self.replication_factor = 1;
        }
        self.raft_port = own.raft_port;
        (self.kraft, self.own_address, self.cluster_peers) = (Some(kraft), Some(own), voters);
    }

    /// Records the port that a broker-only node has bound.
    pub fn set_bound_raft_port(&mut self, port: u16) {
        if self.roles() == Roles::Broker
            && let Some(own) = &mut self.own_address
        {
            (own.raft_port, self.raft_port) = (port, port);
        }
    }

    /// Makes this node join the cluster of its bootstrap servers.
    pub fn join_bootstrap_servers(&mut self) {
        if let Some(kraft) = &mut self.kraft {
            kraft.contacts.clone_from(&kraft.servers);
            kraft.are_servers_voters = false;
        }
        // A list of this node alone would make the cluster seem to have admitted it already.
        self.cluster_peers.take_if(|peers| peers.as_slice().len() == 1);
    }

    /// Makes this node bootstrap a cluster with these voters, of which it is one.
    pub fn set_first_voters(&mut self, voters: Vec<Peer>) {
        let voters = Peers::from(voters);
        if let (Some(kraft), Some(own), Some(listed)) =
            (&mut self.kraft, &mut self.own_address, voters.get(self.settings.node_id))
        {
            let kafka_port =
                if kraft.roles == Roles::Controller { listed.kafka_port } else { own.kafka_port };
            *own = Peer { kafka_port, ..listed.clone() };
            kraft.starts_alone = kraft.roles == Roles::Combined && voters.as_slice().len() == 1;
        }
        self.cluster_peers = Some(voters);
    }
}

fn is_wildcard(host: &str) -> bool {
    host.is_empty() || host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified())
}

/// The host at which other machines reach a listener that is bound to `host`.
fn reachable(host: &str) -> String {
    if is_wildcard(host) { machine_name().unwrap_or_else(|| "localhost".to_owned()) } else { host.to_owned() }
}

#[cfg(test)]
mod tests;
