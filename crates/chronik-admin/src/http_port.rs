//! Queries the nodes' HTTP ports for data that the Kafka protocol does not carry: events, limits and clocks.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;

use chronik_client::{Address, Client, ClientError, Deadline, HttpAnswer, Node, http_get, survey};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_types::ErrorCode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;

use crate::error::{AdminError, reason, to_error};

/// The broker config that holds the bound HTTP port, even if the node picked the port itself.
const HTTP_PORT: &str = "http.port";
/// Kafka's config resource type for a broker.
const BROKER_RESOURCE: i8 = 4;

/// The reason a node's HTTP port could not be queried.
#[derive(Debug, Error)]
pub(crate) enum PortError {
    /// The `DescribeConfigs` request failed.
    #[error(transparent)]
    Lookup(ClientError),
    #[error("node {node} did not report its HTTP port: {reason}")]
    LookupRejected { node: i32, reason: String },
    #[error(
        "looking up the HTTP port of node {0} requires DESCRIBE_CONFIGS on the cluster; ask for that permission, or \
         use the --profile or --command-config of a user who has it"
    )]
    LookupDenied(i32),
    /// The node is an Apache Kafka broker, or its HTTP port is disabled.
    #[error("node {0} has no HTTP port")]
    NoPort(i32),
    #[error("the HTTP port of node {node} is closed, or accepts only local connections: {error}")]
    Unreachable { node: i32, error: ClientError },
    #[error("the HTTP port of node {node} accepts connections, but {error}; check the node's load")]
    Slow { node: i32, error: ClientError },
    /// Nodes behind translated ports may advertise one host, and all have the same HTTP port inside.
    #[error(
        "the HTTP port of node {node} is unknown from here, because node {other} also has the address {address}; run \
         the command in the nodes' network, as with 'docker exec'"
    )]
    Ambiguous { node: i32, other: i32, address: Address },
    #[error("cannot start a thread for the HTTP request")]
    NoThread,
}

impl PortError {
    fn of_request(node: i32, error: ClientError) -> Self {
        if matches!(error, ClientError::Timeout { .. }) {
            Self::Slow { node, error }
        } else {
            Self::Unreachable { node, error }
        }
    }
}

