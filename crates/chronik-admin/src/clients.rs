//! Lists connected clients, as reported by the nodes' HTTP ports.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, Deadline};
use serde::{Deserialize, Serialize};

use crate::error::AdminError;
use crate::http_port::fetch_from_all;

/// A client's connection to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConnection {
    /// The node id.
    pub node: i32,
    /// `client.id`.
    pub client_id: String,
    /// The client library and version, such as `librdkafka 2.11.1`. Empty if the client does not report them.
    pub software: String,
    /// The client's IP address.
    pub host: String,
    /// The principal, from SASL or from the client certificate.
    pub user: String,
    /// Whether the client is an authenticated node of this cluster. Older nodes do not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_node: bool,
}

/// The connections that share a client id, library, host and user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSummary {
    /// `client.id`.
    pub client_id: String,
    /// The client library and version. Empty if the client does not report them.
    pub software: String,
    /// The client's IP address.
    pub host: String,
    /// The principal, from SASL or from the client certificate.
    pub user: String,
    /// Whether the client is an authenticated node of this cluster. Older nodes do not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_node: bool,
    /// The number of connections.
    pub connection_count: usize,
    /// The nodes that the client is connected to.
    pub nodes: Vec<i32>,
}

/// The clients of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    /// The clients, sorted by connection count in descending order.
    pub clients: Vec<ClientSummary>,
    /// What is left out: nodes that could not be queried, and clients that the user may not see.
    pub missing: Vec<String>,
    /// Whether a node could not be queried.
    #[serde(skip)]
    pub lacks_node: bool,
}

/// One node's list of its connections.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeClients {
    /// The connections.
    pub connections: Vec<ClientConnection>,
    /// What the list omits for this user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// Fetches the connected clients from all nodes.
pub fn clients(client: &Client, deadline: Deadline) -> Result<Clients, AdminError> {
    let (reported, mut missing) =
        fetch_from_all::<NodeClients>(client, "/api/v1/clients?own=1", "clients", deadline)?;
    let lacks_node = !missing.is_empty();
    missing.extend(reported.iter().flat_map(|node| &node.missing).cloned().collect::<BTreeSet<_>>());
    Ok(Clients {
        clients: summarize_clients(reported.into_iter().flat_map(|node| node.connections)),
        missing,
        lacks_node,
    })
}

/// Groups connections by client id, library, host and user.
pub fn summarize_clients(connections: impl Iterator<Item = ClientConnection>) -> Vec<ClientSummary> {
    let mut grouped: BTreeMap<_, (usize, BTreeSet<i32>)> = BTreeMap::new();
    for ClientConnection { node, client_id, software, host, user, is_node } in connections {
        let (count, nodes) = grouped.entry(([client_id, software, host, user], is_node)).or_default();
        *count += 1;
        nodes.insert(node);
    }
    let mut clients = Vec::with_capacity(grouped.len());
    for (([client_id, software, host, user], is_node), (connection_count, nodes)) in grouped {
        let nodes = nodes.into_iter().collect();
        clients.push(ClientSummary { client_id, software, host, user, is_node, connection_count, nodes });
    }
    clients.sort_by_key(|client| std::cmp::Reverse(client.connection_count));
    clients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_connections_are_grouped_into_one_client() {
        let connection = |node, client_id: &str| ClientConnection {
            node,
            client_id: client_id.to_owned(),
            software: "librdkafka 2.11.1".to_owned(),
            host: "10.0.0.3".to_owned(),
            user: "User:ANONYMOUS".to_owned(),
            is_node: false,
        };
        let connections = [connection(1, "a"), connection(3, "b"), connection(2, "b"), connection(3, "b")];
        let clients = summarize_clients(connections.into_iter());
        let reported: Vec<_> = clients
            .iter()
            .map(|client| (client.client_id.as_str(), client.connection_count, client.nodes.as_slice()))
            .collect();
        assert_eq!(reported, [("b", 3, &[2, 3][..]), ("a", 1, &[1][..])]);
    }
}
