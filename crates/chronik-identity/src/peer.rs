//! A node's id and addresses.

use std::fmt;

use chronik_metadata::MemberImage;
use chronik_types::NodeId;

/// A node as the other nodes reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its id. In a peer list this is its position, from 1, unless the list names another.
    pub id: NodeId,
    /// A name or an address; an IPv6 address without brackets.
    pub host: String,
    /// The port for clients and for replication.
    pub kafka_port: u16,
    /// The port for the metadata log.
    pub raft_port: u16,
}

impl Peer {
    /// The addresses that the metadata has for a member.
    pub fn of(member: &MemberImage) -> Self {
        Self {
            id: member.id,
            host: member.host.clone(),
            kafka_port: member.kafka_port,
            raft_port: member.raft_port,
        }
    }

    /// A node whose Kafka port is unknown or does not exist, as in Kafka's list of voters. It has its Raft port in both
    /// places.
    pub fn voter(id: NodeId, host: &str, raft_port: u16) -> Self {
        Self { id, host: host.to_owned(), kafka_port: raft_port, raft_port }
    }

    /// Whether its Kafka port is known; see [`Peer::voter`].
    pub fn has_kafka_port(&self) -> bool {
        self.kafka_port != self.raft_port
    }

    /// Whether both have the same host and Raft port.
    pub fn has_address_of(&self, other: &Self) -> bool {
        self.raft_port == other.raft_port && self.host.eq_ignore_ascii_case(&other.host)
    }

    /// The host and the Raft port, for messages.
    pub fn raft_address(&self) -> String {
        format!("{}:{}", self.host, self.raft_port)
    }

    /// Reads the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, address) = text.split_once('@')?;
        let (rest, raft_port) = address.rsplit_once(':')?;
        let (host, kafka_port) = rest.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Some(Self {
            id: NodeId(id.parse().ok()?),
            host: Some(host).filter(|host| !host.is_empty())?.to_owned(),
            kafka_port: kafka_port.parse().ok()?,
            raft_port: raft_port.parse().ok()?,
        })
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, host, kafka_port, raft_port } = self;
        if host.contains(':') {
            write!(f, "{id}@[{host}]:{kafka_port}:{raft_port}")
        } else {
            write!(f, "{id}@{host}:{kafka_port}:{raft_port}")
        }
    }
}

/// Writes nodes as a peer list with every id named.
pub fn format_peers(peers: &[Peer]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Reads what [`format_peers`] writes. Unlike a configured list, it may have two nodes at one address: the metadata
/// does while a node moves to the address of one that is offline.
pub fn parse_peers(text: &str) -> Option<Vec<Peer>> {
    text.split(',').map(Peer::parse).collect()
}

/// The node with this id.
pub(crate) fn find(peers: &[Peer], id: NodeId) -> Option<&Peer> {
    peers.iter().find(|peer| peer.id == id)
}

/// The value of a `key=value` line. Readers ignore keys that they do not know.
pub(crate) fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
}
