//! The `exposed` check: finds listeners that accept unauthenticated clients from other machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Finding;
use super::scrape::labelled;
use crate::text::abbreviated_list;

const CHECK: &str = "exposed";

pub(super) fn check(scrapes: &[(i32, &str)]) -> Vec<Finding> {
    let mut open: BTreeMap<u16, BTreeSet<i32>> = BTreeMap::new();
    for (node, text) in scrapes {
        for (address, is_required) in labelled(text, "chronik_listener_requires_login") {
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
    findings.collect()
}
