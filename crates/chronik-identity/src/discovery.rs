//! Decides who bootstraps a cluster whose controllers are known only by address (`controller.quorum.bootstrap.servers`).
//!
//! A controller with an empty directory asks every address who is there. It joins a cluster if it finds one. Otherwise,
//! unless the initial controllers are configured, the servers bootstrap a cluster together, and only if all of them
//! respond and have the same list. Each therefore derives the same voters, and a part of them never starts alone.

use chronik_types::NodeId;

use crate::bootstrap::UNRESPONSIVE_MS_MAX;
use crate::peer::{Peer, field};

/// The addressee of a probe that any node responds to, with its [`Introduction`].
pub const ANY_NODE: NodeId = NodeId(-1);

/// A node's response to a probe for [`ANY_NODE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Its id.
    pub id: NodeId,
    /// A random number by which a node recognizes its own response.
    pub token: u128,
    /// The servers with which it would bootstrap a cluster, in normal form; empty if it would not.
    pub servers: String,
}

impl Introduction {
    /// Writes `key=value` lines.
    pub fn encode(&self) -> String {
        format!("id={}\ntoken={}\nservers={}\n", self.id, self.token, self.servers)
    }

    /// Reads what [`Introduction::encode`] writes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        Some(Self {
            id: NodeId(field(text, "id")?.parse().ok().filter(|id| *id >= 0)?),
            token: field(text, "token")?.parse().ok()?,
            servers: field(text, "servers")?.to_owned(),
        })
    }
}

/// The result of asking one bootstrap server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// It cannot be asked, for the given reason.
    Absent(String),
    /// It has not been asked yet, or accepts connections and does not respond.
    Unresponsive,
    /// It belongs to this cluster.
    Member(String),
    /// It belongs to no cluster yet.
    Empty(Introduction),
}

/// The next step for a controller with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovered {
    /// This cluster exists: the node joins it, and never bootstraps another.
    Cluster(String),
    /// No cluster was found: the configured initial controllers may bootstrap one.
    Nothing,
    /// The servers are these voters, sorted by id. This node is one of them.
    Voters(Vec<Peer>),
    /// The node keeps asking, for the given reason.
    Wait(String),
}

/// What a controller with an empty directory knows about the bootstrap servers.
#[derive(Clone, Debug)]
pub struct Discovery {
    own: Introduction,
    /// The host, the port and the last response of each server.
    servers: Vec<(String, u16, ServerState)>,
}

impl Discovery {
    /// Starts the discovery. The initial controllers are configured if `own` names no servers.
    pub fn new(own: Introduction, servers: impl IntoIterator<Item = (String, u16)>) -> Self {
        let servers = servers.into_iter().map(|(host, port)| (host, port, ServerState::Unresponsive));
        Self { own, servers: servers.collect() }
    }

    /// Records the state of the server at this position in the list.
    pub fn record(&mut self, position: usize, state: ServerState) {
        // A member that goes offline has still shown that the cluster exists.
        if let Some((_, _, last)) = self.servers.get_mut(position)
            && !matches!(last, ServerState::Member(_))
        {
            *last = state;
        }
    }

    /// Decides, `elapsed_ms` after the discovery began.
    pub fn decide(&self, elapsed_ms: u64) -> Discovered {
        for (_, _, state) in &self.servers {
            if let ServerState::Member(cluster_id) = state {
                return Discovered::Cluster(cluster_id.clone());
            }
        }
        if !self.own.servers.is_empty() {
            return self.voters().map_or_else(Discovered::Wait, Discovered::Voters);
        }
        match self.servers.iter().find(|(_, _, state)| *state == ServerState::Unresponsive) {
            Some((host, port, _)) if elapsed_ms < UNRESPONSIVE_MS_MAX => {
                Discovered::Wait(format!("{host}:{port} does not respond"))
            }
            Some(_) | None => Discovered::Nothing,
        }
    }

