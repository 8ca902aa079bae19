//! `advertised`: does each node send its clients to an address where it is, seen from here?

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeConfigsRequest;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_types::ErrorCode;

use super::Finding;
use crate::error::error_of;
use crate::layout::Layout;
use crate::text::some_of;

const CHECK: &str = "advertised";
const ADVICE: &str =
    "set CHRONIK_ADVERTISE on that node, or CHRONIK_EXTERNAL_LISTENERS for clients outside of its network";

pub(super) fn check(client: &Client, layout: &Layout, deadline: Deadline) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut by_address: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for node in &layout.nodes {
        by_address.entry(&node.address).or_default().push(node.id);
    }
    for (address, nodes) in &by_address {
        if nodes.len() > 1 {
            let sentence =
                format!("nodes {} all say {address}, and one address leads to one node", some_of(nodes));
            findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
        }
        if matches!(address.host.as_str(), "0.0.0.0" | "::") {
            let sentence =
                format!("node {} says {}, which is no place to connect to", some_of(nodes), address.host);
            findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
        }
    }
    // A node describes itself alone: another one refuses, as it is not the one that was meant.
    let question = |node: i32| DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: 4,
            resource_name: node.to_string(),
            configuration_keys: Some(vec!["node.id".to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let questions = layout.nodes.iter().map(|node| (node.id, question(node.id))).collect();
    for (node, answer) in client.each(questions, deadline) {
        match answer {
            Ok(answer) => {
                let code = answer.results.first().map_or(0, |result| result.error_code);
                if error_of(code) == Some(ErrorCode::InvalidRequest) {
                    let sentence = format!("behind the address of node {node} answers another node");
                    findings.push(Finding::error(CHECK, sentence).advise(ADVICE));
                }
            }
            Err(error) => findings.push(Finding::error(CHECK, error.to_string()).advise(ADVICE)),
        }
    }
    findings
}