/// Looks up a config of each node. The value is `None` if the node does not know the config.
pub(crate) fn broker_config(
    client: &Client,
    name: &str,
    deadline: Deadline,
) -> BTreeMap<i32, Result<Option<String>, PortError>> {
    let request = |id: i32| DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: BROKER_RESOURCE,
            resource_name: id.to_string(),
            configuration_keys: Some(vec![name.to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let requests = client.nodes().into_iter().map(|node| (node.id, request(node.id))).collect();
    let values = client.each(requests, deadline).into_iter().map(|(id, response)| {
        let value = response.map_err(PortError::Lookup).and_then(|response| {
            if let Some(failed) = response.results.iter().find(|result| to_error(result.error_code).is_some())
            {
                if to_error(failed.error_code).is_some_and(ErrorCode::is_denial) {
                    return Err(PortError::LookupDenied(id));
                }
                let reason = reason(failed.error_code, failed.error_message.as_deref());
                return Err(PortError::LookupRejected { node: id, reason });
            }
            let configs = response.results.into_iter().flat_map(|result| result.configs);
            Ok(configs.filter(|config| config.name == name).find_map(|config| config.value))
        });
        (id, value)
    });
    values.collect()
}

/// Looks up each node's HTTP address. Apache Kafka does not know the config, which yields [`PortError::NoPort`].
pub(crate) fn http_addresses(
    client: &Client,
    deadline: Deadline,
) -> BTreeMap<i32, Result<Address, PortError>> {
    let nodes: BTreeMap<i32, Node> = client.nodes().into_iter().map(|node| (node.id, node)).collect();
    let mut owners = BTreeMap::new();
    let addresses = broker_config(client, HTTP_PORT, deadline).into_iter().map(|(id, port)| {
        let address = port.and_then(|port| {
            let port = port.and_then(|port| port.parse().ok()).ok_or(PortError::NoPort(id))?;
            let host = nodes.get(&id).map_or_default(|node| node.address.host.clone());
            let address = Address { host, port };
            match *owners.entry(address.clone()).or_insert(id) {
                other if other == id => Ok(on_open_loopback(address, deadline)),
                other => Err(PortError::Ambiguous { node: id, other, address }),
            }
        });
        (id, address)
    });
    addresses.collect()
}

/// A single node advertises the address that the client connected to. That is `::1` if `localhost` resolves to it first,
/// but the default HTTP port listens only on 127.0.0.1. The name comes first, because certificates more often have it.
fn on_open_loopback(address: Address, deadline: Deadline) -> Address {
    if address.host != "::1" {
        return address;
    }
    let is_open =
        |it: &Address| survey(it, deadline).is_ok_and(|all| all.iter().any(|(_, is_open)| *is_open));
    let port = address.port;
    let candidates = ["::1", "localhost", "127.0.0.1"].map(|host| Address { host: host.to_owned(), port });
    candidates.into_iter().find(is_open).unwrap_or(address)
}

/// Sends `GET path` in parallel to the HTTP port of every node but `own`.
pub(crate) fn get_from_others(
    client: &Client,
    own: Option<i32>,
    path: &str,
    deadline: Deadline,
) -> BTreeMap<i32, Result<HttpAnswer, PortError>> {
    let (sender, responses) = mpsc::channel();
    let mut results = BTreeMap::new();
    for (node, address) in http_addresses(client, deadline).into_iter().filter(|(node, _)| Some(*node) != own)
    {
        let address = match address {
            Ok(address) => address,
            Err(error) => {
                results.insert(node, Err(error));
                continue;
            }
        };
        let (sender, path, client) = (sender.clone(), path.to_owned(), client.clone());
        let get = move || {
            let response = http_get(&address, &path, client.security(), deadline)
                .map_err(|error| PortError::of_request(node, error));
            // The receiver may be gone.
            drop(sender.send((node, response)));
        };
        if thread::Builder::new().name("http-get".to_owned()).spawn(get).is_err() {
            results.insert(node, Err(PortError::NoThread));
        }
    }
    drop(sender);
    results.extend(responses);
    results
}

/// Fetches a JSON document from every node. Returns the documents, and a message for each node that provided none.
///
/// `subject` is a plural noun for those messages, such as `events`. Fails if no node has an HTTP port.
pub(crate) fn fetch_from_all<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    subject: &str,
    deadline: Deadline,
) -> Result<(Vec<T>, Vec<String>), AdminError> {
    fetch_from_others(client, None, path, subject, deadline)
}

/// Like [`fetch_from_all`], without the node `own`.
pub(crate) fn fetch_from_others<T: DeserializeOwned>(
    client: &Client,
    own: Option<i32>,
    path: &str,
    subject: &str,
    deadline: Deadline,
) -> Result<(Vec<T>, Vec<String>), AdminError> {
    let responses = get_from_others(client, own, path, deadline);
    if responses.values().all(|response| matches!(response, Err(PortError::NoPort(_)))) {
        let message =
            format!("listing {subject} requires Chronik's HTTP port, and no node of this cluster has one");
        return Err(AdminError::Invalid(message));
    }
    let (mut documents, mut missing) = (Vec::new(), Vec::new());
    for (node, response) in responses {
        match response.map_err(|error| error.to_string()).and_then(|it| parse(node, subject, &it)) {
            Ok(document) => documents.push(document),
            Err(reason) => missing.push(reason),
        }
    }
    Ok((documents, missing))
}

/// Parses a report. `node` is its id or its address.
pub(crate) fn parse<T: DeserializeOwned>(
    node: impl std::fmt::Display,
    subject: &str,
    response: &HttpAnswer,
) -> Result<T, String> {
    let too_old = || format!("node {node} runs a version that cannot list its {subject}");
    match response.status {
        200 => serde_json::from_str(&response.body).map_err(|_| too_old()),
        404 => Err(too_old()),
        401 => Err(format!(
            "node {node} requires CHRONIK_METRICS_TOKEN, or a password over TLS or loopback, to list its {subject}"
        )),
        status => {
            let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
            let reason = body.get("error").and_then(Value::as_str);
            let reason = reason.map_or_else(|| format!("HTTP status {status}"), str::to_owned);
            Err(format!("node {node} does not list its {subject}: {}", reason.trim_end_matches('.')))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use chronik_client::Security;

    use super::*;

    #[test]
    fn port_that_does_not_respond_is_not_called_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port() };
        let deadline = Deadline::after(Duration::from_secs(2));
        let error = http_get(&address, "/metrics", &Security::default(), deadline).unwrap_err();
        let message = PortError::of_request(1, error).to_string();
        assert!(message.starts_with("the HTTP port of node 1 accepts connections, but "), "{message}");
    }
}
