//! The `exposed` check: finds listeners that accept unauthenticated clients from other machines, and the
//! metrics of secured nodes that need no token.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Finding;
use super::scrape::{labelled, metric};
use crate::text::abbreviated_list;

const CHECK: &str = "exposed";
const REQUIRES_LOGIN: &str = "chronik_listener_requires_login";

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let mut open: BTreeMap<u16, BTreeSet<i32>> = BTreeMap::new();
    for (node, text) in scrapes {
        for (address, is_required) in labelled(text, REQUIRES_LOGIN) {
            if let Ok(address) = address.parse::<SocketAddr>()
                && is_required == "0"
                && !address.ip().to_canonical().is_loopback()
            {
                open.entry(address.port()).or_default().insert(*node);
            }
        }
    }
    let findings = open.into_iter().map(|(port, nodes)| {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let nodes = abbreviated_list(&Vec::from_iter(nodes));
        let sentence = format!(
            "port {port} of {noun} {nodes} requires no authentication: without ACLs, any client that reaches \
             it can delete topics"
        );
        Finding::note(CHECK, sentence)
            .advise("set CHRONIK_CLUSTER_SECRET, or CHRONIK_BIND=localhost to accept only local clients")
    });
    findings.chain(check_metrics(scrapes)).collect()
}

fn check_metrics(scrapes: &[(i32, &str)]) -> Option<Finding> {
    let is_open = |text: &str| {
        metric::<f64>(text, "chronik_metrics_require_token").is_some_and(|value| value < 1.0)
            && labelled(text, REQUIRES_LOGIN).any(|(_, is_required)| is_required == "1")
    };
    let nodes: Vec<i32> = scrapes.iter().filter(|(_, text)| is_open(text)).map(|(node, _)| *node).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    let sentence = format!(
        "/metrics of {noun} {} requires no token: anyone who reaches the HTTP port sees topics, groups and clients",
        abbreviated_list(&nodes)
    );
    let finding =
        Finding::note(CHECK, sentence).advise("set CHRONIK_METRICS_TOKEN on the nodes and in the scrapers");
    (!nodes.is_empty()).then_some(finding)
}