    /// The voters, or why the servers cannot bootstrap a cluster yet.
    fn voters(&self) -> Result<Vec<Peer>, String> {
        let (mut voters, mut is_listed) = (Vec::<Peer>::new(), false);
        for (host, port, state) in &self.servers {
            let other = match state {
                ServerState::Empty(other) => other,
                ServerState::Absent(reason) => return Err(format!("cannot reach {host}:{port} ({reason})")),
                ServerState::Unresponsive | ServerState::Member(_) => {
                    return Err(format!("{host}:{port} does not respond"));
                }
            };
            if other.servers != self.own.servers {
                return Err(format!(
                    "node {} at {host}:{port} has other bootstrap servers or other initial controllers",
                    other.id
                ));
            }
            if let Some(first) = voters.iter().find(|voter| voter.id == other.id) {
                return Err(format!("both {} and {host}:{port} are node {}", first.raft_address(), other.id));
            }
            is_listed |= *other == self.own;
            voters.push(Peer::voter(other.id, host, *port));
        }
        if !is_listed {
            return Err("this node is not one of the bootstrap servers".to_owned());
        }
        voters.sort_by_key(|voter| voter.id);
        Ok(voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: i32, servers: &str) -> Introduction {
        Introduction { id: NodeId(id), token: id.unsigned_abs().into(), servers: servers.to_owned() }
    }

    fn decide(own: Introduction, states: &[ServerState], elapsed_ms: u64) -> Discovered {
        let mut discovery = Discovery::new(own, (1..).take(states.len()).map(|port| ("h".to_owned(), port)));
        for (position, state) in states.iter().enumerate() {
            discovery.record(position, state.clone());
        }
        discovery.decide(elapsed_ms)
    }

    fn empty(id: i32) -> ServerState {
        ServerState::Empty(node(id, "all"))
    }

    #[test]
    fn all_servers_derive_the_same_voters() {
        let voters = [(5, 2), (6, 3), (7, 1)].map(|(id, port)| Peer::voter(NodeId(id), "h", port)).to_vec();
        for id in [5, 6, 7] {
            let decision = decide(node(id, "all"), &[empty(7), empty(5), empty(6)], 0);
            assert_eq!(decision, Discovered::Voters(voters.clone()));
        }
    }

    #[test]
    fn servers_never_bootstrap_unless_all_agree() {
        let absent = ServerState::Absent("refused".to_owned());
        let twin = Introduction { token: 99, ..node(1, "all") };
        for (own, third, reason) in [
            (node(1, "all"), absent, "cannot reach h:3 (refused)"),
            (node(1, "all"), ServerState::Unresponsive, "h:3 does not respond"),
            (node(1, "all"), ServerState::Empty(node(3, "some")), "node 3 at h:3 has other"),
            (node(1, "all"), ServerState::Empty(node(3, "")), "node 3 at h:3 has other"),
            (node(1, "all"), empty(2), "both h:2 and h:3 are node 2"),
            (node(4, "all"), empty(3), "not one of the bootstrap servers"),
            (twin, empty(3), "not one of the bootstrap servers"),
        ] {
            let decision = decide(own, &[empty(1), empty(2), third], u64::MAX);
            assert!(matches!(&decision, Discovered::Wait(text) if text.contains(reason)), "{decision:?}");
        }
    }

    #[test]
    fn a_cluster_that_was_seen_once_is_joined() {
        for servers in ["all", ""] {
            let mut discovery = Discovery::new(node(1, servers), [("h".to_owned(), 1)]);
            discovery.record(0, ServerState::Member("c".to_owned()));
            discovery.record(0, ServerState::Absent("refused".to_owned()));
            assert_eq!(discovery.decide(0), Discovered::Cluster("c".to_owned()));
        }
    }

    #[test]
    fn configured_controllers_wait_only_for_unresponsive_servers() {
        let states = [ServerState::Absent(String::new()), ServerState::Unresponsive];
        assert_eq!(decide(node(1, ""), &states[..1], 0), Discovered::Nothing);
        assert!(matches!(decide(node(1, ""), &states, 0), Discovered::Wait(_)));
        assert_eq!(decide(node(1, ""), &states, UNRESPONSIVE_MS_MAX), Discovered::Nothing);
    }

    #[test]
    fn introductions_round_trip() {
        assert_eq!(Introduction::decode(node(3, "a:1,b:2").encode().as_bytes()), Some(node(3, "a:1,b:2")));
        assert_eq!(Introduction::decode(node(-1, "").encode().as_bytes()), None);
    }
}
