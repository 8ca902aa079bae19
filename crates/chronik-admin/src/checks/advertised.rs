//! The `advertised` check: each node's advertised address must lead to that node from this machine.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_types::ErrorCode;

use super::Finding;
use crate::error::to_error;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

const CHECK: &str = "advertised";
const ADVICE: &str =
    "set CHRONIK_ADVERTISE on that node, or CHRONIK_EXTERNAL_LISTENERS for clients outside its network";

pub(super) fn check(client: &Client, snapshot: &Snapshot, deadline: Deadline) -> Vec<Finding> {
    let layout = &snapshot.layout;
    let mut findings = Vec::new();
    let mut by_address: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for node in &layout.nodes {
        by_address.entry(&node.address).or_default().push(node.id);
    }
    for (address, nodes) in &by_address {
        if nodes.len() > 1 {
            let sentence = format!(
                "nodes {} all advertise {address}, but each node needs its own address",
                abbreviated_list(nodes)
            );
            findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
        }
        if matches!(address.host.as_str(), "0.0.0.0" | "::") {
            let sentence = format!(
                "node {} advertises {}, which clients cannot connect to",
                abbreviated_list(nodes),
                address.host
            );
            findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
        }
    }
    // A broker only describes its own configs, so a rejection means that the address leads to another broker.
    let request = |node: i32| DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: 4,
            resource_name: node.to_string(),
            configuration_keys: Some(vec!["node.id".to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    // The address is not to blame if the other nodes have no contact with the node either.
    let running = layout.nodes.iter().filter(|node| !snapshot.assessment.may_be_down(node.id));
    let requests = running.map(|node| (node.id, request(node.id))).collect();
    for (node, response) in client.each(requests, deadline) {
        match response {
            Ok(response) => {
                let code = response.results.first().map_or(0, |result| result.error_code);
                if to_error(code) == Some(ErrorCode::InvalidRequest) {
                    let sentence = format!("the advertised address of node {node} leads to a different node");
                    findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
                }
            }
            Err(error) => findings.push(Finding::error(CHECK, error.to_string()).advise(ADVICE)),
        }
    }
    findings
}
