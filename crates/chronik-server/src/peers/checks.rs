//! Stops a node that is a copy of a running member, or that belongs to a second cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_identity::{
    AddressChange, Resolution, abbreviated_identity, check_duplicate, check_rejoin, resolve_conflict,
};
use chronik_metadata::MetadataLog as _;

use super::probe::probe;
use super::{Disagreement, Shared};
use crate::config::{Peer, Peers};

/// How often an empty node that has no metadata yet checks whether it can get any, in milliseconds.
const REJOIN_CHECK_MS: u64 = 3_000;

/// Checks that a node that has moved does not still run at its former address. Returns whether it may connect to its
/// peers.
pub(super) async fn before_connecting(shared: &Shared) -> bool {
    if let AddressChange::Node(former) = shared.addresses.change()
        && is_duplicate(shared, &former).await
    {
        return false;
    }
    shared.is_connecting.store(true, Ordering::Release);
    true
}

/// Runs the checks that clients have to wait for.
pub(super) async fn before_serving(shared: &Arc<Shared>) {
    if shared.raft.cluster_id().is_none() {
        shared.is_checked.send_replace(true);
        return await_metadata(shared).await;
    }
    // A sole voter needs no peer to become ready, so it probes the nodes in its list.
    if shared.decide(|local| local.member_count() <= 1) {
        for peer in shared.peers.iter().flat_map(Peers::as_slice).filter(|peer| peer.id != shared.own_id) {
            other_cluster(shared, peer, false).await;
        }
    }
    shared.is_checked.send_replace(shared.disagreement.borrow().is_none());
    // A copy with unchanged settings never becomes ready, because its peers respond to the original.
    if !shared.raft.is_leader() {
        is_duplicate(shared, &shared.own_address).await;
    }
}

/// Explains why a node with an empty directory receives no metadata from its cluster, and ends the start if it never
/// will.
async fn await_metadata(shared: &Shared) {
    loop {
        tokio::time::sleep(Duration::from_millis(REJOIN_CHECK_MS)).await;
        if shared.raft.cluster_id().is_some() {
            return;
        }
        let Some(cluster_id) = shared.cluster_id() else { continue };
        let mut members = Vec::new();
        for channel in shared.channels.all() {
            members.push(probe(shared, &channel.connection_address()).await);
        }
        if let Err(rejection) = check_rejoin(shared.own_id, &members) {
            return shared.give_up(rejection);
        }
        let cluster_id = abbreviated_identity(&cluster_id);
        let text = format!(
            "This node's directory is empty, so it cannot vote until a controller of cluster {cluster_id} has sent it the \
             metadata. Start the other members. If a majority of the voters have lost their disks, restart those once with \
             CHRONIK_VOTE_AFTER_LOSS=true"
        );
        if shared.is_new(shared.own_id, &text) {
            tracing::warn!("{text}");
            shared.obstacles.lock().insert(shared.own_id, text);
        }
    }
}

/// Ends the start if another process runs as this node at `address`.
async fn is_duplicate(shared: &Shared, address: &Peer) -> bool {
    let found = probe(shared, address).await;
    let checked = shared.decide(|local| check_duplicate(local, address, &found));
    checked.map_err(|rejection| shared.give_up(rejection)).is_err()
}

/// Resolves a conflict with a node that may belong to another cluster. Returns whether it remains undecided: only then
/// does that node's rejection count against this one.
pub(super) async fn other_cluster(shared: &Shared, other: &Peer, has_dialled: bool) -> bool {
    let found = probe(shared, other).await;
    match shared.decide(|local| resolve_conflict(local, other, &found, has_dialled)) {
        Resolution::Undecided => return true,
        // This node was admitted to one cluster, and has no metadata of it yet.
        Resolution::NoConflict => return shared.raft.cluster_id().is_none(),
        Resolution::Continue => {
            let text = format!(
                "Node {} at {} runs a second cluster and has to stop; its log gives the remedy",
                other.id,
                other.raft_address()
            );
            if shared.is_new(other.id, &text) {
                tracing::error!("{text}");
            }
        }
        Resolution::StopPermanently(text) => {
            shared.addresses.record_conflict(&text).await;
            stop(shared, text);
        }
        Resolution::Stop(text) => stop(shared, text),
    }
    false
}

/// Ends the process, whether it serves already or not.
fn stop(shared: &Shared, text: String) {
    // A second request to stop would end the process without closing its logs.
    if shared.is_stopping.swap(true, Ordering::AcqRel) {
        return;
    }
    tracing::error!("Two clusters detected: {text}");
    shared.disagreement.send_replace(Some(Disagreement { is_removed: false, text }));
    (shared.on_failure)();
}
