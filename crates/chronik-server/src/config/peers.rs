//! The value of `cluster.peers`: the initial nodes of a cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

pub use chronik_identity::Peer;
use chronik_identity::{format_peers, parse_peers};
use chronik_types::NodeId;
use thiserror::Error;

use super::advertise::parse_host;

/// The initial nodes of a cluster, sorted by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers(Vec<Peer>);

impl fmt::Display for Peers {
    /// The canonical form of the list, with explicit ids. It is a valid setting, and equal for equivalent lists.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_peers(&self.0))
    }
}

impl From<Vec<Peer>> for Peers {
    /// Does not check for duplicate ids.
    fn from(mut peers: Vec<Peer>) -> Self {
        peers.sort_by_key(|peer| peer.id);
        Self(peers)
    }
}

impl Peers {
    /// Parses the member list that a node has persisted. Two members may share an address.
    pub(crate) fn parse_members(text: &str) -> Option<Self> {
        parse_peers(text).map(Self::from)
    }

    /// Parses the address that a node reports for itself. A node without a Kafka port has its Raft port twice.
    pub(crate) fn parse_reported(text: &str) -> Option<Peer> {
        parse_peer(1, text).ok()
    }

    /// The nodes, sorted by id.
    pub fn as_slice(&self) -> &[Peer] {
        &self.0
    }

    /// The node of this id.
    pub fn get(&self, id: NodeId) -> Option<&Peer> {
        self.0.iter().find(|peer| peer.id == id)
    }
}

/// Why a string is not a valid peer list.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PeersError {
    /// An entry is empty.
    #[error("entry {position} is empty")]
    Empty {
        /// Counted from 1.
        position: usize,
    },
    /// An entry does not have three parts.
    #[error("'{entry}' is not of the form host:kafka_port:raft_port")]
    Form {
        /// The entry.
        entry: String,
    },
    /// A host is invalid.
    #[error("'{host}' in '{entry}' is not a host name or IP address")]
    Host {
        /// The invalid host.
        host: String,
        /// The entry.
        entry: String,
    },
    /// A port is invalid.
    #[error("'{port}' in '{entry}' is not a port from 1 to 65535")]
    Port {
        /// The invalid port.
        port: String,
        /// The entry.
        entry: String,
    },
    /// A node id is invalid.
    #[error("'{id}' in '{entry}' is not a node id from 0 to 2147483647")]
    Id {
        /// The invalid id.
        id: String,
        /// The entry.
        entry: String,
    },
    /// Two nodes have the same id.
    #[error("node id {id} is used by both '{first}' and '{second}'")]
    SameId {
        /// The id.
        id: NodeId,
        /// The earlier entry.
        first: String,
        /// The later entry.
        second: String,
    },
    /// A port of one host is used twice.
    #[error("port {port} of {host} is listed twice")]
    SamePort {
        /// The host.
        host: String,
        /// The port.
        port: u16,
    },
}

impl FromStr for Peers {
    type Err = PeersError;

    fn from_str(text: &str) -> Result<Self, PeersError> {
        let mut by_id: BTreeMap<NodeId, (Peer, &str)> = BTreeMap::new();
        for (position, entry) in (1..).zip(text.split(',').map(str::trim)) {
            let peer = parse_peer(position, entry)?;
            if let Some((_, first)) = by_id.get(&peer.id) {
                return Err(PeersError::SameId {
                    id: peer.id,
                    first: (*first).to_owned(),
                    second: entry.to_owned(),
                });
            }
            let taken = by_id
                .values()
                .filter(|(other, _)| other.host == peer.host)
                .flat_map(|(other, _)| [other.kafka_port, other.raft_port])
                .find(|port| [peer.kafka_port, peer.raft_port].contains(port))
                .or((peer.kafka_port == peer.raft_port).then_some(peer.kafka_port));
            if let Some(port) = taken {
                return Err(PeersError::SamePort { host: peer.host, port });
            }
            by_id.insert(peer.id, (peer, entry));
        }
        Ok(Self(by_id.into_values().map(|(peer, _)| peer).collect()))
    }
}

