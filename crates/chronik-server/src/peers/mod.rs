//! The Raft port: the TCP transport of the metadata log.
//!
//! Each node listens on its Raft port and keeps one outgoing connection to every peer; it receives on the connections
//! that the peers open. Snapshots use separate connections, so that heartbeats never wait behind them. The tasks run on
//! dedicated threads, which write no records and so never wait for a disk. The Raft thread exchanges messages with them
//! through queues, without blocking.
//!
//! A closed connection is retried at once. If that is refused, the peer's process has exited: its followers need not
//! wait for the election timeout, and a leader can fence it.

mod addresses;
mod bootstrap;
mod channel;
mod channels;
mod checks;
mod discovery;
mod frame;
mod handshake;
mod incoming;
mod join;
mod members;
mod observer;
mod outgoing;
mod port;
mod probe;
mod replica_guard;
mod requests;
mod security;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_identity::{AddressChange, Introduction, Process};
use chronik_metadata::{MetadataImage, MetadataLog as _, Roles};
use chronik_net::tls::NodeAuthentication;
use chronik_net::{Clock, Service, canonical};
use chronik_raft::RaftHandle;
use chronik_types::{BrokerEpoch, DiskId, NodeId};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::config::{Contact, Peer, Peers};
use crate::threads::OnFailure;
use addresses::Addresses;
pub(crate) use bootstrap::find_cluster;
use channels::Channels;
pub use channels::PeerTransport;
pub(crate) use discovery::introduction;
use handshake::{Rejection, RejectionKind, Stream};
pub(crate) use port::bind;
pub(crate) use replica_guard::ReplicaGuard;
pub use security::NodeSecurity;

/// After a peer has refused this node, how long the others have to accept it, in milliseconds. A node that a majority
/// accepts keeps running.
const DISAGREEMENT_GRACE_MS: u64 = 1_000;

/// How long the first follower delays its election after the leader has exited, in milliseconds. The others withhold
/// their votes until they have noticed the exit too, which takes them about as long.
const CAMPAIGN_DELAY_MS: u64 = 30;

/// The queues to all peers. They exist before the Raft thread does, which sends into them.
#[derive(Clone, Debug)]
pub struct RaftChannels {
    channels: Arc<Channels>,
    addresses: Arc<Addresses>,
    members_changed: Arc<Notify>,
}

impl RaftChannels {
    /// Reads what the data directory has stored about this node's identity. `found_cluster_id` is the cluster that was
    /// found for an empty directory. Fails if the directory belongs to a second cluster that was stopped.
    pub fn open(
        data_dir: &std::path::Path,
        own: &Peer,
        list: Option<&Peers>,
        found_cluster_id: Option<String>,
    ) -> Result<Self, String> {
        let addresses = Arc::new(Addresses::read(data_dir, own, list, found_cluster_id)?);
        Ok(Self { channels: Arc::default(), addresses, members_changed: Arc::default() })
    }

    /// The nodes that vote if the metadata log is empty.
    pub fn first_voters(&self) -> Vec<NodeId> {
        self.addresses.first_voters()
    }

    /// Adds a queue for every other node that is known at the start, once the metadata log is open.
    pub fn add_known_nodes(&self, persisted_members: Option<&Peers>, image: &MetadataImage) {
        let members = match persisted_members {
            Some(persisted_members) => persisted_members.as_slice().to_vec(),
            None => image.members().map(|member| Peer::of(member)).collect(),
        };
        for (peer, listed) in self.addresses.start(&members, image) {
            self.channels.add(peer, listed);
        }
    }

    /// The transport for the Raft thread.
    pub fn transport(&self) -> PeerTransport {
        PeerTransport(Arc::clone(&self.channels))
    }

    /// Signals that the membership may have changed.
    pub fn members_changed(&self) {
        self.members_changed.notify_one();
    }
}

/// This node's identity towards its peers.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its id and addresses.
    pub own_address: Peer,
    /// The disk of its metadata log.
    pub disk_id: DiskId,
    /// Its configured peer list, if any.
    pub peers: Option<Peers>,
    /// The addresses to send join requests to.
    pub contacts: Vec<Contact>,
    /// The number of peers that its connection limits allow for.
    pub peer_count: usize,
    /// Distinguishes its process from another with the same node id.
    pub process: Process,
    /// How it authenticates to peers.
    pub proof: NodeAuthentication,
    /// Its response to a probe for any node.
    pub introduction: Introduction,
    /// Takes the Kafka clients that connect to its Raft port; without it they are disconnected.
    pub admin_clients: Option<tokio::sync::mpsc::Sender<std::net::TcpStream>>,
    /// What Kafka's quorum settings say about it.
    pub settings: KraftSettings,
}

