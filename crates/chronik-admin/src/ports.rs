//! The HTTP ports of Chronik's nodes, for what Kafka's protocol does not tell: events, limits, clocks.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;

use chronik_client::{Address, Client, Deadline, HttpAnswer, Node, http_get};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use serde::de::DeserializeOwned;

use crate::error::{AdminError, error_of, reason};

/// The config that names the port, also where the node has chosen it itself.
const HTTP_PORT: &str = "http.port";
const NODE: i8 = 4;

/// Where the nodes have their HTTP ports. Apache Kafka has none, and says so by not knowing the config.
fn ports(client: &Client, deadline: Deadline) -> BTreeMap<i32, Result<Address, String>> {
    let nodes: BTreeMap<i32, Node> = client.nodes().into_iter().map(|node| (node.id, node)).collect();
    let question = |id: i32| DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: NODE,
            resource_name: id.to_string(),
            configuration_keys: Some(vec![HTTP_PORT.to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let questions = nodes.keys().map(|id| (*id, question(*id))).collect();
    let answers = client.each(questions, deadline).into_iter().map(|(id, answer)| {
        let described = answer.map_err(|error| error.to_string()).and_then(|answer| {
            if let Some(refused) = answer.results.iter().find(|result| error_of(result.error_code).is_some())
            {
                let why = reason(refused.error_code, refused.error_message.as_deref());
                return Err(format!("node {id} does not tell where its HTTP port is: {why}"));
            }
            let configs = answer.results.into_iter().flat_map(|result| result.configs);
            let port = configs
                .filter(|config| config.name == HTTP_PORT)
                .find_map(|config| config.value?.parse().ok());
            let host = nodes.get(&id).map(|node| node.address.host.clone()).unwrap_or_default();
            port.map(|port| Address { host, port }).ok_or_else(|| format!("node {id} has no HTTP port"))
        });
        (id, described)
    });
    answers.collect()
}

/// Asks every node's HTTP port for the same path, all at once. A node that cannot be asked has its reason in the result.
pub(crate) fn ask_ports(
    client: &Client,
    path: &str,
    deadline: Deadline,
) -> BTreeMap<i32, Result<HttpAnswer, String>> {
    let (sender, answers) = mpsc::channel();
    let mut told = BTreeMap::new();
    for (id, port) in ports(client, deadline) {
        let address = match port {
            Ok(address) => address,
            Err(reason) => {
                told.insert(id, Err(reason));
                continue;
            }
        };
        let (sender, path, client) = (sender.clone(), path.to_owned(), client.clone());
        let ask = move || {
            let answer = http_get(&address, &path, client.security(), deadline).map_err(|error| {
                format!("the HTTP port of node {id} is told to its own machine alone, or is closed: {error}")
            });
            // Nobody may be waiting any more.
            drop(sender.send((id, answer)));
        };
        if thread::Builder::new().name("asker".to_owned()).spawn(ask).is_err() {
            told.insert(id, Err("there is no thread to ask with".to_owned()));
        }
    }
    drop(sender);
    told.extend(answers);
    told
}

/// Asks all nodes for what only Chronik's tell; and why some do not tell it.
pub(crate) fn gather<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    what: &str,
    deadline: Deadline,
) -> Result<(Vec<T>, Vec<String>), AdminError> {
    let answers = ask_ports(client, path, deadline);
    let has_port = |answer: &Result<HttpAnswer, String>| {
        !answer.as_ref().is_err_and(|reason| reason.ends_with("has no HTTP port"))
    };
    if !answers.values().any(has_port) {
        let words = format!("the {what} are told by the HTTP ports of Chronik's nodes, and these have none");
        return Err(AdminError::Wrong(words));
    }
    let (mut told, mut missing) = (Vec::new(), Vec::new());
    for (node, answer) in answers {
        match answer.map(|answer| (answer.status, serde_json::from_str(&answer.body))) {
            Ok((200, Ok(answer))) => told.push(answer),
            Ok((401, _)) => missing.push(format!(
                "node {node} tells its {what} for CHRONIK_METRICS_TOKEN, or for a password over TLS"
            )),
            Ok((403, _)) => {
                missing
                    .push(format!("node {node} shows no {what} here: its console is off (CHRONIK_CONSOLE)"));
            }
            Ok(_) => missing.push(format!("node {node} is of a version that does not tell its {what}")),
            Err(reason) => missing.push(reason),
        }
    }
    Ok((told, missing))
}
