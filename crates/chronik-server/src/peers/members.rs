//! Tracks this node's cluster and its members in the metadata, and keeps the channels in step.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chronik_identity::LocalNode;
use chronik_metadata::{CHECKED_IDS_FORMAT, MetadataLog as _};
use chronik_types::{MonotonicMs, NodeId, with_checksum};
use tokio::sync::Notify;

use super::channel::Channel;
use super::handshake::{Greeting, Rejection};
use super::join::{self, JoinResponse};
use super::{Shared, outgoing};
use crate::config::{Contact, MEMBERS_FILE, Peer, Peers};

/// How often to poll for quorum changes that do not change the metadata, in milliseconds.
const FOLLOW_MS_MAX: u64 = 1_000;

/// Maintains channels to the members and persists their addresses, for as long as the runtime runs.
pub(super) async fn follow(shared: Arc<Shared>, changed: Arc<Notify>) {
    let mut last = None;
    loop {
        if shared.has_members() {
            let members = shared.members();
            let quorum = shared.raft.quorum();
            // An unregistered node keeps its channel until it has learned of its removal.
            let kept = quorum.voters.iter().chain(&quorum.learners).copied().collect();
            shared.follow_members(&members, kept);
            let mut text = Peers::from(members).to_string();
            if CHECKED_IDS_FORMAT <= shared.raft.image().format_version() {
                text = with_checksum(&text);
            }
            if last.as_ref() != Some(&text) {
                remember(shared.addresses.path(MEMBERS_FILE), text.clone()).await;
                last = Some(text);
            }
            if shared.raft.image().is_removed(shared.disk_id) {
                shared.give_up(Rejection::removed(shared.own_id));
            }
        }
        // Check again after either a timeout or a change.
        drop(tokio::time::timeout(Duration::from_millis(FOLLOW_MS_MAX), changed.notified()).await);
    }
}

/// Persists the members' addresses for the next start.
async fn remember(path: PathBuf, members: String) {
    let writing = tokio::task::spawn_blocking(move || {
        let disk: &dyn chronik_disk::Disk = &chronik_disk::RealDisk;
        disk.replace_file(&path, members.as_bytes())
    });
    if let Ok(Err(error)) = writing.await {
        tracing::debug!("Cannot persist the members' addresses for the next start: {error}");
    }
}

impl Shared {
    /// The cluster that this node belongs to.
    pub(super) fn cluster_id(&self) -> Option<String> {
        let known = self.raft.cluster_id().map(|id| id.to_string());
        known.or_else(|| self.admitted_to.lock().clone())
    }

    /// Calls a decision of `chronik_identity` with this node's current state.
    pub(super) fn decide<T>(&self, decision: impl FnOnce(&LocalNode<'_>) -> T) -> T {
        let (stored, admitted_to) = (self.raft.cluster_id(), self.admitted_to.lock().clone());
        decision(&LocalNode {
            node_address: &self.own_address,
            process: &self.process,
            list: self.peers.as_ref().map_or(&[], Peers::as_slice),
            persisted_members: self.addresses.persisted_members(),
            stored_cluster_id: stored.as_deref(),
            admitted_to: admitted_to.as_deref(),
            image: &self.raft.image(),
            quorum: &self.raft.quorum(),
        })
    }

    /// Keeps channels to these members and to the `kept` nodes, and to no others.
    fn follow_members(self: &Arc<Self>, members: &[Peer], mut kept: BTreeSet<NodeId>) {
        let others = || members.iter().filter(|peer| peer.id != self.own_id);
        // A member without a known address keeps the channel that its own connection has made.
        kept.extend(others().map(|peer| peer.id));
        let routed: Vec<Peer> = others().filter_map(|peer| self.addresses.route(peer)).collect();
        for channel in self.channels.follow(routed.into_iter(), &kept) {
            self.open(channel);
        }
    }

    /// Whether the metadata has member records, as it does from format 3 on.
    pub(super) fn has_members(&self) -> bool {
        self.raft.image().members().len() != 0
    }

    /// The members in the metadata, by ascending id.
    pub(super) fn members(&self) -> Vec<Peer> {
        self.raft.image().members().map(|member| Peer::of(member)).collect()
    }

    /// The peer list in normal form; empty if there is none.
    pub(super) fn list(&self) -> String {
        self.peers.as_ref().map_or_default(Peers::to_string)
    }

    /// The addresses to send join requests to.
    pub(super) fn contacts(&self) -> Vec<Contact> {
        let channels = self.channels.all();
        let known = channels.iter().map(|channel| Contact::of(&channel.connection_address()));
        join::distinct(self.contacts.iter().cloned().chain(known))
    }

    /// This node's handshake response.
    pub(super) fn greeting(&self) -> Greeting {
        Greeting { disk_id: self.disk_id, cluster_id: self.cluster_id() }
    }

    /// Adopts the cluster id of a peer that has accepted this node, if this node has none yet.
    pub(super) fn belongs_to(&self, cluster_id: Option<String>) {
        if cluster_id.is_some() && self.raft.cluster_id().is_none() {
            *self.admitted_to.lock() = cluster_id;
        }
    }

    /// Records that a cluster has admitted this node.
    pub(super) fn on_admitted(self: &Arc<Self>, response: JoinResponse) {
        *self.admitted_to.lock() = Some(response.cluster_id);
        self.follow_members(response.members.as_slice(), BTreeSet::new());
    }

    /// Starts the tasks that keep a peer connected for as long as it is a member.
    pub(super) fn open(self: &Arc<Self>, channel: Arc<Channel>) {
        let (shared, peer) = (Arc::clone(self), Arc::clone(&channel));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = outgoing::keep_connected(shared, Arc::clone(&peer)) => {}
                () = peer.ended() => {}
            }
            peer.disconnected(MonotonicMs(0));
        });
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = outgoing::send_snapshots(shared, Arc::clone(&channel)) => {}
                () = channel.ended() => {}
            }
        });
    }
}