/// The part of Kafka's quorum settings that concerns the Raft port. The default is for a node without them.
#[derive(Clone, Debug, Default)]
pub struct KraftSettings {
    /// Whether the node has such settings.
    pub are_set: bool,
    /// `process.roles`.
    pub roles: Roles,
    /// `cluster.id`.
    pub cluster_id: Option<String>,
    /// Whether the node has no members until another node joins it.
    pub starts_alone: bool,
}

/// Why this node cannot be part of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// Whether it was removed, in which case a restart does not help.
    pub is_removed: bool,
    /// The cause and the remedy.
    pub text: String,
}

/// The connections to and from all peers.
pub struct PeerNetwork {
    shared: Arc<Shared>,
    runtime: tokio::runtime::Handle,
    disagreed: watch::Receiver<Option<Disagreement>>,
}

/// The state that the tasks share.
struct Shared {
    own_id: NodeId,
    own_address: Peer,
    disk_id: DiskId,
    /// The peer list, which must be equal on all nodes that bootstrap a cluster.
    peers: Option<Peers>,
    contacts: Vec<Contact>,
    peer_count: usize,
    proof: NodeAuthentication,
    process: Process,
    introduction: Introduction,
    admin_clients: Option<tokio::sync::mpsc::Sender<std::net::TcpStream>>,
    settings: KraftSettings,
    channels: Arc<Channels>,
    addresses: Arc<Addresses>,
    /// False while a moved node checks that it is not still running at its former address. Until then it neither opens
    /// nor accepts connections.
    is_connecting: AtomicBool,
    /// Whether the startup checks have passed.
    is_checked: watch::Sender<bool>,
    /// Whether a conflict with another cluster is shutting the process down.
    is_stopping: AtomicBool,
    /// Shuts the process down.
    on_failure: OnFailure,
    /// Notified when this node should request admission.
    join_wanted: Notify,
    /// The cluster that has admitted this node, until its own metadata has the id.
    admitted_to: Mutex<Option<String>>,
    raft: RaftHandle,
    /// The newest incoming connection per peer and purpose; notified when a newer one replaces it.
    incoming: Mutex<BTreeMap<(NodeId, Stream), Arc<Notify>>>,
    /// The number of open message connections from each peer.
    receiving: Mutex<BTreeMap<NodeId, isize>>,
    /// The peers that have accepted this node.
    agreed: Mutex<BTreeSet<NodeId>>,
    /// The rejections logged so far, so that each is logged once.
    rejections: Mutex<BTreeSet<(NodeId, String)>>,
    disagreement: watch::Sender<Option<Disagreement>>,
    /// The last logged reason why each peer refuses this node, and under its own id why it cannot join or vote.
    obstacles: Mutex<BTreeMap<NodeId, String>>,
    /// The local addresses of outgoing connections that are in the handshake. An incoming connection from one of them
    /// is from this node itself.
    handshaking: Mutex<BTreeSet<SocketAddr>>,
    /// Handles forwarded requests, once the broker exists.
    service: OnceLock<Arc<dyn Service>>,
    clock: Clock,
}

impl PeerNetwork {
    /// Starts to listen and to connect, on the current tokio runtime.
    pub fn start(
        sockets: Vec<TcpListener>,
        channels: &RaftChannels,
        identity: Identity,
        raft: RaftHandle,
        clock: Clock,
        on_failure: OnFailure,
    ) -> Self {
        let (disagreement, disagreed) = watch::channel(None);
        let Identity {
            own_address,
            disk_id,
            peers,
            contacts,
            peer_count,
            process,
            proof,
            introduction,
            admin_clients,
            settings,
        } = identity;
        let is_new = raft.cluster_id().is_none();
        let shared = Arc::new(Shared {
            own_id: own_address.id,
            own_address,
            disk_id,
            peers,
            contacts,
            peer_count,
            proof,
            channels: Arc::clone(&channels.channels),
            process,
            introduction,
            admin_clients,
            settings,
            addresses: Arc::clone(&channels.addresses),
            is_connecting: AtomicBool::new(!matches!(channels.addresses.change(), AddressChange::Node(_))),
            is_checked: watch::Sender::new(false),
            is_stopping: AtomicBool::new(false),
            on_failure,
            join_wanted: Notify::new(),
            admitted_to: Mutex::new(channels.addresses.admitted_to().filter(|_| is_new)),
            raft,
            incoming: Mutex::default(),
            receiving: Mutex::default(),
            agreed: Mutex::default(),
            rejections: Mutex::default(),
            disagreement,
            obstacles: Mutex::default(),
            handshaking: Mutex::default(),
            service: OnceLock::new(),
            clock,
        });
        // Channels that are added from now on are opened by the task that adds them.
        let known = channels.channels.all();
        for socket in incoming::sockets(sockets, &shared) {
            tokio::spawn(socket.accept());
        }
        let members_changed = Arc::clone(&channels.members_changed);
        let starting = Arc::clone(&shared);
        tokio::spawn(async move {
            if !checks::before_connecting(&starting).await {
                return;
            }
            for channel in known {
                starting.open(channel);
            }
            tokio::spawn(members::follow(Arc::clone(&starting), members_changed));
            tokio::spawn(join::run(Arc::clone(&starting)));
            if is_new && !starting.contacts.is_empty() {
                starting.join_wanted.notify_one();
            }
            checks::before_serving(&starting).await;
        });
        Self { shared, runtime: tokio::runtime::Handle::current(), disagreed }
    }

