//! Part of the `reach` check: the bootstrap and advertised addresses must all belong to one cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use chronik_client::{Address, Bootstrap, CONNECT_MAX, Client, Deadline, survey};
use chronik_protocol::messages::MetadataRequest;

use super::Finding;
use super::reach::CHECK;
use crate::configs::{Resource, describe_configs};
use crate::layout::Layout;
use crate::text::abbreviated_list;

/// The most addresses that are contacted at once, each on its own thread.
const ADDRESSES_AT_ONCE_MAX: usize = 64;
const ADVICE: &str = "give clients the addresses of one cluster only; if these nodes should form one cluster, stop the one that \
                      does not belong and read its log";

/// A cluster as seen through one address.
struct View {
    address: Address,
    cluster_id: String,
    client: Client,
}

pub(crate) fn check(bootstrap: &Bootstrap, layout: &Layout, deadline: Deadline) -> Vec<Finding> {
    let deadline = deadline.at_most(CONNECT_MAX);
    let mut addresses = bootstrap.addresses.clone();
    for node in &layout.nodes {
        if !addresses.contains(&node.address) {
            addresses.push(node.address.clone());
        }
    }
    let mut views = Vec::new();
    for addresses in addresses.chunks(ADDRESSES_AT_ONCE_MAX) {
        thread::scope(|scope| {
            let spawn = |address| scope.spawn(move || views_of(bootstrap, address, deadline));
            let threads: Vec<_> = addresses.iter().map(spawn).collect();
            views.extend(threads.into_iter().flat_map(crate::doctor::join_thread));
        });
    }
    different_ids(&views).or_else(|| cloned_clusters(&views, deadline)).into_iter().collect()
}

/// Returns one view for an address, or one for each of its IP addresses if they belong to different clusters. Other
/// checks report addresses that do not respond.
fn views_of(bootstrap: &Bootstrap, address: &Address, deadline: Deadline) -> Vec<View> {
    let sockets = survey(address, deadline).unwrap_or_default();
    let open = sockets.iter().filter(|(_, is_open)| *is_open);
    let by_ip: Vec<Address> =
        open.map(|(socket, _)| Address { host: socket.ip().to_string(), port: socket.port() }).collect();
    if by_ip.len() > 1 {
        let views: Vec<View> = by_ip.iter().filter_map(|ip| view(bootstrap, ip, deadline)).collect();
        if different_ids(&views).is_some() {
            return views;
        }
    }
    view(bootstrap, address, deadline).into_iter().collect()
}

fn view(bootstrap: &Bootstrap, address: &Address, deadline: Deadline) -> Option<View> {
    let single = Bootstrap {
        addresses: vec![address.clone()],
        origin: bootstrap.origin.clone(),
        security: Arc::clone(&bootstrap.security),
    };
    let client = Client::connect(&single, deadline).ok()?;
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    let cluster_id = client.metadata(&request, deadline).ok()?.cluster_id.filter(|id| !id.is_empty())?;
    Some(View { address: address.clone(), cluster_id, client })
}

fn different_ids(views: &[View]) -> Option<Finding> {
    let mut by_id: BTreeMap<&str, Vec<&Address>> = BTreeMap::new();
    for view in views {
        by_id.entry(&view.cluster_id).or_default().push(&view.address);
    }
    if by_id.len() < 2 {
        return None;
    }
    let clusters: Vec<String> = by_id
        .iter()
        .map(|(id, addresses)| format!("cluster {id} at {}", abbreviated_list(addresses)))
        .collect();
    let sentence =
        format!("the addresses belong to {} different clusters: {}", clusters.len(), clusters.join("; "));
    Some(Finding::error(CHECK, sentence).advise(ADVICE))
}

/// Detects clusters that were started from copies of the same data directories. They share a cluster id, but each has
/// its own process for a given node id.
fn cloned_clusters(views: &[View], deadline: Deadline) -> Option<Finding> {
    let (first, others) = views.split_first()?;
    let nodes = first.client.nodes();
    others.iter().find_map(|other| {
        let other_nodes = other.client.nodes();
        let node = nodes
            .iter()
            .find(|node| other_nodes.iter().any(|twin| twin.id == node.id && twin.address != node.address))?;
        // One process has a different address for each listener, but a single list of them.
        let listeners = |view: &View| {
            let names = ["listeners", "advertised.listeners"];
            let configs = describe_configs(&view.client, &[Resource::Node(node.id)], Some(&names), deadline);
            Some(configs.ok()?.pop()?.ok()?.into_iter().map(|config| config.value).collect::<Vec<_>>())
        };
        (listeners(first)? != listeners(other)?).then(|| {
            let sentence = format!(
                "{} and {} belong to different clusters with the same id {}: each has its own node {}",
                first.address, other.address, first.cluster_id, node.id
            );
            Finding::error(CHECK, sentence).advise(ADVICE)
        })
    })
}
