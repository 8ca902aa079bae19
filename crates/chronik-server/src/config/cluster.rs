//! Validates the cluster settings against each other, and determines the address at which other nodes reach this one.
//!
//! A new node takes its address from the peer list. After bootstrap the metadata is authoritative, and the node
//! persists its address next to the metadata log. A position in the list implies an id only during bootstrap: if node 2
//! is removed from `n1,n2,n3,n4` and the list becomes `n1,n3,n4`, node 3 must not adopt n4's host and ports.

use std::io;
use std::path::{Path, PathBuf};

use chronik_config::SettingDef;

use super::advertise::{Advertise, parse_host};
use super::external::ExternalListeners;
use super::load::{ConfigError, Origin, SettingSource};
use super::options::Config;
use super::peers::{Peer, Peers};

/// The file below the data directory that persists the cluster's members, in the format of `cluster.peers`. A corrupt
/// one counts as missing.
pub const MEMBERS_FILE: &str = "raft/members";

/// The file that holds the host name on Linux.
const HOST_NAME: &str = "/proc/sys/kernel/hostname";

/// The minimum number of other nodes to reserve files and connections for, so that a cluster can grow without restarts.
const PEERS_PLANNED: usize = 4;

/// The maximum length of `cluster.id`. Kafka's ids have 22 characters.
const CLUSTER_ID_BYTES_MAX: usize = 255;

impl Config {
    /// Whether Chronik's own settings make this node part of a cluster. For Kafka's, see [`Config::kraft`].
    pub fn is_clustered(&self) -> bool {
        self.cluster_enabled || self.cluster_join.is_some()
    }

    /// Rejects an incomplete or contradictory cluster configuration.
    pub(super) fn check_cluster(&self) -> Result<(), ConfigError> {
        let values = &self.values;
        let written = |name: &str| values.written(name);
        self.check_cluster_id("cluster.id", self.cluster_id.as_ref())?;
        self.check_cluster_id("restore", self.restore.as_ref())?;
        // Spells a setting's name in the form of the source (flag, variable or file) that set its counterpart.
        let partner =
            |of: &str, name: &str| SettingSource { origin: written(of).origin, name: name.to_owned() };
        if self.cluster_join.is_some() && values.is_set("cluster.enabled") && !self.cluster_enabled {
            return contradiction(format!(
                "{} is set, but {} is 'false'; remove one of them",
                written("cluster.join"),
                written("cluster.enabled"),
            ));
        }
        let Some(peers) = &self.cluster_peers else {
            if self.cluster_join.is_some() {
                return self.check_id("cluster.join", "an id that is unique in the cluster");
            }
            if self.cluster_enabled {
                return contradiction(format!(
                    "{} is 'true', but {} is not set; it should list all nodes of the cluster as \
                     host:kafka_port:raft_port, such as node1:9092:9093,node2:9092:9093,node3:9092:9093",
                    written("cluster.enabled"),
                    partner("cluster.enabled", "cluster.peers"),
                ));
            }
            if values.is_set("raft.port") && self.quorum_settings().next().is_none() {
                return contradiction(format!(
                    "{} is '{}', but a single node has no Raft port; remove it, or set {} to true and {} to \
                     the list of nodes",
                    written("raft.port"),
                    self.raft_port,
                    partner("raft.port", "cluster.enabled"),
                    partner("raft.port", "cluster.peers"),
                ));
            }
            return Ok(());
        };
        if !self.is_clustered() {
            return contradiction(format!(
                "{} is '{peers}', but {} is not true; set it to true for a cluster, or remove the list for a \
                 single node",
                written("cluster.peers"),
                partner("cluster.peers", "cluster.enabled"),
            ));
        }
        self.check_id("cluster.peers", &format!("this node's id in the list, one of {}", ids_of(peers)))
    }