    /// Sets the handler for forwarded requests. Only the first call has an effect.
    pub fn serve(&self, service: Arc<dyn Service>) {
        if self.shared.service.set(service).is_err() {
            tracing::debug!("The handler for forwarded requests is already set");
        }
    }

    /// Waits until this node's configuration is known to conflict with its peers', or the node was removed. After a
    /// conflict, a serving node continues, but a starting node should stop.
    pub async fn disagreement(&self) -> Disagreement {
        self.wait_for_disagreement(|_| true).await
    }

    /// Waits until the startup checks have passed. If one fails, [`PeerNetwork::disagreement`] returns instead.
    pub async fn checked(&self) {
        // The sender lives as long as `self`.
        drop(self.shared.is_checked.subscribe().wait_for(|is_checked| *is_checked).await);
    }

    /// Whether a broker is registered at an address that it had before the whole cluster moved.
    pub fn is_at_former_address(&self, broker: &chronik_metadata::BrokerImage) -> bool {
        self.shared.addresses.is_former_registration(broker)
    }

    /// Waits until this node has been removed from its cluster, and returns the message for the operator.
    pub async fn removal(&self) -> String {
        self.wait_for_disagreement(|disagreement| disagreement.is_removed).await.text
    }

    async fn wait_for_disagreement(&self, is_wanted: impl Fn(&Disagreement) -> bool) -> Disagreement {
        let mut disagreed = self.disagreed.clone();
        let current = disagreed.wait_for(|current| current.as_ref().is_some_and(&is_wanted)).await;
        match current.map(|current| current.clone()) {
            Ok(Some(disagreement)) => disagreement,
            // The network has shut down, so no disagreement can follow.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// The peers that are connected now, ascending.
    pub fn connected(&self) -> Vec<NodeId> {
        let channels = self.shared.channels.all();
        channels.iter().filter(|channel| channel.is_connected()).map(|channel| channel.id).collect()
    }

    /// The disconnected peers with their addresses, by ascending id.
    pub fn missing(&self) -> Vec<String> {
        self.disconnected(ToString::to_string)
    }

    /// The ids of the disconnected peers.
    pub fn missing_ids(&self) -> Vec<NodeId> {
        self.disconnected(|peer| peer.id)
    }

    fn disconnected<T>(&self, describe: impl Fn(&Peer) -> T) -> Vec<T> {
        let channels = self.shared.channels.all();
        channels
            .iter()
            .filter(|channel| !channel.is_connected())
            .map(|channel| describe(&channel.peer()))
            .collect()
    }

    /// What keeps this node out of its cluster, as far as its connections show.
    pub fn wait_reason(&self) -> Option<String> {
        let mut reasons: Vec<String> = self.shared.obstacles.lock().values().cloned().collect();
        let missing = self.missing();
        if !missing.is_empty() {
            reasons.push(format!("Not connected yet: {}", missing.join(", ")));
        }
        (!reasons.is_empty()).then(|| reasons.join(". "))
    }
}

/// The maximum number of tracked outgoing handshakes. One per peer and purpose is usual.
const HANDSHAKING_MAX: usize = 256;

impl Shared {
    /// Records the local address of a connection that is about to send its hello.
    fn track_handshake(&self, own_end: SocketAddr) {
        let mut handshaking = self.handshaking.lock();
        if handshaking.len() == HANDSHAKING_MAX {
            // Entries of cancelled handshakes are never removed otherwise.
            handshaking.clear();
        }
        handshaking.insert(canonical(own_end));
    }

    /// Whether a connection from this address is this node's own.
    fn is_own_connection(&self, address: SocketAddr) -> bool {
        self.handshaking.lock().contains(&canonical(address))
    }

    /// Reports that this node cannot be part of the cluster without an operator's action.
    fn give_up(&self, rejection: Rejection) {
        let is_removed = rejection.kind == RejectionKind::Removed;
        if is_removed {
            // No peer accepts its connections any more.
            self.channels.all().iter().for_each(|channel| channel.end());
        }
        self.disagreement.send_replace(Some(Disagreement { is_removed, text: rejection.text }));
    }

    /// Records that a peer has accepted this node.
    fn agreed(&self, peer: NodeId) {
        self.agreed.lock().insert(peer);
        self.obstacles.lock().remove(&peer);
    }

    /// Handles a peer's rejection of this node.
    fn on_rejected(self: &Arc<Self>, peer: NodeId, rejection: Rejection) {
        if rejection.kind == RejectionKind::NotMember {
            self.join_wanted.notify_one();
            return;
        }
        self.log_rejection_once(peer, &rejection);
        if matches!(rejection.kind, RejectionKind::Removed | RejectionKind::Misconfigured) {
            self.give_up(rejection);
            return;
        }
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(DISAGREEMENT_GRACE_MS)).await;
            let agreed_count = shared.agreed.lock().len() + 1;
            if agreed_count <= shared.node_count() / 2 {
                shared.give_up(rejection);
            }
        });
    }

    /// The size of the group whose majority counts: the voters, or the peer list before bootstrap.
    fn node_count(&self) -> usize {
        if self.cluster_id().is_some() {
            return self.raft.quorum().voters.len();
        }
        self.peers.as_ref().map_or(1, |peers| peers.as_slice().len())
    }

    /// Handles this node having reached itself at another node's address. It must not continue under this id, even if
    /// its peers accept it, unless the other node has further candidate addresses.
    fn on_self_connection(&self, other: NodeId) {
        if self.channels.get(other).is_some_and(|channel| channel.has_several_addresses()) {
            return;
        }
        let own_id = self.own_id;
        let text = if self.peers.iter().flat_map(Peers::as_slice).all(Peer::has_kafka_port) {
            format!(
                "CHRONIK_NODE_ID is '{own_id}' here, but CHRONIK_CLUSTER_PEERS gives this node's address to node {other}; \
                 set CHRONIK_NODE_ID={other}, or correct the list"
            )
        } else {
            format!(
                "node.id is '{own_id}' here, but the list of voters gives this node's address to node {other}; set \
                 node.id={other}, or correct the list"
            )
        };
        self.give_up(Rejection { kind: RejectionKind::Node, text });
    }

    /// Logs a rejection, given or received, the first time.
    fn log_rejection_once(&self, peer: NodeId, rejection: &Rejection) {
        if self.is_new(peer, &rejection.text) {
            let text = format!(
                "The handshake between nodes {} and {peer} was refused: {}",
                self.own_id, rejection.text
            );
            tracing::warn!("{text}");
            if self.channels.get(peer).is_some_and(|channel| !channel.is_connected()) {
                self.obstacles.lock().insert(peer, text);
            }
        }
    }

    /// Whether this text has not been logged for this peer yet.
    fn is_new(&self, peer: NodeId, text: &str) -> bool {
        let mut rejections = self.rejections.lock();
        // The limit covers every combination of node and misconfiguration; further entries would be repeats.
        rejections.len() < LOGGED_REJECTIONS_MAX && rejections.insert((peer, text.to_owned()))
    }

    /// Adjusts the count of open message connections from a peer.
    fn receiving_from(&self, peer: NodeId, change: isize) {
        let mut receiving = self.receiving.lock();
        let count = receiving.entry(peer).or_default();
        *count = count.saturating_add(change);
    }

    fn registered_epoch(&self, peer: NodeId) -> Option<BrokerEpoch> {
        self.raft.image().registration(peer).map(|broker| broker.epoch)
    }

    /// Handles the exit of a peer's process, detected by its port refusing connections.
    fn gone(self: &Arc<Self>, peer: NodeId) {
        // Followers are notified too: one may become the leader, and must then fence the peer.
        let registered = self.registered_epoch(peer);
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            // Deliver the peer's last messages first, or they would look like a restart.
            for _ in 0..DRAIN_CHECKS_MAX {
                if shared.receiving.lock().get(&peer).is_none_or(|count| *count <= 0) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(DRAIN_CHECK_MS)).await;
            }
            // If the peer has registered again by now, it is a new process.
            if shared.registered_epoch(peer) == registered {
                shared.raft.peer_gone(peer);
            }
        });
        let quorum = self.raft.quorum();
        if quorum.leader != Some(peer) {
            return;
        }
        let is_first = quorum.voters.iter().find(|voter| **voter != peer) == Some(&self.own_id);
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            if is_first {
                tokio::time::sleep(Duration::from_millis(CAMPAIGN_DELAY_MS)).await;
            }
            if shared.raft.quorum().leader == Some(peer) {
                shared.raft.leader_gone();
            }
        });
    }
}

/// How often to check whether an exited peer's last messages have been read, in milliseconds. The kernel has already
/// closed its end, so this takes only as long as reading them.
const DRAIN_CHECK_MS: u64 = 5;
/// The maximum number of checks: half a second.
const DRAIN_CHECKS_MAX: u64 = 100;

/// Distinct rejections that are remembered.
const LOGGED_REJECTIONS_MAX: usize = 256;

#[cfg(test)]
mod tests;
