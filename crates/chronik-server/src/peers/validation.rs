//! Validates an incoming connection: runs the probes that `chronik_identity` asks for, and records the caller's
//! address.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_identity::{ANY_NODE, Caller, Verdict, check_configured_id};

use super::Shared;
use super::handshake::{Hello, Rejection, RejectionKind, Stream};
use super::probe::probe;
use crate::config::{Peer, Peers, is_loopback};

/// Whether this node accepts the connection. `from` is the address that it comes from.
pub(super) async fn validate(shared: &Arc<Shared>, hello: &Hello, from: IpAddr) -> Result<(), Rejection> {
    if hello.stream == Stream::Probe {
        return if [shared.own_id, ANY_NODE].contains(&hello.to) {
            Ok(())
        } else {
            Err(Rejection::wrong_node(hello.to, shared.own_id))
        };
    }
    if !shared.is_connecting.load(Ordering::Acquire) {
        return Err(Rejection::new(
            RejectionKind::NotYet,
            format!("node {} is checking its former address", shared.own_id),
        ));
    }
    compare_cluster_ids(shared, hello)?;
    let caller = Caller {
        id: hello.from,
        to: hello.to,
        cluster_id: hello.cluster_id.as_deref(),
        list: hello.list(),
        info: hello.info.as_ref(),
        is_address_usable: hello.info.as_ref().is_some_and(|info| is_usable(&info.node_address, from)),
        route: shared.channels.get(hello.from).map(|channel| channel.route()),
    };
    let verdict = shared.decide(|local| chronik_identity::validate(local, &caller))?;
    let Verdict::Verify { member, caller: node_address } = verdict else { return Ok(()) };
    // Without a channel, the member's address may be that of the cluster which this one was copied from.
    let member = if caller.route.is_some() { Some(member) } else { shared.addresses.route(&member) };
    let at_member = match &member {
        Some(member) => probe(shared, member).await,
        None => chronik_identity::Probe::Absent,
    };
    let at_caller = if member.as_ref() == Some(&node_address) {
        at_member.clone()
    } else {
        probe(shared, &node_address).await
    };
    shared.decide(|local| chronik_identity::verify(local, &caller, &at_member, &at_caller))
}

/// Rejects a caller whose `cluster.id` or cluster contradicts this node's.
pub(super) fn compare_cluster_ids(shared: &Shared, hello: &Hello) -> Result<(), Rejection> {
    check_configured_id(
        (hello.from, hello.cluster_id.as_deref(), hello.configured_id()),
        (shared.own_id, shared.cluster_id().as_deref(), shared.settings.cluster_id.as_deref()),
    )
}

/// Whether an address can lead to a node that connects from `from`. The loopback address of another machine cannot.
fn is_usable(node_address: &Peer, from: IpAddr) -> bool {
    !is_loopback(&node_address.host) || from.to_canonical().is_loopback()
}

/// Records the address that an accepted peer reports.
pub(super) fn record_address(shared: &Arc<Shared>, hello: &Hello, from: IpAddr) {
    if let Some(info) = &hello.info {
        if !is_usable(&info.node_address, from) {
            return;
        }
        shared.addresses.confirm(&info.node_address);
        // A node that has lost its metadata, or has moved with its cluster, may have no address for a member.
        if let Some(channel) = shared.channels.add(info.node_address.clone(), None) {
            shared.open(channel);
        }
        if let Some(channel) = shared.channels.get(hello.from) {
            channel.set_reported_address(&info.node_address);
        }
        return;
    }
    let Some(channel) = shared.channels.get(hello.from) else { return };
    if hello.peers == shared.list() {
        channel.set_reported_address(&channel.peer());
        return;
    }
    let text = Rejection::different_lists(hello.from, &hello.peers, shared.own_id, &shared.list()).text;
    if shared.is_new(hello.from, &text) {
        tracing::warn!("Nodes {} and {} are connected, but {text}", shared.own_id, hello.from);
    }
    let theirs = hello.peers.parse::<Peers>().ok();
    if let Some(reported) =
        theirs.as_ref().and_then(|theirs| theirs.get(hello.from)).filter(|reported| is_usable(reported, from))
    {
        channel.set_reported_address(reported);
    }
}
