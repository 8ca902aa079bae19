//! The value of `cluster.join`: the nodes to which a new node sends its join request.

use std::fmt;
use std::str::FromStr;

use super::advertise::Advertise;
use super::peers::Peer;

/// The host and Raft port of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    /// A name or an address; an IPv6 address without brackets.
    pub host: String,
    /// The port.
    pub raft_port: u16,
}

impl Contact {
    /// The contact address of a peer.
    pub fn of(peer: &Peer) -> Self {
        Self { host: peer.host.clone(), raft_port: peer.raft_port }
    }
}

impl fmt::Display for Contact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Advertise { host: self.host.clone(), port: Some(self.raft_port) }.fmt(f)
    }
}

impl FromStr for Contact {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Advertise { host, port } =
            text.parse().map_err(|error: super::AdvertiseError| error.to_string())?;
        match port {
            Some(raft_port) => Ok(Self { host, raft_port }),
            None => Err(format!("'{text}' has no port")),
        }
    }
}

/// A list of contacts, of which at least one must respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contacts(pub Vec<Contact>);

impl FromStr for Contacts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.split(',').map(|part| part.trim().parse()).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_contact_needs_a_host_and_a_port() {
        let shown = |text: &str| {
            let contacts = text.parse::<Contacts>();
            contacts.map(|Contacts(all)| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(shown("node1:9093, [::1]:9193").as_deref(), Ok("node1:9093 [::1]:9193"));
        for (text, part) in [("node1", "has no port"), ("node1:9093,", "host name"), ("a:b", "not a port")] {
            assert!(shown(text).unwrap_err().contains(part), "{text}");
        }
    }
}