fn parse_peer(position: i64, entry: &str) -> Result<Peer, PeersError> {
    if entry.is_empty() {
        return Err(PeersError::Empty { position: usize::try_from(position).unwrap_or(usize::MAX) });
    }
    let (id, address) = match entry.split_once('@') {
        Some((id, address)) => (id.to_owned(), address),
        None => (position.to_string(), entry),
    };
    let id = id
        .parse::<i32>()
        .ok()
        .filter(|id| *id >= 0)
        .ok_or_else(|| PeersError::Id { id, entry: entry.to_owned() })?;
    let form = || PeersError::Form { entry: entry.to_owned() };
    let (rest, raft_port) = address.rsplit_once(':').ok_or_else(form)?;
    let (host, kafka_port) = rest.rsplit_once(':').ok_or_else(form)?;
    if host.contains(':') && !host.starts_with('[') {
        return Err(form());
    }
    let port = |text: &str| {
        text.parse()
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| PeersError::Port { port: text.to_owned(), entry: entry.to_owned() })
    };
    let (kafka_port, raft_port) = (port(kafka_port)?, port(raft_port)?);
    // Host names are case-insensitive, and nodes compare their lists.
    let host = parse_host(host)
        .ok_or_else(|| PeersError::Host { host: host.to_owned(), entry: entry.to_owned() })?
        .to_ascii_lowercase();
    Ok(Peer { id: NodeId(id), host, kafka_port, raft_port })
}

/// Whether a host is a loopback name or address.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: Result<&str, &str>) {
        match (text.parse::<Peers>(), expected) {
            (Ok(peers), Ok(expected)) => {
                let shown: Vec<String> = peers
                    .as_slice()
                    .iter()
                    .map(|peer| format!("{}={}:{}:{}", peer.id, peer.host, peer.kafka_port, peer.raft_port))
                    .collect();
                assert_eq!(shown.join(" "), expected, "{text}");
            }
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{text}: {error}"),
            (parsed, expected) => panic!("{text}: {parsed:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn ids_count_from_one_unless_explicit() {
        check(
            "localhost:9092:9192,localhost:9093:9193,localhost:9094:9194",
            Ok("1=localhost:9092:9192 2=localhost:9093:9193 3=localhost:9094:9194"),
        );
        check("node1:9092:9093, node2:9092:9093", Ok("1=node1:9092:9093 2=node2:9092:9093"));
        check("3@c:1:2,a:1:2,0@b:1:2", Ok("0=b:1:2 2=a:1:2 3=c:1:2"));
        check("2147483647@[::1]:1:2", Ok("2147483647=::1:1:2"));
    }

    #[test]
    fn equivalent_lists_have_the_same_canonical_form() {
        let one: Peers = "a:1:2,b:1:2,7@[::1]:3:4".parse().unwrap();
        let other: Peers = "7@[::1]:3:4, 2@B:1:2 ,1@a:1:2".parse().unwrap();
        assert_eq!(one.to_string(), "1@a:1:2,2@b:1:2,7@[::1]:3:4");
        assert_eq!(other, one);
        assert_eq!(one.to_string().parse::<Peers>(), Ok(one));
    }

    #[test]
    fn errors_name_the_invalid_part() {
        check("", Err("entry 1 is empty"));
        check("a:1:2,", Err("entry 2 is empty"));
        check("a:1", Err("'a:1' is not of the form"));
        check("a", Err("form"));
        check("a:1:2:3", Err("form"));
        check("::1:1:2", Err("form"));
        check(":1:2", Err("not a host name"));
        check("a b:1:2", Err("not a host name"));
        check("a:0:2", Err("'0' in 'a:0:2' is not a port"));
        check("a:1:65536", Err("not a port"));
        check("a:x:1", Err("not a port"));
        check("2147483648@a:1:2", Err("not a node id from 0 to 2147483647"));
        check("4294967297@a:1:2", Err("not a node id"));
        check("-1@a:1:2", Err("not a node id"));
        check("2@a:1:2,b:1:2", Err("node id 2 is used by both '2@a:1:2' and 'b:1:2'"));
        check("a:1:2,A:3:1", Err("port 1 of a is listed twice"));
        check("a:1:1", Err("port 1 of a is listed twice"));
        check("a:1:2,b:1:2", Ok("1=a:1:2 2=b:1:2"));
    }
}