    /// Like Kafka, accepts an id that is not a UUID. It must fit into a line of the nodes' files.
    fn check_cluster_id(&self, name: &str, id: Option<&String>) -> Result<(), ConfigError> {
        let is_valid = |id: &String| id.len() <= CLUSTER_ID_BYTES_MAX && !id.contains(char::is_control);
        match id {
            Some(id) if !is_valid(id) => Err(ConfigError::Value {
                written: self.values.written(name),
                value: id.escape_debug().to_string(),
                form: format!(
                    "one line of at most {CLUSTER_ID_BYTES_MAX} bytes, such as the output of kafka-storage random-uuid"
                ),
                detail: None,
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Requires an explicit id; nodes that all used the default would collide.
    fn check_id(&self, because_of: &str, wanted: &str) -> Result<(), ConfigError> {
        let values = &self.values;
        if values.written("node.id").origin != Origin::Default {
            return Ok(());
        }
        let text = SettingDef::find(because_of).and_then(|spec| values.text(spec)).unwrap_or_default();
        let shown = self.cluster_peers.as_ref().map_or_else(|| text.to_owned(), Peers::to_string);
        let because = values.written(because_of);
        contradiction(format!(
            "{} is not set, but {because} is '{shown}'; set it to {wanted}",
            SettingSource { origin: because.origin.clone(), name: "node.id".to_owned() },
        ))
    }

    /// Determines this node's address and fills in the unset settings. `read` reads the peers persisted in the data
    /// directory.
    pub(super) fn resolve_address(
        &mut self,
        mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), ConfigError> {
        if !self.is_clustered() {
            return self.resolve_kraft(read);
        }
        self.override_quorum_settings()?;
        if !self.values.is_set("data.dir") {
            self.append_id_to_data_dir();
        }
        self.read_persisted_members(&mut read);
        let machine = || {
            read(Path::new(HOST_NAME))
                .ok()
                .and_then(|name| String::from_utf8(name).ok())
                .or_else(crate::os::platform::host_name)
        };
        let own = self.find_own_address(machine)?;
        // Already validated: an explicit port is the same, or the listed port has its own listener.
        if !self.values.is_set("kafka.port") {
            self.kafka_port = own.kafka_port;
        }
        self.raft_port = own.raft_port;
        let advertise =
            self.advertise.get_or_insert_with(|| Advertise { host: own.host.clone(), port: None });
        advertise.port.get_or_insert(self.settings.kafka_port);
        self.own_address = Some(own);
        Ok(())
    }

    /// Nodes started from one working directory must not share their data. The directory is a sibling of a standalone
    /// node's, because inside that it would look like a partition.
    pub(super) fn append_id_to_data_dir(&mut self) {
        let mut name = std::mem::take(&mut self.data_dir).into_os_string();
        name.push(format!("-{}", self.node_id));
        self.data_dir = PathBuf::from(name);
    }

    pub(super) fn read_persisted_members(&mut self, mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>) {
        let contents = read(&self.data_dir.join(MEMBERS_FILE)).ok();
        let text = contents.as_deref().and_then(chronik_types::checked_text);
        self.persisted_members = text.and_then(|text| Peers::parse_members(text.trim()));
    }

    /// This node's entry in the peer list, unless its id is only implied and its address belongs to another member.
    fn listed_self(&self) -> Option<&Peer> {
        let listed = self.cluster_peers.as_ref()?.get(self.node_id)?;
        let others =
            self.persisted_members.iter().flat_map(Peers::as_slice).filter(|peer| peer.id != self.node_id);
        let has_listed_address =
            |other: &Peer| (&other.host, other.raft_port) == (&listed.host, listed.raft_port);
        let text =
            SettingDef::find("cluster.peers").and_then(|spec| self.values.text(spec)).unwrap_or_default();
        let is_named = || {
            let mut entries = text.split(',').filter_map(|entry| entry.trim().split_once('@'));
            entries.any(|(id, _)| id.parse() == Ok(self.node_id.get()))
        };
        (!others.into_iter().any(has_listed_address) || is_named()).then_some(listed)
    }

    fn find_own_address(&self, machine: impl FnOnce() -> Option<String>) -> Result<Peer, ConfigError> {
        if let Some(listed) = self.listed_self() {
            return self.check_ports(listed).map(|()| listed.clone());
        }
        let known = self.persisted_members.as_ref().and_then(|peers| peers.get(self.node_id));
        let set = |name: &str, port: u16| self.values.is_set(name).then_some(port);
        let kafka_port = set("kafka.port", self.kafka_port);
        let raft_port = set("raft.port", self.raft_port);
        if let Some(known) = known {
            let known = known.clone();
            return Ok(Peer {
                host: self.advertise.as_ref().map_or(known.host, |advertise| advertise.host.clone()),
                kafka_port: kafka_port.unwrap_or(known.kafka_port),
                raft_port: raft_port.unwrap_or(known.raft_port),
                ..known
            });
        }
        if self.cluster_join.is_none() {
            return self.reject_unlisted_node();
        }
        let host = match &self.advertise {
            Some(advertise) => Some(advertise.host.clone()),
            None => machine().and_then(|name| parse_host(name.trim())),
        };
        let Some(host) = host else {
            return contradiction(format!(
                "{} is set, but this machine has no host name that other nodes can reach; set \
                 CHRONIK_ADVERTISE to its address",
                self.values.written("cluster.join")
            ));
        };
        if self.kafka_port == 0 {
            return contradiction(format!(
                "{} is '0', but a joining node needs a fixed port; set a port number",
                self.values.written("kafka.port")
            ));
        }
        Ok(Peer { id: self.node_id, host, kafka_port: self.kafka_port, raft_port: self.raft_port })
    }

    fn reject_unlisted_node(&self) -> Result<Peer, ConfigError> {
        let Some(peers) = &self.cluster_peers else {
            return contradiction(format!(
                "{} does not list this node",
                self.values.written("cluster.peers")
            ));
        };
        contradiction(format!(
            "{} is '{}', but {} is '{peers}', which has the nodes {}; use one of these ids, add this node to \
             the list as {}@host:kafka_port:raft_port, or set CHRONIK_CLUSTER_JOIN to host:raft_port of a \
             node in the cluster to join",
            self.values.written("node.id"),
            self.node_id,
            self.values.written("cluster.peers"),
            ids_of(peers),
            self.node_id,
        ))
    }

    /// Rejects ports that contradict this node's entry in the peer list.
    fn check_ports(&self, own: &Peer) -> Result<(), ConfigError> {
        let written = |name: &str| self.values.written(name);
        for (name, own_port, listed_port) in
            [("kafka.port", self.kafka_port, own.kafka_port), ("raft.port", self.raft_port, own.raft_port)]
        {
            // Kafka's `listeners` may name a listener for the other nodes beside the one for clients.
            let is_served = name == "kafka.port"
                && self
                    .external_listeners
                    .iter()
                    .flat_map(ExternalListeners::as_slice)
                    .any(|listener| listener.port == listed_port);
            if self.values.is_set(name) && own_port != listed_port && !is_served {
                return contradiction(format!(
                    "{} is '{own_port}', but {} gives node {} port {listed_port}; make them equal, or remove {}",
                    written(name),
                    written("cluster.peers"),
                    self.node_id,
                    written(name),
                ));
            }
        }
        Ok(())
    }

    /// The number of other nodes to reserve resources for.
    pub fn peer_count(&self) -> usize {
        let count = |peers: &Option<Peers>| peers.as_ref().map_or(0, |peers| peers.as_slice().len());
        let others = count(&self.cluster_peers).max(count(&self.persisted_members)).saturating_sub(1);
        if self.own_address.is_some() { others.max(PEERS_PLANNED) } else { 0 }
    }

    /// The nodes known at startup, including this one.
    pub fn known_nodes(&self) -> Vec<Peer> {
        let Some(own) = &self.own_address else { return Vec::new() };
        let known = self.persisted_members.as_ref().or(self.cluster_peers.as_ref());
        let others = known.into_iter().flat_map(Peers::as_slice).filter(|peer| peer.id != own.id);
        let mut nodes: Vec<Peer> = others.chain([own]).cloned().collect();
        nodes.sort_by_key(|peer| peer.id);
        nodes
    }
}

fn contradiction<T>(text: String) -> Result<T, ConfigError> {
    Err(ConfigError::Contradiction(text))
}

fn ids_of(peers: &Peers) -> String {
    peers.as_slice().iter().map(|peer| peer.id.to_string()).collect::<Vec<_>>().join(", ")
}
